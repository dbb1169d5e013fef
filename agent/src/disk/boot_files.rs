//! The names of the boot loader and of boot images on the EFI system partition.

use muster_protocol::ids::{Arch, Digest};

/// The UKI's file name: the kernel release and the start of its digest. Characters that FAT does not allow
/// become `_`. So does `+` (Debian's releases have one),
/// because systemd-boot would read a boot counter after it.
pub fn uki_name(kernel_release: &str, uki: &Digest) -> String {
    let plain = |c: char| if c.is_ascii_alphanumeric() || "-._".contains(c) { c } else { '_' };
    let release: String = kernel_release.chars().take(64).map(plain).collect();
    let digest = uki.to_string();
    format!("muster-{release}-{}", digest.get(..8).unwrap_or(&digest))
}

/// The loader's fallback path, which firmware looks for (UEFI 2.10 §3.5.1.1), and systemd-boot's own path.
pub fn loader_paths(arch: Arch) -> [&'static str; 2] {
    match arch {
        Arch::X86_64 => ["EFI/BOOT/BOOTX64.EFI", "EFI/systemd/systemd-bootx64.efi"],
        Arch::Aarch64 => ["EFI/BOOT/BOOTAA64.EFI", "EFI/systemd/systemd-bootaa64.efi"],
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_uki_name_has_no_sign_that_counts_boots() {
        let name = uki_name("6.12.48+deb13-amd64", &Digest([0x12; 32]));
        assert_eq!(name, "muster-6.12.48_deb13-amd64-12121212");
        assert_eq!(uki_name("../../x", &Digest([0; 32])), "muster-.._.._x-00000000");
    }
}
