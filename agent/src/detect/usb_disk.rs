//! Finds the serial number of a USB disk. The driver `usb-storage` never asks the disk for it.

use super::text;
use muster_protocol::inventory::{Bus, Disk};
use std::path::Path;

/// The serial number of the USB device that holds this disk. `lsblk` shows it unless udev can reach the disk's own.
pub(super) fn read_enclosure_serial(disk_directory: &Path) -> Option<String> {
    let device = std::fs::canonicalize(disk_directory.join("device")).ok()?;
    // The devices further up are hubs, which have serial numbers too.
    let enclosure = device.ancestors().find(|directory| directory.join("idVendor").exists())?;
    text::attribute(enclosure.join("serial"))
}

/// A USB disk with the numbers that `lsblk` shows. udev gets them from the disk itself if the enclosure passes ATA
/// commands through. `None` for other disks, and until udev has examined this one.
pub(crate) fn with_udev_numbers(root: &Path, disk: &Disk) -> Option<Disk> {
    let mut disk = (disk.bus == Bus::Usb).then(|| disk.clone())?;
    let number = text::attribute(root.join("sys/block").join(&disk.name).join("dev"))?;
    let record = text::bytes(root.join(format!("run/udev/data/b{number}")))?;
    let property = |prefix: &[u8]| {
        record.split(|byte| *byte == b'\n').find_map(|line| line.strip_prefix(prefix)).map(text::clean)
    };
    disk.id.serial = Some(property(b"E:ID_SCSI_SERIAL=").or_else(|| property(b"E:ID_SERIAL_SHORT="))?);
    disk.id.wwn = property(b"E:ID_WWN_WITH_EXTENSION=").or_else(|| property(b"E:ID_WWN="));
    disk.id.path = None;
    Some(disk)
}
