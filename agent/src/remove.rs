//! Deletes files and directories, but nothing that is mounted there.
//!
//! A disk or a file server can be mounted anywhere below a directory of ours, such as a volume of a pod, and its files are
//! not ours. The kernel refuses to enter a mount here, also one of the same disk. Every step starts at an open directory and
//! follows no link, so a mount or a link that appears meanwhile does no harm.

use nix::dir::Dir;
use nix::errno::Errno;
use nix::fcntl::{OFlag, OpenHow, ResolveFlag, openat2};
use nix::unistd::{UnlinkatFlags, unlinkat};
use std::ffi::{CString, OsStr};
use std::fs::File;
use std::io;
use std::os::fd::AsFd;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

/// Something is mounted where a file or a directory was to be deleted.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Mounted {
    #[error(
        "cannot delete {path} because something is mounted there\nhint: umount {path}, then try again",
        path = .0.display()
    )]
    Here(PathBuf),
    /// With `/data/var` bound to `/var`, a mount can be at `/data/var/x` and not at `/var/x`.
    #[error(
        "{} is also reachable by another path, where something is mounted\nhint: find that mount with findmnt and unmount it, then try again",
        .0.display()
    )]
    Elsewhere(PathBuf),
}

/// Deletes a file, a link, or a directory with all that is in it. Stops with [`Mounted`] at the first mount. Succeeds if
/// there is nothing at this path.
pub(crate) fn remove_tree(path: &Path) -> io::Result<()> {
    let (Some(parent), Some(name)) = (path.parent(), path.file_name()) else {
        return Err(io::ErrorKind::InvalidInput.into());
    };
    let parent = if parent == Path::new("") { Path::new(".") } else { parent };
    match File::open(parent) {
        Ok(parent) => remove(parent, &CString::new(name.as_bytes())?, path),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error),
    }
}

/// Deletes `name` in the open directory `parent`. `path` is only for messages.
fn remove(parent: impl AsFd, name: &CString, path: &Path) -> io::Result<()> {
    let how = OpenHow::new()
        .flags(OFlag::O_DIRECTORY | OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC)
        .resolve(ResolveFlag::RESOLVE_NO_XDEV);
    let removed = match openat2(&parent, name.as_c_str(), how) {
        Ok(folder) => {
            empty(Dir::from_fd(folder)?, path)?;
            unlinkat(&parent, name.as_c_str(), UnlinkatFlags::RemoveDir)
        }
        // A file or a link.
        Err(Errno::ENOTDIR | Errno::ELOOP) => unlinkat(&parent, name.as_c_str(), UnlinkatFlags::NoRemoveDir),
        Err(error) => Err(error),
    };
    match removed {
        Ok(()) | Err(Errno::ENOENT) => Ok(()),
        Err(Errno::EXDEV) => Err(io::Error::other(Mounted::Here(path.into()))),
        Err(Errno::EBUSY) => Err(io::Error::other(Mounted::Elsewhere(path.into()))),
        Err(error) => Err(error.into()),
    }
}

fn empty(mut folder: Dir, path: &Path) -> io::Result<()> {
    // Some file systems skip entries if others are deleted while the directory is read.
    let names = folder.iter().map(|entry| entry.map(|entry| entry.file_name().to_owned()));
    for name in names.collect::<Result<Vec<_>, _>>()? {
        if !matches!(name.as_bytes(), b"." | b"..") {
            remove(&folder, &name, &path.join(OsStr::from_bytes(name.as_bytes())))?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{has_own_mounts, mount_at, scratch};
    use nix::mount::umount;
    use std::fs;
    use std::os::unix::fs::symlink;

    #[test]
    fn a_directory_goes_with_all_that_is_in_it_and_links_are_not_followed() {
        let root = scratch();
        root.write("/own/file", b"own", 0o644).unwrap();
        root.write("/x/a/b/c", b"", 0o400).unwrap();
        symlink(root.path("/own"), root.path("/x/a/folder")).unwrap();
        symlink("missing", root.path("/x/a/dangling")).unwrap();
        symlink(root.path("/own"), root.path("/y")).unwrap();
        for path in ["/x", "/x", "/y", "/missing/x"] {
            remove_tree(&root.path(path)).unwrap();
        }
        assert_eq!(fs::read_dir(root.as_path()).unwrap().count(), 1);
        assert_eq!(root.read("/own/file").unwrap().unwrap(), b"own");
        remove_tree(&root.path("/own/file")).unwrap();
        assert!(!root.exists("/own/file"));
    }

    #[test]
    #[ignore = "needs namespaces"]
    fn nothing_that_is_mounted_is_deleted() {
        if !has_own_mounts() {
            return;
        }
        let root = scratch();
        root.write("/own/file", b"own", 0o644).unwrap();
        crate::durable::make_folder(&root.path("/disk")).unwrap();
        mount_at(&root.path("/disk"), "tmpfs");
        root.write("/disk/file", b"own", 0o644).unwrap();
        // What is mounted, where, and a file that must survive.
        let cases = [
            ("another disk", "/disk", "/x/a/mount", "/disk/file"),
            ("a folder of the same disk", "/own", "/x/a/mount", "/own/file"),
            ("a single file", "/own/file", "/x/a/mounted-file", "/own/file"),
            ("the folder itself", "/own", "/x", "/own/file"),
        ];
        for (case, what, at, file) in cases {
            root.write("/x/a/mount/ours", b"", 0o644).unwrap();
            root.write("/x/a/mounted-file", b"", 0o644).unwrap();
            let at = root.path(at);
            mount_at(&at, root.path(what));
            let error = remove_tree(&root.path("/x")).unwrap_err().to_string();
            assert_eq!(root.read(file).unwrap().as_deref(), Some(&b"own"[..]), "{case}: {error}");
            assert!(error.contains(&format!("umount {}, then", at.display())), "{case}: {error}");
            umount(&at).unwrap();
        }
        for folder in ["/x/a/mount", "/same"] {
            crate::durable::make_folder(&root.path(folder)).unwrap();
        }
        // `/same` is a second path of `/x`.
        mount_at(&root.path("/same"), root.path("/x"));
        mount_at(&root.path("/same/a/mount"), root.path("/own"));
        let error = remove_tree(&root.path("/x")).unwrap_err().to_string();
        assert!(
            root.exists("/own/file") && error.contains("/x/a/mount is also reachable by another path"),
            "{error}"
        );
        umount(&root.path("/same/a/mount")).unwrap();
        umount(&root.path("/same")).unwrap();
        remove_tree(&root.path("/x")).unwrap();
        assert!(!root.exists("/x"));
    }
}
