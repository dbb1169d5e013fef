//! Targets for signed formats: the beacon and the snapshot file.

use crate::{join, records};
use muster::serve::beacon::{BeaconState, Reaction};
use muster_agent::net::find::verify_beacon;
use muster_protocol::beacon::{Beacon, BeaconMessage, BeaconProof};
use muster_protocol::ids::{ClusterId, Digest, InstanceId};
use muster_protocol::keys::{PublicKey, SecretKey};
use muster_protocol::sealed::{SealedBox, Secret};
use muster_protocol::signed::{Delegation, Kind, OnlineKey, Signed, Statement, Trust};
use muster_protocol::snapshot::{SignedSnapshot, Snapshot, SnapshotKeys, framed, read_box};
use muster_protocol::wire::{self, Frozen, Wire};
use serde::{Deserialize, Serialize, Serializer, ser::SerializeTuple};
use std::{marker::PhantomData, net::SocketAddr, sync::LazyLock};

const CLUSTER: ClusterId = ClusterId([9; 16]);
const NONCE: [u8; 16] = [5; 16];

/// One key has all roles.
static KEYS: LazyLock<(OnlineKey, Trust)> = LazyLock::new(|| {
    let secret = SecretKey::from_seed([1; 32]);
    let public = secret.public();
    let delegation = Signed::by_key(CLUSTER, &secret, &Delegation { number: 1, online: public.verify });
    let trust = Trust {
        cluster: CLUSTER,
        cluster_name: "fuzz".into(),
        root: public.verify,
        recovery: public,
        build_epoch: 0,
    };
    (OnlineKey { secret, delegation, number: 1 }, trust)
});

/// Any bytes, which are signed as if they were an encoded `T`.
#[derive(Deserialize)]
struct Raw<T>(Vec<u8>, PhantomData<T>);

impl<T> Serialize for Raw<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        // postcard writes a tuple without its length.
        let mut tuple = serializer.serialize_tuple(0)?;
        self.0.iter().skip(1).try_for_each(|byte| tuple.serialize_element(byte))?;
        tuple.end()
    }
}

impl<T> Wire for Raw<T> {
    type Form = Frozen;

    fn level(&self) -> u8 {
        self.0.first().copied().unwrap_or(0)
    }
}

impl<T: Statement> Statement for Raw<T> {
    const KIND: Kind = T::KIND;
}

fn sign<T: Statement>(body: &[u8]) -> Signed<T> {
    let signed = Signed::by_online(CLUSTER, &KEYS.0, &Raw::<T>(body.into(), PhantomData));
    wire::decode(&wire::encode(&signed)).unwrap()
}

pub(crate) fn beacons() -> Vec<Vec<u8>> {
    let instance = InstanceId([2; 8]);
    let beacon = wire::encode(&Beacon { instance, sequence: 77, api_port: 7480, http_port: 80 });
    let proof = wire::encode(&BeaconProof { instance, nonce: NONCE });
    let whole = wire::encode(&BeaconMessage::Beacon(sign(&beacon)));
    let challenge = wire::encode(&BeaconMessage::Challenge { nonce: [6; 16], padding: vec![0; 200] });
    vec![join(&[(1, &beacon), (2, &proof)]), join(&[(0, &challenge), (0, &whole), (2, &proof)])]
}

/// A record is a packet (tag 0), or the body of a beacon (1) or of a proof (2), which gets a valid signature.
pub(crate) fn beacon(input: &[u8]) -> Option<()> {
    let ((online, trust), from) = (&*KEYS, SocketAddr::from(([10, 77, 0, 2], 7480)));
    let mut provisioner = BeaconState::new(trust.clone(), online.clone(), InstanceId([1; 8]), 7480, 80);
    let mut found = None;
    for (tag, bytes) in records(input).take(3) {
        let packet = match tag % 3 {
            0 => bytes.to_vec(),
            1 => wire::encode(&BeaconMessage::Beacon(sign(bytes))),
            _ => wire::encode(&BeaconMessage::Proof(sign(bytes))),
        };
        found = verify_beacon(&packet, from, trust, 1).ok().or(found);
        if let Reaction::Second(_) = provisioner.handle(0, from.ip(), &packet, NONCE) {
            return found.map(drop);
        }
    }
    None
}

fn seal(secret: Secret, plain: &[u8]) -> Vec<u8> {
    let (to, rng) = (&KEYS.1.recovery, &mut rand_core::UnwrapErr(getrandom::SysRng));
    framed(&SealedBox::seal(CLUSTER, secret, plain, to.fingerprint(), to, rng).unwrap())
}

/// Builds a file. A record is copied (tag 0), encrypted as the keys (1) or as a chunk (2), or signed as the trailer (3).
/// The trailer gets the length of the body in place of `$`.
fn snapshot_file(input: &[u8]) -> Vec<u8> {
    let mut file = Vec::new();
    for (tag, bytes) in records(input).take(4) {
        file.extend(match tag % 4 {
            0 => bytes.to_vec(),
            1 => seal(Secret::SnapshotKeys, bytes),
            2 => seal(Secret::Snapshot, bytes),
            _ => {
                let body = bytes
                    .split(|byte| *byte == b'$')
                    .collect::<Vec<_>>()
                    .join(file.len().to_string().as_bytes());
                let trailer = wire::encode(&Trailer(KEYS.1.recovery, sign(&body)));
                [trailer.as_slice(), &(trailer.len() as u32).to_le_bytes()].concat()
            }
        });
    }
    file
}

/// The same bytes as a [`SignedSnapshot`].
#[derive(Serialize, Deserialize)]
struct Trailer(PublicKey, Signed<Snapshot>);

impl Wire for Trailer {
    type Form = Frozen;
}

pub(crate) fn snapshots() -> Vec<Vec<u8>> {
    let digest = Digest([6; 32]);
    let trailer = format!(
        "\x01{{\"server\":\"one\",\"identity\":{{\"ca\":\"{digest}\",\"cluster_id\":\"14582655591186328306\"}},\
         \"k3s\":\"v1.36.3+k3s1\",\"taken_at\":1795000000,\"restored\":\"3.1.20\",\"digest\":\"{digest}\",\"bytes\":$}}"
    );
    // The level, the seed of the chunks' key, and two tokens.
    let keys = [[1].as_slice(), KEYS.0.secret.seed(), b"\x06server\x05agent"].concat();
    let parts = join(&[(1, &keys), (2, b"etcd"), (3, trailer.as_bytes())]);
    vec![join(&[(0, &snapshot_file(&parts))]), parts]
}

/// Reads a file in the steps of a restore.
pub(crate) fn snapshot(input: &[u8]) -> Option<()> {
    let file = snapshot_file(input);
    let read_at = |into: &mut [u8], at: u64| {
        file.get(at as usize..)
            .and_then(|rest| rest.get(..into.len()))
            .map(|it| into.copy_from_slice(it))
            .ok_or(())
    };
    let keys = read_box(0, file.len() as u64, read_at).expect("a read is inside of the file");
    let signed = SignedSnapshot::read(file.len() as u64, read_at).expect("a read is inside of the file")?;
    let snapshot = signed.verify(CLUSTER).ok()?;
    snapshot.rank(1_795_000_000);
    let (keys, mut offset) = keys?;
    let key = SnapshotKeys::open(&keys, CLUSTER, &KEYS.0.secret).ok()?.chunk_key();
    while offset < snapshot.bytes {
        let (chunk, next) = read_box(offset, snapshot.bytes, read_at).ok()??;
        chunk.open(CLUSTER, &key).ok()?;
        assert!(next > offset);
        offset = next;
    }
    Some(())
}
