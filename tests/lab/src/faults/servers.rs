//! The servers of the cluster that the machine in QEMU joins. They run in containers, and install themselves.

use crate::site::Site;
use anyhow::{Context, Result};
use std::path::{Path, PathBuf};
use system_tests::container::Container;
use system_tests::machine::Machine;
use system_tests::programs;

/// Switches on the declared machines that are not in QEMU. Those come last. With `kubernetes`, they run pods.
pub(super) fn start(site: &mut Site, kubernetes: Option<PathBuf>) -> Result<()> {
    for (n, declared) in (1..).zip(&site.declared[..site.declared.len() - site.machines.len()]) {
        let system = programs::debian_machine().context("scripts/parts.sh makes it")?;
        let mac = declared.mac.first().context("a server has a network card")?;
        let netns = site.lan.host(&declared.name, mac)?;
        // Its trust file comes with the boot image.
        let machine =
            Machine::blank(n, site.muster.folder.join(&declared.name), netns, Path::new("/dev/null"));
        machine.set_hardware(mac, declared.serial.as_deref());
        machine.netboot();
        let mut server = Container::new(machine, &system);
        server.kubernetes.clone_from(&kubernetes);
        server.power_on();
        site.containers.push(server);
    }
    Ok(())
}
