//! The servers of the cluster that the machine in QEMU joins. They run in containers, and install themselves.

use crate::site::Site;
use anyhow::{Context, Result};
use rig::container::Disk;
use rig::programs;
use std::path::PathBuf;

/// Switches on the declared machines that are not in QEMU. Those come last. With `kubernetes`, they run pods.
pub(super) fn start(site: &mut Site, kubernetes: Option<PathBuf>) -> Result<()> {
    let servers = site.declared[..site.declared.len() - site.guests.len()].to_vec();
    for declared in &servers {
        programs::debian_machine().context("scripts/parts.sh builds it")?;
        let server = site.add_container(declared, Disk::Blank)?;
        // Its trust file comes with the boot image.
        server.try_netboot("--http-boot")?;
        server.kubernetes.clone_from(&kubernetes);
        server.power_on();
    }
    Ok(())
}
