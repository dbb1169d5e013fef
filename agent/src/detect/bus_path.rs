//! Names the port that a disk is connected to, such as `pci-0000:00:05.0-01.0-scsi-0:0:0`.
//!
//! Like udev's `path_id`, it leaves out the numbers that the kernel assigns in the order in which it finds devices,
//! so the name is the same at every boot.

use super::text;
use std::fs::canonicalize;
use std::path::Path;

/// `block` is the disk's directory in `/sys/block`. `None` if the disk has no fixed port in this machine.
pub(super) fn read_bus_path(root: &Path, block: &Path) -> Option<String> {
    let mut directory = canonicalize(root.join("sys/devices")).ok()?;
    let device = canonicalize(block.join("device")).ok()?;
    let mut parts: Vec<String> = Vec::new();
    for name in device.strip_prefix(&directory).ok()? {
        directory.push(name);
        let name = name.to_str()?;
        let attribute = |class, file| text::attribute(directory.join(class).join(name).join(file));
        let is_below = |bus| parts.iter().any(|part| part.starts_with(bus));
        // The name without its number: `ata` for `ata3`.
        let kind = name.trim_end_matches(|c: char| c.is_ascii_digit() || c == ':' || c == '-');
        let fields: Vec<&str> = name.split(':').collect();
        let part = match (kind, &*fields) {
            ("virtual" | "usb" | "session" | "rport", _) => return None,
            ("virtio" | "host" | "target" | "port" | "nvme" | "mmc_host", _) => continue,
            // A PCI root, or an MMC host or card.
            _ if name.starts_with("pci") || name.starts_with("mmc") => continue,
            ("ata", _) => format!("ata-{}", attribute("ata_port", "port_no")?),
            ("expander", _) => format!("exp{}", attribute("sas_device", "sas_address")?),
            ("end_device", _) => format!("sas-phy{}", attribute("sas_device", "phy_identifier")?),
            // SAS numbers its targets as it finds them.
            ("", [_host, _channel, _target, lun]) if is_below("sas-") => format!("lun-{lun}"),
            ("", [_host, channel, target, lun]) => format!("scsi-{channel}:{target}:{lun}"),
            // The number of a bus behind a bridge changes when another bridge is added.
            (_, [_domain, _bus, slot]) if is_below("pci-") => (*slot).to_owned(),
            (_, [_domain, _bus, _slot]) => format!("pci-{name}"),
            // Hyper-V's controllers have a GUID, so the ACPI devices above them add nothing.
            _ if name.split('-').map(str::len).eq([8, 4, 4, 4, 12]) => {
                parts.clear();
                format!("vmbus-{name}")
            }
            // The firmware or hypervisor names platform and Xen devices: `a003e00.virtio_mmio`, `vbd-51712`.
            _ => text::clean(name.as_bytes()),
        };
        parts.push(part);
    }
    parts.extend(text::number(block.join("nsid")).map(|namespace| format!("nvme-{namespace}")));
    (!parts.is_empty()).then(|| parts.join("-"))
}

#[cfg(test)]
mod tests {
    use crate::detect::disks;
    use crate::testing::scratch;
    use muster_protocol::inventory::DiskId;

    /// Detects a disk at `device` in two boots that differ in each `#`. `files` are relative to its `/sys/block` entry.
    fn detect_twice(device: &str, files: &[(&str, &str)]) -> DiskId {
        let [first, second] = [("sda", "0"), ("sdb", "12")].map(|(name, number)| {
            let root = scratch();
            root.write(&format!("/sys/block/{name}/size"), b"67108864", 0o644).unwrap();
            let block = root.path("/sys/block").join(name);
            let device = root.path("/sys/devices").join(device.replace('#', number));
            std::fs::create_dir_all(&device).unwrap();
            std::os::unix::fs::symlink(device, block.join("device")).unwrap();
            for (file, text) in files {
                let file = block.join(file.replace('#', number));
                std::fs::create_dir_all(file.parent().unwrap()).unwrap();
                std::fs::write(file, text).unwrap();
            }
            disks::read(&root.path("/")).remove(0).id
        });
        assert_eq!(first, second);
        first
    }

    #[test]
    fn a_bus_path_does_not_depend_on_the_order_of_probing() {
        let check = |device: &str, files: &[(&str, &str)], path: &str| {
            let device = device.replace("PCI", "pci0000:00/0000:00:05.0");
            let device = device.replace("SCSI", "host#/target#:0:1/#:0:1:2");
            assert_eq!(detect_twice(&device, files).path.as_deref(), Some(path));
        };
        check("PCI/virtio#/SCSI", &[], "pci-0000:00:05.0-scsi-0:1:2");
        check("PCI/0000:#:01.0/virtio#/SCSI", &[], "pci-0000:00:05.0-01.0-scsi-0:1:2");
        check("PCI/virtio#", &[("serial", "")], "pci-0000:00:05.0");
        check("PCI/SCSI", &[("device/wwid", "t10.VMware Virtual disk")], "pci-0000:00:05.0-scsi-0:1:2");
        let port = [("device/../../../ata_port/ata#/port_no", "3")];
        check("PCI/ata#/SCSI", &port, "pci-0000:00:05.0-ata-3-scsi-0:1:2");
        check("PCI/nvme/nvme#", &[("nsid", "2"), ("device/serial", "0000")], "pci-0000:00:05.0-nvme-2");
        check(
            "PCI/host#/port-#:#/end_device-#:#/target#:0:#/#:0:#:0",
            &[("device/../../sas_device/end_device-#:#/phy_identifier", "4")],
            "pci-0000:00:05.0-sas-phy4-lun-0",
        );
        check(
            "LNXSYSTM:00/LNXSYBUS:00/ACPI0004:00/VMBUS:#/f8b3781a-1e82-4818-a1c3-63d806ec15bb/SCSI",
            &[],
            "vmbus-f8b3781a-1e82-4818-a1c3-63d806ec15bb-scsi-0:1:2",
        );
        check("vbd-51712", &[], "vbd-51712");
        check("platform/a003e00.virtio_mmio/virtio#", &[], "platform-a003e00.virtio_mmio");
        check("platform/LNRO0005:1f/virtio#", &[], "platform-LNRO0005:1f");
    }

    #[test]
    fn a_disk_with_a_number_or_without_a_fixed_port_has_no_bus_path() {
        for number in [("serial", "S1"), ("device/wwid", "naa.5002538e40a1b2c3")] {
            assert_eq!(detect_twice("pci0000:00/0000:00:05.0/virtio#", &[number]).path, None);
        }
        for device in [
            "platform/host#/session#/target#:0:0/#:0:0:1",
            "virtual/nvme-subsystem/nvme-subsys#",
            "pci0000:00/0000:00:14.0/usb#/#-1/#-1:1.0/host#/target#:0:0/#:0:0:0",
        ] {
            assert_eq!(detect_twice(device, &[]).path, None);
        }
    }
}
