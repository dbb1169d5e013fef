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

/// That user's ID and group. A static program finds no user of LDAP or systemd-homed by name, but sudo passes the numbers.
fn find_sudo_ids() -> Option<(u32, u32)> {
    let read_id = |name| std::env::var(name).ok()?.parse().ok();
    let passed =
        || read_id("SUDO_UID").filter(|uid| *uid != 0 && geteuid().is_root()).zip(read_id("SUDO_GID"));
    find_sudo_user().map(|user| (user.uid.as_raw(), user.gid.as_raw())).or_else(passed)
}

/// Gives a new file or directory to that user if it is in one of their directories, as happens with `sudo -E`.
pub(crate) fn inherit_owner(path: &Path) -> io::Result<()> {
    let Some((uid, gid)) = find_sudo_ids() else { return Ok(()) };
    if std::path::absolute(path)?.parent().is_some_and(|parent| is_owned_by(parent, uid)) {
        lchown(path, Some(uid), Some(gid))?;
    }
    Ok(())
}

/// What the operator must type before a command that reads this private file: `sudo `, or nothing.
pub(crate) fn prefix_to_read(path: &Path) -> &'static str {
    if find_sudo_ids().is_some_and(|(uid, _)| !is_owned_by(path, uid)) { "sudo " } else { "" }
}

fn is_owned_by(path: &Path, uid: u32) -> bool {
    path.metadata().is_ok_and(|metadata| metadata.uid() == uid)
}
