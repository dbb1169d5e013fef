//! A worker without a declared address follows its DHCP lease. The node image's systemd-networkd talks to dnsmasq.
//!
//! Not real: firmware, kernel, boot loader, and k3s, which is the stand-in.

use crate::downloads::register_k3s;
use crate::images::register_real;
use crate::install::one_server;
use crate::lan::{Dhcp, Lan, mac};
use crate::live::Container;
use crate::machine::{Machine, folder_for_disks, name};
use crate::programs;
use crate::provisioner::Provisioner;
use serde_json::Value;
use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

const LIMIT: Duration = Duration::from_secs(300);

#[test]
fn status_name_servers_and_k3s_follow_a_new_lease() {
    let tools = ["ethtool", "dnsmasq", "losetup", "mke2fs", "e2fsck"];
    let Some(system) = programs::debian_machine().filter(|_| netns::able(&tools)) else { return };
    let (Some(etcd), Some(image)) = (programs::etcd(), programs::node_image()) else { return };
    let (folder, lan) = (folder_for_disks(), Lan::build());
    let config = format!(
        "{}[[machine]]\nname = \"{}\"\nclass = \"mini-pc\"\nrole = \"worker\"\nmac = [\"{}\"]\ninstall = \"auto\"\n",
        one_server(),
        name(2),
        mac(2)
    );
    let provisioner = Provisioner::init(folder.path().join("provisioner"), lan.provisioner(), &config);
    register_real(&provisioner, &folder.path().join("images"), &image);
    register_k3s(&provisioner, &etcd, &folder.path().join("k3s"), "v1.36.3+k3s1");
    let router = lan.host("dhcp", Ipv4Addr::new(10, 77, 0, 3));
    let start_dhcp = |address: &str, dns: &str| {
        let options = [format!("--dhcp-host={},{address}", mac(2)), format!("--dhcp-option=6,{dns}")];
        Dhcp::start_with(&router, &folder.path().join(address), &options)
    };
    let dhcp = start_dhcp("10.77.0.150", "10.77.0.3");
    provisioner.serve();
    provisioner.must(&["admission", "open", "--for", "30m"]);

    let trust = provisioner.state().trust();
    let containers = [1, 2].map(|n| {
        let machine =
            Machine::blank(n, folder.path().join(format!("machine{n}")), lan.blank_machine(n), &trust);
        machine.set_hardware(&mac(n).to_string(), None);
        let container = Container::new(machine, &system);
        container.power_on();
        container
    });
    let worker = &containers[1].machine;
    let part = || provisioner.json(&["status", "-o", "json"])["machines"][1].take();
    let wait = |what: &str, is_so: &dyn Fn(&Value) -> bool| {
        let since = Instant::now();
        while !is_so(&part()) {
            assert!(since.elapsed() < LIMIT, "{what}: {:#}\n{}", part(), worker.log("agent.log", 100));
            // There is no event to wait for.
            let _timeout = nix::poll::poll(&mut [], 300_u16);
        }
        println!("{what} after {:.1?}", since.elapsed());
    };
    wait("ready", &|part| part["state"] == "ready" && part["address"] == "10.77.0.150");
    assert_eq!(worker.count("starts", " agent\n"), 1);

    // The router is replaced. systemd-networkd asks again when the link is back.
    drop(dhcp);
    lan.cable(2, false);
    let _dhcp = start_dhcp("10.77.0.163", "10.77.0.53");
    wait("no address", &|_| !worker.netns.ip(&["address"]).unwrap().contains("10.77.0.150"));
    lan.cable(2, true);
    wait("the new address", &|part| part["address"] == "10.77.0.163");
    wait("k3s restarted", &|_| worker.count("starts", " agent\n") > 1);
    assert_eq!(worker.count("run/muster/resolv.conf", "nameserver 10.77.0.53\n"), 1);
    assert_eq!(worker.count("run/muster/hosts", "10.77.0.163 mini-pc-2\n"), 1);
    // The data partition is mounted only where the machine's own processes see it.
    let given = worker.netns.pids().unwrap().into_iter().find_map(|pid| {
        let is_k3s = std::fs::read_to_string(format!("/proc/{pid}/comm")).ok()?.starts_with("k3s");
        std::fs::read_to_string(format!("/proc/{pid}/root/etc/rancher/k3s/config.yaml"))
            .ok()
            .filter(|_| is_k3s)
    });
    assert!(given.as_ref().is_some_and(|yaml| yaml.contains("node-ip: \"10.77.0.163\"\n")), "{given:?}");
    let is_shown = || ["READY", "10.77.0.163"].map(|text| worker.count("run/muster/screen", text)) == [1, 1];
    wait("ready again", &|part| part["state"] == "ready" && is_shown());
    assert_eq!(worker.count("starts", " agent\n"), 2);
}
