//! Drops root's rights once the ports are open. The process becomes another user. It keeps only the
//! capability to open low ports, because it opens them again when an interface comes back.
//!
//! Must be called while the process has one thread, because capabilities belong to threads.

use super::kernel;
use nix::dir::Dir;
use nix::errno::Errno;
use nix::fcntl::{AtFlags, OFlag, openat};
use nix::sys::prctl;
use nix::sys::stat::{FchmodatFlags, Mode, fchmodat, fstat};
use nix::unistd::{Gid, Uid, User, fchown, fchownat, geteuid, setgroups, setresgid, setresuid};
use std::ffi::{CStr, CString};
use std::io;
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};

#[derive(Debug, thiserror::Error)]
pub enum PrivilegeError {
    #[error(
        "there is no user `{0}` on this host\nhint: create it, or remove `user` from [provisioner] in cluster.toml"
    )]
    NoUser(String),
    #[error("cannot change the owner of `{}` to `{user}`", path.display())]
    Chown { path: PathBuf, user: String, source: io::Error },
    #[error(
        "`{}` cannot be read without root privileges\nhint: move the state directory to where {who} can access it", path.display()
    )]
    OutOfReach { path: PathBuf, who: String, source: io::Error },
    #[error("cannot switch to the user `{user}`")]
    Become { user: String, source: nix::Error },
    #[error("cannot drop capabilities")]
    Capabilities(#[source] io::Error),
}

/// The user that the process becomes if cluster.toml names none and this user exists.
pub const OWN_USER: &str = "muster";
/// Nothing here needs these keys, so they stay root's.
const OFFLINE: [&CStr; 2] = [c"root.key", c"recovery.key"];
/// The service owns their directory and can rename them, but it cannot change their mode. So the mode shows which files they are.
const OFFLINE_MODE: Mode = Mode::S_IRUSR;

/// Returns what it did, for the log. The new user owns `state`, and can still reach it.
pub fn drop_to(user: Option<&str>, state: &Path) -> Result<&'static str, PrivilegeError> {
    if !geteuid().is_root() {
        return Ok("not started as root: no privileges to drop");
    }
    let user = user.or_else(|| User::from_name(OWN_USER).ok().flatten().map(|_| OWN_USER));
    let give = |name: &str, owner| {
        give(state, owner).map_err(|source| PrivilegeError::Chown {
            path: state.into(),
            user: name.into(),
            source: source.into(),
        })
    };
    let what = match user {
        Some(name) => {
            let user = User::from_name(name).ok().flatten();
            let user = user.ok_or_else(|| PrivilegeError::NoUser(name.into()))?;
            give(name, (user.uid, user.gid))?;
            become_user(&user).map_err(|source| PrivilegeError::Become { user: name.into(), source })?;
            "dropped privileges, except for binding low ports"
        }
        None => {
            // Without capabilities, root cannot read the files of the operator who ran `init`.
            give("root", ROOT)?;
            tracing::warn!(
                "running as root: an attacker who compromises muster controls this host (hint: useradd --system {OWN_USER}, then restart muster)"
            );
            "running as root with all capabilities dropped, except for binding low ports"
        }
    };
    kernel::keep_only_low_ports().map_err(PrivilegeError::Capabilities)?;
    prctl::set_no_new_privs().map_err(|error| PrivilegeError::Capabilities(error.into()))?;
    if let Err(source) = std::fs::read_dir(state) {
        let who = user.unwrap_or("root without its capabilities").into();
        return Err(PrivilegeError::OutOfReach { path: state.into(), who, source });
    }
    Ok(what)
}

fn become_user(user: &User) -> nix::Result<()> {
    prctl::set_keepcaps(true)?;
    setgroups(&[user.gid])?;
    setresgid(user.gid, user.gid, user.gid)?;
    setresuid(user.uid, user.uid, user.uid)
}

/// Gives a directory and everything in it to this user and group. It may already belong to an unprivileged user,
/// who could replace files while this runs. So each name is opened only once, and never through a link, and
/// the opened file is given away.
fn give(path: &Path, owner: (Uid, Gid)) -> nix::Result<()> {
    give_folder(Dir::open(path, FOLDER, Mode::empty())?, owner)
}

fn give_folder(mut folder: Dir, owner: (Uid, Gid)) -> nix::Result<()> {
    fchown(&folder, Some(owner.0), Some(owner.1))?;
    let names: Vec<CString> =
        folder.iter().map(|entry| Ok(entry?.file_name().to_owned())).collect::<nix::Result<_>>()?;
    for name in names.iter().filter(|name| ![c".", c".."].contains(&name.as_c_str())) {
        match Dir::openat(&folder, name.as_c_str(), FOLDER, Mode::empty()) {
            Ok(inner) => give_folder(inner, owner)?,
            // Not a directory, or a link.
            Err(Errno::ENOTDIR | Errno::ELOOP) => give_file(&folder, name, owner)?,
            Err(Errno::ENOENT) => {}
            Err(errno) => return Err(errno),
        }
    }
    Ok(())
}

fn give_file(folder: &Dir, name: &CStr, owner: (Uid, Gid)) -> nix::Result<()> {
    let file = match openat(folder, name, OFlag::O_PATH | OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC, Mode::empty())
    {
        Err(Errno::ENOENT) => return Ok(()),
        file => file?,
    };
    let found = fstat(&file)?;
    let is_offline = OFFLINE.contains(&name);
    let was_offline = found.st_uid == 0 && found.st_mode & 0o7777 == OFFLINE_MODE.bits();
    let (uid, gid) = if is_offline || was_offline { ROOT } else { owner };
    // A file with a second hard link may belong elsewhere.
    if found.st_nlink > 1 && found.st_uid != uid.as_raw() {
        tracing::warn!(?name, "a file in the state directory has other hard links: its owner is not changed");
        return Ok(());
    }
    fchownat(&file, c"", Some(uid), Some(gid), AtFlags::AT_EMPTY_PATH)?;
    if is_offline && found.st_mode & libc::S_IFMT == libc::S_IFREG {
        // With O_PATH, only this path leads to the very file that was opened.
        let opened = format!("/proc/self/fd/{}", file.as_raw_fd());
        fchmodat(folder, opened.as_str(), OFFLINE_MODE, FchmodatFlags::FollowSymlink)?;
    }
    Ok(())
}

const ROOT: (Uid, Gid) = (Uid::from_raw(0), Gid::from_raw(0));
const FOLDER: OFlag =
    OFlag::O_RDONLY.union(OFlag::O_DIRECTORY).union(OFlag::O_NOFOLLOW).union(OFlag::O_CLOEXEC);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::keys::write_private;
    use std::os::unix::fs::{MetadataExt, symlink};
    use std::sync::atomic::{AtomicBool, Ordering};

    #[test]
    #[ignore = "needs root"]
    fn nothing_outside_is_given_while_a_folder_is_swapped_for_a_link() {
        assert!(geteuid().is_root(), "only root can give files away");
        let folder = tempfile::tempdir().unwrap();
        let [state, elsewhere] = ["state", "elsewhere"].map(|name| folder.path().join(name));
        for path in [state.join("inner"), elsewhere.clone()] {
            std::fs::create_dir_all(&path).unwrap();
            (0..20).for_each(|n| std::fs::write(path.join(n.to_string()), "").unwrap());
        }
        std::fs::hard_link(elsewhere.join("0"), state.join("second-name")).unwrap();
        symlink(elsewhere.join("1"), state.join("link")).unwrap();
        let (inner, aside, over) = (state.join("inner"), folder.path().join("aside"), AtomicBool::new(false));
        std::thread::scope(|scope| {
            scope.spawn(|| {
                while !over.load(Ordering::Relaxed) {
                    std::fs::rename(&inner, &aside).unwrap();
                    symlink(&elsewhere, &inner).unwrap();
                    std::fs::remove_file(&inner).unwrap();
                    std::fs::rename(&aside, &inner).unwrap();
                }
            });
            for _ in 0..2_000 {
                give(&state, (Uid::from_raw(65_534), Gid::from_raw(65_534))).unwrap();
            }
            over.store(true, Ordering::Relaxed);
        });
        // On a busy host, the directory may always have been away.
        give(&state, (Uid::from_raw(65_534), Gid::from_raw(65_534))).unwrap();
        let owner = |path: PathBuf| std::fs::symlink_metadata(path).unwrap().uid();
        assert_eq!(owner(inner.join("7")), 65_534);
        for entry in std::fs::read_dir(&elsewhere).unwrap() {
            assert_eq!(owner(entry.unwrap().path()), 0);
        }
        assert_eq!(owner(elsewhere), 0);
    }

    #[test]
    #[ignore = "needs root"]
    fn a_key_that_belongs_offline_stays_root_s_after_the_service_has_renamed_it() {
        assert!(geteuid().is_root(), "only root can give files away");
        let folder = tempfile::tempdir().unwrap();
        let [key, renamed, other] = ["root.key", "log", "online.key"].map(|name| folder.path().join(name));
        for path in [&key, &other] {
            write_private(path, b"").unwrap();
        }
        let restart = || give(folder.path(), (Uid::from_raw(65_534), Gid::from_raw(65_534))).unwrap();
        restart();
        std::fs::rename(&key, &renamed).unwrap();
        restart();
        let owner = |path: &Path| std::fs::metadata(path).unwrap().uid();
        assert_eq!((owner(&renamed), owner(&other)), (0, 65_534));
    }
}
