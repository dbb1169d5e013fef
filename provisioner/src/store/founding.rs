//! Makes the keys, the trust file, the delegation and the store for `muster init`. An existing state
//! directory stays as it is.

use super::keys::{KeyError, replace_private, sign_trust, write_key, write_private};
use super::rows::{COUNTERS, HOME, OPERATORS, StoreIdentity};
use super::state_dir::{StateDir, UNFINISHED, has_held_cluster, list_cluster_files};
use super::{Store, StoreError};
use muster_protocol::ids::ClusterId;
use muster_protocol::keys::SecretKey;
use muster_protocol::roster::Operator;
use muster_protocol::signed::{Delegation, Signed, Trust};
use muster_protocol::wire;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

#[derive(Debug, thiserror::Error)]
pub enum FoundingError {
    #[error("`{}` already holds a cluster; nothing was changed\nhint: --state DIR creates another one elsewhere", path.display())]
    Exists { path: PathBuf },
    #[error(
        "`{}` holds a cluster whose store is lost; that cluster may be running and will not be created again\nhint: put the newest copy of `store.redb` back there; or move the directory away and run `muster restore --recovery-key FILE`", path.display()
    )]
    StoreLost { path: PathBuf },
    #[error(
        "`{}` has keys but no `trust`: an `init` or `restore` was interrupted there, or that file was lost\nhint: run `muster restore` again if it was interrupted; if no machine ever booted from it, remove the directory and run `muster init` again; if one did, put the copy of `trust` back, or move the directory away and run `muster restore --recovery-key FILE`", path.display()
    )]
    Half { path: PathBuf },
    #[error("cannot create `{}`\nhint: run this as root, or choose another directory with --state DIR", path.display())]
    Folder { path: PathBuf, source: std::io::Error },
    #[error("cannot get random bytes from the OS")]
    Random,
    #[error(transparent)]
    Key(#[from] KeyError),
    #[error(transparent)]
    Store(#[from] StoreError),
}

pub fn random<const N: usize>() -> Result<[u8; N], FoundingError> {
    let mut bytes = [0; N];
    getrandom::fill(&mut bytes).map_err(|_| FoundingError::Random)?;
    Ok(bytes)
}

/// Whether there is no cluster, and never was one. Asked before anything is made.
pub fn is_free(state: &StateDir) -> Result<(), FoundingError> {
    let path = state.path().to_path_buf();
    if state.trust().exists() && !state.store().exists() {
        return Err(FoundingError::StoreLost { path });
    }
    if state.trust().exists() {
        return Err(FoundingError::Exists { path });
    }
    if has_held_cluster(state) {
        return Err(FoundingError::Half { path });
    }
    Ok(())
}

/// Returns the directory that cannot be made, and why.
pub(crate) fn make_folders(state: &StateDir) -> Result<(), (PathBuf, std::io::Error)> {
    for path in [state.path().to_path_buf(), state.keys(), state.artifacts()] {
        make_folder(&path).map_err(|source| (path, source))?;
    }
    Ok(())
}

pub(crate) fn make_folder(path: &Path) -> std::io::Result<()> {
    std::fs::DirBuilder::new().recursive(true).mode(0o700).create(path)
}

/// Makes the state directory. The operator's private key belongs to an operator and is made elsewhere.
pub fn create(
    state: &StateDir,
    cluster_name: &str,
    operator: Operator,
    now_unix: u64,
) -> Result<Trust, FoundingError> {
    is_free(state)?;
    make_folders(state).map_err(|(path, source)| FoundingError::Folder { path, source })?;
    let failed = |source| FoundingError::Folder { path: state.path().into(), source };
    // A second command would take this one for interrupted.
    let directory = std::fs::File::open(state.path()).map_err(failed)?;
    directory.lock().map_err(failed)?;
    is_free(state)?;
    list_cluster_files(state)
        .iter()
        .filter(|path| path.exists())
        .try_for_each(std::fs::remove_file)
        .map_err(failed)?;
    let (root, online, recovery) =
        (SecretKey::from_seed(random()?), SecretKey::from_seed(random()?), SecretKey::from_seed(random()?));
    let cluster = ClusterId(random()?);
    let trust = Trust {
        cluster,
        cluster_name: cluster_name.into(),
        root: root.public().verify,
        recovery: recovery.public(),
        build_epoch: now_unix,
    };
    let unfinished = state.path().join(UNFINISHED);
    replace_private(&unfinished, &wire::encode(&trust))?;
    let delegation = Delegation { number: 1, online: online.public().verify };
    let delegation = Signed::by_key(cluster, &root, &delegation);
    for (name, key) in [("root", &root), ("online", &online), ("recovery", &recovery)] {
        write_key(&state.key(name), key)?;
    }
    write_private(&state.delegation(), &wire::encode(&delegation))?;
    sign_trust(state, &trust, &recovery)?;
    let store = Store::create(&state.store())?;
    store.write(|tx| -> Result<(), StoreError> {
        tx.put(HOME, "home", &StoreIdentity { cluster })?;
        tx.put(COUNTERS, "generation", &0)?;
        tx.put(OPERATORS, "operators", &vec![operator])
    })?;
    // A provisioner that waits for the trust file opens the store at once.
    drop(store);
    // With it, the state directory counts as complete.
    std::fs::rename(unfinished, state.trust()).and_then(|()| directory.sync_all()).map_err(failed)?;
    Ok(trust)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::keys::{read_key, read_online, read_trust, signed_trust};
    use muster_protocol::signed::{Recipient, SignedBy};
    use std::os::unix::fs::PermissionsExt;

    fn found(state: &StateDir) -> Result<Trust, FoundingError> {
        let alice = Operator { name: "alice".into(), key: SecretKey::from_seed([1; 32]).public() };
        create(state, "lab", alice, 1_000)
    }

    fn founded() -> (tempfile::TempDir, StateDir, Trust) {
        let folder = tempfile::tempdir().unwrap();
        let state = StateDir::new(folder.path().join("state"));
        let trust = found(&state).unwrap();
        (folder, state, trust)
    }

    #[test]
    fn a_founded_state_can_be_read_back_and_is_not_founded_twice() {
        let (folder, state, trust) = founded();
        assert_eq!(read_trust(&state.trust()).unwrap(), trust);
        assert_eq!(read_online(&state, &trust).unwrap().number, 1);
        assert!(matches!(found(&state), Err(FoundingError::Exists { .. })));
        // A directory whose store is lost does not count as free.
        std::fs::rename(state.store(), folder.path().join("away")).unwrap();
        assert!(matches!(found(&state), Err(FoundingError::StoreLost { .. })));
        assert!(matches!(Store::open(&state.store()), Err(StoreError::Lost { .. })));
        std::fs::rename(folder.path().join("away"), state.store()).unwrap();
        // These two keys should be taken offline.
        std::fs::remove_file(state.key("root")).unwrap();
        std::fs::remove_file(state.key("recovery")).unwrap();
        assert!(read_online(&state, &trust).is_ok());
    }

    #[test]
    fn others_cannot_read_the_store_in_a_folder_that_was_there() {
        let folder = tempfile::tempdir().unwrap();
        let mode = std::fs::Permissions::from_mode;
        std::fs::set_permissions(folder.path(), mode(0o755)).unwrap();
        let state = StateDir::new(folder.path());
        found(&state).unwrap();
        for path in [state.store(), state.keys(), state.artifacts()] {
            let found = std::fs::metadata(&path).unwrap().permissions().mode();
            assert_eq!(found & 0o077, 0, "{}: {found:o}", path.display());
        }
    }

    /// The service's own user can write the trust file, but the recovery key may still lie beside it.
    #[test]
    fn only_init_signs_the_trust_file() {
        let (_folder, state, trust) = founded();
        let signed = signed_trust(&state).unwrap().unwrap();
        let by = SignedBy::Key(trust.cluster, &trust.recovery);
        assert_eq!(signed.verify(by, &Recipient::default()).unwrap().get(), &trust);
        std::fs::remove_file(state.signed_trust()).unwrap();
        assert_eq!(signed_trust(&state).unwrap(), None);
    }

    #[test]
    fn an_init_that_was_killed_at_any_point_starts_over() {
        let folder = tempfile::tempdir().unwrap();
        for written in 0..=6 {
            let state = StateDir::new(folder.path().join(written.to_string()));
            found(&state).unwrap();
            std::fs::rename(state.trust(), state.path().join(UNFINISHED)).unwrap();
            list_cluster_files(&state)
                .iter()
                .skip(written)
                .for_each(|path| std::fs::remove_file(path).unwrap());
            let trust = found(&state).unwrap();
            assert!(read_online(&state, &trust).is_ok() && !state.path().join(UNFINISHED).exists());
        }
    }

    #[test]
    fn keys_whose_trust_file_is_lost_are_not_overwritten() {
        let (_folder, state, _) = founded();
        let trust = std::fs::read(state.trust()).unwrap();
        std::fs::remove_file(state.trust()).unwrap();
        let error = found(&state).unwrap_err();
        assert!(
            matches!(error, FoundingError::Half { .. }) && error.to_string().contains("hint: "),
            "{error}"
        );
        std::fs::remove_file(state.store()).unwrap();
        assert!(matches!(found(&state), Err(FoundingError::Half { .. })));
        std::fs::write(state.trust(), trust).unwrap();
        assert!(matches!(found(&state), Err(FoundingError::StoreLost { .. })));
    }

    #[test]
    fn a_key_that_others_can_read_is_refused() {
        let (_folder, state, _) = founded();
        let path = state.key("online");
        std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o644)).unwrap();
        assert!(matches!(read_key(&path), Err(KeyError::Open { mode: 0o644, .. })));
    }
}
