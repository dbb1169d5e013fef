//! Finds the copies of etcd's snapshot on the LAN, and downloads them (`protocol/src/snapshot.rs`).
//!
//! Anybody can answer, and anybody can encrypt for the recovery key. So only the signature of a server counts.

use super::backup::find::{ask_with, get};
use crate::store::artifacts::digest_of;
use crate::store::regular;
use anyhow::{Context, ensure};
use muster_protocol::ids::{ClusterId, Digest};
use muster_protocol::keys::{Fingerprint, PublicKey, SecretKey};
use muster_protocol::lan::Packet;
use muster_protocol::snapshot::{
    CHUNK, FromSnapshot, SignedSnapshot, Snapshot, SnapshotKeys, is_etcd_database, read_box,
};
use sha2::{Digest as _, Sha256};
use std::fs::{File, OpenOptions};
use std::io::{self, Write};
use std::net::{IpAddr, Ipv4Addr};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The pauses after which a chunk is asked for again. A snapshot has thousands, and one may fail on any network.
const RETRIES: [Duration; 3] = [Duration::ZERO, Duration::from_millis(500), Duration::from_secs(2)];

/// Where the provisioner keeps the snapshot for a restore.
pub fn path(artifacts: &Path) -> PathBuf {
    artifacts.join("etcd-snapshot")
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Place {
    Node(IpAddr),
    File(PathBuf),
}

impl std::fmt::Display for Place {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Node(address) => write!(f, "{address}"),
            Self::File(path) => write!(f, "`{}`", path.display()),
        }
    }
}

/// A snapshot with a good signature, by whomever, and where it is said to be.
#[derive(Debug, Clone)]
pub struct FoundSnapshot {
    signed: SignedSnapshot,
    pub snapshot: Snapshot,
    pub place: Place,
}

impl FoundSnapshot {
    pub fn signer(&self) -> Fingerprint {
        self.signed.signer.fingerprint()
    }

    pub fn in_file(path: &Path, cluster: ClusterId) -> anyhow::Result<Self> {
        let file = open(path)?;
        let signed = SignedSnapshot::read(file.metadata()?.len(), |into, at| file.read_exact_at(into, at))?;
        let mut start = [0; 20];
        ensure!(
            signed.is_some() || file.read_exact_at(&mut start, 0).is_err() || !is_etcd_database(&start),
            "it is one of k3s's own snapshots, which lack the tokens; only `muster-agent recover --snapshot` on a server takes those"
        );
        // The signature is at the end.
        let signed = signed.context("it is incomplete, or not a node's copy of a snapshot")?;
        let snapshot = signed.verify(cluster).context("it is not a snapshot of this cluster")?;
        Ok(Self { signed, snapshot, place: Place::File(path.into()) })
    }

    /// Writes the whole file to `to`. Fails if it is not what was signed.
    pub(super) fn copy(&self, to: &mut impl Write) -> anyhow::Result<()> {
        let Snapshot { digest, bytes, .. } = self.snapshot;
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let (name, mut hash) = (format!("/artifact/{digest}"), Sha256::new());
        for first in (0..bytes).step_by(CHUNK) {
            let length = usize::try_from(bytes - first).map_or(CHUNK, |left| left.min(CHUNK));
            let chunk = match &self.place {
                Place::Node(from) => {
                    let range = format!("bytes={first}-{}", first + length as u64 - 1);
                    // A host that does not even send the first chunk gets less time: others may have the same copy.
                    let pauses = if first == 0 { &RETRIES[..1] } else { &RETRIES[..] };
                    runtime
                        .block_on(retried(pauses, async || get(*from, &name, Some(&range), length).await))?
                }
                Place::File(path) => {
                    let mut chunk = vec![0; length];
                    open(path)?.read_exact_at(&mut chunk, first)?;
                    chunk
                }
            };
            ensure!(chunk.len() == length, "it is truncated");
            hash.update(&chunk);
            to.write_all(&chunk)?;
        }
        ensure!(Digest(hash.finalize().into()) == digest, "it is damaged");
        Ok(to.write_all(&self.signed.trailer())?)
    }
}

async fn retried<T>(pauses: &[Duration], mut attempt: impl AsyncFnMut() -> io::Result<T>) -> io::Result<T> {
    for pause in pauses {
        match attempt().await {
            Ok(done) => return Ok(done),
            Err(_) => tokio::time::sleep(*pause).await,
        }
    }
    attempt().await
}

fn open(path: &Path) -> io::Result<File> {
    regular::open(OpenOptions::new().read(true), path)
}

/// Asks these addresses, which may include broadcast addresses. The answers of addresses in the list come first.
pub fn ask(addresses: &[Ipv4Addr], cluster: ClusterId) -> io::Result<Vec<FoundSnapshot>> {
    let answers = ask_with(addresses, &Packet::ask_snapshot(), |packet| match packet {
        Packet::HasSnapshot { snapshot, .. } => snapshot,
        _ => None,
    })?;
    let mut answers: Vec<_> = answers.into_iter().collect();
    answers.sort_by_key(|(from, _)| !addresses.iter().any(|address| from == address));
    let found = answers.into_iter().filter_map(|(from, signed)| {
        Some(FoundSnapshot { snapshot: signed.verify(cluster).ok()?, signed, place: Place::Node(from) })
    });
    Ok(found.collect())
}

/// Opens the keys of the snapshot with the recovery key, and encrypts them for the server that starts from it.
pub fn for_server(
    path: &Path,
    cluster: ClusterId,
    recovery: &SecretKey,
    server: &PublicKey,
) -> anyhow::Result<FromSnapshot> {
    let file = open(path)?;
    let first = read_box(0, file.metadata()?.len(), |into, at| file.read_exact_at(into, at))?;
    let keys = SnapshotKeys::open(&first.context("it has no keys")?.0, cluster, recovery)?;
    let rng = &mut rand_core::UnwrapErr(getrandom::SysRng);
    let keys = keys.seal(cluster, recovery.public().fingerprint(), server, rng)?;
    let (digest, bytes) = digest_of(path)?;
    Ok(FromSnapshot { digest, bytes, keys })
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use muster_protocol::etcd::ClusterIdentity;
    use muster_protocol::ids::Number;
    use muster_protocol::snapshot::framed;

    pub(crate) const CLUSTER: ClusterId = ClusterId([9; 16]);
    pub(crate) const NOW: u64 = 1_800_000_000;

    fn key(seed: u8) -> SecretKey {
        SecretKey::from_seed([seed; 32])
    }

    /// Its server token says when it was taken.
    pub(crate) fn write(folder: &Path, taken_at: u64, restored: u64) -> FoundSnapshot {
        let rng = &mut rand_core::UnwrapErr(getrandom::SysRng);
        let keys = SnapshotKeys::new(&taken_at.to_string(), "", rng);
        let mut body =
            framed(&keys.seal(CLUSTER, key(1).public().fingerprint(), &key(7).public(), rng).unwrap());
        body.resize(CHUNK + 9, 0);
        let snapshot = Snapshot {
            server: "a".parse().unwrap(),
            identity: ClusterIdentity { ca: Digest([0; 32]), cluster_id: 1 },
            k3s: String::new(),
            taken_at,
            restored: Number { n: restored, ..Number::default() },
            digest: Digest::of(&body),
            bytes: body.len() as u64,
        };
        let path = folder.join(taken_at.to_string());
        std::fs::write(&path, [body, SignedSnapshot::new(CLUSTER, &key(1), &snapshot).trailer()].concat())
            .unwrap();
        assert!(FoundSnapshot::in_file(&path, ClusterId([0; 16])).is_err());
        FoundSnapshot::in_file(&path, CLUSTER).unwrap()
    }

    #[tokio::test]
    async fn a_chunk_that_fails_is_asked_for_again_but_not_for_ever() {
        for (failures, is_ok) in [(3, true), (4, false)] {
            let mut answers = (0..failures).map(|_| Err(io::Error::other("the node is too slow")));
            let chunk = retried(&[Duration::ZERO; RETRIES.len()], async || answers.next().unwrap_or(Ok(())));
            assert_eq!(chunk.await.is_ok(), is_ok);
        }
    }

    #[test]
    fn only_the_recovery_key_opens_a_snapshot_for_a_server() {
        let folder = tempfile::tempdir().unwrap();
        write(folder.path(), NOW - 60, 0);
        let to = &folder.path().join((NOW - 60).to_string());
        assert!(for_server(to, CLUSTER, &key(8), &key(2).public()).is_err(), "another recovery key");
        let from = for_server(to, CLUSTER, &key(7), &key(2).public()).unwrap();
        assert_eq!(
            SnapshotKeys::open(&from.keys, CLUSTER, &key(2)).unwrap().server_token,
            (NOW - 60).to_string()
        );
        assert_eq!(from.digest, Digest::of(&std::fs::read(to).unwrap()));
    }

    #[test]
    fn a_file_that_is_no_complete_copy_is_described() {
        let folder = tempfile::tempdir().unwrap();
        write(folder.path(), NOW, 0);
        let path = folder.path().join(NOW.to_string());
        let whole = std::fs::read(&path).unwrap();
        let of_k3s = [&[0; 16][..], &[0xed, 0xda, 0x0c, 0xed], &[0; 99]].concat();
        for (bytes, words) in
            [(&whole[..900], "incomplete"), (&[][..], "incomplete"), (&of_k3s[..], "k3s's own")]
        {
            std::fs::write(&path, bytes).unwrap();
            let told = FoundSnapshot::in_file(&path, CLUSTER).unwrap_err().to_string();
            assert!(told.contains(words), "{told}");
        }
    }
}
