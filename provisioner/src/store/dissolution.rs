//! Clears the state directory of a destroyed cluster, so that `muster up` can create another one there.
//!
//! It deletes only files that Muster has written. The root and recovery keys move to `destroyed-ID/`.

use super::keys::read_trust;
use super::regular::{Folder, remove};
use super::state_dir::{StateDir, TRUST};
use crate::durable;
use anyhow::Context;
use muster_protocol::ids::{ClusterId, Digest};
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

/// The trust file has this name until all other files are gone.
const DISSOLVING: &str = "trust.destroyed";

pub fn archive_path(state: &StateDir, cluster: ClusterId) -> PathBuf {
    state.path().join(format!("destroyed-{cluster}"))
}

/// Whether this cluster was destroyed here, and not restored since.
pub fn is_dissolved(state: &StateDir, cluster: ClusterId) -> bool {
    let is_gone = !state.store().exists() || read_trust(&state.trust()).is_ok_and(|it| it.cluster != cluster);
    is_gone && archive_path(state, cluster).join(TRUST).exists()
}

/// Call this only for a teardown that is finished.
pub fn dissolve(state: &StateDir) -> anyhow::Result<()> {
    durable::rename(&state.trust(), &state.path().join(DISSOLVING))
        .with_context(|| describe_failure(state))?;
    resume_dissolution(state).map(drop)
}

/// Completes an interrupted [`dissolve`]. Returns whether there was one.
pub fn resume_dissolution(state: &StateDir) -> anyhow::Result<bool> {
    let mark = state.path().join(DISSOLVING);
    if !mark.exists() {
        return Ok(false);
    }
    // `muster init` takes the same lock.
    let directory = File::open(state.path())?;
    directory.lock()?;
    if !mark.exists() || state.trust().exists() {
        return Ok(false);
    }
    clear_files(state, &mark, read_trust(&mark)?.cluster).with_context(|| describe_failure(state))?;
    directory.sync_all()?;
    Ok(true)
}

fn describe_failure(state: &StateDir) -> String {
    format!(
        "cannot clear `{}`\nhint: run muster cluster destroy as root on the provisioner",
        state.path().display()
    )
}

fn clear_files(state: &StateDir, mark: &Path, cluster: ClusterId) -> io::Result<()> {
    let archive = Folder::open(&archive_path(state, cluster))?;
    let keys = Folder::open(&state.keys())?;
    for key in state.offline_keys() {
        let mut kept = archive.pin(&key);
        // A cluster can be restored, and destroyed once more.
        while kept.exists() {
            kept.add_extension("new");
        }
        durable::rename(&keys.pin(&key), &kept)?;
    }
    for file in [state.key("online"), state.delegation(), state.signed_trust(), state.webhook()] {
        remove(&keys.pin(&file))?;
    }
    File::open(keys.pinned())?.sync_all()?;
    let artifacts = Folder::open(&state.artifacts())?;
    delete_artifacts(&Folder::open(&artifacts.pin(Path::new("backups")))?)?;
    delete_artifacts(&artifacts)?;
    remove(&state.store())?;
    durable::rename(mark, &archive.pin(Path::new(TRUST)))
}

fn delete_artifacts(directory: &Folder) -> io::Result<()> {
    for entry in fs::read_dir(directory.pinned())? {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        if name.parse::<Digest>().is_ok() || name.starts_with("etcd-snapshot") {
            remove(&entry.path())?;
        }
    }
    File::open(directory.pinned())?.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::artifacts::put_bytes;
    use crate::store::founding::create;
    use muster_protocol::keys::SecretKey;
    use muster_protocol::roster::Operator;

    fn create_cluster(state: &StateDir) -> ClusterId {
        let alice = Operator { name: "alice".into(), key: SecretKey::from_seed([1; 32]).public() };
        create(state, "lab", alice, 1).unwrap().cluster
    }

    #[test]
    fn an_interrupted_dissolution_keeps_the_recovery_key_and_foreign_files_and_spares_the_next_cluster() {
        let directory = tempfile::tempdir().unwrap();
        let state = StateDir::new(directory.path());
        let first = create_cluster(&state);
        let recovery = fs::read(state.key("recovery")).unwrap();
        let put = |path: PathBuf| path.join(put_bytes(&path, b"x", "x", 0o600).unwrap().digest.to_string());
        let own = [
            put(state.artifacts()),
            put(state.artifacts().join("backups")),
            state.webhook(),
            state.key("online"),
        ];
        let foreign = state.artifacts().join("photo.jpg");
        fs::write(&foreign, "").unwrap();
        fs::write(state.webhook(), "").unwrap();
        let snapshot = state.artifacts().join("etcd-snapshot");
        fs::create_dir(&snapshot).unwrap();

        assert!(!resume_dissolution(&state).unwrap());
        assert!(dissolve(&state).is_err() && !is_dissolved(&state, first), "a directory is in the way");
        fs::remove_dir(&snapshot).unwrap();
        fs::write(&snapshot, "").unwrap();
        assert!(resume_dissolution(&state).unwrap() && is_dissolved(&state, first));
        assert!(!own.iter().any(|path| path.exists()) && !snapshot.exists() && foreign.exists());

        let second = create_cluster(&state);
        fs::copy(archive_path(&state, first).join(TRUST), state.path().join(DISSOLVING)).unwrap();
        assert!(
            !resume_dissolution(&state).unwrap() && !is_dissolved(&state, second) && state.store().exists()
        );
        assert_eq!(fs::read(archive_path(&state, first).join("recovery.key")).unwrap(), recovery);
    }
}
