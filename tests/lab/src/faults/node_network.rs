//! Fault test `node-network`: a worker gets jumbo frames, a VLAN, a bond and a USB data disk, and undoes files that cut
//! it off.

use super::Passed;
use super::machine::{AGENT, LONG, SWITCHING, passed};
use crate::site::Site;
use anyhow::{Context, Result, ensure};
use rig::guest::{Bus, DiskSpec, NicModel, NicSpec, Spec};
use rig::lan::PROVISIONER;
use rig::wait::clock_ms;
use serde_json::json;
use std::time::Duration;

const SECOND_NIC: &str = "52:54:00:77:01:04";
const THIRD_NIC: &str = "52:54:00:77:02:04";
const BOOT_PORT: &str = "[Network]\nVLAN=storage\n[Link]\nMTUBytes=9000\n";
/// The host's kernel may lack VLANs. So the other end of the VLAN is a namespace of the guest, behind its third NIC.
const START_NAS: &str = "ip netns add nas; ip link set nas0 netns nas; ip -n nas link set nas0 up mtu 9000
    ip -n nas link add link nas0 name tagged up type vlan id 20; ip -n nas address add 10.20.0.1/24 dev tagged";
const PING_NAS: &str = "ping -c 1 -w 30 -M do -s 8972 10.20.0.1";

pub(super) fn add_hardware(spec: &mut Spec) {
    spec.disks.push(DiskSpec { bus: Bus::Usb, size: 1 << 30, serial: "USB4471".into() });
    spec.nics.extend([SECOND_NIC, THIRD_NIC].map(|mac| NicSpec {
        mac: mac.into(),
        model: NicModel::Virtio,
        has_cable: true,
    }));
}

pub(super) fn run_test(site: &mut Site) -> Result<Passed> {
    let hub = site.lan.hub().clone();
    let set_spare_ports =
        |state| ["tap1", "tap2"].iter().try_for_each(|tap| hub.ip(&["link", "set", tap, state]).map(drop));
    // They belong to other networks, so the boot image must get no lease on them.
    set_spare_ports("down")?;
    for port in ["tap0", "tap2", "provisioner"] {
        hub.ip(&["link", "set", port, "mtu", "9000"])?;
    }
    site.be_installed()?;
    site.see("the whole cluster is ready", AGENT, |status, _| status.is_settled())?;
    set_spare_ports("up")?;
    site.lan.provisioner().ip(&["link", "set", "eth0", "mtu", "9000"])?;
    run_on_node(site, "findmnt /sys/kernel/tracing; findmnt /sys/kernel/debug; which nano less ping")?;

    let serial = run_on_node(site, "lsblk -dno SERIAL /dev/sda")?.trim().to_owned();
    let disk = toml::toml! {
        serial = serial
        mount = "/mnt/usb"
    };
    set_machine_key(site, "data_disks", vec![disk].into());
    apply_files(site, BOOT_PORT, 20)?;
    for verdict in ["trying", "passed"] {
        site.see(verdict, AGENT, |_, seen| seen.evidence["settings"]["trial"] == verdict)?;
    }
    println!("{}", site.provisioner.status_text());
    site.see("no warnings", Duration::from_secs(60), |_, seen| {
        seen.is_ready() && seen.evidence["settings"]["failures"].is_null()
    })?;
    run_on_node(site, "ls /sys/bus/usb/drivers/usb-storage/*/host*/target*/*/block; findmnt /dev/sda")?;
    run_on_node(
        site,
        &format!("ip -br address; ip -br link show master bond0 | grep eth; {START_NAS}; {PING_NAS}"),
    )?;
    run_on_node(site, &format!("ping -c 1 -w 30 -M do -s 8972 {PROVISIONER}"))?;

    let since = site.now();
    apply_files(site, &format!("{BOOT_PORT}ActivationPolicy=down\n"), 30)?;
    wait_for_revert(site, "20-storage.netdev; it has reverted")?;
    let seconds = (clock_ms() - since.ms) / 1000;
    // The namespace would be gone after a reboot.
    run_on_node(site, PING_NAS)?;

    // systemd-networkd leaves this flag as it is when the key is removed, so only a reboot helps.
    let since = site.now();
    set_spare_ports("down")?;
    apply_files(site, &format!("{BOOT_PORT}ARP=no\n"), 20)?;
    site.hear(since, SWITCHING, LONG).context("the machine did not reboot by itself")?;
    wait_for_revert(site, "port.conf; it has reverted")?;
    let link = run_on_node(site, "findmnt /dev/sda; ip -d link show storage")?;
    ensure!(link.contains("mtu 9000") && link.contains("802.1Q id 20"), "the proven files are not back");
    site.one_install()?;
    passed(
        format!("it was ready {seconds} s after a file that cut it off, and rebooted for another"),
        json!({ "seconds": seconds }),
    )
}

fn apply_files(site: &Site, boot_port: &str, vlan: u16) -> Result<()> {
    let files = [
        ("10-muster.network.d/port.conf", boot_port),
        ("20-storage.netdev", &format!("[NetDev]\nName=storage\nKind=vlan\n[VLAN]\nId={vlan}")),
        (
            "20-storage.network",
            "[Match]\nName=storage\n[Link]\nMTUBytes=9000\n[Network]\nAddress=10.20.0.14/24",
        ),
        ("30-bond.netdev", "[NetDev]\nName=bond0\nKind=bond"),
        ("30-bond.network", "[Match]\nName=bond0\n[Link]\nARP=no\n[Network]\nAddress=10.30.0.14/24"),
        ("30-second.network", &format!("[Match]\nPermanentMACAddress={SECOND_NIC}\n[Network]\nBond=bond0")),
        ("40-third.link", &format!("[Match]\nPermanentMACAddress={THIRD_NIC}\n[Link]\nName=nas0")),
    ];
    let table = toml::Table::from_iter(files.map(|(name, text)| (name.to_owned(), text.into())));
    set_machine_key(site, "network_files", table.into());
    println!("{}", site.provisioner.check(&["apply", "--yes"], LONG)?.stdout);
    Ok(())
}

fn set_machine_key(site: &Site, key: &str, value: toml::Value) {
    site.provisioner.edit(|config| drop(config.machine(site.vm().name()).insert(key.into(), value)));
}

fn wait_for_revert(site: &mut Site, words: &str) -> Result<()> {
    site.see(words, AGENT, |_, seen| {
        seen.is_ready() && seen.evidence["settings"]["failures"].to_string().contains(words)
    })?;
    println!("{}", site.provisioner.status_text());
    Ok(())
}

fn run_on_node(site: &Site, script: &str) -> Result<String> {
    let host =
        site.last.machine(site.vm().name()).and_then(|seen| seen.host()).context("it has no address")?;
    let output = site.provisioner.ssh(host, &format!("set -e; {script}"))?;
    println!("# {script}\n{output}");
    Ok(output)
}
