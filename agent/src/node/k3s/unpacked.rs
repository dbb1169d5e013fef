//! Looks after what k3s has unpacked, about 200 MB for each version. k3s itself never deletes or repairs it.

use crate::node::artifacts::download::digest_of;
use crate::node::k3s::pods;
use crate::remove::remove_tree;
use crate::state::Root;
use muster_protocol::ids::Digest;
use std::fs;
use std::io;
use std::path::Path;

/// A directory for each version, named after its digest, and the symlink `current`.
const UNPACKED: &str = "/var/lib/rancher/k3s/data";
/// A directory gets this suffix before it is deleted. Otherwise k3s would use what a power cut leaves of it.
const OLD: &str = ".old";
/// k3s's own list of the files in `bin`, in the format of `sha256sum`. k3s checks it only while it unpacks.
const SUMS: &str = ".sha256sums";

/// Renames each version whose programs differ from their checksums, so that k3s unpacks it again.
///
/// k3s does not flush what it unpacks, and later only tests whether the directory exists. Any k3s command may be the one
/// that unpacks, so this checks the files instead of tracking who wrote them. It needs no lock, because k3s gives the
/// directory its name only when it is complete. A failure does not keep k3s from starting: it may not need that version.
pub(crate) fn set_aside_damaged(root: &Root) {
    let Ok(base) = fs::canonicalize(root.path(UNPACKED)) else { return };
    let programs = pods::programs();
    for entry in fs::read_dir(&base).into_iter().flatten().flatten() {
        let path = entry.path();
        let is_version = entry.file_name().to_str().is_some_and(|name| name.parse::<Digest>().is_ok());
        // Running pods need their programs. After a power cut, none runs before this check.
        let has_pods = programs.contains(&path.join("bin").join(pods::SHIM));
        if !is_version || has_pods || is_intact(&path.join("bin")) {
            continue;
        }
        let mut old = path.clone().into_os_string();
        old.push(OLD);
        let directory = path.display();
        match remove_tree(old.as_ref()).and_then(|()| fs::rename(&path, &old)) {
            Ok(()) => {
                tracing::warn!(%directory, "k3s's unpacked binaries are damaged; k3s will unpack them again")
            }
            Err(error) => {
                tracing::warn!(%directory, %error, "k3s's unpacked binaries are damaged; delete this directory");
            }
        }
    }
}

/// Files that are not listed do not count: network plugins add theirs.
fn is_intact(bin: &Path) -> bool {
    let matches = |line: &str| {
        line.split_once(' ').is_some_and(|(digest, name)| {
            digest_of(&bin.join(name.trim_start())).is_ok_and(|found| digest.parse().ok() == Some(found))
        })
    };
    // The list may be truncated, too.
    fs::read_to_string(bin.join(SUMS)).is_ok_and(|sums| sums.ends_with('\n') && sums.lines().all(matches))
}

/// Keeps the newest version, and each one from which a program runs: containers go on while k3s restarts, and need the
/// programs with which they were started.
pub(crate) fn remove_old(root: &Root) -> io::Result<()> {
    let Ok(base) = fs::canonicalize(root.path(UNPACKED)) else { return Ok(()) };
    let Ok(current) = fs::canonicalize(base.join("current")) else { return Ok(()) };
    let programs = pods::programs();
    for entry in fs::read_dir(&base)? {
        let path = entry?.path();
        let is_kept = path == current || programs.iter().any(|program| program.starts_with(&path));
        let Some(name) = path.file_name().and_then(|name| name.to_str()) else { continue };
        let digest = name.trim_end_matches(OLD);
        if is_kept || digest.parse::<Digest>().is_err() {
            continue;
        }
        let old = base.join(format!("{digest}{OLD}"));
        if path != old {
            remove_tree(&old)?;
            fs::rename(&path, &old)?;
        }
        remove_tree(&old)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{scratch, start_idle_shell, write_program};
    use std::os::unix::fs::symlink;

    /// Unpacks a version with the list that k3s's build makes (scripts/package-cli). Returns its `bin`.
    fn unpack(root: &Root, digit: char) -> String {
        let bin = format!("{UNPACKED}/{}/bin", digit.to_string().repeat(64));
        root.write(&format!("{bin}/k3s"), b"k3s", 0o755).unwrap();
        root.write(&format!("{bin}/aux/iptables"), b"iptables", 0o755).unwrap();
        let script = format!("cp /bin/sh {0} && sha256sum aux/iptables {0} k3s > {SUMS}", pods::SHIM);
        let mut shell = std::process::Command::new("sh");
        assert!(shell.args(["-c", &script]).current_dir(root.path(&bin)).status().unwrap().success());
        bin
    }

    #[test]
    fn only_damaged_versions_without_pods_are_set_aside() {
        let root = scratch();
        set_aside_damaged(&root);
        // An adopted machine can have k3s's data on another disk.
        fs::create_dir_all(root.path("/var/lib")).unwrap();
        fs::create_dir_all(root.path("/disk")).unwrap();
        symlink(root.path("/disk"), root.path("/var/lib/rancher")).unwrap();
        let change = |digit, name: &str, contents: &[u8]| {
            let bin = unpack(&root, digit);
            root.write(&format!("{bin}/{name}"), contents, 0o755).unwrap();
            bin
        };
        let (with_plugin, with_pods) = (change('a', "multus", b"added"), change('b', "k3s", b""));
        let mut pod = start_idle_shell(&root.path(&with_pods).join(pods::SHIM));
        let others = [format!("{UNPACKED}/cni/own"), format!("{UNPACKED}/{}-tmp/bin/k3s", "c".repeat(64))];
        others.iter().for_each(|path| root.write(path, b"", 0o755).unwrap());
        let half_a_line = Digest::of(b"k3s").to_string();
        let damages: [(&str, &[u8]); 5] = [
            ("k3s", b""),
            ("k3s", b"\0\0\0"),
            ("aux/iptables", b"ip"),
            (SUMS, b""),
            (SUMS, half_a_line.as_bytes()),
        ];
        for (name, contents) in damages {
            let damaged = change('c', name, contents);
            set_aside_damaged(&root);
            assert!(!root.exists(&damaged), "{name}: {contents:?}");
            assert!(root.exists(&damaged.replace("/bin", ".old/bin")));
        }
        assert!(others.iter().chain([&with_plugin, &with_pods]).all(|path| root.exists(path)));
        pod.kill().unwrap();
        pod.wait().unwrap();
        set_aside_damaged(&root);
        assert!(root.exists(&with_plugin) && !root.exists(&with_pods));
    }

    #[test]
    fn only_versions_that_nobody_needs_are_deleted() {
        let root = scratch();
        let folder = |digit: &str| format!("{UNPACKED}/{}", digit.repeat(64));
        let (old, running, current, half) = (folder("a"), folder("b"), folder("c"), folder("d") + OLD);
        remove_old(&root).unwrap();
        // An adopted machine can have k3s's data on another disk.
        fs::create_dir_all(root.path("/var/lib")).unwrap();
        fs::create_dir_all(root.path("/disk")).unwrap();
        symlink(root.path("/disk"), root.path("/var/lib/rancher")).unwrap();
        let shim = fs::read("/bin/sh").unwrap();
        for path in [&old, &running, &current, &half, &format!("{UNPACKED}/cni")] {
            write_program(&root, &format!("{path}/bin/shim"), &shim);
        }
        symlink(root.path(&current), root.path(UNPACKED).join("current")).unwrap();
        let mut pod = start_idle_shell(&root.path(&running).join("bin/shim"));

        remove_old(&root).unwrap();
        let left = || {
            let entries = fs::read_dir(root.path(UNPACKED)).unwrap();
            let mut names: Vec<_> =
                entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
            names.sort();
            names.iter().map(|name| name[..1].to_owned() + &name[name.len() - 1..]).collect::<Vec<_>>()
        };
        assert_eq!(left(), ["bb", "cc", "ci", "ct"]);
        pod.kill().unwrap();
        pod.wait().unwrap();
        remove_old(&root).unwrap();
        assert_eq!(left(), ["cc", "ci", "ct"]);
    }
}
