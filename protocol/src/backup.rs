//! The provisioner's backup, encrypted for the recovery key. Every node keeps the newest one and cannot open it.

use crate::ids::{ClusterId, Digest, Number};
use crate::keys::SecretKey;
use crate::sealed::{SealError, SealedBox, Secret};
use crate::signed::{Kind, OnlineKey, Recipient, Signed, SignedBy, Statement, Trust, VerifyError};
use crate::wire::{Frozen, Wire};
use alloc::{string::String, vec::Vec};
use rand_core::CryptoRng;
use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

/// The maximum length of a backup in bytes.
pub const MAX_BYTES: usize = 4 << 20;

/// The file that nodes keep and `muster backup` writes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Backup {
    cluster: ClusterId,
    /// Signed with the recovery key. Everybody can encrypt for that key, so a host that has nothing else needs this
    /// to tell the cluster's own backups from others.
    trust: Signed<Trust>,
    /// Signed with the online key.
    sealed: Signed<SealedBackup>,
}

impl Wire for Backup {
    type Form = Frozen;
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct SealedBackup {
    number: Number,
    content: SealedBox,
}

impl Wire for SealedBackup {
    type Form = Frozen;
}

impl Statement for SealedBackup {
    const KIND: Kind = Kind::Backup;
    fn number(&self) -> Option<Number> {
        Some(self.number)
    }
}

impl Statement for Trust {
    const KIND: Kind = Kind::Trust;
}

/// Tells a node that there is a backup, which it downloads by its digest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupOffer {
    pub number: Number,
    pub digest: Digest,
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BackupError {
    #[error("it is not a backup for this recovery key")]
    OtherKey(#[source] VerifyError),
    #[error("its content is not signed by its cluster")]
    Refused(#[source] VerifyError),
    #[error("it cannot be decrypted")]
    Sealed(#[from] SealError),
}

pub struct OpenedBackup {
    pub trust: Trust,
    pub signed_trust: Signed<Trust>,
    pub number: Number,
    pub content: Zeroizing<Vec<u8>>,
}

impl Backup {
    /// `signed_trust` is `trust`, signed with the recovery key.
    pub fn seal(
        trust: &Trust,
        signed_trust: Signed<Trust>,
        online: &OnlineKey,
        number: Number,
        content: &[u8],
        rng: &mut impl CryptoRng,
    ) -> Result<Self, SealError> {
        let (cluster, from) = (trust.cluster, online.secret.public().fingerprint());
        let content = SealedBox::seal(cluster, Secret::Backup, content, from, &trust.recovery, rng)?;
        let sealed = Signed::by_online(cluster, online, &SealedBackup { number, content });
        Ok(Self { cluster, trust: signed_trust, sealed })
    }

    /// Checks that it is of this cluster, and returns its number. `delegation` is the newest one that was accepted.
    pub fn check(&self, trust: &Trust, delegation: u32) -> Result<Number, VerifyError> {
        let recipient = Recipient { delegation, ..Recipient::default() };
        Ok(self.sealed.verify(SignedBy::Online(trust), &recipient)?.get().number)
    }

    /// For a host without any key of that cluster. It is unverified, so it guards only against mistakes.
    pub fn claimed_cluster_name(&self) -> Option<String> {
        self.trust.claimed_cluster_name()
    }

    pub fn open(&self, recovery: &SecretKey) -> Result<OpenedBackup, BackupError> {
        let by = SignedBy::Key(self.cluster, &recovery.public());
        let trust = self.trust.verify(by, &Recipient::default()).map_err(BackupError::OtherKey)?.into_inner();
        let sealed = self.sealed.verify(SignedBy::Online(&trust), &Recipient::default());
        let SealedBackup { number, content } = sealed.map_err(BackupError::Refused)?.into_inner();
        let content = content.open(trust.cluster, recovery)?;
        Ok(OpenedBackup { trust, signed_trust: self.trust.clone(), number, content })
    }
}
