//! The hardware that was detected on a machine. MAC, serial and UUID prove nothing: any machine can claim them.

use crate::ids::{Arch, Mac, Number};
use crate::wire::{Growing, Wire, first};
use alloc::{string::String, vec::Vec};
use core::fmt;
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Inventory {
    pub arch: Arch,
    pub dmi: Dmi,
    pub cpu: Cpu,
    pub memory_bytes: u64,
    #[serde(deserialize_with = "first::<256, _, _>")]
    pub disks: Vec<Disk>,
    #[serde(deserialize_with = "first::<256, _, _>")]
    pub nics: Vec<Nic>,
    #[serde(deserialize_with = "first::<4096, _, _>")]
    pub pci: Vec<PciDevice>,
    pub firmware: Firmware,
    /// `/dev/kvm` can be opened.
    pub kvm: bool,
}

impl Inventory {
    /// Whether KVM works once its modules are loaded, which the boot image does not do. `None` if that is unknown.
    pub fn supports_kvm(&self) -> Option<bool> {
        match self.arch {
            Arch::X86_64 if self.kvm => Some(true),
            Arch::X86_64 => self.cpu.virtualization,
            // On arm64, KVM cannot be a module.
            Arch::Aarch64 => Some(self.kvm),
        }
    }
}

impl Wire for Inventory {
    type Form = Growing;
}

/// From `/sys/class/dmi/id`. Placeholders such as "Default string" are left out.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Dmi {
    pub vendor: Option<String>,
    pub product: Option<String>,
    pub board: Option<String>,
    pub serial: Option<String>,
    pub uuid: Option<String>,
    pub bios_version: Option<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cpu {
    pub model: String,
    pub threads: u32,
    /// Whether an x86 processor offers VT-x or AMD-V. `None` on arm64, and from older agents.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub virtualization: Option<bool>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Disk {
    /// Kernel name, such as `nvme0n1`: valid only for this boot, so no order refers to it.
    pub name: String,
    pub id: DiskId,
    pub model: Option<String>,
    pub bus: Bus,
    /// A medium that operators take out, such as an SD card.
    pub removable: bool,
    pub rotational: bool,
    pub logical_block_bytes: u32,
    /// What the installer found on it; `None` if it did not look.
    pub contents: Option<Contents>,
    /// The order in its marker, if it has one of this cluster. Only the boot image reads it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub marker_order: Option<Number>,
    /// The partitions that this order did not create, such as "added partition 5 (8192 MiB)". They are the owner's.
    #[serde(default, skip_serializing_if = "Vec::is_empty", deserialize_with = "first::<256, _, _>")]
    pub changed_partitions: Vec<String>,
}

impl Disk {
    /// `false` also if its contents are not known.
    pub fn is_empty(&self) -> bool {
        self.contents.as_ref().is_some_and(|contents| contents.empty)
    }

    /// Whether it belongs to the machine. Only such a disk is installed on, and only from such a disk a machine boots.
    pub fn is_fixed(&self) -> bool {
        let is_plugged = match self.bus {
            Bus::Usb => true,
            Bus::Nvme | Bus::Sata | Bus::Virtio | Bus::Mmc | Bus::Other => false,
        };
        !self.removable && !is_plugged
    }
}

/// For operators: kernel name, model, label and size, such as `sda (Samsung SSD 870, S1, 931.5 GiB)`.
impl fmt::Display for Disk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let model = self.model.as_deref().unwrap_or("unknown model");
        let label = self.id.label();
        let tenths = (u128::from(self.id.size_bytes) * 10) >> 30;
        write!(f, "{} ({model}, {label}, {}.{} GiB)", self.name, tenths / 10, tenths % 10)
    }
}

/// Identifies a disk by its size and its `wwn` or `serial`, or by its `path` if it has neither.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct DiskId {
    pub wwn: Option<String>,
    pub serial: Option<String>,
    /// The port that it is connected to. Another disk can take its place, so this alone permits no write.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub path: Option<String>,
    pub size_bytes: u64,
}

impl DiskId {
    /// Whether it has a serial number or WWN, by which `cluster.toml` can name it.
    pub fn has_number(&self) -> bool {
        self.wwn.is_some() || self.serial.is_some()
    }

    /// Whether both are the same disk by their numbers. Of SSDs that share a WWN, Linux leaves it to the first that
    /// answers, so a WWN may come and go while the serial number stays.
    pub fn has_numbers_of(&self, other: &Self) -> bool {
        let lacks_wwn = self.wwn.is_none() || other.wwn.is_none();
        self.serial == other.serial && (self.wwn == other.wwn || lacks_wwn && self.serial.is_some())
    }

    /// Whether another disk of this size at the same port would have the same ID. That includes QEMU's SATA and IDE
    /// disks, whose default serial numbers count the ports: `QM00001` and so on.
    pub fn is_positional(&self) -> bool {
        let counts_ports = |serial: &str| serial.len() == 7 && serial.starts_with("QM00");
        self.wwn.is_none() && self.serial.as_deref().is_none_or(counts_ports)
    }

    /// For operators: the serial number, or else the WWN, or else the bus path.
    pub fn label(&self) -> &str {
        self.serial.as_deref().or(self.wwn.as_deref()).or(self.path.as_deref()).unwrap_or("no serial")
    }
}

/// Part of each hint about a disk that needs a serial number.
pub const SERIAL_HINT: &str = "to give a virtual disk a serial number, add `,serial=X` to its line in Proxmox's VMID.conf \
    or to QEMU's -device, or `<serial>X</serial>` to libvirt's <disk>, then power the VM off and on";

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Bus {
    Nvme,
    Sata,
    Virtio,
    Usb,
    Mmc,
    #[serde(other)]
    Other,
}

/// Whether a disk is empty, and the hash that its plan ID is made of.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Contents {
    pub empty: bool,
    /// SHA-256 over partition table, first and last 16 MiB and sampled blocks, without the marker.
    pub evidence: crate::ids::Digest,
    /// For operators: "GPT with 3 partitions", "LUKS", "mounted as /", …
    #[serde(deserialize_with = "first::<256, _, _>")]
    pub found: Vec<String>,
    /// In use, so it is never installed on: mounted, swap, or a member of md or dm.
    pub busy: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Nic {
    pub name: String,
    pub mac: Mac,
    pub driver: Option<String>,
    pub carrier: bool,
    pub speed_mbps: Option<u32>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PciDevice {
    /// As the kernel writes it; domains above 0000 are normal (DGX Spark: `000f:01:00.0`).
    pub slot: String,
    pub vendor: u16,
    pub device: u16,
    /// Class, subclass and interface: 0x030000 is a VGA display.
    pub class: u32,
}

impl PciDevice {
    pub fn is_ethernet(&self) -> bool {
        self.class >> 8 == 0x0200
    }

    /// Such as `10ec:8127`.
    pub fn id(&self) -> String {
        alloc::format!("{:04x}:{:04x}", self.vendor, self.device)
    }

    /// A graphics device by NVIDIA. The same card often has a second device for sound.
    pub fn is_nvidia_gpu(&self) -> bool {
        self.vendor == 0x10de && self.class >> 16 == 0x03
    }
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Firmware {
    pub uefi: bool,
    /// `None` when the firmware has no such variable.
    pub secure_boot: Option<bool>,
    /// EFI variables can be written from this system.
    pub variables: bool,
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::string::ToString;

    #[test]
    fn a_disk_is_described_with_its_size_in_gib() {
        let mut disk = Disk {
            name: "sda".into(),
            id: DiskId { wwn: None, serial: Some("S-1".into()), path: None, size_bytes: 32 << 30 },
            model: None,
            bus: Bus::Sata,
            removable: false,
            rotational: false,
            logical_block_bytes: 512,
            marker_order: None,
            changed_partitions: Vec::new(),
            contents: None,
        };
        assert_eq!(disk.to_string(), "sda (unknown model, S-1, 32.0 GiB)");
        disk.id.size_bytes = 1_000_204_886_016;
        disk.model = Some("Samsung SSD 870".into());
        assert_eq!(disk.to_string(), "sda (Samsung SSD 870, S-1, 931.5 GiB)");
    }
}
