//! Describes a machine: its architecture, disks, NICs, and what it boots.

use super::hardware::Hardware;
pub use muster_protocol::ids::Arch;
use std::path::PathBuf;

/// What the firmware tries first.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum First {
    /// If the disk is empty, the firmware tries the network a second later.
    Disk,
    /// OVMF restores this boot order at each start, so the machine always netboots.
    Network,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Bus {
    Virtio,
    Nvme,
    /// NVMe with sectors of 4 KiB.
    Nvme4k,
    Sata,
    /// virtio-scsi.
    Scsi,
    /// It has the drivers of an eMMC. Its size must be a power of two.
    SdCard,
    /// For the driver `usb-storage`.
    Usb,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NicModel {
    Virtio,
    /// Virtio that reports 10 Gbit/s. The firmware does not boot from it.
    TenGigabit,
    /// Boot images up to release 0.4.0 have no driver for it, and the firmware has none.
    Ne2000,
    /// An 82574L, for the driver e1000e.
    Intel,
    /// An RTL8139.
    Realtek,
    /// CDC Ethernet. The firmware cannot boot from it.
    Usb,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NicSpec {
    pub mac: String,
    pub model: NicModel,
    pub has_cable: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DiskSpec {
    pub bus: Bus,
    pub size: u64,
    /// Empty if it has none.
    pub serial: String,
}

/// What the machine boots without a network.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Direct {
    /// The firmware runs this EFI program; a UKI brings its own command line.
    Efi(PathBuf),
    /// This file is a USB stick, which takes the place of the network in the boot order.
    Stick(PathBuf),
    Kernel {
        kernel: PathBuf,
        initrd: PathBuf,
        cmdline: String,
    },
}

#[derive(Debug, Clone)]
pub struct Spec {
    /// Short and without slashes, because it is part of file names and of a socket's path.
    pub name: String,
    pub arch: Arch,
    /// The firmware tries them in this order.
    pub nics: Vec<NicSpec>,
    /// Linux gets its link only some time after it has loaded the driver.
    pub late_link: bool,
    /// Only x86-64 machines can have one.
    pub display: bool,
    /// Without one, the machine's console stays empty.
    pub serial_port: bool,
    pub hardware: Hardware,
    pub serial: String,
    pub uuid: String,
    pub memory_mib: u32,
    pub cpus: u32,
    pub disks: Vec<DiskSpec>,
    pub first: First,
    /// From the network it boots by UEFI HTTP instead of PXE.
    pub http: bool,
    /// How far its real-time clock is ahead (+) or behind (−) at each start, in seconds.
    pub clock_error_s: i64,
    pub direct: Option<Direct>,
}

impl Spec {
    /// What the firmware prints when it begins to boot from the network.
    pub fn netboot_words(&self) -> &'static str {
        if self.http { "Start HTTP Boot over IPv4" } else { "Start PXE over IPv4" }
    }
}
