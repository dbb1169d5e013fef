//! Finds the newest copy of etcd's snapshot on the LAN, and saves it in the state directory (`protocol/src/snapshot.rs`).
//!
//! Anybody can answer, and anybody can encrypt for the recovery key. So only the signature of a server counts.

use super::backup::find::{ask_with, get};
use crate::store::artifacts::digest_of;
use crate::store::partial::Partial;
use crate::store::regular;
use anyhow::{Context, ensure};
use muster_protocol::ids::{ClusterId, Digest};
use muster_protocol::keys::{Fingerprint, PublicKey, SecretKey};
use muster_protocol::lan::Packet;
use muster_protocol::snapshot::{CHUNK, FromSnapshot, SignedSnapshot, Snapshot, SnapshotKeys, read_box};
use sha2::{Digest as _, Sha256};
use std::fs::{File, OpenOptions};
use std::io::{self, Write};
use std::net::{IpAddr, Ipv4Addr};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

/// So many hosts are tried for one snapshot. Known nodes come first.
const TRIES: usize = 16;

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
        let signed = signed.context("it is not a node's copy of a snapshot")?;
        let snapshot = signed.verify(cluster).context("it is not a snapshot of this cluster")?;
        Ok(Self { signed, snapshot, place: Place::File(path.into()) })
    }

    /// Copies it to `to`, which is replaced only by a complete copy.
    fn copy(&self, to: &Path) -> anyhow::Result<()> {
        let Snapshot { digest, bytes, .. } = self.snapshot;
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let (mut partial, mut hash) = (Partial::create(&to.with_file_name(""))?, Sha256::new());
        for first in (0..bytes).step_by(CHUNK) {
            let length = usize::try_from(bytes - first).map_or(CHUNK, |left| left.min(CHUNK));
            let chunk = match &self.place {
                Place::Node(from) => {
                    let range = format!("bytes={first}-{}", first + length as u64 - 1);
                    runtime.block_on(get(*from, &format!("/artifact/{digest}"), Some(&range), length))?
                }
                Place::File(path) => {
                    let mut chunk = vec![0; length];
                    open(path)?.read_exact_at(&mut chunk, first)?;
                    chunk
                }
            };
            ensure!(chunk.len() == length, "it is cut short");
            hash.update(&chunk);
            partial.write_all(&chunk)?;
        }
        ensure!(Digest(hash.finalize().into()) == digest, "it is damaged");
        partial.write_all(&self.signed.trailer())?;
        Ok(partial.persist(to)?)
    }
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

/// Saves the newest of these that is complete as `to`. `unusable` gets the reason for each one that was tried in vain.
pub fn save_newest(
    mut found: Vec<FoundSnapshot>,
    to: &Path,
    now_unix: u64,
    mut unusable: impl FnMut(&FoundSnapshot, anyhow::Error),
) -> Option<FoundSnapshot> {
    found.sort_by_key(|found| std::cmp::Reverse((found.snapshot.rank(now_unix), found.snapshot.digest)));
    let places =
        found.chunk_by(|one, other| one.signed == other.signed).flat_map(|same| same.iter().take(TRIES));
    places.into_iter().find(|found| found.copy(to).map_err(|why| unusable(found, why)).is_ok()).cloned()
}

/// Opens the keys of the saved snapshot with the recovery key, and encrypts them for the server that starts from it.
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
mod tests {
    use super::*;
    use muster_protocol::etcd::ClusterIdentity;
    use muster_protocol::ids::Number;
    use muster_protocol::snapshot::framed;

    const CLUSTER: ClusterId = ClusterId([9; 16]);
    const NOW: u64 = 1_800_000_000;

    fn key(seed: u8) -> SecretKey {
        SecretKey::from_seed([seed; 32])
    }

    /// Its server token says when it was taken.
    fn write(folder: &Path, taken_at: u64, restored: u64) -> FoundSnapshot {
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

    #[test]
    fn of_copies_of_different_age_the_newest_complete_one_of_the_newest_cluster_is_taken() {
        let folder = tempfile::tempdir().unwrap();
        let (folder, to) = (folder.path(), &path(folder.path()));
        let copies = [(NOW - 90, 5), (NOW, 0), (NOW - 30, 5), (NOW - 60, 5)];
        let copies = copies.map(|(taken_at, restored)| write(folder, taken_at, restored));
        let damaged = OpenOptions::new().write(true).open(folder.join((NOW - 30).to_string())).unwrap();
        damaged.write_all_at(b"x", CHUNK as u64).unwrap();
        let mut told = Vec::new();
        let saved = save_newest(copies.into(), to, NOW, |found, why| {
            told.push((found.snapshot.taken_at, why.to_string()))
        });
        assert_eq!(saved.unwrap().snapshot.taken_at, NOW - 60);
        assert_eq!(told, [(NOW - 30, "it is damaged".into())]);

        assert!(for_server(to, CLUSTER, &key(8), &key(2).public()).is_err(), "another recovery key");
        let from = for_server(to, CLUSTER, &key(7), &key(2).public()).unwrap();
        assert_eq!(
            SnapshotKeys::open(&from.keys, CLUSTER, &key(2)).unwrap().server_token,
            (NOW - 60).to_string()
        );
        assert_eq!(from.digest, Digest::of(&std::fs::read(to).unwrap()));
    }
}
