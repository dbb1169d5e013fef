//! Fault test `factory-pc`: the hints of `muster up` take a PC with factory settings to Ready, on its faster port.
//!
//! It has Secure Boot on, another OS first, and cables in a 1 GbE and a 10 GbE port. A changed boot order stands in for
//! the boot menu. The other OS is not signed, so Secure Boot is off while it starts.

use super::Passed;
use super::bystander::{OWN_SYSTEM, write_own_system};
use super::machine::{LONG, passed};
use super::new_system::address;
use crate::site::Site;
use anyhow::{Result, ensure};
use rig::dialogue::{Operator, POWER_ON};
use rig::guest::{FirmwareKind, First, NicModel, NicSpec, ORDINARY_PC, Spec};
use rig::terminal::Terminal;
use serde_json::Value;

const FAST_PORT: &str = "52:54:00:00:00:61";

pub(super) fn add_hardware(spec: Spec, site: &Site) -> Result<Spec> {
    let mut spec = spec.with(ORDINARY_PC);
    spec.nics.push(NicSpec { mac: FAST_PORT.into(), model: NicModel::TenGigabit, has_cable: true });
    write_own_system(site, &spec)?;
    Ok(spec)
}

pub(super) fn run_test(site: &mut Site) -> Result<Passed> {
    let terminal = Terminal::start(rig::first_install::muster_command(site, &["up", "--no-doctor"]))?;
    let mut operator = Operator::new(terminal, &[("Type \"erase sda\"", "erase sda")]);
    operator.answer_until(site, "In the boot menu")?;
    operator.answer_until(site, POWER_ON)?;
    restart(site, FirmwareKind::Uefi, First::Disk)?;
    site.vm().wait_console(OWN_SYSTEM, LONG)?;
    operator.answer_until(site, "if a machine starts its own OS")?;
    restart(site, FirmwareKind::SecureBoot, First::Network)?;
    site.vm().wait_console("Access Denied", LONG)?;
    site.vm_mut().power_off();
    operator.answer_until(site, "has not shown Muster")?;
    // The owner forgets to type `r`.
    restart(site, FirmwareKind::Uefi, First::Network)?;
    operator.answer_until(site, "asks again")?;
    operator.terminal.enter("r");
    operator.answer_until(site, "Reboot the missing machines")?;
    restart(site, FirmwareKind::Uefi, First::Network)?;
    operator.answer_until(site, "  disk sda")?;
    operator.terminal.enter("");
    operator.answer_until(site, &format!("uses its port {FAST_PORT}, at 10 Gbit/s"))?;
    operator.answer_until(site, " is ready")?;
    site.see("its status", LONG, |_, seen| seen.is_ready())?;
    let script = "cat /sys/class/net/$(ip -o -4 address show scope global | awk '{ print $2; exit }')/speed";
    let speed = site.provisioner.ssh(&address(site)?, script)?;
    ensure!(speed == "10000\n", "its address is on a port with {speed} Mbit/s");
    passed("the hints led to a ready server on its 10 GbE port".into(), Value::Null)
}

fn restart(site: &mut Site, firmware: FirmwareKind, first: First) -> Result<()> {
    let pc = site.vm_mut();
    pc.power_off();
    pc.replace_firmware(firmware)?;
    pc.try_first(first);
    pc.power_on()
}
