//! Fault test `hung-nic`: the e1000e of a server stops sending, and is reset. Ten minutes without a switch reset nothing.

use super::late_switch::{self, wait_until_ready_on};
use super::machine::{LONG, passed};
use super::{Passed, say};
use crate::arguments::Inputs;
use crate::site::Site;
use crate::site::setup::Setup;
use anyhow::{Result, ensure};
use netns::stop;
use rig::lan::address;
use rig::vip::VIP;
use rig::wait::clock_ms;
use serde_json::json;
use std::time::Duration;

/// Add `on` or `off`.
pub(super) const SEGMENTS_TCP: &str = "ethtool -k eth0 | grep ^tcp-segmentation-offload: | grep -w";
/// Takes bus mastering from the NIC. It fetches no more packets, and the driver's own reset does not help.
const HANG: &str = "systemd-run --on-active=2 --timer-property=AccuracySec=1 setpci -s $(basename $(realpath /sys/class/net/eth0/device)) COMMAND=0:4";
const BOOT_AND_ROUTES: &str =
    "cat /proc/sys/kernel/random/boot_id; ip route show default | cut -d' ' -f1-5 | uniq";
const HALF_OF_OUTAGE: Duration = Duration::from_secs(300);

/// The server of `late-switch`, whose owner wants TCP segmentation.
pub(super) fn setup(inputs: &Inputs) -> Result<Setup> {
    let mut setup = late_switch::setup(inputs)?;
    let mut files = late_switch::vlan_files();
    files.insert("30-tso.link".into(), "[Match]\nDriver=e1000e\n[Link]\nTCPSegmentationOffload=yes".into());
    setup.config.set("node", "network_files", files);
    Ok(setup)
}

pub(super) fn run_test(site: &mut Site) -> Result<Passed> {
    let server = address(1).to_string();
    site.vm_mut().move_cables(&[0])?;
    site.be_installed()?;
    wait_until_ready_on(site, 0)?;

    let seconds = hang_until_reset(site, &server)?;
    wait_until_ready_on(site, 0)?;
    site.provisioner.ssh(&VIP.to_string(), &format!("{SEGMENTS_TCP} on"))?;
    let earlier_resets = list_resets(site, &server)?;

    // A switch that is off gives no link. One that hangs gives a link, and forwards nothing.
    site.vm_mut().cut_link()?;
    stop::pause(HALF_OF_OUTAGE)?;
    site.vm().lose_packets(100)?;
    site.vm_mut().plug_link()?;
    stop::pause(HALF_OF_OUTAGE)?;
    site.vm().lose_packets(0)?;
    wait_until_ready_on(site, 0)?;
    let resets = list_resets(site, &server)?;
    ensure!(resets == earlier_resets, "a silent LAN has reset the NIC:\n{resets}");
    passed(
        format!(
            "it reported again {seconds} s after its NIC hung, and has its address, routes, virtual IP and VLAN; a silent LAN reset nothing"
        ),
        json!({ "reset_s": seconds }),
    )
}

/// Returns the seconds until the machine has reported the reset.
pub(super) fn hang_until_reset(site: &mut Site, address: &str) -> Result<u64> {
    let before = site.provisioner.ssh(address, BOOT_AND_ROUTES)?;
    site.provisioner.ssh(address, HANG)?;
    let began_ms = clock_ms();
    site.see("it reports the reset", LONG, |_, seen| seen.find_condition("nic-reset").is_some())?;
    let seconds = (clock_ms() - began_ms) / 1000;
    say(&format!("after {seconds} s:\n{}{}", list_resets(site, address)?, site.provisioner.status_text()));
    let after = site.provisioner.ssh(address, BOOT_AND_ROUTES)?;
    ensure!(after == before, "its boot or its routes have changed from\n{before}to\n{after}");
    Ok(seconds)
}

fn list_resets(site: &Site, address: &str) -> Result<String> {
    site.provisioner.ssh(address, "journalctl --unit muster-agent | sed -n '/resetting a NIC/p'")
}
