//! Fault test `new-drivers`: a server that commit `5f63e8dc` has installed gets today's images. Their boot image also drives
//! the NIC in its first slot, which must not take the name, the address or the network file of another port.

use super::Passed;
use super::first_release::setup_release;
use super::machine::{LONG, passed};
use super::new_system::{address, settle, start, wait_until_idle};
use crate::site::Site;
use crate::site::parts::{self, System};
use crate::site::setup::Setup;
use anyhow::{Context, Result, ensure};
use rig::guest::{Arch, NicModel, NicSpec, Spec};
use serde_json::Value;
use std::path::Path;

const ARCH: Arch = Arch::X86_64;
const LIST_PORTS: &str =
    "grep . /sys/class/net/eth*/address; ip -brief -4 address | grep ^eth | tr -s ' ' | cut -d ' ' -f 1,3";

pub(super) fn setup() -> Result<Setup> {
    let mut setup = setup_release("5f63e8dc-qemu")?;
    let file = "[Match]\nName=eth1\n[Network]\nAddress=10.78.0.1/24\n";
    setup.config.set(
        "node",
        "network_files",
        std::collections::BTreeMap::from([("20-storage.network", file)]),
    );
    Ok(setup)
}

pub(super) fn add_hardware(spec: &mut Spec) {
    let nic = |n, model| NicSpec { mac: format!("52:54:00:00:00:6{n}"), model, has_cable: true };
    spec.nics.insert(0, nic(1, NicModel::Ne2000));
    spec.nics.push(nic(2, NicModel::Usb));
}

pub(super) fn run_test(site: &mut Site, bin: &Path) -> Result<Passed> {
    let since = start(site)?;
    let since = wait_until_idle(site, since)?;
    let before = site.provisioner.ssh(&address(site)?, LIST_PORTS)?;
    ensure!(before.contains("eth1 10.78.0.1"), "the network file has no effect:\n{before}");

    site.provisioner.try_stop()?;
    site.provisioner.use_program(&parts::muster(bin)?)?;
    site.provisioner.try_serve()?;
    site.provisioner.check(&parts::build(ARCH, &System::find(ARCH, None)?.options(bin, ARCH)?), LONG)?;
    site.see("its report to the new provisioner", LONG, |_, seen| seen.is_ready())?;
    let mark = site.vm().console().mark();
    site.provisioner.check(&["apply", "--system", "--yes"], LONG)?;
    site.vm().wait_off(LONG).context("it did not reboot")?;
    let (systems, _) = settle(site, since)?;
    ensure!(systems.other.is_some_and(|it| it.failure.is_none()), "the update was rolled back");
    ensure!(
        site.vm().console().said_after(mark, "52:54:00:00:00:61").is_some(),
        "PID 1 has not driven the NIC"
    );
    let after = site.provisioner.ssh(&address(site)?, LIST_PORTS)?;
    ensure!(after == before, "its ports were:\n{before}and are:\n{after}");
    site.one_install()?;
    passed("the update has kept the names and addresses of all three ports".into(), Value::Null)
}
