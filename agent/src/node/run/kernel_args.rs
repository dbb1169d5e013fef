//! Warns if the kernel has started without the boot image's arguments, or if the next boot may start another system.
//!
//! systemd's stub ignores the built-in command line if its loader passes one, and iPXE passes the file's name.

use crate::state::{BOOT_ENTRY_FAILED, BootRecord, Root};
use muster_protocol::condition::{Condition, ConditionCode};

pub(super) fn check_kernel_args(root: &Root, boot: &BootRecord) -> Option<Condition> {
    // Adopted machines and containers do not run the boot image's kernel.
    if boot.slot.is_none() || root.exists("/run/systemd/container") {
        return None;
    }
    let command_line = root.read("/proc/cmdline").ok()??;
    is_replaced(&String::from_utf8_lossy(&command_line)).then(|| {
        ConditionCode::KernelArgsLost
            .because("a boot loader such as iPXE has dropped its kernel arguments, including `kernel_args`")
            .with_hint("put the disk first in its boot order, then reboot it")
    })
}

pub(super) fn check_boot_entry(root: &Root) -> Option<Condition> {
    root.exists(BOOT_ENTRY_FAILED).then(|| {
        ConditionCode::BootEntryFailed
            .because("its firmware has refused Muster's boot entry, so another system may start next time")
            .with_hint("in the firmware, turn off any lock of the boot order, and put its disk first")
    })
}

/// The built-in line always has `panic=`, and `kernel_args` cannot remove it.
fn is_replaced(command_line: &str) -> bool {
    !command_line.split_whitespace().any(|word| word.starts_with("panic="))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refused_boot_entry_is_a_warning() {
        let root = crate::testing::scratch();
        assert_eq!(check_boot_entry(&root), None);
        root.publish(BOOT_ENTRY_FAILED, b"").unwrap();
        assert!(check_boot_entry(&root).is_some_and(|it| !it.is_blocking()));
    }

    #[test]
    fn a_file_name_in_place_of_the_arguments_is_noticed() {
        assert!(is_replaced("uki-x86_64.efi no_timer_check\n"));
        assert!(!is_replaced("console=ttyS0,115200 console=tty0 panic=30 loglevel=4 pcie_aspm=off\n"));
    }
}
