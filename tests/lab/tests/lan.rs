//! Tests the LAN: addresses from the foreign DHCP server, packet loss, and that nothing is left behind, however `lab`
//! ends.

#![allow(clippy::unwrap_used, reason = "a test may unwrap, its helpers too")]

mod support;

use muster_lab::lan::{Depth, Lan, Place, Plan};
use muster_lab::wait_until;
use netns::said;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use std::io::{BufRead, BufReader};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

const TOOLS: &[&str] = &["ip", "ethtool", "dnsmasq", "tcpdump", "nft", "ss", "nbdkit"];

fn lan(folder: &Path) -> Lan {
    Lan::build(&Plan { capture: Some(Depth::Full), chronyd: None, ..Plan::new(folder) }).unwrap()
}

fn namespaces() -> String {
    said(Command::new("ip").args(["netns", "list"])).unwrap()
}

#[test]
fn the_provisioner_s_place_reaches_the_foreign_server_and_a_dropped_lan_is_gone() {
    if !netns::able(&[TOOLS, &["ping"]].concat()) {
        return;
    }
    let folder = support::folder("lan-drop");
    let lan = lan(&folder);
    said(lan.exec_in(Place::Provisioner, "ping").args(["-c", "1", "-W", "5", "10.77.0.2"])).unwrap();
    let (prefix, sockets) = (lan.prefix().to_owned(), lan.sockets().to_owned());
    assert!(namespaces().contains(&prefix) && sockets.exists());
    let mut sleeper = lan.exec_in(Place::Bridge, "sleep");
    let mut sleeper = sleeper.arg("1000").spawn().unwrap();
    drop(lan);
    // Programs in the LAN end with it.
    assert!(!sleeper.wait().unwrap().success());
    assert!(!namespaces().contains(&prefix) && !sockets.exists());
    assert!(folder.join("lan.pcap").metadata().unwrap().len() > 200);
}

#[test]
fn a_client_gets_its_lease_and_the_provisioner_as_router_from_the_foreign_server() {
    if !netns::able(&[TOOLS, &["udhcpc"]].concat()) {
        return;
    }
    let folder = support::folder("lan-dhcp");
    let lan = lan(&folder);
    let script = folder.join("bound");
    std::fs::write(
        &script,
        "#!/bin/sh\n[ \"$1\" = bound ] && echo \"got $ip via $router ntp $ntpsrv\"\nexit 0\n",
    )
    .unwrap();
    std::fs::set_permissions(&script, PermissionsExt::from_mode(0o755)).unwrap();
    let text = said(
        lan.exec_in(Place::Provisioner, "udhcpc")
            .args(["-i", "eth0", "-n", "-q", "-f", "-t", "5", "-s"])
            .arg(&script),
    )
    .unwrap();
    assert!(text.contains("got 10.77.0.1") && text.contains("via 10.77.0.1 ntp 10.77.0.1"), "{text}");
}

#[test]
fn all_packets_of_a_port_can_be_lost_and_found_again() {
    if !netns::able(TOOLS) {
        return;
    }
    let lan = lan(&support::folder("lan-loss"));
    let port = lan.port().unwrap();
    for percent in [100, 20, 20, 0] {
        port.lose_packets(percent).unwrap();
        let rules = said(lan.exec_in(Place::Bridge, "nft").args(["list", "ruleset"])).unwrap();
        let rule =
            if percent == 100 { "drop".into() } else { format!("numgen random mod 100 < {percent} drop") };
        let wanted = if percent == 0 { 0 } else { 2 };
        assert_eq!(rules.matches(&rule).count(), wanted, "{rules}");
    }
    port.link(false).unwrap();
    port.link(true).unwrap();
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
        .args(["run", "--off", "--only", "mini-pc-1", "--config", config, "--folder"])
        .arg(support::folder(test));
    command.args(["--", "sh", "-c", "ip netns identify; exec sleep 1000"]);
    let mut owner = Owner(command.stdout(Stdio::piped()).spawn().unwrap());
    let mut line = String::new();
    BufReader::new(owner.0.stdout.as_mut().unwrap()).read_line(&mut line).unwrap();
    let prefix = line.trim().strip_suffix("-prov").expect("name of the provisioner's namespace").to_owned();
    assert!(namespaces().contains(&prefix));
    (owner, prefix)
}

#[test]
fn sigterm_leaves_nothing_behind() {
    if !netns::able(TOOLS) {
        return;
    }
    let (mut owner, prefix) = owner("lan-term");
    kill(Pid::from_raw(owner.0.id() as i32), Signal::SIGTERM).unwrap();
    wait_until("its end", Duration::from_secs(20), || Ok(owner.0.try_wait()?.is_some())).unwrap();
    assert_eq!(owner.0.wait().unwrap().code(), Some(1));
    assert!(!namespaces().contains(&prefix));
}

#[test]
fn the_next_lan_removes_what_a_killed_owner_left() {
    if !netns::able(TOOLS) {
        return;
    }
    let (mut owner, prefix) = owner("lan-kill");
    owner.0.kill().unwrap();
    owner.0.wait().unwrap();
    assert!(namespaces().contains(&prefix));
    drop(lan(&support::folder("lan-next")));
    assert!(!namespaces().contains(&prefix));
}
