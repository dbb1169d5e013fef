//! Ends the processes of k3s's pods. k3s leaves them behind when it stops.

/// Ends the containers in Kata's guests.
pub(crate) mod kata;

use super::unmount::resolve;
use crate::state::Root;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::time::{Duration, Instant};

/// k3s, containerd and its shims run from here, and Kata's from its own directory. Not from all of `/var/lib/rancher/k3s`:
/// it can be a link to a disk on which the owner has programs, too.
const PROGRAMS: [&str; 3] = ["/var/lib/rancher/k3s/data", "/var/lib/muster/k3s", "/var/lib/muster/kata"];
pub(super) const SHIM: &str = "containerd-shim-runc-v2";
/// A killed process that waits for a disk ends later.
const END: Duration = Duration::from_secs(30);

#[derive(Debug, Clone, PartialEq, Eq)]
struct Process {
    pid: i32,
    parent: i32,
    program: PathBuf,
    /// Its root directory is not that of this machine, so its program's path means another file.
    is_in_container: bool,
}

/// The processes of k3s and of its pods.
pub(crate) fn left(root: &Root) -> BTreeSet<i32> {
    let folders: Vec<PathBuf> = PROGRAMS.iter().map(|folder| resolve(&root.path(folder))).collect();
    to_kill(&processes(), &folders)
}

/// Kata's shims, and the guests that they have started.
pub(crate) fn kata_processes(root: &Root) -> Vec<Pid> {
    to_kill(&processes(), &[resolve(&root.path(PROGRAMS[2]))]).into_iter().map(Pid::from_raw).collect()
}

/// The programs of all processes outside containers.
pub(crate) fn programs() -> Vec<PathBuf> {
    let outside = processes().into_iter().filter(|process| !process.is_in_container);
    outside.map(|process| process.program).collect()
}

/// The first process of each container.
pub(crate) fn containers(root: &Root) -> Vec<Pid> {
    let (all, folder) = (processes(), resolve(&root.path(PROGRAMS[0])));
    let is_shim = |process: &&Process| {
        !process.is_in_container && process.program.starts_with(&folder) && process.program.ends_with(SHIM)
    };
    let shims: BTreeSet<i32> = all.iter().filter(is_shim).map(|process| process.pid).collect();
    // With `pause`, the containers of a pod that share their processes would be killed.
    let is_first = |process: &Process| shims.contains(&process.parent) && !process.program.ends_with("pause");
    all.into_iter().filter(is_first).map(|process| Pid::from_raw(process.pid)).collect()
}

/// Sends SIGTERM to the containers that `find` returns, as the kubelet does, and waits for their end or for `grace`.
pub(crate) fn terminate(find: impl Fn() -> Vec<Pid>, grace: Duration) {
    let end = Instant::now() + grace;
    send(find(), Signal::SIGTERM);
    while Instant::now() < end && !find().is_empty() {
        pause();
    }
}

pub(crate) fn send(processes: Vec<Pid>, signal: Signal) {
    for pid in processes {
        let _gone = kill(pid, signal);
    }
}

pub(crate) fn kill_all(root: &Root) -> anyhow::Result<()> {
    let end = Instant::now() + END;
    loop {
        let left = left(root);
        if left.is_empty() {
            return Ok(());
        }
        anyhow::ensure!(
            Instant::now() <= end,
            "these k3s processes did not exit: {:?}\nhint: they may be blocked on a disk or a file server",
            Vec::from_iter(left)
        );
        for pid in left {
            // It may have ended meanwhile.
            let _gone = kill(Pid::from_raw(pid), Signal::SIGKILL);
        }
        pause();
    }
}

#[expect(clippy::disallowed_methods, reason = "the end of another program's children is no event here")]
fn pause() {
    std::thread::sleep(Duration::from_millis(50));
}

/// What runs from these directories, and everything that it has started. A k3s in somebody else's container stays.
fn to_kill(all: &[Process], folders: &[PathBuf]) -> BTreeSet<i32> {
    let is_k3s = |process: &&Process| {
        !process.is_in_container && folders.iter().any(|folder| process.program.starts_with(folder))
    };
    let mut found: BTreeSet<i32> = all.iter().filter(is_k3s).map(|process| process.pid).collect();
    loop {
        let children =
            all.iter().filter(|process| found.contains(&process.parent)).map(|process| process.pid);
        let more: BTreeSet<i32> = children.filter(|pid| !found.contains(pid)).collect();
        if more.is_empty() {
            return found;
        }
        found.extend(more);
    }
}

fn processes() -> Vec<Process> {
    let folder = |path: PathBuf| fs::metadata(path).ok().map(|found| (found.dev(), found.ino()));
    let own = folder("/".into());
    let process = |entry: fs::DirEntry| {
        let pid = entry.file_name().to_str()?.parse().ok()?;
        let stat = fs::read_to_string(entry.path().join("stat")).ok()?;
        // The name before the last bracket can contain anything.
        let mut rest = stat.rsplit_once(')')?.1.split_whitespace();
        let (state, parent) = (rest.next()?, rest.next()?.parse().ok()?);
        let program = fs::read_link(entry.path().join("exe")).unwrap_or_default();
        let is_in_container = folder(entry.path().join("root")) != own;
        // A zombie has ended. It is only listed until its parent has read its exit status.
        (state != "Z").then_some(Process { pid, parent, program, is_in_container })
    };
    fs::read_dir("/proc").into_iter().flatten().flatten().filter_map(process).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{scratch, start_idle_shell, write_program};

    #[test]
    fn containers_are_killed_with_their_shim_and_the_agent_is_not() {
        let process = |pid, parent, program: &str| Process {
            pid,
            parent,
            program: program.into(),
            is_in_container: false,
        };
        let inside = |process| Process { is_in_container: true, ..process };
        let all = [
            process(1, 0, "/usr/lib/systemd/systemd"),
            process(50, 1, "/var/lib/muster/bin/muster-agent"),
            process(60, 1, "/usr/bin/dockerd"),
            process(61, 60, "/usr/bin/containerd-shim-runc-v2"),
            process(70, 1, "/var/lib/rancher/k3s/data/0123/bin/containerd-shim-runc-v2"),
            inside(process(71, 70, "/pause")),
            process(72, 70, "/usr/bin/nginx"),
            process(73, 72, "/usr/bin/nginx"),
            process(80, 1, "/var/lib/muster/kata/4.1.0/runtime-rs/bin/containerd-shim-kata-v2"),
            // Somebody's own k3s in a container of LXD.
            inside(process(90, 1, "/var/lib/rancher/k3s/data/0123/bin/k3s")),
            inside(process(91, 90, "/usr/bin/nginx")),
        ];
        let folders = PROGRAMS.map(PathBuf::from);
        assert_eq!(to_kill(&all, &folders), BTreeSet::from([70, 71, 72, 73, 80]));
    }

    #[test]
    fn pods_are_found_where_var_is_a_link() {
        let root = scratch();
        let shim = "/var/lib/rancher/k3s/data/0123/bin/containerd-shim-runc-v2";
        fs::create_dir_all(root.path("/data/var")).unwrap();
        std::os::unix::fs::symlink("data/var", root.path("/var")).unwrap();
        write_program(&root, shim, &fs::read("/bin/sh").unwrap());
        let mut pod = start_idle_shell(&root.path(shim));
        let found = left(&root);
        pod.kill().unwrap();
        pod.wait().unwrap();
        assert_eq!(found, BTreeSet::from([pod.id() as i32]));
    }
}
