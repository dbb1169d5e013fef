//! Fault test `bystander`: two PCs with their own systems try the network first, once without and once in a discovery
//! window. One boots by HTTP and is dismissed. The other boots by PXE, and the boot image has no driver for its NIC.

use super::machine::{LONG, passed};
use super::variables::{self, Variables};
use super::{Passed, say};
use crate::fleet;
use crate::site::setup::Setup;
use crate::site::{Site, parts};
use anyhow::{Context, Result, ensure};
use netns::said;
use rig::config::Declared;
use rig::guest::{Arch, First, Guest, Mark, ORDINARY_PC, Spec};
use rig::programs::newest;
use rig::wait::poll;
use serde_json::{Value, json};
use std::process::Command;

const PC_DISK: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../images/lab/pc-disk.sh");
pub(super) const OWN_SYSTEM: &str = "this PC runs its own system";
const PCS: [(&str, &str); 2] = [("dismissed", "52:54:00:00:00:51"), ("no-driver", "52:54:00:00:00:52")];
/// The firmware counts its starts in this variable.
const COUNTER: &str = "MTC";
/// The start of EFI_IP4_CONFIG2_PROTOCOL_GUID. Before it loads a file by HTTP, the firmware stores the gateway and the name
/// server of its lease under this vendor (edk2, NetworkPkg/HttpBootDxe).
const IP4_CONFIG: [u8; 4] = [0xd1, 0x6e, 0x44, 0x5b];

/// The boot image has a driver for every NIC that this firmware can boot from, so one is forbidden.
pub(super) fn setup(mut setup: Setup) -> Setup {
    setup.config.set("image", "kernel_args", vec!["modprobe.blacklist=e1000e"]);
    setup
}

pub(super) fn specs(site: &Site) -> Result<Vec<Spec>> {
    let mut specs = Vec::new();
    for (place, (name, mac)) in PCS.into_iter().enumerate() {
        let pc = Declared { mac: vec![mac.into()], ..Declared::new(name, "mini-pc", "worker") };
        let spec = Spec { first: First::Network, http: place == 0, ..fleet::spec(&pc, place)? };
        let spec = if spec.http { spec } else { spec.with(ORDINARY_PC) };
        write_own_system(site, &spec)?;
        specs.push(spec);
    }
    Ok(specs)
}

pub(super) fn write_own_system(site: &Site, spec: &Spec) -> Result<()> {
    let disk = site.dir.join(format!("{}.disk0", spec.name));
    std::fs::File::create_new(&disk)?.set_len(spec.disks[0].size)?;
    let netboot = newest("netboot", Arch::X86_64, "manifest.json")?;
    said(Command::new(PC_DISK).arg(disk).arg(netboot).arg(parts::own_system(Arch::X86_64)?))?;
    Ok(())
}

pub(super) fn run_test(site: &mut Site) -> Result<Passed> {
    let without_muster = boot_own_systems(site)?;
    say("without a window, both have started their own systems");

    site.provisioner.check(&["discovery", "open", "--for", "2h"], LONG)?;
    let marks = power_on(site)?;
    site.guests.iter().try_for_each(Guest::let_restart_switch_off)?;
    let list = || -> Result<Value> {
        Ok(serde_json::from_str(&site.provisioner.check(&["discovery", "list", "-o", "json"], LONG)?.stdout)?)
    };
    let listed = poll(LONG, list, |listed| !listed[0].is_null())?;
    let key = listed[0]["key"].as_str().context("no machine is listed")?;
    ensure!(listed[0]["disks"][0]["contents"]["empty"] == false, "its system is not seen: {listed}");
    site.provisioner.check(&["discovery", "dismiss", key], LONG)?;
    for ((pc, mark), why) in
        site.guests.iter().zip(marks).zip(["not marked for install", "no driver for the NIC"])
    {
        pc.wait_off(LONG).context("it does not restart")?;
        let said = pc.wait_console_after(mark, "seconds: ", LONG)?.text;
        ensure!(said.contains(why), "{} restarts for another reason: {said}", pc.name());
        // The status box, which the screen gets too.
        pc.wait_console_after(mark, "reason        restarting in", LONG)?;
    }
    say("both have booted Muster, and restart");

    site.provisioner.kill();
    site.provisioner.try_serve()?;
    // Without a synchronised clock, a restarted provisioner would answer nobody.
    site.provisioner.check(&["discovery", "open", "--for", "2h"], LONG)?;
    let with_muster = boot_own_systems(site)?;
    let log = std::fs::read_to_string(site.provisioner.serve_log())?;
    for (at, (name, mac)) in PCS.into_iter().enumerate() {
        let is_refused = log.lines().any(|line| line.contains(mac) && line.contains("it has booted once"));
        ensure!(is_refused, "{name} was not refused a second boot");
        ensure!(site.guests[at].disk(0)?.counters()?.changes == 0, "the disk of {name} was written to");
        let (before, after) = (&without_muster[at], &with_muster[at]);
        let differ = before.keys().chain(after.keys()).filter(|key| before.get(*key) != after.get(*key));
        let is_http = site.guests[at].spec().http;
        let differ = differ.filter(|(_, vendor)| !(is_http && vendor.starts_with(&IP4_CONFIG)));
        let differ: Vec<&String> = differ.map(|(name, _)| name).filter(|name| *name != COUNTER).collect();
        ensure!(differ.is_empty(), "these firmware variables of {name} differ: {differ:?}");
    }
    let compared: Vec<usize> = with_muster.iter().map(Variables::len).collect();
    let line =
        "both PCs booted Muster once and ended in their own systems, with unchanged disks and variables";
    passed(line.into(), json!({ "variables": compared }))
}

fn power_on(site: &mut Site) -> Result<Vec<Mark>> {
    let marks = site.guests.iter().map(|pc| pc.console().mark()).collect();
    site.guests.iter_mut().try_for_each(Guest::power_on)?;
    Ok(marks)
}

/// Returns the variables that each has afterwards.
fn boot_own_systems(site: &mut Site) -> Result<Vec<Variables>> {
    let (marks, dir, mut all) = (power_on(site)?, site.dir.clone(), Vec::new());
    for (pc, mark) in site.guests.iter_mut().zip(marks) {
        pc.wait_console_after(mark, OWN_SYSTEM, 2 * LONG)?;
        ensure!(pc.console().said_after(mark, "muster-agent").is_none(), "{} has booted Muster", pc.name());
        pc.power_off();
        all.push(variables::read(&dir.join(format!("{}.vars", pc.name())))?);
    }
    Ok(all)
}
