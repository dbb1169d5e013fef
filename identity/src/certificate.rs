//! Makes and checks certificates that contain a Muster identity.

use der::{Decode, Encode, oid::ObjectIdentifier};
use muster_protocol::ids::{ClusterId, Digest};
use muster_protocol::keys::{PublicKey, SecretKey};
use muster_protocol::signed::{Kind, OnlineKey, Recipient, Signed, SignedBy, Statement, Trust, VerifyError};
use muster_protocol::wire::{self, Frozen, Undecodable, Wire};
use rustls::pki_types::{CertificateDer, PrivatePkcs8KeyDer};
use serde::{Deserialize, Serialize};
use x509_cert::certificate::Certificate;

/// The OID of our extension. It is in the UUID arc (X.667), which needs no registration, and has 32 bits
/// because const-oid supports no more.
const EXTENSION: &[u64] = &[2, 25, 3_407_114_218];
const EXTENSION_OID: ObjectIdentifier = ObjectIdentifier::new_unwrap("2.25.3407114218");

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum PeerRole {
    Provisioner,
    Agent,
    Operator,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct TlsIdentity {
    role: PeerRole,
    /// `None` for the provisioner, which signs with the online key.
    key: Option<PublicKey>,
    /// SHA-256 of the certificate's SubjectPublicKeyInfo.
    spki: Digest,
}

impl Wire for TlsIdentity {
    type Form = Frozen;
}

impl Statement for TlsIdentity {
    const KIND: Kind = Kind::TlsIdentity;
}

/// The content of the extension. It repeats the key, because the key is needed to verify the statement.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Extension {
    key: Option<PublicKey>,
    statement: Signed<TlsIdentity>,
}

impl Wire for Extension {
    type Form = Frozen;
}

#[derive(Debug, thiserror::Error)]
pub enum IdentityError {
    #[error("cannot generate a TLS certificate")]
    Certificate(#[from] rcgen::Error),
    #[error("cannot set up TLS")]
    Tls(#[from] rustls::Error),
}

/// Why a peer's certificate is not an identity of this cluster.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BadPeer {
    #[error("the peer sent no certificate")]
    NoCertificate,
    #[error("the certificate cannot be parsed")]
    Unparsable,
    #[error("the certificate contains no Muster identity")]
    NoIdentity,
    #[error("its identity cannot be decoded: {0}")]
    Undecodable(#[from] Undecodable),
    #[error("its identity was rejected: {0}")]
    Refused(#[from] VerifyError),
    #[error("its identity was issued for another certificate")]
    OtherCertificate,
    #[error("it is {have:?}, but {want} was expected")]
    Unexpected { have: PeerRole, want: &'static str },
    #[error("it is not the expected node")]
    OtherNode,
}

/// Our own certificate and its key.
pub struct Identity {
    pub(crate) certificate: CertificateDer<'static>,
    pub(crate) key: PrivatePkcs8KeyDer<'static>,
}

/// The verified identity of a peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Peer {
    pub role: PeerRole,
    /// The node's or operator's key; `None` for the provisioner.
    pub key: Option<PublicKey>,
    /// The delegation of the provisioner's online key; 0 for the others.
    pub delegation: u32,
}

impl Identity {
    pub fn provisioner(cluster: ClusterId, key: &OnlineKey) -> Result<Self, IdentityError> {
        Self::make(|spki| {
            let statement = TlsIdentity { role: PeerRole::Provisioner, key: None, spki };
            Extension { key: None, statement: Signed::by_online(cluster, key, &statement) }
        })
    }

    pub fn agent(cluster: ClusterId, key: &SecretKey) -> Result<Self, IdentityError> {
        Self::own(cluster, key, PeerRole::Agent)
    }

    pub fn operator(cluster: ClusterId, key: &SecretKey) -> Result<Self, IdentityError> {
        Self::own(cluster, key, PeerRole::Operator)
    }

    fn own(cluster: ClusterId, secret: &SecretKey, role: PeerRole) -> Result<Self, IdentityError> {
        Self::make(|spki| {
            let key = Some(secret.public());
            Extension { key, statement: Signed::by_key(cluster, secret, &TlsIdentity { role, key, spki }) }
        })
    }

    fn make(sign: impl FnOnce(Digest) -> Extension) -> Result<Self, IdentityError> {
        let pair = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
        let spki = Digest::of(&rcgen::PublicKeyData::subject_public_key_info(&pair));
        let mut params = rcgen::CertificateParams::new(vec!["muster".into()])?;
        params.distinguished_name.push(rcgen::DnType::CommonName, "muster");
        let content = wire::encode(&sign(spki));
        params.custom_extensions.push(rcgen::CustomExtension::from_oid_content(EXTENSION, content));
        let certificate = params.self_signed(&pair)?;
        Ok(Self {
            certificate: certificate.der().clone(),
            key: PrivatePkcs8KeyDer::from(pair.serialize_der()),
        })
    }
}

/// Verifies that a certificate contains an identity of this cluster. A provisioner's online key must have
/// this delegation or a newer one.
pub(crate) fn identify(certificate: &[u8], trust: &Trust, delegation: u32) -> Result<Peer, BadPeer> {
    let certificate = Certificate::from_der(certificate).map_err(|_| BadPeer::Unparsable)?;
    let body = certificate.tbs_certificate();
    let content = body
        .extensions()
        .into_iter()
        .flatten()
        .find(|extension| extension.extn_id == EXTENSION_OID)
        .ok_or(BadPeer::NoIdentity)?;
    let extension: Extension = wire::decode(content.extn_value.as_bytes())?;
    let by = match &extension.key {
        Some(key) => SignedBy::Key(trust.cluster, key),
        None => SignedBy::Online(trust),
    };
    let verified = extension.statement.verify(by, &Recipient { delegation, ..Recipient::default() })?;
    let delegation = verified.delegation();
    let identity = verified.into_inner();
    let spki = body.subject_public_key_info().to_der().map_err(|_| BadPeer::Unparsable)?;
    if identity.key != extension.key || identity.spki != Digest::of(&spki) {
        return Err(BadPeer::OtherCertificate);
    }
    // A node key must not claim to be the provisioner.
    match (identity.role, identity.key) {
        (PeerRole::Provisioner, None) | (PeerRole::Agent | PeerRole::Operator, Some(_)) => {}
        (have, _) => return Err(BadPeer::Unexpected { have, want: "a role that fits its key" }),
    }
    Ok(Peer { role: identity.role, key: identity.key, delegation })
}

#[cfg(test)]
mod tests {
    use super::*;

    macro_rules! sample {
        ($path:literal) => {
            include_bytes!(concat!("../../tests/samples/e636d78/", $path))
        };
    }

    fn online() -> OnlineKey {
        let hex = std::str::from_utf8(sample!("muster/state/keys/online.key")).unwrap();
        let Digest(seed) = hex.trim().parse().unwrap();
        let delegation = wire::decode(sample!("muster/state/keys/delegation")).unwrap();
        OnlineKey { secret: SecretKey::from_seed(seed), delegation, number: 1 }
    }

    /// Without this, old agents and a new provisioner refuse each other, so that agents could not be upgraded either.
    #[test]
    fn an_identity_is_what_it_was_in_the_first_release() {
        let trust: Trust = wire::decode(sample!("muster/state/trust")).unwrap();
        let node = SecretKey::from_seed(*sample!("nodes/mini-pc-1/var/lib/muster/node.key"));
        let agent = Peer { role: PeerRole::Agent, key: Some(node.public()), delegation: 0 };
        let provisioner = Peer { role: PeerRole::Provisioner, key: None, delegation: 1 };
        for (certificate, peer) in
            [(sample!("more/agent.der").as_slice(), agent), (sample!("more/provisioner.der"), provisioner)]
        {
            assert_eq!(identify(certificate, &trust, 1), Ok(peer));
            let certificate = Certificate::from_der(certificate).unwrap();
            let body = certificate.tbs_certificate();
            let spki = Digest::of(&body.subject_public_key_info().to_der().unwrap());
            let statement = TlsIdentity { role: peer.role, key: peer.key, spki };
            let statement = match peer.key {
                Some(_) => Signed::by_key(trust.cluster, &node, &statement),
                None => Signed::by_online(trust.cluster, &online(), &statement),
            };
            let extension = wire::encode(&Extension { key: peer.key, statement });
            let mut extensions = body.extensions().into_iter().flatten();
            assert!(extensions.any(|old| old.extn_value.as_bytes() == extension), "{:?}", peer.role);
        }
    }
}
