//! Keeps a copy of the provisioner's newest backup. Only the recovery key opens it, so any node may have it.

use crate::net::fetch::{FetchError, Http, Source};
use crate::node::report::lan::SharedStatus;
use crate::state::{Root, StateError};
use crate::tasks::Task;
use muster_protocol::backup::{Backup, BackupOffer, MAX_BYTES};
use muster_protocol::ids::Number;
use muster_protocol::signed::{Trust, VerifyError};
use muster_protocol::wire::{self, Undecodable};
use std::net::SocketAddr;

pub const BACKUP: &str = "/var/lib/muster/backup";

/// The pause after a failed download.
const RETRY_MS: u64 = 60_000;

#[derive(Debug, thiserror::Error)]
pub enum CopyError {
    #[error("cannot download it")]
    Fetch(#[from] FetchError),
    #[error("it cannot be decoded")]
    Undecodable(#[from] Undecodable),
    #[error("it is not valid")]
    Refused(#[from] VerifyError),
    #[error("its number {have} is not newer than the stored backup {kept}")]
    Older { have: Number, kept: Number },
    #[error(transparent)]
    State(#[from] StateError),
}

/// The copy on the disk, and the download of a newer one.
#[derive(Debug, Default)]
pub(super) struct BackupCopy {
    pub(super) kept: Option<Number>,
    /// Whether the provisioner makes backups and some node copies them, as it said last.
    pub(super) is_current: Option<bool>,
    pub(super) download: Task<Result<Number, CopyError>>,
}

impl BackupCopy {
    /// Reads the copy on the disk. A damaged one counts as none.
    pub(super) fn load(root: &Root, trust: &Trust, shared: &SharedStatus) -> Self {
        let read = root.load::<Backup>(BACKUP).unwrap_or_else(|error| {
            tracing::warn!(%error, "the local copy of the provisioner's backup is unusable");
            None
        });
        let kept = read.and_then(|backup| backup.check(trust, 0).ok());
        shared.set_backup(kept.map(|number| (number, root.path(BACKUP))));
        if let Ok(numbers) = root.numbers() {
            shared.set_newest(numbers.seen().newest());
        }
        Self { kept, ..Self::default() }
    }

    /// Starts the download of an offered backup that is newer than the copy.
    pub(super) fn offered(
        &mut self,
        offer: BackupOffer,
        from: Option<SocketAddr>,
        shared: &SharedStatus,
        now_ms: u64,
    ) {
        let kept = self.kept;
        let Some(from) = from.filter(|_| Some(offer.number) > kept) else { return };
        if !self.download.is_due(now_ms) {
            return;
        }
        let Some(writing) = shared.copies.enter() else { return };
        let (root, trust) = (shared.root.clone(), shared.trust.clone());
        self.download = Task::start_blocking(move || {
            let _writing = writing;
            copy(&root, &trust, kept, offer, &mut Http::new(from))
        });
    }

    pub(super) fn ended(
        &mut self,
        done: Result<Number, CopyError>,
        root: &Root,
        shared: &SharedStatus,
        now_ms: u64,
    ) {
        match done {
            Ok(number) => {
                tracing::info!(%number, "copied the provisioner's backup");
                self.kept = Some(number);
                shared.set_backup(Some((number, root.path(BACKUP))));
            }
            Err(error) => {
                let error = anyhow::Error::from(error);
                tracing::warn!("cannot copy the provisioner's backup: {error:#}");
                self.download.delay_until(now_ms + RETRY_MS);
            }
        }
    }
}

/// Downloads a backup and puts it in the place of the old copy, which stays until then.
fn copy(
    root: &Root,
    trust: &Trust,
    kept: Option<Number>,
    offer: BackupOffer,
    source: &mut dyn Source,
) -> Result<Number, CopyError> {
    let bytes = source.whole(&offer.digest, MAX_BYTES as u64)?;
    let have = wire::decode::<Backup>(&bytes)?.check(trust, root.numbers()?.delegation)?;
    if let Some(kept) = kept.filter(|kept| *kept >= have) {
        return Err(CopyError::Older { have, kept });
    }
    root.write(BACKUP, &bytes, 0o600)?;
    Ok(have)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::artifacts::download::tests::MemoryArtifacts;
    use crate::node::k3s::token_store::system_rng;
    use crate::testing::{Cluster, scratch, shared_status};
    use muster_protocol::ids::Digest;
    use muster_protocol::signed::{OnlineKey, Signed};
    use std::os::unix::fs::PermissionsExt;

    fn backup(cluster: &Cluster, online: &OnlineKey, n: u64) -> Vec<u8> {
        let trust = Signed::by_key(cluster.trust.cluster, &Cluster::recovery(), &cluster.trust);
        let number = Number { delegation: online.number, generation: 0, n };
        let backup = Backup::seal(&cluster.trust, trust, online, number, b"store", &mut system_rng());
        wire::encode(&backup.unwrap())
    }

    #[test]
    fn the_newest_copy_of_this_cluster_is_kept_and_nothing_else_replaces_it() {
        let (cluster, root) = (Cluster::new(), scratch());
        let shared = shared_status(&root, 4);
        let load = || BackupCopy::load(&root, &cluster.trust, &shared).kept;
        let take = |file: Vec<u8>| {
            let offer = BackupOffer { number: Cluster::number(9), digest: Digest::of(&file) };
            copy(&root, &cluster.trust, load(), offer, &mut MemoryArtifacts::new(vec![file]))
        };
        assert_eq!((load(), shared.backup()), (None, None));
        assert_eq!(take(backup(&cluster, &cluster.online, 3)).unwrap(), Cluster::number(3));
        let kept = root.read(BACKUP).unwrap().unwrap();
        assert_eq!(std::fs::metadata(root.path(BACKUP)).unwrap().permissions().mode() & 0o777, 0o600);

        let older = take(backup(&cluster, &cluster.online, 2));
        assert!(matches!(older, Err(CopyError::Older { .. })), "{older:?}");
        let stranger = OnlineKey { secret: cluster.node(9), ..cluster.online.clone() };
        let forged = take(backup(&cluster, &stranger, 4));
        assert!(matches!(forged, Err(CopyError::Refused(_))), "{forged:?}");
        assert!(matches!(take(kept[..kept.len() / 2].to_vec()), Err(CopyError::Undecodable(_))));
        assert_eq!(load(), Some(Cluster::number(3)));
        assert_eq!(shared.backup().unwrap(), kept, "everybody on the LAN may have it");

        root.write(BACKUP, &kept[1..], 0o600).unwrap();
        assert_eq!(load(), None, "a damaged copy is fetched again");
    }
}
