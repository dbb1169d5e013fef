//! Makes a state directory from a backup. It can be interrupted at any moment and started again.

use super::Content;
use crate::api::artifacts::ArtifactRow;
use crate::recovery::renumber::renumber;
use crate::recovery::resync;
use crate::store::founding::{make_folder, make_folders};
use crate::store::keys::{KeyError, read_trust, write_key, write_private};
use crate::store::operators::edit_operators;
use crate::store::rows::{ARTIFACTS, FROZEN, OPERATORS, WINDOW};
use crate::store::state_dir::{self, StateDir, has_cluster_files};
use crate::store::{Read, Store, StoreError, Tx, events, highest, regular, saved};
use muster_protocol::backup::OpenedBackup;
use muster_protocol::keys::{PublicKey, SecretKey};
use muster_protocol::roster::{Access, Operator};
use muster_protocol::signed::{Recipient, SignedBy, Trust, VerifyError};
use muster_protocol::wire;
use std::fs::OpenOptions;
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

/// The name of the trust file until everything else is written. The last step renames it, and
/// completes the state directory.
const UNFINISHED: &str = ".restoring";
/// How the event of a restore begins. Stored events have only a text, so `is_done` looks for these words.
const RESTORED: &str = "restored from backup";

#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    #[error("`{}` is not empty, so nothing was restored there\nhint: if this provisioner is broken, move that directory's contents away; --state DIR selects another directory", path.display())]
    NotEmpty { path: PathBuf },
    #[error("cannot use `{}`", path.display())]
    Folder { path: PathBuf, source: io::Error },
    #[error(
        "the backup needs a newer muster: it has the table `{table}`\nhint: install the version that created it"
    )]
    Newer { table: String },
    #[error("the backup's online key belongs to another cluster")]
    Online(#[source] VerifyError),
    #[error(transparent)]
    Key(#[from] KeyError),
    #[error(transparent)]
    Store(#[from] StoreError),
}

/// Whether the state directory has no files of a cluster, or only those of an interrupted restore.
pub fn is_free(state: &StateDir) -> Result<(), RestoreError> {
    let path = state.path().to_path_buf();
    let unfinished = path.join(UNFINISHED).exists() && !state.trust().exists();
    let is_unused = match std::fs::read_dir(&path) {
        Ok(_) => !has_cluster_files(state),
        Err(error) if error.kind() == io::ErrorKind::NotFound => true,
        Err(source) => return Err(RestoreError::Folder { path, source }),
    };
    if is_unused || unfinished { Ok(()) } else { Err(RestoreError::NotEmpty { path }) }
}

/// Whether a restore for this recovery key is the last event of the cluster in this state directory.
pub fn is_done(state: &StateDir, recovery: &PublicKey) -> bool {
    let last = || -> Result<_, StoreError> {
        Ok(events::of(&Store::open(&state.store())?.view()?, events::CLUSTER)?.pop())
    };
    read_trust(&state.trust()).is_ok_and(|trust| trust.recovery == *recovery)
        && matches!(last(), Ok(Some(event)) if event.what.starts_with(RESTORED))
}

/// Returns the images that the old provisioner had. Their files are not in the backup.
pub fn restore(
    state: &StateDir,
    backup: &OpenedBackup,
    content: &Content,
    operator: &Operator,
    generation: u32,
    now_unix_ms: u64,
) -> Result<Vec<ArtifactRow>, RestoreError> {
    is_free(state)?;
    let failed = |path: &Path| {
        let path = path.to_path_buf();
        move |source| RestoreError::Folder { path, source }
    };
    let online = content.delegation.verify(SignedBy::Root(&backup.trust), &Recipient::default());
    let delegation = online.map_err(RestoreError::Online)?.into_inner().number;
    let unfinished = state.path().join(UNFINISHED);
    // Written first, so that a second run knows that the other files are from an interrupted restore.
    make_folder(state.path()).map_err(failed(state.path()))?;
    begin(&unfinished, &backup.trust).and_then(|()| sync(state.path())).map_err(failed(&unfinished))?;
    make_folders(state).map_err(|(path, source)| RestoreError::Folder { path, source })?;
    // The mark of an interrupted `init` would allow a later one to overwrite the restored keys.
    let init_mark = state.path().join(state_dir::UNFINISHED);
    for path in [init_mark, state.key("online"), state.delegation(), state.signed_trust(), state.store()] {
        regular::remove(&path).map_err(failed(&path))?;
    }
    write_key(&state.key("online"), &SecretKey::from_seed(content.online))?;
    write_private(&state.delegation(), &wire::encode(&content.delegation))?;
    write_private(&state.signed_trust(), &wire::encode(&backup.signed_trust))?;
    let images = Store::create(&state.store())?.write(|tx| {
        if let Err(saved::UnknownTable(table)) = saved::insert(tx, &content.rows)? {
            return Err(RestoreError::Newer { table });
        }
        let images = renew(tx, operator, delegation, generation)?;
        let what = format!("{RESTORED} {}, with generation {generation}", backup.number);
        events::note(tx, now_unix_ms, events::CLUSTER, what, Some(operator.key.fingerprint()))?;
        Ok(images)
    })?;
    // Refuses rows that only a newer muster can read.
    drop(Store::open(&state.store())?);
    sync(&state.keys()).and_then(|()| sync(state.path())).map_err(failed(state.path()))?;
    let complete = std::fs::rename(&unfinished, state.trust()).and_then(|()| sync(state.path()));
    complete.map_err(failed(&state.trust()))?;
    Ok(images)
}

fn begin(unfinished: &Path, trust: &Trust) -> io::Result<()> {
    let options = &mut OpenOptions::new();
    let mut file = regular::open(options.write(true).create(true).truncate(false).mode(0o600), unfinished)?;
    file.set_len(0)?;
    file.write_all(&wire::encode(trust))?;
    file.sync_all()
}

/// Makes the store give only numbers above all old ones.
pub fn renew(
    tx: &mut Tx,
    operator: &Operator,
    delegation: u32,
    generation: u32,
) -> Result<Vec<ArtifactRow>, RestoreError> {
    resync::begin(tx, highest(tx, delegation)?, generation)?;
    tx.delete(FROZEN, "frozen")?;
    tx.delete_all(WINDOW, "")?;
    renumber(tx, delegation)?;
    let mut operators = tx.get(OPERATORS, "operators")?.unwrap_or_default();
    if !operators.iter().any(|known| known.key == operator.key) {
        edit_operators(tx, Access::Reader, |readers| readers.retain(|reader| reader.key != operator.key))?;
        operators.push(operator.clone());
        tx.put(OPERATORS, "operators", &operators)?;
    }
    let images = tx.all(ARTIFACTS, "")?;
    tx.delete_all(ARTIFACTS, "")?;
    Ok(images.into_iter().map(|(_, row)| row).collect())
}

fn sync(folder: &Path) -> io::Result<()> {
    std::fs::File::open(folder)?.sync_all()
}
