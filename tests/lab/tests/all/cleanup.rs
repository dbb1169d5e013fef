//! Tests that nothing is left behind, however `lab` ends.

use crate::directory;
use netns::said;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use rig::lan::Lan;
use rig::wait::wait_until;
use std::io::{BufRead, BufReader};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

const TOOLS: &[&str] = &["ip", "ethtool", "dnsmasq", "tcpdump", "nft", "ss", "nbdkit"];

fn namespaces() -> String {
    said(Command::new("ip").args(["netns", "list"])).unwrap()
}

/// A running `lab`. It is killed at the end of its test.
struct Owner(Child);

impl Drop for Owner {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Starts `lab run` with a program and without machines. Returns the beginning of its namespaces' names, too.
fn owner(test: &str) -> (Owner, String) {
    let config = concat!(env!("CARGO_MANIFEST_DIR"), "/../../examples/cluster.toml");
    let mut command = Command::new(env!("CARGO_BIN_EXE_lab"));
    command
        .args(["run", "--off", "--only", "mini-pc-2", "--config", config, "--folder"])
        .arg(directory(test));
    command.args(["--", "sh", "-c", "ip netns identify; exec sleep 1000"]);
    let mut owner = Owner(command.stdout(Stdio::piped()).spawn().unwrap());
    let mut line = String::new();
    BufReader::new(owner.0.stdout.as_mut().unwrap()).read_line(&mut line).unwrap();
    let prefix =
        line.trim().strip_suffix("-provisioner").expect("name of the provisioner's namespace").to_owned();
    assert!(namespaces().contains(&prefix));
    (owner, prefix)
}

#[test]
#[ignore = "soak: it tests only the rig"]
fn sigterm_leaves_nothing_behind() {
    netns::require(TOOLS);
    let (mut owner, prefix) = owner("lan-term");
    kill(Pid::from_raw(owner.0.id() as i32), Signal::SIGTERM).unwrap();
    wait_until("its end", Duration::from_secs(20), || Ok(owner.0.try_wait()?.is_some())).unwrap();
    assert_eq!(owner.0.wait().unwrap().code(), Some(1));
    assert!(!namespaces().contains(&prefix));
}

#[test]
#[ignore = "soak: it tests only the rig"]
fn the_next_lan_removes_what_a_killed_owner_left() {
    netns::require(TOOLS);
    let (mut owner, prefix) = owner("lan-kill");
    owner.0.kill().unwrap();
    owner.0.wait().unwrap();
    drop(Lan::new(&directory("lan-next")).unwrap());
    assert!(!namespaces().contains(&prefix));
}
