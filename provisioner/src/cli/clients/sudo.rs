//! The user who runs this command through `sudo`, and the ownership of files in that user's directories.

use nix::unistd::{User, geteuid};
use std::io;
use std::os::unix::fs::{MetadataExt, lchown};
use std::path::Path;

/// `None` unless this process is root on behalf of another user.
pub(crate) fn find_sudo_user() -> Option<User> {
    let name = std::env::var("SUDO_USER").ok().filter(|_| geteuid().is_root())?;
    User::from_name(&name).ok().flatten().filter(|user| !user.uid.is_root())
}

/// Gives a new file or directory to that user if it is in one of their directories, as happens with `sudo -E`.
pub(crate) fn inherit_owner(path: &Path) -> io::Result<()> {
    let Some(user) = find_sudo_user() else { return Ok(()) };
    if std::path::absolute(path)?.parent().is_some_and(|parent| is_owned_by(parent, &user)) {
        lchown(path, Some(user.uid.as_raw()), Some(user.gid.as_raw()))?;
    }
    Ok(())
}

/// What the operator must type before a command that reads this private file: `sudo `, or nothing.
pub(crate) fn prefix_to_read(path: &Path) -> &'static str {
    if find_sudo_user().is_some_and(|user| !is_owned_by(path, &user)) { "sudo " } else { "" }
}

fn is_owned_by(path: &Path, user: &User) -> bool {
    path.metadata().is_ok_and(|metadata| metadata.uid() == user.uid.as_raw())
}
