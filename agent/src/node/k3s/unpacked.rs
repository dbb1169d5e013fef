//! Deletes what old versions of k3s have unpacked, about 200 MB each. k3s itself never does.

use crate::node::k3s::pods;
use crate::remove::remove_tree;
use crate::state::Root;
use muster_protocol::ids::Digest;
use std::fs;
use std::io;

/// A folder for each version, named after its digest, and the symlink `current`.
const UNPACKED: &str = "/var/lib/rancher/k3s/data";
/// A folder gets this suffix before it is deleted. Otherwise k3s would use what a power cut leaves of it.
const OLD: &str = ".old";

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
    use crate::testing::scratch;
    use std::os::unix::fs::symlink;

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
        let shim = fs::read("/bin/sleep").unwrap();
        for path in [&old, &running, &current, &half, &format!("{UNPACKED}/cni")] {
            root.write(&format!("{path}/bin/shim"), &shim, 0o755).unwrap();
        }
        symlink(root.path(&current), root.path(UNPACKED).join("current")).unwrap();
        let mut pod =
            std::process::Command::new(root.path(&running).join("bin/shim")).arg("60").spawn().unwrap();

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
