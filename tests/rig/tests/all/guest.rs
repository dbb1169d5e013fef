//! Tests one machine of each architecture with an empty disk: its firmware, its cable and its power. Needs no image.

use crate::{TOOLS, directory, start_lan};
use rig::guest::hardware::{DGX_SPARK, THINKCENTRE};
use rig::guest::{Arch, Bus, DiskSpec, First, Guest, Mark, NicModel, NicSpec, Spec};
use rig::lan::Lan;
use rig::wait::wait_until;
use std::path::{Path, PathBuf};
use std::time::Duration;

const MINUTE: Duration = Duration::from_secs(60);

/// Makes a directory and a LAN.
fn place(test: &str, qemu: &str) -> (PathBuf, Lan) {
    netns::require(&[TOOLS, &["nbdkit", qemu]].concat());
    let folder = directory(test);
    let lan = start_lan(&folder);
    (folder, lan)
}

fn one(arch: Arch) -> Spec {
    Spec {
        name: "guest".into(),
        arch,
        nics: vec![NicSpec { mac: "52:54:00:00:00:11".into(), model: NicModel::Virtio, has_cable: true }],
        late_link: false,
        display: false,
        serial_port: true,
        hardware: if arch == Arch::X86_64 { THINKCENTRE } else { DGX_SPARK },
        serial: "LAB0001".into(),
        uuid: "6d757374-6572-4c61-8062-000000000001".into(),
        memory_mib: 512,
        cpus: 1,
        disks: vec![DiskSpec { bus: Bus::Virtio, size: 32 << 30, serial: "DISK-1".into() }],
        first: First::Disk,
        http: false,
        clock_error_s: if arch == Arch::X86_64 { -90 } else { 0 },
        direct: None,
    }
}

/// With an empty disk, the firmware must try the network by itself, and get an address from the foreign DHCP server.
fn asks_the_network(test: &str, arch: Arch, qemu: &str) {
    let (folder, lan) = place(test, qemu);
    let mut machine = Guest::new(&lan, &folder, one(arch)).unwrap();
    machine.power_on().unwrap();
    machine.wait_console("Start PXE over IPv4", 4 * MINUTE).unwrap();
    foreign_server_said(&folder, "DHCPOFFER(eth0) 10.77.0.1");
    foreign_server_said(&folder, &machine.spec().nics[0].mac);
    machine.power_off();
    assert!(!machine.is_on() && machine.disk(0).unwrap().counters().unwrap().changes == 0);
}

/// Waits for a text in the log of the foreign DHCP server.
fn foreign_server_said(folder: &Path, words: &str) {
    let log = folder.join("dnsmasq.log");
    eventually(words, || std::fs::read_to_string(&log).unwrap().contains(words));
}

fn eventually(what: &str, done: impl Fn() -> bool) {
    wait_until(what, 3 * MINUTE, || Ok(done())).unwrap();
}

#[test]
#[ignore = "soak: it tests only the rig"]
fn an_empty_x86_machine_asks_the_network() {
    asks_the_network("an_empty_x86_machine_asks_the_network", Arch::X86_64, "qemu-system-x86_64");
}

#[test]
#[ignore = "soak: it tests only the rig"]
fn an_empty_arm_machine_asks_the_network() {
    asks_the_network("an_empty_arm_machine_asks_the_network", Arch::Aarch64, "qemu-system-aarch64");
}

#[test]
#[ignore = "soak: it tests only the rig"]
fn a_pulled_cable_stays_pulled_through_a_power_cycle() {
    let test = "a_pulled_cable_stays_pulled_through_a_power_cycle";
    let (folder, lan) = place(test, "qemu-system-aarch64");
    let mut machine =
        Guest::new(&lan, &folder, Spec { first: First::Network, ..one(Arch::Aarch64) }).unwrap();
    machine.cut_link().unwrap();
    machine.power_on().unwrap();
    // EDK2 sees that there is no carrier
    machine.wait_console("Could not detect network connection", 4 * MINUTE).unwrap();
    let cuts = machine.power_cut(1).unwrap();
    assert_eq!(cuts.len(), 1);
    let mark = machine.console().mark();
    machine.power_on().unwrap();
    machine.wait_console_after(mark, "Could not detect network connection", 4 * MINUTE).unwrap();
    machine.power_off();
    machine.plug_link().unwrap();
    machine.power_on().unwrap();
    foreign_server_said(&folder, "DHCPOFFER(eth0) 10.77.0.1");
}

#[test]
#[ignore = "soak: it tests only the rig"]
fn a_lossy_port_drops_what_the_machine_sends() {
    let test = "a_lossy_port_drops_what_the_machine_sends";
    let (folder, lan) = place(test, "qemu-system-aarch64");
    let mut machine = Guest::new(&lan, &folder, one(Arch::Aarch64)).unwrap();
    machine.lose_packets(100).unwrap();
    machine.power_on().unwrap();
    // The capture sees the packets before they are dropped.
    eventually("a DISCOVER in the capture", || {
        let capture = std::fs::read(folder.join("lan.pcap")).unwrap();
        capture.windows(14).any(|bytes| bytes == b"PXEClient:Arch")
    });
    assert!(!std::fs::read_to_string(folder.join("dnsmasq.log")).unwrap().contains("DHCPDISCOVER"));
    machine.lose_packets(0).unwrap();
    // EDK2 asks again after four seconds
    foreign_server_said(&folder, "DHCPDISCOVER");
}

#[test]
#[ignore = "soak: it tests only the rig"]
fn a_machine_that_is_off_ends_a_wait_at_once() {
    let test = "a_machine_that_is_off_ends_a_wait_at_once";
    let (folder, lan) = place(test, "qemu-system-x86_64");
    let machine = Guest::new(&lan, &folder, one(Arch::X86_64)).unwrap();
    let error =
        machine.console().wait_after(Mark::default(), "anything", 10 * MINUTE).unwrap_err().to_string();
    assert!(error.contains("the machine is off"), "{error}");
    // A name that cannot be a file name is refused.
    assert!(Guest::new(&lan, &folder, Spec { name: "../x".into(), ..one(Arch::X86_64) }).is_err());
}
