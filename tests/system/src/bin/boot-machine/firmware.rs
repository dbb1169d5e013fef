//! Plays the firmware of a container machine: picks a boot image on the disk, and loads it.
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use muster::image::uki;
use muster_agent::disk::device::Disk;
use muster_agent::disk::plan::Plan;
use muster_agent::efi::bootentry::Variables;
use muster_agent::efi::efivars::{Efivars, GLOBAL};
use muster_agent::update::esp::{BootDirectory, Esp};
use muster_protocol::build_id::{self, BuildId};
use rig::container::blank::{KEEPS_ENTRIES, TRUST};
use std::fs;
use std::path::Path;

/// Loads the boot image that `BootNext` names, and deletes that variable. Without it, loads the one that systemd-boot would.
pub(crate) fn load_from_disk(root: &Path, disk: &mut dyn Disk, plan: &Plan) -> anyhow::Result<()> {
    let mut esp = Esp::open(disk, &plan.esp)?;
    let mut dir = BootDirectory::Default;
    if let Some(mut variables) = Efivars::at(root, GLOBAL) {
        variables.delete("BootCurrent")?;
        if !root.join(KEEPS_ENTRIES).exists() {
            drop_unlisted_entries(&mut variables)?;
        }
        if let Some(&[low, high]) = variables.read("BootNext")?.as_deref() {
            variables.delete("BootNext")?;
            variables.write("BootCurrent", &[low, high])?;
            let option = variables.read(&format!("Boot{high:02X}{low:02X}"))?.unwrap_or_default();
            let path = BootDirectory::Inactive
                .path(&esp.uki_name(BootDirectory::Inactive)?.unwrap_or_default())
                .replace('/', "\\");
            let path: Vec<u8> = path.encode_utf16().flat_map(u16::to_le_bytes).collect();
            if option.windows(path.len()).any(|bytes| bytes == path) {
                dir = BootDirectory::Inactive;
            }
        }
    }
    let name = esp.uki_name(dir)?.unwrap_or_default();
    eprintln!("firmware: starting {}", dir.path(&name));
    load(root, &esp.read(&name)?);
    Ok(())
}

/// Firmware of Lenovo, Dell, HP and ASUS may delete the boot entries that `BootOrder` does not list.
fn drop_unlisted_entries(variables: &mut dyn Variables) -> std::io::Result<()> {
    let order = variables.read("BootOrder")?.unwrap_or_default();
    for name in variables.names()? {
        let number = name.strip_prefix("Boot").and_then(|digits| u16::from_str_radix(digits, 16).ok());
        if number.is_some_and(|number| !order.chunks(2).any(|listed| listed == number.to_le_bytes())) {
            variables.delete(&name)?;
        }
    }
    Ok(())
}

/// Gives the machine what its boot takes from a boot image: the trust file, and the versions.
pub(crate) fn load(root: &Path, image: &[u8]) {
    let section = |name| uki::section(image, name).unwrap().unwrap();
    let build = BuildId::find(section(".osrel")).map(|build| build.line()).unwrap_or_default();
    fs::write(root.join("kernel-release"), section(".uname")).unwrap();
    fs::write(root.join(TRUST), trust(section(".initrd"))).unwrap();
    fs::write(root.join(build_id::FILE), build).unwrap();
}

/// The trust file is in the last archive of the initramfs, which is not compressed.
fn trust(initrd: &[u8]) -> &[u8] {
    const HEADER: usize = 110;
    let name = format!("{TRUST}\0");
    let at = initrd.windows(name.len()).rposition(|bytes| bytes == name.as_bytes()).unwrap();
    let header = std::str::from_utf8(&initrd[at - HEADER..at]).unwrap();
    let size = usize::from_str_radix(&header[54..62], 16).unwrap();
    let start = (HEADER + name.len()).next_multiple_of(4) - HEADER;
    &initrd[at + start..][..size]
}
