//! Keeps the files that machines download, named by digest, and a register that says what they are.
//!
//! Each file is written under a temporary name, flushed and renamed. So it is complete, or it does not exist.
//! Older artifacts stay as long as a machine needs them.

use super::partial::{Partial, digest};
use super::regular::{self, Folder};
use super::rows::{APPLIED, ARTIFACTS, DATA_DISK_AGENTS, MACHINES, MachineRow, ORDERS, data_disk_agent_key};
use super::{Read, StoreError, Tx};
use crate::api::artifacts::{ArtifactFile, ArtifactKind, ArtifactRow};
use muster_protocol::ids::{Arch, Digest};
use muster_protocol::wire::{Form, Growing};
use sha2::Digest as _;
use std::io::{Read as _, Write as _};
use std::path::{Path, PathBuf};

/// A file, and the name under which it is served.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct ServedFile {
    pub name: String,
    pub path: PathBuf,
    pub bytes: u64,
    pub digest: Digest,
}

/// The path of the file with this digest, whether it exists or not.
pub fn path(folder: &Path, digest: &Digest) -> PathBuf {
    folder.join(digest.to_string())
}

fn failed(path: &Path) -> impl FnOnce(std::io::Error) -> StoreError + use<> {
    let path = path.to_path_buf();
    move |source| StoreError::File { path, source }
}

/// Copies a file into the directory, and returns its digest and size.
pub fn put_file(folder: &Path, source: &Path, name: &str, mode: u32) -> Result<ArtifactFile, StoreError> {
    let mut from = std::fs::File::open(source).map_err(failed(source))?;
    put(folder, name, mode, |chunk| from.read(chunk).map_err(failed(source)))
}

pub fn put_bytes(folder: &Path, mut bytes: &[u8], name: &str, mode: u32) -> Result<ArtifactFile, StoreError> {
    put(folder, name, mode, |chunk| bytes.read(chunk).map_err(failed(Path::new(name))))
}

fn put(
    folder: &Path,
    name: &str,
    mode: u32,
    mut read: impl FnMut(&mut [u8]) -> Result<usize, StoreError>,
) -> Result<ArtifactFile, StoreError> {
    let mut to = Partial::create(folder).map_err(failed(folder))?;
    let mut hash = sha2::Sha256::new();
    let mut chunk = vec![0; 256 << 10];
    let mut bytes = 0;
    loop {
        let n = read(&mut chunk)?;
        if n == 0 {
            break;
        }
        hash.update(&chunk[..n]);
        to.write_all(&chunk[..n]).map_err(failed(to.path()))?;
        bytes += n as u64;
    }
    let digest = Digest(hash.finalize().into());
    let complete = path(folder, &digest);
    to.persist(&complete).map_err(failed(&complete))?;
    Ok(ArtifactFile { path: name.into(), mode, digest, bytes })
}

pub fn digest_of(path: &Path) -> std::io::Result<(Digest, u64)> {
    digest(&mut std::fs::File::open(path)?)
}

/// So many of each kind and architecture always stay: the newest one, and the one before,
/// in case the newest is bad.
const KEEP: usize = 2;

/// Registers an artifact whose files are in place. Removes older ones of this kind that no machine needs.
pub fn register(tx: &mut Tx, folder: &Path, row: &ArtifactRow) -> Result<(), StoreError> {
    for file in &row.files {
        let path = path(folder, &file.digest);
        let size = std::fs::metadata(&path).map_err(failed(&path))?.len();
        if size != file.bytes {
            let wrong =
                std::io::Error::other(format!("it has {size} bytes, but {} were registered", file.bytes));
            return Err(failed(&path)(wrong));
        }
    }
    // The newest is the one registered last, also after the clock was set back.
    let last = latest(tx, row.kind, row.arch, None)?.map_or(0, |last| last.registered_unix_ms);
    let registered_unix_ms = row.registered_unix_ms.max(last.saturating_add(1));
    tx.put(ARTIFACTS, &key(row), &ArtifactRow { registered_unix_ms, ..row.clone() })?;
    if let Some(uki) = row.files.first().filter(|_| row.mounts_data_disks) {
        tx.put(DATA_DISK_AGENTS, &data_disk_agent_key(&uki.digest), &true)?;
    }
    remove_old(tx, folder, row.kind, row.arch)
}

fn remove_old(tx: &mut Tx, folder: &Path, kind: ArtifactKind, arch: Arch) -> Result<(), StoreError> {
    let mut rows = tx.all(ARTIFACTS, &format!("{kind}/{arch}/"))?;
    rows.sort_by_key(|(_, row)| std::cmp::Reverse(row.registered_unix_ms));
    let mut files = Vec::new();
    for (key, row) in rows.into_iter().skip(KEEP) {
        if !is_needed(tx, &row)? {
            tx.delete(ARTIFACTS, &key)?;
            files.extend(row.files.into_iter().map(|file| file.digest));
        }
    }
    if files.is_empty() {
        return Ok(());
    }
    let left = tx.all(ARTIFACTS, "")?;
    let is_left = |digest: &Digest| left.iter().any(|(_, row)| has_file(row, digest));
    let opened = Folder::open(folder).map_err(failed(folder))?;
    for digest in files.iter().filter(|digest| !is_left(digest)) {
        let path = path(folder, digest);
        // The register is not saved yet. If that fails, the next call removes the row again.
        regular::remove(&opened.pin(&path)).map_err(failed(&path))?;
    }
    Ok(())
}

/// Whether a machine uses this artifact or is to be installed from it, or `cluster.toml` names its version.
fn is_needed(view: &impl Read, artifact: &ArtifactRow) -> Result<bool, StoreError> {
    let runs = |machine: &MachineRow| {
        let versions = machine.versions.as_ref();
        let is_next = machine
            .next_system
            .is_some_and(|next| has_file(artifact, &next.image) || has_file(artifact, &next.uki));
        is_next
            || match artifact.kind {
                ArtifactKind::K3s => versions.is_some_and(|versions| versions.k3s == artifact.version),
                ArtifactKind::Kata => {
                    versions.is_some_and(|versions| versions.kata.as_ref() == Some(&artifact.version))
                }
                ArtifactKind::Uki => machine.marker.is_some_and(|marker| has_file(artifact, &marker.uki)),
                // Installs fall back to it if all newer ones have failed.
                ArtifactKind::NodeImage => {
                    machine.marker.is_some_and(|marker| has_file(artifact, &marker.image))
                }
                ArtifactKind::Loader => false,
            }
    };
    if view.all(MACHINES, "")?.iter().any(|(_, machine)| runs(machine)) {
        return Ok(true);
    }
    match artifact.kind {
        ArtifactKind::K3s | ArtifactKind::Kata => {
            let applied = view.get(APPLIED, "config")?;
            Ok(applied.is_some_and(|applied| applied.text.contains(&artifact.version)))
        }
        ArtifactKind::Uki | ArtifactKind::Loader | ArtifactKind::NodeImage => {
            let orders = view.all(ORDERS, "")?;
            Ok(orders.iter().any(|(_, row)| {
                let order = &row.order;
                row.state.is_open()
                    && [order.uki, order.loader, order.image].iter().any(|digest| has_file(artifact, digest))
            }))
        }
    }
}

/// Leaves out the artifacts with a file that is missing or damaged. Older ones that they supersede are left out
/// too, because machines do not get those instead.
pub fn without_lost(folder: &Path, mut rows: Vec<ArtifactRow>) -> Result<Vec<ArtifactRow>, StoreError> {
    let mut lost = Vec::new();
    for row in &rows {
        if !is_complete(folder, row)? {
            lost.push(row.clone());
        }
    }
    rows.retain(|row| !lost.iter().any(|lost| is_or_supersedes(lost, row)));
    Ok(rows)
}

fn is_complete(folder: &Path, row: &ArtifactRow) -> Result<bool, StoreError> {
    for file in &row.files {
        let path = path(folder, &file.digest);
        match std::fs::metadata(&path) {
            Ok(found) if found.len() == file.bytes => {}
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => return Err(failed(&path)(error)),
            Ok(_) | Err(_) => return Ok(false),
        }
        // Firmware starts a boot image unchecked. Agents verify the other files, which take too long to read here.
        if row.kind == ArtifactKind::Uki && digest_of(&path).is_ok_and(|(digest, _)| digest != file.digest) {
            return Ok(false);
        }
    }
    Ok(true)
}

fn is_or_supersedes(row: &ArtifactRow, other: &ArtifactRow) -> bool {
    let is_chosen_by_version = matches!(row.kind, ArtifactKind::K3s | ArtifactKind::Kata);
    (row.kind, row.arch) == (other.kind, other.arch)
        && row.registered_unix_ms >= other.registered_unix_ms
        && (!is_chosen_by_version || row.version == other.version)
}

pub fn has_file(row: &ArtifactRow, digest: &Digest) -> bool {
    row.files.iter().any(|file| file.digest == *digest)
}

fn key(row: &ArtifactRow) -> String {
    let first = row.files.first().map_or_else(String::new, |file| file.digest.to_string());
    format!("{}/{}/{}/{first}", row.kind, row.arch, row.version)
}

/// The artifact that was registered last, of this version if one is given.
pub fn latest(
    view: &impl Read,
    kind: ArtifactKind,
    arch: Arch,
    version: Option<&str>,
) -> Result<Option<ArtifactRow>, StoreError> {
    let prefix = match version {
        Some(version) => format!("{kind}/{arch}/{version}/"),
        None => format!("{kind}/{arch}/"),
    };
    let rows = view.all(ARTIFACTS, &prefix)?;
    Ok(rows.into_iter().map(|(_, row)| row).max_by_key(|row| row.registered_unix_ms))
}

/// All artifacts of a kind, the one that was registered last first.
pub fn newest_first(
    view: &impl Read,
    kind: ArtifactKind,
    arch: Arch,
) -> Result<Vec<ArtifactRow>, StoreError> {
    let mut rows: Vec<_> =
        view.all(ARTIFACTS, &format!("{kind}/{arch}/"))?.into_iter().map(|(_, row)| row).collect();
    rows.sort_by_key(|row| std::cmp::Reverse(row.registered_unix_ms));
    Ok(rows)
}

/// The register that a running provisioner sent, readable in the same way as its store.
pub struct Register(Vec<(String, Vec<u8>)>);

impl Register {
    pub fn of(rows: &[ArtifactRow]) -> Self {
        Self(rows.iter().map(|row| (key(row), Growing::write(super::LEVEL, row))).collect())
    }
}

impl Read for Register {
    fn bytes(&self, table: &'static str, key: &str) -> Result<Option<Vec<u8>>, StoreError> {
        Ok(self.range(table, key)?.into_iter().find(|(known, _)| known == key).map(|(_, row)| row))
    }

    fn range(&self, _: &'static str, prefix: &str) -> Result<Vec<(String, Vec<u8>)>, StoreError> {
        Ok(self.0.iter().filter(|(key, _)| key.starts_with(prefix)).cloned().collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::Store;
    use crate::store::rows::AppliedRow;
    use muster_protocol::hello::MarkerSummary;
    use muster_protocol::ids::{ClusterId, Number};
    use muster_protocol::manifest::Versions;

    #[test]
    fn a_registered_artifact_is_found_and_the_newest_wins() {
        let folder = tempfile::tempdir().unwrap();
        let folder = folder.path();
        let store = Store::create(&folder.join("store.redb")).unwrap();
        // The clock was ahead, and was then corrected.
        for (content, at) in [("older", 100), ("old", 101), ("new", 5)] {
            let file = put_bytes(folder, content.as_bytes(), "boot.efi", 0o644).unwrap();
            assert_eq!(std::fs::read(path(folder, &file.digest)).unwrap(), content.as_bytes());
            let row = ArtifactRow::new(ArtifactKind::Uki, Arch::X86_64, "1", vec![file], at);
            store.write(|tx| register(tx, folder, &row)).unwrap();
        }
        let view = store.view().unwrap();
        let found = latest(&view, ArtifactKind::Uki, Arch::X86_64, None).unwrap().unwrap();
        assert_eq!(found.files[0].digest, Digest::of(b"new"));
        assert_eq!(latest(&view, ArtifactKind::Uki, Arch::Aarch64, None).unwrap(), None);
    }

    #[test]
    fn old_artifacts_go_unless_a_machine_needs_them() {
        let folder = tempfile::tempdir().unwrap();
        let folder = folder.path();
        let store = Store::create(&folder.join("store.redb")).unwrap();
        let add = |kind, version: &str, at| {
            let own = put_bytes(folder, format!("{kind:?}{version}").as_bytes(), "k3s", 0o755).unwrap();
            let shared = put_bytes(folder, b"shared", "images", 0o644).unwrap();
            let row = ArtifactRow::new(kind, Arch::X86_64, version, vec![own.clone(), shared], at);
            store.write(|tx| register(tx, folder, &row)).unwrap();
            own.digest
        };
        let has = |digest: &Digest| path(folder, digest).exists();
        let versions = |kind| {
            let rows = store.view().unwrap().all(ARTIFACTS, &format!("{kind}/")).unwrap();
            rows.into_iter().map(|(_, row)| row.version).collect::<Vec<_>>()
        };
        let machine = MachineRow {
            versions: Some(Versions { k3s: "v1".into(), kata: None }),
            marker: Some(MarkerSummary {
                cluster: ClusterId([1; 16]),
                order: Number::default(),
                installed: true,
                uki: Digest::of(b"Ukiv1"),
                image: Digest([0; 32]),
            }),
            ..MachineRow::default()
        };
        store.write(|tx| tx.put(MACHINES, "a", &machine)).unwrap();
        let applied = AppliedRow { text: "version = \"v3\"".into(), at_unix_ms: 0, by: None };
        store.write(|tx| tx.put(APPLIED, "config", &applied)).unwrap();
        for (kind, left) in [
            (ArtifactKind::K3s, &["v1", "v3", "v4", "v5"][..]),
            (ArtifactKind::Uki, &["v1", "v4", "v5"][..]),
            (ArtifactKind::NodeImage, &["v4", "v5"][..]),
        ] {
            let digests = ["v1", "v2", "v3", "v4", "v5"]
                .map(|version| add(kind, version, version.as_bytes()[1].into()));
            assert_eq!(versions(kind), left);
            assert!(!has(&digests[1]) && has(&digests[4]));
        }
        assert!(has(&Digest::of(b"shared")), "another row still needs it");
    }

    #[test]
    fn a_missing_file_is_not_registered() {
        let folder = tempfile::tempdir().unwrap();
        let folder = folder.path();
        let store = Store::create(&folder.join("store.redb")).unwrap();
        let file = ArtifactFile { path: "x".into(), mode: 0, digest: Digest([1; 32]), bytes: 1 };
        let row = ArtifactRow::new(ArtifactKind::Kata, Arch::X86_64, "1", vec![file], 0);
        assert!(store.write(|tx| register(tx, folder, &row)).is_err());
    }
}
