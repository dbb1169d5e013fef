//! Which files of Kata's archive the Rust shim with QEMU needs, and which it does not.

use std::fs;
use std::path::Path;

/// Paths below `/opt/kata`. containerd's configuration names both.
pub const SHIM: &str = "runtime-rs/bin/containerd-shim-kata-v2";
pub const CONFIG: &str = "share/defaults/kata-containers/runtime-rs/configuration-qemu-runtime-rs.toml";

/// The keys of the configuration whose files a guest needs.
const FILE_KEYS: [&str; 6] = ["path", "kernel", "image", "initrd", "firmware", "virtio_fs_daemon"];

/// Parts of the file names of components that Kata's `shim-components.json` lists only for other shims: guests for
/// NVIDIA, confidential computing and Azure, and other hypervisors. A component that is unknown here is unpacked.
const UNUSED: [&str; 14] = [
    "-nvidia",
    "-confidential",
    "-coco-",
    "-devkit-",
    "-mariner",
    "-dragonball",
    "-snp-",
    "-tdx-",
    "-no-shared-fs",
    "/cloud-hypervisor",
    "/firecracker",
    "/jailer",
    "/openvmm",
    "/stratovirt",
];

/// Whether a file need not be unpacked. The configurations are small and link to each other, so all of them stay.
pub(super) fn is_unused(path: &str) -> bool {
    !path.starts_with("share/defaults/") && UNUSED.iter().any(|part| path.contains(part))
}

/// The first file that this directory lacks: the shim, its configuration, or a file that the configuration names.
pub(super) fn missing(tree: &Path) -> Option<String> {
    let config = fs::read(tree.join(CONFIG)).unwrap_or_default();
    let config = String::from_utf8_lossy(&config);
    let named = config.lines().filter_map(|line| {
        let (key, value) = line.split_once('=')?;
        let path = value.split(['"', '\'']).nth(1)?.strip_prefix("/opt/kata/")?;
        FILE_KEYS.contains(&key.trim()).then_some(path)
    });
    // `/opt/kata` does not lead to this directory yet, so a link with that prefix is followed by hand.
    let is_there = |path: &str| {
        let target = fs::read_link(tree.join(path)).unwrap_or_default();
        tree.join(target.strip_prefix("/opt/kata").unwrap_or(Path::new(path))).is_file()
    };
    [SHIM, CONFIG]
        .into_iter()
        .chain(named)
        .find(|path| !is_there(path))
        .map(|path| format!("/opt/kata/{path}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::scratch;
    use std::os::unix::fs::symlink;

    /// The names are those that the build scripts of Kata 4.1.0 give.
    #[test]
    fn only_components_of_other_shims_are_unused() {
        for (path, unused) in [
            (SHIM, false),
            (
                "share/defaults/kata-containers/runtime-rs/configuration-qemu-nvidia-gpu-runtime-rs.toml",
                false,
            ),
            ("bin/qemu-system-x86_64", false),
            ("libexec/virtiofsd", false),
            ("share/kata-qemu/qemu/bios-256k.bin", false),
            ("share/aavmf/AAVMF_CODE.fd", false),
            ("share/kata-containers/vmlinux.container", false),
            ("share/kata-containers/kata-containers.img", false),
            ("share/kata-containers/kata-ubuntu-noble.image", false),
            ("share/kata-containers/kata-containers-nvidia.img", true),
            ("share/kata-containers/kata-containers-coco-extension.img", true),
            ("share/kata-containers/kata-cbl-mariner-3.0-mariner.image", true),
            ("share/kata-containers/kata-ubuntu-noble-confidential.initrd", true),
            ("share/kata-containers/vmlinux-dragonball-experimental.container", true),
            ("share/kata-qemu-snp-experimental/qemu/bios-256k.bin", true),
            ("bin/qemu-system-aarch64-no-shared-fs", true),
            ("bin/cloud-hypervisor", true),
        ] {
            assert_eq!(is_unused(path), unused, "{path}");
        }
    }

    #[test]
    fn the_shim_its_configuration_and_the_files_that_it_names_are_needed() {
        let root = scratch();
        let config = "[hypervisor.qemu]\nkernel = \"/opt/kata/k\" # a link\nimage='/opt/kata/i'\nfirmware = \"\"\n\
                      # initrd = \"/opt/kata/no\"\nguest_hook_path = \"/opt/kata/no\"\n";
        symlink("vmlinux", root.path("k")).unwrap();
        symlink("/opt/kata/image", root.path("i")).unwrap();
        for (lacks, file) in [(SHIM, SHIM), (CONFIG, CONFIG), ("k", "vmlinux"), ("i", "image")] {
            assert_eq!(missing(root.as_path()), Some(format!("/opt/kata/{lacks}")));
            root.write(file, config.as_bytes(), 0o644).unwrap();
        }
        assert_eq!(missing(root.as_path()), None);
    }
}
