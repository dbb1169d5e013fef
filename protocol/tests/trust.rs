//! Checks that altered, cut, misdirected and old statements are refused, each with its own error.
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod samples;

use muster_protocol::class::Class;
use muster_protocol::ids::{ClusterId, NodeName, Number};
use muster_protocol::keys::{PublicKey, SecretKey};
use muster_protocol::manifest::Manifest;
use muster_protocol::signed::{
    Accepted, Delegation, OnlineKey, Recipient, Signed, SignedBy, Statement, Trust, VerifyError,
};
use muster_protocol::status::Status;
use muster_protocol::wire;
use samples::{CLUSTER, manifest, node_key, online, order, status, trust};
use std::error::Error;

fn me() -> (NodeName, PublicKey) {
    ("mini-pc-1".parse().unwrap(), node_key().public())
}

fn verify<T: Statement>(bytes: &[u8], by: SignedBy<'_>, to: &Recipient<'_>) -> Result<T, Box<dyn Error>> {
    let signed: Signed<T> = wire::decode(bytes)?;
    Ok(signed.verify(by, to)?.into_inner())
}

/// Every single-bit flip and every truncation of a statement's bytes.
fn mutants(bytes: &[u8]) -> impl Iterator<Item = Vec<u8>> + '_ {
    let flips = (0..bytes.len() * 8).map(|bit| {
        let mut copy = bytes.to_vec();
        copy[bit / 8] ^= 1 << (bit % 8);
        copy
    });
    flips.chain((0..bytes.len()).map(|len| bytes[..len].to_vec()))
}

fn no_mutant_passes<T: Statement>(signed: &Signed<T>, by: SignedBy<'_>, to: &Recipient<'_>) {
    let bytes = wire::encode(signed);
    assert!(verify::<T>(&bytes, by, to).is_ok(), "the original was refused");
    for (at, mutant) in mutants(&bytes).enumerate() {
        assert!(verify::<T>(&mutant, by, to).is_err(), "mutant {at} of {} bytes was accepted", bytes.len());
    }
}

#[test]
#[ignore = "slow"]
fn every_bit_flip_and_truncation_is_refused() {
    let (name, key) = me();
    let to = Recipient { me: Some((&name, key.fingerprint())), ..Recipient::default() };
    let (trust, anybody) = (trust(), Recipient::default());
    let by = SignedBy::Online(&trust);
    no_mutant_passes(&Signed::by_online(CLUSTER, &online(), &manifest()), by, &to);
    no_mutant_passes(&Signed::by_online(CLUSTER, &online(), &order()), by, &to);
    no_mutant_passes(&Signed::by_online(CLUSTER, &online(), &samples::beacon()), by, &anybody);
    no_mutant_passes(
        &Signed::by_key(CLUSTER, &node_key(), &status()),
        SignedBy::Key(CLUSTER, &key),
        &anybody,
    );
}

#[test]
fn bytes_behind_a_statement_are_refused() {
    let mut bytes = wire::encode(&Signed::by_online(CLUSTER, &online(), &manifest()));
    bytes.push(0);
    assert!(verify::<Manifest>(&bytes, SignedBy::Online(&trust()), &Recipient::default()).is_err());
}

fn refusal<T: Statement + std::fmt::Debug + PartialEq>(
    signed: &Signed<T>,
    trust: &Trust,
    to: &Recipient<'_>,
) -> VerifyError {
    signed.verify(SignedBy::Online(trust), to).unwrap_err()
}

#[test]
fn each_misdirection_has_its_own_refusal() {
    let (name, key) = me();
    let signed = Signed::by_online(CLUSTER, &online(), &manifest());
    let trust = trust();
    let other: NodeName = "mini-pc-10".parse().unwrap();
    let to = |name| Recipient { me: Some((name, key.fingerprint())), ..Recipient::default() };

    assert_eq!(refusal(&signed, &trust, &to(&other)), VerifyError::OtherNode { intended: name.clone() });
    let stranger = SecretKey::from_seed([99; 32]).public().fingerprint();
    let recipient = Recipient { me: Some((&name, stranger)), ..Recipient::default() };
    assert_eq!(refusal(&signed, &trust, &recipient), VerifyError::OtherKey { intended: key.fingerprint() });
    let recipient = Recipient { class: Some(Class::RtxHost), ..to(&name) };
    assert_eq!(refusal(&signed, &trust, &recipient), VerifyError::OtherClass { intended: Class::MiniPc });
    let elsewhere = Trust { cluster: ClusterId([8; 16]), ..trust.clone() };
    // The delegation's signature covers the cluster too, and is checked before the body.
    assert_eq!(refusal(&signed, &elsewhere, &to(&name)), VerifyError::BadDelegation);
    let recipient = Recipient { now: Some(manifest().expires_at + 1), ..to(&name) };
    assert!(matches!(refusal(&signed, &trust, &recipient), VerifyError::Expired { .. }));
    let recipient = Recipient { delegation: 4, ..to(&name) };
    assert_eq!(refusal(&signed, &trust, &recipient), VerifyError::OldDelegation { have: 3, known: 4 });
}

#[test]
fn older_numbers_and_the_same_number_with_other_bytes_are_refused() {
    let (name, key) = me();
    let trust = trust();
    let to = |accepted| Recipient { me: Some((&name, key.fingerprint())), accepted, ..Recipient::default() };
    let first = Signed::by_online(CLUSTER, &online(), &manifest());
    let accepted = first.verify(SignedBy::Online(&trust), &to(None)).unwrap().accepted().unwrap();
    assert!(
        first.verify(SignedBy::Online(&trust), &to(Some(accepted))).is_ok(),
        "the same bytes again were refused"
    );

    let mut altered = manifest();
    altered.labels.push(("a".into(), "b".into()));
    let altered = Signed::by_online(CLUSTER, &online(), &altered);
    assert_eq!(
        refusal(&altered, &trust, &to(Some(accepted))),
        VerifyError::SameNumber { number: accepted.number }
    );
    for newer in [
        Number { n: accepted.number.n + 1, ..accepted.number },
        Number { generation: accepted.number.generation + 1, n: 0, ..accepted.number },
    ] {
        let known = Accepted { number: newer, ..accepted };
        let have = accepted.number;
        assert_eq!(refusal(&first, &trust, &to(Some(known))), VerifyError::Older { have, known: newer });
    }
}

#[test]
fn a_number_of_another_delegation_is_refused() {
    let mut foreign = manifest();
    foreign.number.delegation = 4;
    let signed = Signed::by_online(CLUSTER, &online(), &foreign);
    assert_eq!(
        refusal(&signed, &trust(), &Recipient::default()),
        VerifyError::ForeignNumber { have: 4, key: 3 }
    );
}

#[test]
fn one_kind_of_statement_is_never_taken_for_another() {
    // Same bytes, other purpose: the signature covers the kind.
    let bytes = wire::encode(&Signed::by_online(CLUSTER, &online(), &samples::beacon()));
    let as_proof: Signed<muster_protocol::beacon::BeaconProof> = wire::decode(&bytes).unwrap();
    assert_eq!(
        as_proof.verify(SignedBy::Online(&trust()), &Recipient::default()).unwrap_err(),
        VerifyError::BadSignature
    );
}

#[test]
fn a_key_that_the_root_did_not_delegate_is_refused() {
    let rogue = SecretKey::from_seed([66; 32]);
    let own_claim = Delegation { number: 9, online: rogue.public().verify };
    let delegation = Signed::by_key(CLUSTER, &rogue, &own_claim);
    let signed = Signed::by_online(CLUSTER, &OnlineKey { secret: rogue, delegation, number: 9 }, &manifest());
    assert_eq!(refusal(&signed, &trust(), &Recipient::default()), VerifyError::BadDelegation);
    let naked = Signed::by_key(CLUSTER, &node_key(), &manifest());
    assert_eq!(refusal(&naked, &trust(), &Recipient::default()), VerifyError::NoDelegation);
}

/// Small-order and non-canonical keys (order 1, 2, 4 and 8 points of edwards25519): `verify_strict` accepts none.
#[test]
fn signatures_of_weak_keys_are_refused() {
    let weak = [
        "0100000000000000000000000000000000000000000000000000000000000000",
        "ecffffffffffffffffffffffffffffffffffffffffffffffffffffffffffff7f",
        "0000000000000000000000000000000000000000000000000000000000000000",
        "0000000000000000000000000000000000000000000000000000000000000080",
        "26e8958fc2b227b045c3f489f2ef98f0d5dfac05d3c63339b13802886d53fc05",
        "c7176a703d4dd84fba3c0b760d10670f2a2053fa2c39ccc64ec7fd7792ac037a",
    ];
    for key in weak {
        let weak: muster_protocol::keys::VerifyKey = key.parse().unwrap();
        let public = PublicKey { verify: weak, seal: node_key().public().seal };
        let signed = Signed::by_key(CLUSTER, &node_key(), &status());
        let mut bytes = wire::encode(&signed);
        // An all-zero signature verifies under some small-order keys when the check is lax.
        let end = bytes.len() - 1;
        bytes[end - 64..end].fill(0);
        for bytes in [wire::encode(&signed), bytes] {
            let by = SignedBy::Key(CLUSTER, &public);
            assert!(verify::<Status>(&bytes, by, &Recipient::default()).is_err(), "{key}");
        }
    }
}
