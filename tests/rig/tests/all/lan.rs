//! Tests the LAN: addresses from the foreign DHCP server, packet loss, and that nothing is left behind.

use crate::{TOOLS, directory, start_lan};
use netns::said;
use rig::wait::wait;
use std::os::unix::fs::PermissionsExt;
use std::process::Command;

fn namespaces() -> String {
    said(Command::new("ip").args(["netns", "list"])).unwrap()
}

#[test]
#[ignore = "needs namespaces, dnsmasq, ethtool, nft, tcpdump, ping"]
fn the_provisioner_s_place_reaches_the_foreign_server_and_a_dropped_lan_is_gone() {
    netns::require(&[TOOLS, &["ping"]].concat());
    let folder = directory("lan-drop");
    let lan = start_lan(&folder);
    said(lan.provisioner().command("ping").args(["-c", "1", "-W", "5", "10.77.0.2"])).unwrap();
    let (prefix, sockets) = (lan.prefix().to_owned(), lan.sockets().to_owned());
    assert!(namespaces().contains(&prefix) && sockets.exists());
    let mut sleeper = lan.hub().command("sleep");
    let mut sleeper = sleeper.arg("1000").spawn().unwrap();
    wait("the program is in the LAN", || lan.hub().pids().unwrap().contains(&sleeper.id().cast_signed()));
    let has_packets = || folder.join("lan.pcap").metadata().unwrap().len() > 200;
    wait("the capture has packets", has_packets);
    drop(lan);
    // Programs in the LAN end with it.
    assert!(!sleeper.wait().unwrap().success());
    assert!(!namespaces().contains(&prefix) && !sockets.exists());
    assert!(has_packets());
}

#[test]
#[ignore = "needs namespaces, dnsmasq, ethtool, nft, tcpdump, udhcpc"]
fn a_client_gets_its_lease_and_the_provisioner_as_router_from_the_foreign_server() {
    netns::require(&[TOOLS, &["udhcpc"]].concat());
    let folder = directory("lan-dhcp");
    let lan = start_lan(&folder);
    let script = folder.join("bound");
    std::fs::write(
        &script,
        "#!/bin/sh\n[ \"$1\" = bound ] && echo \"got $ip via $router ntp $ntpsrv\"\nexit 0\n",
    )
    .unwrap();
    std::fs::set_permissions(&script, PermissionsExt::from_mode(0o755)).unwrap();
    let text = said(
        lan.provisioner()
            .command("udhcpc")
            .args(["-i", "eth0", "-n", "-q", "-f", "-t", "5", "-s"])
            .arg(&script),
    )
    .unwrap();
    assert!(text.contains("got 10.77.0.1") && text.contains("via 10.77.0.1 ntp 10.77.0.1"), "{text}");
}

#[test]
#[ignore = "needs namespaces, dnsmasq, ethtool, nft, tcpdump"]
fn all_packets_of_a_port_can_be_lost_and_found_again() {
    netns::require(TOOLS);
    let lan = start_lan(&directory("lan-loss"));
    let port = lan.add_tap().unwrap();
    for percent in [100, 20, 20, 0] {
        port.lose_packets(percent).unwrap();
        let rules = said(lan.hub().command("nft").args(["list", "ruleset"])).unwrap();
        let rule =
            if percent == 100 { "drop".into() } else { format!("numgen random mod 100 < {percent} drop") };
        let wanted = if percent == 0 { 0 } else { 2 };
        assert_eq!(rules.matches(&rule).count(), wanted, "{rules}");
    }
    port.link(false).unwrap();
    port.link(true).unwrap();
}
