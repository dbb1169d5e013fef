//! Tests `muster serve` on a LAN of network namespaces: when it refuses to start, what a kill
//! leaves, and how it ends.

use crate::support::home::{BINARY, Home, ask, config, order};
use crate::support::lan::{HostExt, QuietLan};
use crate::support::proc_status;
use crate::support::pxe;
use muster_protocol::dhcp::MessageType;
use muster_protocol::ids::Mac;
use muster_protocol::sync::{Claim, ClaimAnswer};
use netns::{Netns, must};
use nix::sys::signal::{Signal, kill};
use rig::wait::wait;
use std::net::Ipv4Addr;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::Path;
use std::time::{Duration, Instant};

#[test]
#[ignore = "needs namespaces, ethtool, nft"]
fn one_store_has_one_provisioner_and_a_taken_port_names_its_holder() {
    let lan = QuietLan::with(&[]);
    let host = lan.provisioner();
    let home = Home::new(&config("lab"));
    let service = home.serve(host);
    let second = home.on(host, &["serve"]);
    assert_eq!(second.code, Some(1));
    let said = second.stderr;
    assert!(said.contains("is in use by process") && said.contains(&service.pid().to_string()), "{said}");
    let other = Home::new(&config("other"));
    let taken = other.on(host, &["serve"]);
    assert_eq!(taken.code, Some(1));
    let said = taken.stderr;
    assert!(said.contains("port 7480/tcp is in use by `muster` (process"), "{said}");
    let began = Instant::now();
    service.stop();
    let took = began.elapsed();
    assert!(took < Duration::from_secs(60), "{took:?}: systemd would soon kill it");
    let _boot_server = host.call(|| std::net::UdpSocket::bind("0.0.0.0:4011").unwrap());
    let said = other.on(host, &["serve"]).stderr;
    assert!(said.contains("port 4011/udp is in use by "), "{said}");
}

#[test]
#[ignore = "needs namespaces, ethtool, nft"]
fn the_state_of_the_first_release_opens_and_status_names_its_machines() {
    let lan = QuietLan::with(&[]);
    let host = lan.provisioner();
    let samples = Path::new(env!("CARGO_MANIFEST_DIR")).join("../tests/samples/e636d78/muster");
    let home = Home::copy_of(&samples);
    let _service = home.serve(host);
    let status = home.status(host);
    assert_eq!(status["source"], "provisioner");
    let machines = status["machines"].as_array().unwrap().iter();
    let machines: Vec<_> = machines.map(|machine| (&machine["name"], &machine["is_admitted"])).collect();
    let known = ["mini-pc-1", "mini-pc-2", "mini-pc-3", "mini-pc-4"].map(|name| (name.into(), true.into()));
    assert_eq!(machines, known.each_ref().map(|(name, admitted)| (name, admitted)));
}

/// As it happens when the disk is busy with images: no machine can answer for it yet.
#[test]
#[ignore = "needs namespaces, ethtool, nft"]
fn a_provisioner_that_stands_still_for_some_seconds_is_waited_for() {
    let lan = QuietLan::with(&[]);
    let host = lan.provisioner();
    let home = Home::new(&config("lab"));
    let service = home.serve(host);
    kill(service.pid(), Signal::SIGSTOP).unwrap();
    std::thread::scope(|scope| {
        scope.spawn(|| {
            let _timeout = nix::poll::poll(&mut [], 4000_u16);
            kill(service.pid(), Signal::SIGCONT).unwrap();
        });
        assert_eq!(home.status(host)["source"], "provisioner");
    });
}

#[test]
#[ignore = "needs namespaces, ethtool, nft"]
fn a_provisioner_without_an_address_starts_and_answers_once_it_has_one() {
    let lan = QuietLan::with(&[]);
    let (host, machine) = (lan.provisioner(), lan.add_host(11));
    host.ip(&["addr", "flush", "dev", "eth0"]).unwrap();
    let home = Home::new(&config("lab"));
    home.register_images(b"boot");
    let service = home.serve(host);
    must(host.command("ip").args(["addr", "add", "10.77.0.1/24", "dev", "eth0"]));
    let discover = pxe::edk2(Mac([2, 0, 0, 0, 0, 1]), MessageType::Discover);
    let log = || std::fs::read_to_string(service.serve_log()).unwrap();
    assert!(pxe::offer(&machine, &discover, Ipv4Addr::new(10, 77, 0, 1)).is_some(), "{}", log());

    // Somebody makes a bridge for virtual machines. The port in it loses its address.
    for change in ["link add br0 type bridge", "link set eth0 master br0", "addr flush dev eth0"] {
        must(host.command("ip").args(change.split(' ')));
    }
    let replies = || pxe::broadcast(&machine, vec![discover.encode()], Duration::from_secs(1));
    assert!((0..60).any(|_| replies().is_empty() && log().contains("belongs to")), "{}", log());
    assert!(replies().is_empty());
    for once in ["`eth0` has no IPv4 address", "`eth0` belongs to `br0`"] {
        assert_eq!(log().matches(once).count(), 1, "{}", log());
    }
    assert!(!log().contains("cannot reopen"), "{}", log());
}

#[test]
#[ignore = "needs namespaces, ethtool, nft"]
fn a_copied_provisioner_does_not_start_beside_the_first() {
    let lan = QuietLan::with(&[]);
    let (host, elsewhere) = (lan.provisioner(), lan.add_host(2));
    let home = Home::new(&config("lab"));
    let copy = Home::copy_of(&home.path(""));
    let _service = home.serve(host);
    // It listens for less than a second, and the first one may answer later on a busy host.
    let refused = (0..5).find_map(|_| {
        let second = copy.at(&elsewhere);
        second.try_serve_with(second.command(BINARY)).err()
    });
    let said = format!("{:#}", refused.expect("it is refused"));
    assert!(said.contains("exit status: 1"), "{said}");
    assert!(said.contains("another provisioner of this cluster is running at 10.77.0.1"), "{said}");
}

#[test]
#[ignore = "needs namespaces, ethtool, nft"]
fn two_provisioners_that_meet_later_both_hand_out_nothing_until_one_is_gone() {
    let lan = QuietLan::with(&[]);
    let (host, elsewhere) = (lan.provisioner(), lan.add_host(2));
    let home = Home::new(&config("lab"));
    let copy = Home::copy_of(&home.path(""));
    let bridge = |args: &[&str]| must(lan.hub().command("ip").args(args));
    // The second host is not connected while it starts.
    bridge(&["link", "set", "h2", "nomaster"]);
    let (first, second) = (home.serve(host), copy.serve(&elsewhere));
    bridge(&["link", "set", "h2", "master", "br0"]);
    let frozen = |home: &Home, host: &Netns| !home.status(host)["cluster"]["frozen"].is_null();
    wait("they notice each other", || frozen(&home, host) && frozen(&copy, &elsewhere));
    drop(second);
    wait("it notices that the other is gone", || !frozen(&home, host));
    drop(first);
}

#[test]
#[ignore = "slow; needs namespaces, ethtool, nft"]
fn a_kill_at_any_moment_loses_nothing_that_was_answered() {
    let lan = QuietLan::with(&[]);
    let (host, machine) = (lan.provisioner(), lan.add_host(11));
    let home = Home::new(&config("lab"));
    home.register_images(b"boot");
    let trust = home.local.trust();
    let mut service = home.serve(host);
    service.must(&["admission", "open", "--for", "30m"]);
    let first = order(&machine, &trust);
    let claim = Claim { order: first.number, disk: first.disk.clone() };
    let mut held = None;
    for round in 0..6 {
        drop(service);
        service = home.serve(host);
        assert_eq!(order(&machine, &trust), first, "round {round}");
        let answer: ClaimAnswer = ask(&machine, &trust, "/agent/v1/claim", &claim);
        assert!(matches!(answer, ClaimAnswer::Held { .. }), "round {round}: {answer:?}");
        assert_eq!(*held.get_or_insert_with(|| answer.clone()), answer, "the same manifest and roster");
    }
    let status = home.status(host);
    assert_eq!(status["admission"]["open"], true, "the window is remembered, too");
    assert_eq!(status["machines"][0]["order"]["state"], "held");
    // And an operator's computer knows the last state.
    drop(service);
    let inventory = home.on(host, &["inventory"]);
    assert!(inventory.stderr.contains("this is the last known state"), "{}", inventory.stderr);
    let inventory: serde_json::Value = serde_json::from_str(&inventory.stdout).unwrap();
    assert_eq!(inventory["server"]["hosts"][0], "one");
    assert_eq!(inventory["class_mini_pc"]["hosts"][0], "one");
    let kept = std::fs::metadata(home.path("xdg/muster/lab/status.json")).unwrap();
    assert_eq!(kept.permissions().mode() & 0o777, 0o600);
}

#[test]
#[ignore = "needs namespaces, ethtool, nft"]
fn rights_are_given_up_and_another_user_can_be_named() {
    let lan = QuietLan::with(&[]);
    let host = lan.provisioner();
    // Only the capability to open low ports: bit 10.
    const LOW_PORTS: &str = "0000000000000400";
    let home = Home::new(&config("lab"));
    let service = home.serve(host);
    assert_eq!(proc_status(service.pid(), "CapEff"), LOW_PORTS);
    assert_eq!(proc_status(service.pid(), "NoNewPrivs"), "1");
    drop(service);
    let config = config("lab").replace("clock = \"local\"", "clock = \"local\"\nuser = \"nobody\"");
    let home = Home::new(&config);
    open_way(&home);
    let service = home.serve(host);
    let uid = proc_status(service.pid(), "Uid");
    assert!(!uid.split_whitespace().any(|id| id == "0"), "{uid}");
    assert_eq!(proc_status(service.pid(), "CapEff"), LOW_PORTS);
    let owner = |key: &str| std::fs::metadata(home.path("state/keys").join(key)).unwrap().uid();
    assert_eq!(["root.key", "recovery.key"].map(owner), [0, 0], "it cannot read them");
    assert_ne!(owner("online.key"), 0);
    let log = std::fs::read_to_string(service.serve_log()).unwrap();
    assert!(log.contains("(hint: mv ") && log.contains("keys/recovery.key /media/"), "{log}");
    assert!(service.succeeds(&["admission", "open", "--for", "5m"]), "it can write its store");
    service.stop();
}

#[test]
#[ignore = "needs namespaces, ethtool, nft"]
fn a_user_called_muster_is_taken_unless_another_is_named() {
    let lan = QuietLan::with(&["unshare"]);
    let host = lan.provisioner();
    let home = Home::new(&config("lab"));
    open_way(&home);
    // Only this process sees that user.
    std::fs::write(home.path("passwd"), "root:x:0:0::/:\nmuster:x:4711:4711::/:\n").unwrap();
    let seen = r#"mount --bind passwd /etc/passwd && exec "$0" "$@""#;
    let args = ["--mount", "--propagation", "private", "sh", "-c", seen, BINARY];
    let service = home.serve_with(host, "unshare", &args);
    assert!(proc_status(service.pid(), "Uid").starts_with("4711"));
}

#[test]
#[ignore = "needs namespaces, ethtool, nft, curl"]
fn a_running_provisioner_is_told_of_new_images_and_serves_them_at_once() {
    let lan = QuietLan::with(&["curl"]);
    let (host, machine) = (lan.provisioner(), lan.add_host(11));
    let home = Home::new(&config("lab"));
    let service = home.serve(host);
    std::fs::create_dir_all(home.path("k3s")).unwrap();
    std::fs::write(home.path("k3s/k3s"), "#!/bin/sh\n").unwrap();
    service.must(&["image", "build", "--k3s", home.path("k3s").to_str().unwrap()]);
    let rows = service.json(&["image", "list", "-o", "json"]);
    let digest = rows[0]["files"][0]["digest"].as_str().unwrap().to_string();
    let mut curl = machine.command("curl");
    curl.args(["-sf", &format!("http://10.77.0.1/artifact/{digest}")]);
    wait("it is served", || curl.output().unwrap().status.success());
    assert_eq!(must(&mut curl), "#!/bin/sh\n");
}

/// The folder above the state directory may be closed to other users.
fn open_way(home: &Home) {
    std::fs::set_permissions(home.path(""), std::fs::Permissions::from_mode(0o755)).unwrap();
}
