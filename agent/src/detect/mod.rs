//! Detects this machine's hardware from `/sys` and `/proc`. `protocol::class` decides the class from it.
//!
//! The root directory is an argument, so that tests can use recorded files. Detection never fails: unreadable or
//! invalid values are left out, so that a machine with odd firmware can still report to the provisioner.

/// The port that a disk is connected to.
mod bus_path;
/// Processor and memory.
pub(crate) mod cpu;
/// Disks.
pub mod disks;
/// SMBIOS: vendor, product and serial numbers.
mod dmi;
/// UEFI, Secure Boot, variables.
mod firmware;
/// NVIDIA's driver and container runtime.
pub mod gpu;
/// Ethernet ports.
pub mod nics;
/// The PCI bus.
pub(crate) mod pci;
/// Reads and cleans text from sysfs.
pub(crate) mod text;
/// The serial numbers of USB disks.
pub(crate) mod usb_disk;

/// The status of a machine of which only the hardware is known.
pub(crate) mod status;

use muster_protocol::ids::Arch;
use muster_protocol::inventory::Inventory;
use std::path::Path;

/// Detects everything except the `contents` of disks, which `disk::survey` reads.
pub fn inventory(root: &Path) -> Inventory {
    let arch = arch(root);
    Inventory {
        arch,
        dmi: dmi::read(root),
        cpu: cpu::read(root),
        memory_bytes: cpu::memory_bytes(root, "MemTotal"),
        disks: disks::read(root),
        nics: nics::read(root),
        pci: pci::read(root),
        firmware: firmware::read(root),
        kvm: kvm(root),
    }
}

/// Linux has this file since 6.1. Without it, take the architecture for which this program was built.
fn arch(root: &Path) -> Arch {
    let said = text::attribute(root.join("proc/sys/kernel/arch"));
    said.and_then(|word| word.parse().ok()).unwrap_or(if cfg!(target_arch = "aarch64") {
        Arch::Aarch64
    } else {
        Arch::X86_64
    })
}

/// Tries to open `/dev/kvm`, because the file may exist although virtualisation is off in the firmware.
fn kvm(root: &Path) -> bool {
    std::fs::File::options().read(true).write(true).open(root.join("dev/kvm")).is_ok()
}

pub(crate) fn kernel_release() -> String {
    let name = nix::sys::utsname::uname();
    name.map(|name| name.release().to_string_lossy().into_owned()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_empty_root_is_an_empty_inventory() {
        let inventory = inventory(Path::new("/nonexistent"));
        assert!(inventory.disks.is_empty() && inventory.nics.is_empty() && inventory.pci.is_empty());
        assert_eq!(inventory.dmi, muster_protocol::inventory::Dmi::default());
        assert!(!inventory.kvm && !inventory.firmware.uefi);
    }
}
