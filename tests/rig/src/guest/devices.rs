//! QEMU's options for a machine's disks and NICs. Pure.

use super::firmware::FirmwareKind;
use super::spec::{Bus, DiskSpec, NicModel, NicSpec};

/// The name of the USB controller, which `arguments` adds if a device needs it.
pub(super) const USB: &str = "usb";

/// The `-device` values for disk `n`: its controller, if it needs one, and the disk.
pub(super) fn disk(n: usize, disk: &DiskSpec, boot_index: usize) -> Vec<String> {
    let serial = if disk.serial.is_empty() { String::new() } else { format!(",serial={}", disk.serial) };
    let drive = format!("drive=disk{n}{serial},bootindex={boot_index}");
    match disk.bus {
        Bus::Virtio => vec![format!("virtio-blk-pci,{drive}")],
        Bus::Nvme => vec![format!("nvme,{drive}")],
        Bus::Nvme4k => vec![format!("nvme,{drive},logical_block_size=4096,physical_block_size=4096")],
        Bus::Sata => vec![format!("ich9-ahci,id=ahci{n}"), format!("ide-hd,bus=ahci{n}.0,{drive}")],
        Bus::Scsi => vec![format!("virtio-scsi-pci,id=scsi{n}"), format!("scsi-hd,bus=scsi{n}.0,{drive}")],
        Bus::Usb => vec![format!("usb-storage,bus={USB}.0,{drive}")],
        Bus::SdCard => vec!["sdhci-pci".into(), format!("sd-card,drive=disk{n}")],
    }
}

/// The `-device` value for NIC `n`. `roms` is the directory with the ROMs of NICs.
pub(super) fn nic(
    n: usize,
    nic: &NicSpec,
    firmware: FirmwareKind,
    roms: &str,
    boot_index: Option<usize>,
) -> String {
    let model = match nic.model {
        // SeaBIOS has no PXE client. QEMU's default ROM has one.
        NicModel::Virtio if firmware == FirmwareKind::Bios => "virtio-net-pci".into(),
        // With an empty `romfile`, EDK2's own driver runs.
        NicModel::Virtio => "virtio-net-pci,romfile=".into(),
        // EDK2 has no driver for these. As on real NICs, it is in their ROM.
        NicModel::Intel => format!("e1000e,romfile={roms}/efi-e1000e.rom"),
        NicModel::Realtek => format!("rtl8139,romfile={roms}/efi-rtl8139.rom"),
        NicModel::TenGigabit => "virtio-net-pci,romfile=,speed=10000,duplex=full".into(),
        NicModel::Ne2000 => "ne2k_pci,romfile=".into(),
        NicModel::Usb => format!("usb-net,bus={USB}.0"),
    };
    let boot_index = boot_index.filter(|_| !matches!(nic.model, NicModel::TenGigabit | NicModel::Ne2000));
    let boot = boot_index.map(|index| format!(",bootindex={index}")).unwrap_or_default();
    format!("{model},netdev=net{n},mac={}{boot}", nic.mac)
}
