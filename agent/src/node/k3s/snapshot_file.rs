//! Writes and checks this node's encrypted copy of etcd's snapshot, one chunk at a time (`protocol/src/snapshot.rs`).
//! The old copy stays until a new one is complete.

use crate::durable::{create_private, remove_if_there, sync_parent};
use crate::net::fetch::Source;
use crate::node::k3s::gate::local::LocalState;
use crate::node::k3s::token_store::system_rng;
use crate::state::Root;
use anyhow::{Context, ensure};
use muster_protocol::etcd::ClusterIdentity;
use muster_protocol::ids::{ClusterId, Digest};
use muster_protocol::sealed::{SealedBox, Secret};
use muster_protocol::snapshot::{CHUNK, SignedSnapshot, Snapshot, SnapshotKeys, framed};
use sha2::{Digest as _, Sha256};
use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use zeroize::Zeroizing;

pub(crate) const SNAPSHOT: &str = "/var/lib/muster/snapshot";

/// So much stays free for k3s and the pods.
pub(crate) const RESERVE: u64 = 1 << 30;

/// A snapshot whose signature was checked.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct KeptSnapshot {
    pub signed: SignedSnapshot,
    pub snapshot: Snapshot,
}

/// A file that is being written. It is removed if it is dropped before it is complete.
struct Unfinished {
    file: File,
    path: PathBuf,
    hash: Sha256,
    bytes: u64,
}

impl Unfinished {
    fn create(root: &Root, path: &str, bytes: u64) -> anyhow::Result<Self> {
        let path = root.path(path).with_extension("part");
        remove_if_there(&path)?;
        let needed = bytes.saturating_add(RESERVE);
        ensure!(
            root.free_bytes().is_none_or(|free| free > needed),
            "it needs {} MiB of free space",
            needed >> 20
        );
        let file = create_private(&path).with_context(|| format!("cannot write {}", path.display()))?;
        Ok(Self { file, path, hash: Sha256::new(), bytes: 0 })
    }

    fn add(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.hash.update(bytes);
        self.bytes += bytes.len() as u64;
        self.file.write_all(bytes)
    }

    fn digest(&self) -> Digest {
        Digest(self.hash.clone().finalize().into())
    }

    fn finish(mut self, trailer: &[u8]) -> io::Result<()> {
        self.file.write_all(trailer)?;
        self.file.sync_all()?;
        fs::rename(&self.path, self.path.with_extension(""))?;
        sync_parent(&self.path)
    }
}

impl Drop for Unfinished {
    fn drop(&mut self) {
        let _renamed = fs::remove_file(&self.path);
    }
}

/// Reads so many bytes, and gives them to `take` in chunks.
fn in_chunks<E: Into<anyhow::Error>>(
    bytes: u64,
    mut read_at: impl FnMut(&mut [u8], u64) -> Result<(), E>,
    mut take: impl FnMut(&[u8]) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let mut buffer = Zeroizing::new(vec![0; CHUNK]);
    for offset in (0..bytes).step_by(CHUNK) {
        let chunk = &mut buffer[..usize::try_from(bytes - offset).map_or(CHUNK, |left| left.min(CHUNK))];
        read_at(chunk, offset).map_err(Into::into)?;
        take(chunk)?;
    }
    Ok(())
}

/// Encrypts and signs k3s's snapshot `plain`, and makes it this node's copy.
pub(crate) fn seal(
    root: &Root,
    local: &LocalState,
    plain: &Path,
    identity: ClusterIdentity,
    k3s: String,
    taken_at: u64,
) -> anyhow::Result<KeptSnapshot> {
    let (cluster, me, rng) = (local.trust.cluster, local.key.public().fingerprint(), &mut system_rng());
    let tokens = local.tokens(root);
    let (server, agent) = (tokens.open(Secret::ServerToken)?, tokens.open(Secret::AgentToken)?);
    ensure!(server.ca().is_some() && agent.ca().is_some(), "k3s's tokens are not complete yet");
    let keys = SnapshotKeys::new(server.text(), agent.text(), rng);
    let plain = File::open(plain)?;
    let (plain_bytes, to) = (plain.metadata()?.len(), keys.chunk_key().public());
    ensure!(plain_bytes > 0, "k3s's snapshot is empty");
    let mut file = Unfinished::create(root, SNAPSHOT, plain_bytes)?;
    file.add(&framed(&keys.seal(cluster, me, &local.trust.recovery, rng)?))?;
    let add = |chunk: &[u8]| {
        Ok(file.add(&framed(&SealedBox::seal(cluster, Secret::Snapshot, chunk, me, &to, rng)?))?)
    };
    in_chunks(plain_bytes, |into, at| plain.read_exact_at(into, at), add)?;
    let (server, restored) = (local.manifest.get().node.clone(), local.restored);
    let snapshot =
        Snapshot { server, identity, k3s, taken_at, restored, digest: file.digest(), bytes: file.bytes };
    let signed = SignedSnapshot::new(cluster, &local.key, &snapshot);
    file.finish(&signed.trailer())?;
    Ok(KeptSnapshot { signed, snapshot })
}

/// Downloads what has this digest and length to `path`, and appends `trailer`.
pub(crate) fn download(
    root: &Root,
    path: &str,
    (digest, bytes): (Digest, u64),
    trailer: &[u8],
    source: &mut dyn Source,
) -> anyhow::Result<()> {
    let mut file = Unfinished::create(root, path, bytes)?;
    in_chunks(bytes, |into, at| source.part(&digest, at, into), |chunk| Ok(file.add(chunk)?))?;
    ensure!(file.digest() == digest, "it is damaged");
    Ok(file.finish(trailer)?)
}

/// Checks the whole copy on the disk. Its signer was checked when it came, and may have left the roster since.
pub(crate) fn load(path: &Path, cluster: ClusterId) -> anyhow::Result<Option<KeptSnapshot>> {
    let file = match File::open(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        file => file?,
    };
    let read_at = |into: &mut [u8], at| file.read_exact_at(into, at);
    let signed = SignedSnapshot::read(file.metadata()?.len(), read_at)?.context("it has no signature")?;
    let (snapshot, mut hash) = (signed.verify(cluster)?, Sha256::new());
    in_chunks(snapshot.bytes, read_at, |chunk| {
        hash.update(chunk);
        Ok(())
    })?;
    ensure!(Digest(hash.finalize().into()) == snapshot.digest, "it is damaged");
    Ok(Some(KeptSnapshot { signed, snapshot }))
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::node::artifacts::download::tests::MemoryArtifacts;
    use crate::node::k3s::gate::from_snapshot::decrypt;
    use crate::node::k3s::gate::testing::identity;
    use crate::testing::{Cluster, Scratch, node, scratch};
    use muster_protocol::snapshot::read_box;
    use std::os::unix::fs::PermissionsExt;

    /// The first server, which has made a copy of this snapshot.
    pub(crate) fn sealed(cluster: &Cluster, plain: &[u8]) -> (Scratch, KeptSnapshot) {
        let root = node(cluster, 1);
        let local = LocalState::read(&root).unwrap();
        local.tokens(&root).make(true, &mut system_rng()).unwrap();
        local.tokens(&root).complete(Digest([1; 32]), &mut system_rng()).unwrap();
        root.write("/plain", plain, 0o600).unwrap();
        let kept = seal(&root, &local, &root.path("/plain"), identity(), "v1".into(), 7).unwrap();
        (root, kept)
    }

    /// The keys of this node's copy, as the recovery key opens them.
    pub(crate) fn opened(root: &Root, cluster: &Cluster, kept: &KeptSnapshot) -> SnapshotKeys {
        let file = File::open(root.path(SNAPSHOT)).unwrap();
        let (first, _) =
            read_box(0, kept.snapshot.bytes, |into, at| file.read_exact_at(into, at)).unwrap().unwrap();
        assert!(SnapshotKeys::open(&first, cluster.trust.cluster, &cluster.node(1)).is_err());
        SnapshotKeys::open(&first, cluster.trust.cluster, &Cluster::recovery()).unwrap()
    }

    #[test]
    fn a_snapshot_of_several_chunks_is_copied_and_only_the_recovery_key_opens_it() {
        let (cluster, plain) = (Cluster::new(), b"a Secret ".repeat(CHUNK / 4));
        let (id, (server, kept)) = (cluster.trust.cluster, sealed(&cluster, &plain));
        let (keys, mut body) = (opened(&server, &cluster, &kept), server.read(SNAPSHOT).unwrap().unwrap());
        body.truncate(usize::try_from(kept.snapshot.bytes).unwrap());
        assert!(!body.windows(8).any(|bytes| bytes == b"a Secret" || bytes == b"::server"));

        let worker = node(&cluster, 4);
        let (what, path) = ((kept.snapshot.digest, kept.snapshot.bytes), worker.path(SNAPSHOT));
        let source = &mut MemoryArtifacts::new(vec![body]);
        download(&worker, SNAPSHOT, what, &kept.signed.trailer(), source).unwrap();
        assert_eq!(load(&path, id).unwrap(), Some(kept));
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);

        decrypt(id, &keys, &path, &worker.path("/plain")).unwrap();
        assert!(worker.read("/plain").unwrap().unwrap() == plain);
    }

    #[test]
    fn a_failed_download_leaves_the_old_copy_and_a_damaged_copy_is_not_used() {
        let cluster = Cluster::new();
        let (id, (root, kept)) = (cluster.trust.cluster, sealed(&cluster, b"etcd"));
        let (path, source) = (root.path(SNAPSHOT), &mut MemoryArtifacts::new(vec![b"newer".to_vec()]));
        for (bytes, why) in [(4, "it is damaged"), (u64::MAX, "free space")] {
            let failed = download(&root, SNAPSHOT, (Digest::of(b"newer"), bytes), &[], source).unwrap_err();
            assert!(failed.to_string().contains(why), "{failed}");
            assert_eq!(load(&path, id).unwrap().as_ref(), Some(&kept));
            assert!(!path.with_extension("part").exists());
        }
        let whole = fs::read(&path).unwrap();
        for at in (0..whole.len()).step_by(37) {
            let mut changed = whole.clone();
            changed[at] ^= 0x10;
            for damaged in [&changed, &whole[..at]] {
                fs::write(&path, damaged).unwrap();
                // The signer's key for encryption is not signed, and nothing is encrypted for it.
                let loaded = load(&path, id).ok().flatten();
                assert!(
                    loaded.is_none_or(|loaded| loaded.signed.signer.seal != kept.signed.signer.seal),
                    "{at}"
                );
            }
        }
        assert_eq!(load(&scratch().path(SNAPSHOT), id).unwrap(), None);
    }
}
