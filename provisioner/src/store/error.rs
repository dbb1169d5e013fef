//! Names the ways in which the store can fail, with hints.

use super::partial::is_full;
use muster_protocol::wire::Undecodable;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

/// The hint for a file of the state directory that is missing or damaged.
pub(super) const RESTORE_HINT: &str = "hint: put the newest copy of this file back; or stop the provisioner, move the state directory's contents away and run `muster restore --recovery-key FILE`";

#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    #[error("the store `{}` is in use by {holder}\nhint: one provisioner per state directory; stop it first, or query it with `muster status`", path.display())]
    Held { path: PathBuf, holder: String },
    #[error("there is no store at `{}`\nhint: `muster init` creates one; --state DIR or MUSTER_STATE selects another directory", path.display())]
    Missing { path: PathBuf },
    #[error("the store `{}` is missing, but the keys next to it belong to a cluster that may be running\n{}", path.display(), RESTORE_HINT)]
    Lost { path: PathBuf },
    #[error("the store `{}` is damaged\n{}", path.display(), RESTORE_HINT)]
    Damaged { path: PathBuf, source: Box<redb::Error> },
    #[error("the store `{}` needs a newer muster\nhint: update muster", path.display())]
    Newer { path: PathBuf, source: Undecodable },
    #[error("the store's row `{table}/{key}` cannot be read")]
    Row { table: &'static str, key: String, source: Undecodable },
    #[error("the store failed")]
    Failed(#[source] Box<redb::Error>),
    #[error("cannot use `{}`{}", path.display(), hint(source))]
    File { path: PathBuf, source: std::io::Error },
}

impl StoreError {
    /// Whether only a copy or a restore brings the store back.
    pub fn is_loss(&self) -> bool {
        matches!(self, Self::Lost { .. } | Self::Damaged { .. })
    }

    pub fn is_disk_full(&self) -> bool {
        if let Self::Failed(error) = self {
            return matches!(&**error, redb::Error::Io(source) if is_full(source));
        }
        matches!(self, Self::File { source, .. } if is_full(source))
    }

    /// Tells a damaged file from other failures to open the store.
    pub(super) fn while_opening(self, path: &Path) -> Self {
        match self {
            Self::Failed(source) if is_damage(&source) => Self::Damaged { path: path.into(), source },
            other => other,
        }
    }
}

/// redb reports an empty file or a wrong header as invalid data.
fn is_damage(error: &redb::Error) -> bool {
    match error {
        redb::Error::Corrupted(_) => true,
        redb::Error::Io(error) => {
            matches!(error.kind(), ErrorKind::InvalidData | ErrorKind::UnexpectedEof)
                || error.raw_os_error() == Some(libc::EIO)
        }
        _ => false,
    }
}

fn hint(error: &std::io::Error) -> &'static str {
    if is_full(error) {
        return "\nhint: free some space there; `df -h` shows how much is left";
    }
    denied(error)
}

/// The hint for users who may not read the path. The file may exist, but they cannot see it.
pub(super) fn denied(error: &std::io::Error) -> &'static str {
    match error.kind() {
        ErrorKind::PermissionDenied => "\nhint: run this as root, or as the user who ran `muster init`",
        _ => "",
    }
}

/// redb has an error type for each call. For us, the store either works or has failed.
macro_rules! failures {
    ($($error:ident),+) => {
        $(impl From<redb::$error> for StoreError {
            fn from(error: redb::$error) -> Self {
                Self::Failed(Box::new(error.into()))
            }
        })+
    };
}
failures!(DatabaseError, TransactionError, TableError, StorageError, CommitError);
