//! An installed Muster takes a QEMU guest with a hypervisor's defaults to a ready node. The operator follows the hints of
//! `muster up`. `scripts/first-steps.sh vm` provides the clean Debian and the directory of `make dist`.

use super::first_steps::{STAND_IN_ANSWERS, boot_clean_debian, type_command};
use rig::cluster::Cluster;
use rig::config::Declared;
use rig::container::{Container, Disk};
use rig::dialogue::{Operator, POWER_ON};
use rig::downloads::serve_k3s_release;
use rig::guest::{Arch, Bus, DiskSpec, FirmwareKind, First, Guest, NicModel, NicSpec, Spec, hardware};
use rig::lan::{address, dhcp, mac};
use rig::programs::KUBERNETES;
use rig::status::Status;
use rig::wait::{LIMIT, clock_ms, wait_until};
use std::time::Duration;

const NODE: &str = "node-1";
/// An emulated machine on a busy host is slower than a container.
const STEP_TIMEOUT: Duration = LIMIT.saturating_mul(3);

#[test]
#[ignore = "soak: scripts/first-steps.sh runs it"]
fn a_vm_without_a_disk_serial_becomes_ready_once_its_firmware_is_fixed() {
    let mut cluster = Cluster::temporary();
    cluster.lan.start_dhcp(&dhcp::servers()).unwrap();
    let declared = Declared { mac: vec![mac(8).to_string()], ..Declared::new("mini-pc-8", "host", "") };
    cluster.add_container(&declared, Disk::Kept).unwrap();
    let host = cluster.machine(8);
    boot_clean_debian(&cluster, host);
    install_muster(host);
    let _mirror = serve_k3s_release(&host.netns, &cluster.dir.join("releases"), KUBERNETES);
    let mut guest = Guest::new(&cluster.lan, &cluster.dir, vm_spec()).unwrap();

    let terminal = type_command(host, "muster up");
    let mut operator = Operator::new(terminal, STAND_IN_ANSWERS);
    operator.answer_until(&cluster, POWER_ON).unwrap();

    restart_with(&mut guest, FirmwareKind::Bios);
    operator.answer_until(&cluster, &format!("{} requests a BIOS boot", mac(1))).unwrap();
    let status = muster_status(host, &[]);
    assert!(status.contains("asked for a BIOS boot") && !status.contains("muster up adds it"), "{status}");

    restart_with(&mut guest, FirmwareKind::SecureBoot);
    guest.wait_console("Access Denied", STEP_TIMEOUT).unwrap();
    guest.power_off();
    operator
        .answer_until(&cluster, &format!("{} downloaded the boot image but has not started it", mac(1)))
        .unwrap();
    operator.terminal.enter("r");
    operator.answer_until(&cluster, "Reboot the missing machines").unwrap();

    restart_with(&mut guest, FirmwareKind::Uefi);
    operator.answer_until(&cluster, "  disk sda").unwrap();
    operator.terminal.enter("");
    operator.answer_until(&cluster, "The cluster home is ready").unwrap();
    assert!(operator.terminal.program.wait(LIMIT).unwrap().unwrap().success());
    let on_node =
        |script: &str| host.run(&format!("ssh -o StrictHostKeyChecking=no root@{} '{script}'", address(1)));
    assert_eq!(on_node("lsblk --nodeps --noheadings --output SERIAL,WWN /dev/sda").trim(), "");

    guest.shut_down(LIMIT).unwrap();
    guest.insert_first_disk(disk_without_serial()).unwrap();
    let restarted_ms = clock_ms();
    guest.power_on().unwrap();
    let is_ready_again = || {
        let status: Status = serde_json::from_str(&muster_status(host, &["--output", "json"]))?;
        Ok(status.machine(NODE).is_some_and(|node| node.is_ready_since(restarted_ms)))
    };
    wait_until("the node is ready with a second disk", STEP_TIMEOUT, is_ready_again).unwrap();
    cluster.note(&muster_status(host, &[]));
    assert_eq!(on_node("ls -d /sys/block/sd?").lines().count(), 2);
    assert_eq!(guest.disk(0).unwrap().counters().unwrap().changes, 0, "the new disk is untouched");
    assert_eq!(host.run("systemctl is-enabled muster; systemctl is-active muster"), "enabled\nactive\n");
}

/// The last step of `make install`. The installed Muster must not need the directory that it came from.
fn install_muster(host: &Container) {
    let dist = std::env::var_os("MUSTER_DIST").expect("scripts/first-steps.sh sets MUSTER_DIST");
    netns::must(std::process::Command::new("cp").arg("-rHT").arg(dist).arg(host.path("root/dist")));
    println!("{}", host.run("/root/dist/install.sh; rm -r /root/dist"));
}

/// Its exit code says whether the cluster is healthy, so it is not checked.
fn muster_status(host: &Container, options: &[&str]) -> String {
    let output = host.inside("muster").env("HOME", "/root").arg("status").args(options).output().unwrap();
    String::from_utf8(output.stdout).unwrap()
}

fn restart_with(guest: &mut Guest, firmware: FirmwareKind) {
    guest.power_off();
    guest.replace_firmware(firmware).unwrap();
    guest.power_on().unwrap();
}

fn disk_without_serial() -> DiskSpec {
    DiskSpec { bus: Bus::Scsi, size: 32 << 30, serial: String::new() }
}

fn vm_spec() -> Spec {
    Spec {
        name: NODE.into(),
        arch: Arch::X86_64,
        nics: vec![NicSpec { mac: mac(1).to_string(), model: NicModel::Virtio, has_cable: true }],
        late_link: false,
        display: false,
        serial_port: true,
        hardware: hardware::VIRTUAL_MACHINE,
        serial: String::new(),
        uuid: "6d757374-6572-4c61-8062-000000000001".into(),
        memory_mib: 1536,
        cpus: 1,
        disks: vec![disk_without_serial()],
        first: First::Disk,
        http: false,
        clock_error_s: 0,
        direct: None,
    }
}
