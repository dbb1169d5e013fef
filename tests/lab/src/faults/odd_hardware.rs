//! Fault test `odd-hardware`: machines with less convenient hardware become Ready workers of a server in a container.

use super::machine::{LONG, passed};
use super::{MACHINES, Passed, usb_stick};
use crate::arguments::Inputs;
use crate::fleet;
use crate::site::Site;
use crate::site::setup::Setup;
use anyhow::{Result, ensure};
use rig::config::Declared;
use rig::guest::Variant::{Disk, Display, LateLink, MoreDisk, Nic, SecondPort};
use rig::guest::{Bus, Direct, NicModel, Spec, Variant};
use serde_json::Value;

/// Name, MAC address and hardware. Each has several kinds at once, because a boot takes minutes.
const WORKERS: [(&str, &str, &[Variant]); 2] = [
    ("second-port", "52:54:00:00:00:41", &[Nic(NicModel::Intel), SecondPort, LateLink, Disk(Bus::Nvme4k)]),
    // QEMU 7 replaces the first byte of a USB NIC's address by 0x40.
    ("usb-nic", "40:54:00:00:00:42", &[Display, Nic(NicModel::Usb), Disk(Bus::Scsi), MoreDisk(Bus::SdCard)]),
];

pub(super) fn setup(inputs: &Inputs) -> Result<Setup> {
    let mut setup = Setup::of(inputs, &MACHINES[..1])?;
    for (name, mac, _) in WORKERS {
        setup.declared.push(Declared { mac: vec![mac.into()], ..Declared::new(name, "mini-pc", "worker") });
        let machine = toml::toml! {
            name = name
            class = "mini-pc"
            role = "worker"
            mac = [mac]
            install = "auto"
        };
        setup.config.machines().push(machine.into());
    }
    Ok(setup)
}

/// The firmware cannot boot from a USB NIC, so that machine gets a stick.
pub(super) fn specs(setup: &Setup, site: &Site) -> Result<Vec<Spec>> {
    let mut specs = Vec::new();
    for ((place, declared), (_, _, variants)) in setup.declared.iter().enumerate().skip(1).zip(WORKERS) {
        let mut spec = Spec { http: false, clock_error_s: 0, ..fleet::spec(declared, place)? }.with(variants);
        if variants.contains(&Nic(NicModel::Usb)) {
            spec.direct = Some(Direct::Stick(usb_stick::file(site)));
        }
        specs.push(spec);
    }
    Ok(specs)
}

pub(super) fn run_test(site: &mut Site) -> Result<Passed> {
    usb_stick::make(site)?;
    site.guests.iter_mut().try_for_each(|machine| machine.power_on())?;
    site.watch(2 * LONG, |answer| Ok(WORKERS.iter().all(|(name, ..)| answer.is_ready(name))))?;
    for machine in &site.guests {
        let (name, spec) = (machine.name(), machine.spec());
        let node = site.last.machine(name).and_then(|seen| seen.evidence()?.node);
        ensure!(node.is_some_and(|node| node.ready), "{name} reports ready, but its Node is not Ready");
        if spec.display {
            machine.wait_screen("READY", LONG)?;
        }
        if let Some(card) = spec.disks.iter().position(|disk| disk.bus == Bus::SdCard) {
            ensure!(
                machine.console().text().contains("mmcblk0"),
                "the boot image of {name} did not find its SD card"
            );
            ensure!(machine.disk(card)?.counters()?.changes == 0, "{name} has written to its SD card");
        }
    }
    passed(
        format!("ready: {}", WORKERS.map(|(name, _, variants)| format!("{name} {variants:?}")).join("; ")),
        Value::Null,
    )
}
