//! Tests machines that keep their own system.

/// A real Debian with its own systemd.
mod booted;
/// `muster-agent adopt` and `leave` are killed at every step.
mod cut;

use rig::container::Container;
use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::{MetadataExt, symlink};
use std::path::{Path, PathBuf};

/// Directories of the system. Beside them are the test's own files.
const SYSTEM: [&str; 6] = ["bin", "etc", "opt", "run", "usr", "var"];

/// Gives a machine a system that can be adopted. Its `systemctl` does nothing.
fn lay_out(machine: &Container, systemctl: &Path) {
    machine.put("etc/os-release", b"ID=ubuntu\nVERSION_ID=\"24.04\"\nPRETTY_NAME=\"Ubuntu 24.04.3 LTS\"\n");
    machine.put("etc/hosts", b"127.0.0.1 localhost\n127.0.1.1 spark");
    machine.put("usr/bin/ctr", b"Docker's");
    machine.put("sys/fs/cgroup/cgroup.controllers", b"cpuset cpu io memory pids\n");
    for folder in [
        "run/systemd/system",
        "etc/systemd/system/multi-user.target.wants",
        "usr/local/bin",
        "usr/libexec",
        "opt",
        "var/lib",
        "var/log",
        "tmp",
        "bin",
    ] {
        fs::create_dir_all(machine.path(folder)).unwrap();
    }
    symlink(systemctl, machine.path("bin/systemctl")).unwrap();
}

/// Every path of the system, with its mode, its owner, and its contents or target.
fn system(machine: &Container) -> BTreeMap<PathBuf, (u32, u32, Vec<u8>)> {
    fn add(root: &Path, path: &Path, found: &mut BTreeMap<PathBuf, (u32, u32, Vec<u8>)>) {
        let facts = path.symlink_metadata().unwrap();
        let content = if facts.is_symlink() {
            fs::read_link(path).unwrap().into_os_string().into_encoded_bytes()
        } else {
            fs::read(path).unwrap_or_default()
        };
        found.insert(path.strip_prefix(root).unwrap().into(), (facts.mode(), facts.uid(), content));
        if facts.is_dir() {
            fs::read_dir(path).unwrap().for_each(|entry| add(root, &entry.unwrap().path(), found));
        }
    }
    let mut found = BTreeMap::new();
    SYSTEM.iter().for_each(|part| add(&machine.dir, &machine.path(part), &mut found));
    found
}

/// Only the differences, so that a failed test can be read.
fn assert_same(
    now: &BTreeMap<PathBuf, (u32, u32, Vec<u8>)>,
    before: &BTreeMap<PathBuf, (u32, u32, Vec<u8>)>,
    when: &str,
) {
    let more: Vec<&PathBuf> =
        now.iter().filter(|entry| before.get(entry.0) != Some(entry.1)).map(|entry| entry.0).collect();
    let gone: Vec<&PathBuf> = before.keys().filter(|path| !now.contains_key(*path)).collect();
    assert!(more.is_empty() && gone.is_empty(), "{when}: new or different: {more:?}; gone: {gone:?}");
}
