//! Unmounts what k3s, the kubelet and Kata have mounted for pods, and nothing else.
//!
//! A directory of the machine's owner that a pod uses is mounted a second time below one of ours. systemd makes all mounts
//! shared: a disk that the owner mounts inside that directory later appears at both places, and unmounting it at one place
//! unmounts it at the other, too. So ours are made private first.

use crate::state::Root;
use anyhow::{Context, bail};
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use std::ffi::OsString;
use std::fs;
use std::io;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::{Path, PathBuf};

const FOLDERS: [&str; 6] = [
    "/run/k3s",
    "/run/kata-containers",
    "/run/netns/cni-",
    "/var/lib/kubelet",
    "/var/lib/muster/kata",
    "/var/lib/rancher/k3s",
];
const TABLE: &str = "/proc/self/mountinfo";

/// A line of the table.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Mount {
    id: u32,
    parent: u32,
    /// The device, and the directory on it.
    what: Vec<u8>,
    path: PathBuf,
    /// What is mounted inside a mount of this group appears inside all others, too.
    group: Option<u32>,
}

/// Unmounts everything that k3s, the kubelet, containerd and Kata have mounted.
pub(crate) fn unmount_all(root: &Root) -> anyhow::Result<()> {
    let folders = FOLDERS.map(|folder| {
        let path = root.path(folder);
        // A link can lead to the mount point of the owner's disk, which stays mounted.
        if path.is_symlink() { resolve(&path).join("") } else { resolve(&path) }
    });
    for Mount { path, .. } in below(&table()?, &folders) {
        // This fails where something else is mounted on top, which `shared` then notices.
        let _covered = mount(None::<&str>, &path, None::<&str>, MsFlags::MS_PRIVATE, None::<&str>);
    }
    let all = table()?;
    let ours = below(&all, &folders);
    if let Some((own, path)) = shared(&all, &ours) {
        let (own, path) = (own.display(), path.display());
        bail!(
            "{own} is also mounted for a pod, at {path}, and would be unmounted with it\nhint: reboot this machine; it will then finish leaving the cluster"
        );
    }
    for Mount { path, .. } in ours {
        umount2(&path, MntFlags::MNT_DETACH | MntFlags::UMOUNT_NOFOLLOW)
            .map_err(io::Error::from)
            .with_context(|| format!("cannot unmount {}", path.display()))?;
    }
    for entry in fs::read_dir(root.path("/run/netns")).into_iter().flatten().flatten() {
        if entry.file_name().to_string_lossy().starts_with("cni-") {
            let _gone = fs::remove_file(entry.path());
        }
    }
    Ok(())
}

/// What is mounted at or below this path. An inner mount comes before the one that it is in.
pub(crate) fn first_in(path: &Path) -> anyhow::Result<Option<PathBuf>> {
    Ok(below(&table()?, &[resolve(path)]).into_iter().next().map(|mount| mount.path))
}

/// The path as the kernel shows it: `/var` can be a link to another disk. The last parts need not exist.
pub(crate) fn resolve(path: &Path) -> PathBuf {
    match (fs::canonicalize(path), path.parent(), path.file_name()) {
        (Err(_), Some(parent), Some(name)) => resolve(parent).join(name),
        (resolved, ..) => resolved.unwrap_or_else(|_| path.into()),
    }
}

fn table() -> anyhow::Result<Vec<Mount>> {
    Ok(parse(&fs::read(TABLE).with_context(|| format!("cannot read {TABLE}"))?))
}

/// Paths need not be UTF-8.
fn parse(table: &[u8]) -> Vec<Mount> {
    let mount = |line: &[u8]| {
        let words: Vec<&[u8]> = line.split(|byte| *byte == b' ').collect();
        let text = |at: usize| std::str::from_utf8(words.get(at)?).ok();
        let mut tags = words.iter().skip(6).take_while(|word| **word != b"-");
        let group = |word: &&[u8]| std::str::from_utf8(word).ok()?.strip_prefix("shared:")?.parse().ok();
        Some(Mount {
            id: text(0)?.parse().ok()?,
            parent: text(1)?.parse().ok()?,
            what: words.get(2..4)?.join(&b' '),
            path: unescape(words.get(4)?),
            group: tags.find_map(group),
        })
    };
    table.split(|byte| *byte == b'\n').filter_map(mount).collect()
}

/// The kernel writes spaces and the like as `\040`.
fn unescape(mut rest: &[u8]) -> PathBuf {
    let mut bytes = Vec::new();
    while let Some((first, more)) = rest.split_first() {
        let octal =
            more.get(..3).filter(|_| *first == b'\\').and_then(|digits| std::str::from_utf8(digits).ok());
        let byte = octal.and_then(|digits| u8::from_str_radix(digits, 8).ok());
        bytes.push(byte.unwrap_or(*first));
        rest = if byte.is_some() { &more[3..] } else { more };
    }
    PathBuf::from(OsString::from_vec(bytes))
}

/// Mounts whose path begins like one of `folders`, the newest first: the last one at a path is on top, and a later one
/// may be inside an earlier one.
fn below(all: &[Mount], folders: &[PathBuf]) -> Vec<Mount> {
    let is_ours = |mount: &&Mount| {
        folders.iter().any(|folder| {
            let (path, folder) = (mount.path.as_os_str().as_bytes(), folder.as_os_str().as_bytes());
            // `cni-` is the beginning of a name, all others are directories. `/x/` means only what is inside.
            path.strip_prefix(folder).is_some_and(|rest| {
                rest.is_empty() || rest.starts_with(b"/") || folder.ends_with(b"-") || folder.ends_with(b"/")
            })
        })
    };
    all.iter().rev().filter(is_ours).cloned().collect()
}

/// A mount of the machine's owner that would be unmounted together with one of `ours`, and the path of that one. This
/// is possible only if something was mounted on the same directory later: it hides ours, so that ours is not private.
fn shared(all: &[Mount], ours: &[Mount]) -> Option<(PathBuf, PathBuf)> {
    let group = |parent: u32| all.iter().find(|mount| mount.id == parent)?.group;
    ours.iter().filter(|mount| ours.iter().any(|outer| outer.id == mount.parent)).find_map(|mount| {
        let shared = group(mount.parent)?;
        let is_copy = |other: &&Mount| other.what == mount.what && group(other.parent) == Some(shared);
        let own = all.iter().filter(|other| !ours.contains(other)).find(is_copy)?;
        Some((own.path.clone(), mount.path.clone()))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ours(table: &[u8]) -> (Vec<Mount>, Vec<Mount>) {
        let all = parse(table);
        let ours = below(&all, &FOLDERS.map(PathBuf::from));
        (all, ours)
    }

    #[test]
    fn only_mounts_of_k3s_are_undone_and_inner_ones_first() {
        let table = b"22 1 8:1 / / rw - ext4 /dev/sda1 rw\n\
            23 22 8:2 / /mnt/m\xe1quina rw - ext4 /dev/sda2 rw\n\
            30 22 0:5 / /run/k3s/containerd/a/rootfs rw - overlay overlay rw\n\
            31 22 0:6 / /var/lib/kubelet/pods/1/volumes/data\\040base rw - tmpfs tmpfs rw\n\
            32 22 0:7 net:[1] /run/netns/cni-1234 rw - nsfs nsfs rw\n\
            33 22 0:7 net:[2] /run/netns/mine rw - nsfs nsfs rw\n\
            34 22 0:8 / /var/lib/kubelet-of-others rw - tmpfs tmpfs rw\n\
            35 30 0:9 / /run/k3s/containerd/a/rootfs/proc rw - proc proc rw\n\
            36 22 8:1 /srv /run/kata-containers/shared/sandboxes/1/shared/srv rw - ext4 /dev/sda1 rw\n";
        let found: Vec<PathBuf> = ours(table).1.into_iter().map(|mount| mount.path).collect();
        let expected = [
            "/run/kata-containers/shared/sandboxes/1/shared/srv",
            "/run/k3s/containerd/a/rootfs/proc",
            "/run/netns/cni-1234",
            "/var/lib/kubelet/pods/1/volumes/data base",
            "/run/k3s/containerd/a/rootfs",
        ];
        assert_eq!(found, expected.map(PathBuf::from));
    }

    /// A pod uses /data. Later, its owner mounts a disk there.
    #[test]
    fn a_disk_of_the_owner_that_would_go_too_is_found() {
        let table = |group: &str| {
            format!(
                "22 1 8:1 / / rw shared:1 - ext4 /dev/sda1 rw\n\
                30 22 8:1 /data /var/lib/kubelet/pods/1/volumes/data rw {group} - ext4 /dev/sda1 rw\n\
                31 22 8:2 / /data rw shared:2 - ext4 /dev/sda2 rw\n\
                32 30 8:2 / /var/lib/kubelet/pods/1/volumes/data rw - ext4 /dev/sda2 rw\n"
            )
        };
        let (all, found) = ours(table("shared:1").as_bytes());
        let expected = ("/data".into(), "/var/lib/kubelet/pods/1/volumes/data".into());
        assert_eq!(shared(&all, &found), Some(expected));
        let (all, found) = ours(table("master:1").as_bytes());
        assert_eq!(shared(&all, &found), None);
    }
}
