//! The copy of etcd's newest snapshot that every node keeps, and what nodes are told after a restore from it.
//!
//! The file has a body and a trailer:
//!
//! - The body is a series of [`SealedBox`]es, each after its length. The first has the [`SnapshotKeys`] and is encrypted
//!   for the recovery key. Each further one has [`CHUNK`] bytes of the snapshot, encrypted for a key of this file alone.
//! - The trailer is a [`SignedSnapshot`], followed by its length. It has the digest of the body, so no chunk can be
//!   changed, moved or left out.
//!
//! Lengths have four bytes, little-endian.

use crate::etcd::ClusterIdentity;
use crate::ids::{ClusterId, Digest, NodeName, Number};
use crate::keys::{Fingerprint, PublicKey, SecretKey};
use crate::sealed::{SealError, SealedBox, Secret};
use crate::signed::{Kind, Recipient, Signed, SignedBy, Statement, VerifyError};
use crate::wire::{self, Frozen, Growing, Wire};
use alloc::{string::String, vec, vec::Vec};
use rand_core::CryptoRng;
use serde::{Deserialize, Serialize};
use zeroize::{Zeroize, Zeroizing};

/// So many bytes are encrypted, and downloaded, at a time.
pub const CHUNK: usize = 256 << 10;
/// The maximum length of the [`SignedSnapshot`] in a trailer. Nodes also send it in one UDP packet.
const MAX_SIGNED_BYTES: usize = 1200;
/// A snapshot is from the future if it is more than so many seconds ahead of the clock.
const TOLERANCE_S: u64 = 600;

/// What a server says about a snapshot that it took.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Snapshot {
    pub server: NodeName,
    pub identity: ClusterIdentity,
    /// The version of k3s.
    pub k3s: String,
    /// Unix seconds. The snapshot has everything that was written before.
    pub taken_at: u64,
    /// The fence of the restore from which its cluster comes. Zero if there was none.
    pub restored: Number,
    /// Of the file's body.
    pub digest: Digest,
    pub bytes: u64,
}

impl Wire for Snapshot {
    type Form = Growing;
}

impl Statement for Snapshot {
    const KIND: Kind = Kind::Snapshot;
}

impl Snapshot {
    /// The snapshot with the highest rank is the one to keep. Those of a restored cluster come before those of the old one,
    /// which may have run on somewhere. One from a clock that was far ahead must not block all later ones.
    pub fn rank(&self, now_unix: u64) -> (Number, bool, u64) {
        (self.restored, !self.is_from_the_future(now_unix), self.taken_at)
    }

    pub fn is_from_the_future(&self, now_unix: u64) -> bool {
        self.taken_at > now_unix.saturating_add(TOLERANCE_S)
    }
}

/// A [`Snapshot`] with its signature. Anybody can encrypt for the recovery key, so only this shows where a file is from.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SignedSnapshot {
    pub signer: PublicKey,
    signed: Signed<Snapshot>,
}

impl Wire for SignedSnapshot {
    type Form = Frozen;
}

impl SignedSnapshot {
    pub fn new(cluster: ClusterId, key: &SecretKey, snapshot: &Snapshot) -> Self {
        Self { signer: key.public(), signed: Signed::by_key(cluster, key, snapshot) }
    }

    /// Checks the signature. The caller must check that `signer` is a server.
    pub fn verify(&self, cluster: ClusterId) -> Result<Snapshot, VerifyError> {
        Ok(self.signed.verify(SignedBy::Key(cluster, &self.signer), &Recipient::default())?.into_inner())
    }

    /// The end of the file.
    pub fn trailer(&self) -> Vec<u8> {
        let bytes = wire::encode(self);
        [bytes.as_slice(), &length(&bytes)].concat()
    }

    /// Reads the trailer of a file with so many bytes. `None` if it has none.
    pub fn read<E>(
        file_bytes: u64,
        mut read_at: impl FnMut(&mut [u8], u64) -> Result<(), E>,
    ) -> Result<Option<Self>, E> {
        let Some(end) = file_bytes.checked_sub(4) else { return Ok(None) };
        let length = read_length(end, &mut read_at)?;
        let Some(start) = end.checked_sub(length as u64).filter(|_| length <= MAX_SIGNED_BYTES) else {
            return Ok(None);
        };
        let mut bytes = vec![0; length];
        read_at(&mut bytes, start)?;
        Ok(wire::decode(&bytes).ok())
    }
}

/// Whether a file begins like an unencrypted etcd snapshot: with a page header and the magic number of bbolt.
pub fn is_etcd_database(start: &[u8]) -> bool {
    start.get(16..20) == Some(&0xed0c_daed_u32.to_le_bytes()[..])
}

/// All that is needed to start k3s from the snapshot. k3s encrypts its CA's keys in etcd with the server token.
#[derive(Serialize, Deserialize)]
pub struct SnapshotKeys {
    /// Of the key for which the chunks are encrypted.
    seed: [u8; 32],
    pub server_token: String,
    pub agent_token: String,
}

impl Wire for SnapshotKeys {
    type Form = Frozen;
}

impl Drop for SnapshotKeys {
    fn drop(&mut self) {
        self.seed.zeroize();
        self.server_token.zeroize();
        self.agent_token.zeroize();
    }
}

impl SnapshotKeys {
    pub fn new(server_token: &str, agent_token: &str, rng: &mut impl CryptoRng) -> Self {
        let mut keys =
            Self { seed: [0; 32], server_token: server_token.into(), agent_token: agent_token.into() };
        rng.fill_bytes(&mut keys.seed);
        keys
    }

    pub fn seal(
        &self,
        cluster: ClusterId,
        from: Fingerprint,
        to: &PublicKey,
        rng: &mut impl CryptoRng,
    ) -> Result<SealedBox, SealError> {
        SealedBox::seal(cluster, Secret::SnapshotKeys, &Zeroizing::new(wire::encode(self)), from, to, rng)
    }

    pub fn open(sealed: &SealedBox, cluster: ClusterId, me: &SecretKey) -> Result<Self, SealError> {
        if sealed.secret != Secret::SnapshotKeys {
            return Err(SealError::CannotOpen);
        }
        wire::decode(&sealed.open(cluster, me)?).map_err(|_| SealError::CannotOpen)
    }

    /// The key for which the chunks are encrypted, as [`Secret::Snapshot`].
    pub fn chunk_key(&self) -> SecretKey {
        SecretKey::from_seed(self.seed)
    }
}

/// A box as it stands in the body.
pub fn framed(sealed: &SealedBox) -> Vec<u8> {
    let bytes = wire::encode(sealed);
    [length(&bytes).as_slice(), &bytes].concat()
}

/// Reads the box at `offset` in a body with so many bytes, and where the next one begins. `None` if there is no box.
pub fn read_box<E>(
    offset: u64,
    body_bytes: u64,
    mut read_at: impl FnMut(&mut [u8], u64) -> Result<(), E>,
) -> Result<Option<(SealedBox, u64)>, E> {
    let Some(left) = body_bytes.saturating_sub(offset).checked_sub(4) else { return Ok(None) };
    let length = read_length(offset, &mut read_at)?;
    if length > 2 * CHUNK || length as u64 > left {
        return Ok(None);
    }
    let mut bytes = vec![0; length];
    read_at(&mut bytes, offset + 4)?;
    Ok(wire::decode(&bytes).ok().map(|sealed| (sealed, offset + 4 + length as u64)))
}

/// The offset and the length of the HTTP range `bytes=FIRST-LAST`, if it is at most a chunk of a body with so many bytes.
pub fn parse_range(range: &str, bytes: u64) -> Option<(u64, usize)> {
    let (first, last) = range.strip_prefix("bytes=")?.split_once('-')?;
    let (first, last): (u64, u64) = (first.parse().ok()?, last.parse().ok().filter(|last| *last < bytes)?);
    let length = usize::try_from(last.checked_sub(first)? + 1).ok()?;
    (length <= CHUNK).then_some((first, length))
}

fn length(bytes: &[u8]) -> [u8; 4] {
    u32::try_from(bytes.len()).unwrap_or(u32::MAX).to_le_bytes()
}

fn read_length<E>(at: u64, read_at: &mut impl FnMut(&mut [u8], u64) -> Result<(), E>) -> Result<usize, E> {
    let mut length = [0; 4];
    read_at(&mut length, at)?;
    Ok(u32::from_le_bytes(length) as usize)
}

/// The snapshot from which one server may start. The provisioner serves the whole file, which has this digest.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FromSnapshot {
    pub digest: Digest,
    pub bytes: u64,
    /// The [`SnapshotKeys`], encrypted for that server.
    pub keys: SealedBox,
}

/// The cluster was made again from a snapshot. Servers that got their data under a lower fence must not run with it.
/// Every node keeps this and passes it on, so that an old server hears it also without the provisioner.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Restored {
    pub fence: Number,
}

impl Wire for Restored {
    type Form = Growing;
}

impl Statement for Restored {
    const KIND: Kind = Kind::Restored;
}
