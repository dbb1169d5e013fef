//! A container machine. Its boot image's half is the agent's own boot in a folder, and it installs onto a disk file under a
//! signed order. Its installed half is the node image from that disk, started by its own systemd in systemd-nspawn.
//!
//! Not real: firmware, kernel, boot loader, and k3s, which is the stand-in.

use crate::downloads::register_k3s;
use crate::images::register_real;
use crate::install::one_server;
use crate::lan::{Dhcp, Lan};
use crate::live::Container;
use crate::machine::{Machine, folder_for_disks, name};
use crate::programs;
use crate::provisioner::Provisioner;
use muster_agent::state::STATUS;
use muster_protocol::keys::SecretKey;
use serde_json::Value;
use std::net::Ipv4Addr;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

const LIMIT: Duration = Duration::from_secs(300);

/// Its LAN has no router, and k3s does not start without a default route.
#[test]
fn a_blank_machine_is_installed_and_its_own_systemd_makes_it_a_ready_node() {
    let tools = ["ethtool", "dnsmasq", "losetup", "mke2fs", "e2fsck"];
    let Some(system) = programs::debian_machine().filter(|_| netns::able(&tools)) else { return };
    let (Some(etcd), Some(image)) = (programs::etcd(), programs::node_image()) else { return };
    let (folder, lan) = (folder_for_disks(), Lan::build());
    let provisioner = Provisioner::init(folder.path().join("provisioner"), lan.provisioner(), &one_server());
    register_real(&provisioner, &folder.path().join("images"), &image);
    register_k3s(&provisioner, &etcd, &folder.path().join("k3s"), "v1.36.3+k3s1");
    let host = lan.host("dhcp", Ipv4Addr::new(10, 77, 0, 3));
    let _dhcp = Dhcp::start(&host, &folder.path().join("leases"));
    provisioner.serve();
    provisioner.must(&["admission", "open", "--for", "30m"]);

    let trust = provisioner.state().trust();
    let machine = Machine::blank(1, folder.path().join("machine"), lan.blank_machine(1), &trust);
    let container = Container::new(machine, &system);
    let machine = &container.machine;
    let log = || machine.log("agent.log", 200) + &provisioner.log();
    let part = || provisioner.json(&["status", "-o", "json"])["machines"][0].take();
    let wait = |since: SystemTime, is_so: &dyn Fn(&Value) -> bool| {
        while !(machine.path(STATUS).exists() && is_so(&part())) {
            assert!(since.elapsed().unwrap() < LIMIT, "{:#}\n{}", part(), log());
            // There is no event to wait for.
            let _timeout = nix::poll::poll(&mut [], 300_u16);
        }
    };
    let power_on = || {
        let since = SystemTime::now();
        container.power_on();
        wait(since, &|part| is_ready(part, since));
        println!("ready after {:.1?}", since.elapsed().unwrap());
        // Only the installed system's own systemd-networkd can have made it.
        let routes = machine.netns.ip(&["route", "show", "default"]).unwrap();
        assert!(routes.starts_with("default dev eth0 proto static scope link"), "{routes}");
    };
    power_on();
    crate::kubernetes::contract::check(machine, name(1).as_str());
    let stages = part()["stages"].take();
    let is_of_this_boot = |stage: &Value| stage["step"] != "kernel" && stage["ms"].as_u64() < Some(300_000);
    assert!(stages.as_array().unwrap().iter().all(is_of_this_boot), "the host's uptime is in {stages:#}");
    machine.power_off();
    power_on();
    machine.power_off();
    assert_eq!(machine.count("agent.log", "step choose done"), 1, "it was installed once: {}", log());

    // Its disk comes into a machine that has been another node.
    let other = SecretKey::from_seed([77; 32]);
    machine.set_key(&other);
    let since = SystemTime::now();
    container.power_on();
    let accept = format!("muster node accept-disk {} {}", name(1), other.public().fingerprint());
    wait(since, &|part| part["reasons"].to_string().contains(&accept));
    assert_eq!(machine.key().unwrap().seed(), other.seed(), "the machine keeps its own key");
    provisioner.must(&accept.split(' ').skip(1).collect::<Vec<_>>());
    wait(since, &|part| is_ready(part, since));
}

/// Whether this part of `muster status` is from after this moment, and the machine is ready.
fn is_ready(part: &Value, since: SystemTime) -> bool {
    let since = since.duration_since(UNIX_EPOCH).unwrap().as_millis();
    part["state"] == "ready" && part["last_seen_unix_ms"].as_u64().is_some_and(|at| u128::from(at) > since)
}
