//! Makes and reads the provisioner's backup: all that a new host needs to take its
//! place, except for images.
//!
//! It is encrypted for the recovery key. The nodes keep the newest copy (`protocol/src/backup.rs`).

/// Finds the nodes' copies on the LAN.
pub mod find;
/// Says how old the last backup is, and warns.
pub mod report;
/// Makes a state directory from a backup.
pub mod restore;
/// Makes a backup after changes, and offers it to the nodes.
pub mod schedule;

use crate::store::saved::{self, SavedRow};
use crate::store::{StoreError, View};
use muster_protocol::backup::{Backup, MAX_BYTES};
use muster_protocol::ids::Number;
use muster_protocol::sealed::SealError;
use muster_protocol::signed::{Delegation, OnlineKey, Signed, Trust};
use muster_protocol::wire::{self, Growing, Undecodable, Wire};
use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

/// No backup has more than this before compression.
const MAX_CONTENT: usize = 256 << 20;
const LEVEL: i32 = 9;
/// A claimed number may be this much higher than the cluster's age, because clocks differ.
const TOLERANCE_S: u32 = 30 * 86_400;

/// What a backup contains, beside the trust file.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Content {
    pub made_unix_ms: u64,
    /// The online key's seed.
    #[serde(with = "muster_protocol::text")]
    pub online: [u8; 32],
    pub delegation: Signed<Delegation>,
    pub config: String,
    pub rows: Vec<SavedRow>,
}

impl Wire for Content {
    type Form = Growing;
}

/// Does not show the rows, because they contain keys and tokens, although encrypted.
impl std::fmt::Debug for Content {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Content({} rows of {})", self.rows.len(), self.made_unix_ms)
    }
}

#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    #[error(
        "`trust.signed` is missing from keys/ of the state directory\nhint: put a copy of it back and restart muster; without one, move the state directory away and run muster restore, which recreates it"
    )]
    NoTrust,
    #[error("the store")]
    Store(#[from] StoreError),
    #[error("cannot compress it")]
    Compress(#[source] std::io::Error),
    #[error("cannot encrypt it for the recovery key")]
    Seal(#[from] SealError),
    #[error(
        "it has {have} bytes, but nodes keep at most {MAX_BYTES}\nhint: copy the state directory instead, while muster is stopped; `muster support-bundle` collects what a developer needs to fix it"
    )]
    TooLong { have: usize },
}

impl Content {
    pub fn new(view: &View, online: &OnlineKey, config: &str, now_unix_ms: u64) -> Result<Self, StoreError> {
        Ok(Self {
            made_unix_ms: now_unix_ms,
            online: *online.secret.seed(),
            delegation: online.delegation.clone(),
            config: config.into(),
            rows: saved::rows(view)?,
        })
    }

    /// Encrypts the content into the file that nodes keep. `signed_trust` is the trust file,
    /// signed with the recovery key.
    pub fn seal(
        &self,
        trust: &Trust,
        signed_trust: &Signed<Trust>,
        online: &OnlineKey,
        number: Number,
    ) -> Result<Vec<u8>, BackupError> {
        let plain = Zeroizing::new(wire::encode(self));
        let packed = Zeroizing::new(zstd::bulk::compress(&plain, LEVEL).map_err(BackupError::Compress)?);
        // Encrypting it would only make it longer.
        if packed.len() > MAX_BYTES {
            return Err(BackupError::TooLong { have: packed.len() });
        }
        let rng = &mut rand_core::UnwrapErr(getrandom::SysRng);
        let backup = Backup::seal(trust, signed_trust.clone(), online, number, &packed, rng)?;
        let bytes = wire::encode(&backup);
        if bytes.len() > MAX_BYTES { Err(BackupError::TooLong { have: bytes.len() }) } else { Ok(bytes) }
    }

    pub fn read(packed: &[u8]) -> Result<Self, Undecodable> {
        let plain = zstd::bulk::decompress(packed, MAX_CONTENT);
        let plain = Zeroizing::new(plain.map_err(|error| Undecodable::Malformed(error.to_string()))?);
        wire::decode(&plain)
    }
}

/// A generation, or the number of a delegation, that is higher than any that was ever used.
///
/// `own` is the highest one in the backup or the state directory, `heard` is what nodes say that they have
/// seen. Nodes that are off may have seen more, so the number is at least the cluster's age in seconds. Nodes
/// may lie. So impossible numbers are ignored, or else one lie could use up all numbers.
pub fn higher(own: u32, heard: &[u32], age_s: u64) -> u32 {
    let age = u32::try_from(age_s).unwrap_or(u32::MAX).min(u32::MAX / 2);
    let known = own.max(age);
    let possible = heard.iter().copied().filter(|heard| *heard <= known.saturating_add(TOLERANCE_S));
    possible.fold(known, u32::max).saturating_add(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_number_is_above_all_that_can_have_been_used() {
        assert_eq!(higher(0, &[], 0), 1);
        assert_eq!(
            higher(0, &[], 5_000),
            5_001,
            "nodes that are off may have seen the number of a lost restore"
        );
        assert_eq!(higher(7_000, &[6_000, 7_500], 5_000), 7_501, "this computer's clock is behind");
        assert_eq!(higher(1, &[u32::MAX], 5_000), 5_001, "a lie does not use up all numbers");
        assert!(higher(1, &[], u64::MAX) < u32::MAX - TOLERANCE_S, "nor does a wrong clock");
    }
}
