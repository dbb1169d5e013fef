//! NVIDIA's driver and container runtime, as far as files tell.

use super::text;
use muster_protocol::class::FIRST_SUPPORTED_GPU;
use muster_protocol::gpu::{Gpu, GpuSeen};
use muster_protocol::inventory::PciDevice;
use std::path::{Path, PathBuf};

/// Where k3s looks for container runtimes: directories of its own, then systemd's default `PATH` of a service
/// (k3s: pkg/agent/containerd/config_linux.go).
const K3S_PATH: &[&str] = &[
    "usr/local/nvidia/toolkit",
    "opt/kwasm/bin",
    "usr/local/sbin",
    "usr/local/bin",
    "usr/sbin",
    "usr/bin",
    "sbin",
    "bin",
];
/// Directories of shared libraries, for finding an installed driver that has no kernel module.
const LIBRARIES: &[&str] = &["usr/lib/x86_64-linux-gnu", "usr/lib/aarch64-linux-gnu", "usr/lib64", "usr/lib"];
const LOADED: &str = "sys/module/nvidia";
/// k3s writes it at each start, with the runtimes that it found.
const CONTAINERD: &str = "var/lib/rancher/k3s/agent/etc/containerd/config.toml";

/// `None` if none of these devices is an NVIDIA GPU. The memory of the GPUs is in no file.
///
/// `known` is the last result. Its models are not read again, because that file blocks while the driver hangs.
pub fn read(root: &Path, devices: &[PciDevice], known: &[Gpu]) -> Option<GpuSeen> {
    let devices: Vec<&PciDevice> = devices.iter().filter(|device| device.is_nvidia_gpu()).collect();
    if devices.is_empty() {
        return None;
    }
    let is_loaded = root.join(LOADED).is_dir();
    let driver = is_loaded.then(|| version(root).unwrap_or_else(|| "of unknown version".into()));
    let is_used = |device: &PciDevice| information(root, device).exists();
    let oldest_used = devices.iter().filter(|device| is_used(device)).map(|device| device.device).min();
    let driver_fault = match &driver {
        Some(version) => oldest_used.is_none().then(|| {
            let slots = devices.iter().map(|device| &*device.slot).collect::<Vec<_>>().join(", ");
            format!(
                "version {version} is loaded, but is not bound to the GPU at {slots} (see dmesg | grep NVRM)"
            )
        }),
        None => not_loaded(root, &devices),
    };
    let gpu = |device: &&PciDevice| {
        let id = format!("NVIDIA GPU {:04x}:{:04x}", device.vendor, device.device);
        let known = known.iter().find(|gpu| gpu.slot == device.slot && gpu.model != id);
        let is_unused = is_loaded && !is_used(device);
        let is_old =
            device.device < FIRST_SUPPORTED_GPU && oldest_used.is_none_or(|used| device.device < used);
        let is_ignored = is_unused
            && ((is_old && known.is_none())
                || bound_driver(root, device).is_some_and(|name| name != "nvidia"));
        Gpu {
            slot: device.slot.clone(),
            model: known.map(|gpu| gpu.model.clone()).or_else(|| model(root, device)).unwrap_or(id),
            fault: (is_unused && !is_ignored).then(|| "the driver is not bound to it".into()),
            is_ignored,
            ..Gpu::default()
        }
    };
    Some(GpuSeen {
        gpus: devices.iter().map(gpu).collect(),
        driver,
        driver_fault,
        toolkit: K3S_PATH.iter().any(|folder| root.join(folder).join("nvidia-container-runtime").exists()),
        handler: std::fs::read_to_string(root.join(CONTAINERD))
            .ok()
            .map(|text| text.contains("/nvidia-container-runtime\"")),
    })
}

fn version(root: &Path) -> Option<String> {
    let starts_with_digit =
        |word: &&str| word.contains('.') && word.starts_with(|c: char| c.is_ascii_digit());
    text::attribute(root.join(LOADED).join("version")).or_else(|| {
        // NVRM version: NVIDIA UNIX Open Kernel Module for aarch64  580.95.05  Release Build ...
        let line = text::attribute(root.join("proc/driver/nvidia/version"))?;
        line.split(' ').find(starts_with_digit).map(Into::into)
    })
}

/// The driver has this file for each GPU that it uses.
fn information(root: &Path, device: &PciDevice) -> PathBuf {
    root.join("proc/driver/nvidia/gpus").join(&device.slot).join("information")
}

fn bound_driver(root: &Path, device: &PciDevice) -> Option<String> {
    text::link_name(root.join("sys/bus/pci/devices").join(&device.slot).join("driver"))
}

/// The driver's name for a GPU that it uses.
fn model(root: &Path, device: &PciDevice) -> Option<String> {
    let information = text::bytes(information(root, device))?;
    let information = String::from_utf8_lossy(&information);
    let model = information.lines().find_map(|line| line.strip_prefix("Model:"))?;
    Some(text::clean(model.as_bytes())).filter(|model| !["", "Unknown"].contains(&model.as_str()))
}

/// Why an installed driver is not loaded. `None` if none is installed.
fn not_loaded(root: &Path, devices: &[&PciDevice]) -> Option<String> {
    let kernel = text::attribute(root.join("proc/sys/kernel/osrelease")).unwrap_or_default();
    if !has_module(root, &kernel) {
        return has_library(root).then(|| {
            format!(
                "it is installed, but not for kernel {kernel} (install linux-headers-{kernel}, then run dkms autoinstall)"
            )
        });
    }
    Some(match devices.iter().find_map(|device| bound_driver(root, device)) {
        Some(other) => {
            format!("it is installed, but the GPU is bound to {other} (reboot the machine without {other})")
        }
        None if super::firmware::read(root).secure_boot == Some(true) => {
            "it is installed but not loaded, possibly because Secure Boot is enabled (run modprobe nvidia to see why)"
                .into()
        }
        None => "it is installed but not loaded (run modprobe nvidia to see why)".into(),
    })
}

/// Whether the running kernel has the module `nvidia`, compressed or not. Debian's packages rename its file.
fn has_module(root: &Path, kernel: &str) -> bool {
    let list = std::fs::read_to_string(root.join("lib/modules").join(kernel).join("modules.dep"));
    let is_nvidia = |line: &str| {
        let path = line.split(':').next().unwrap_or_default();
        let file = path.rsplit('/').next().unwrap_or_default();
        matches!(file.split_once(".ko"), Some(("nvidia" | "nvidia-current" | "nvidia-current-open", _)))
    };
    list.is_ok_and(|list| list.lines().any(is_nvidia))
}

/// Every version of the driver has this library.
fn has_library(root: &Path) -> bool {
    let entries =
        LIBRARIES.iter().flat_map(|folder| std::fs::read_dir(root.join(folder)).into_iter().flatten());
    entries.flatten().any(|entry| entry.file_name().to_string_lossy().starts_with("libnvidia-ml.so."))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::scratch;

    #[test]
    fn the_driver_is_found_under_debian_s_names() {
        let root = scratch();
        for (file, is_driver) in [
            ("nvidia.ko", true),
            ("nvidia-current.ko.xz", true),
            ("nvidia-current-open.ko", true),
            ("nvidia-current-drm.ko.xz", false),
            ("nvidia-wmi-ec-backlight.ko.xz", false),
        ] {
            root.write("/lib/modules/6.12/modules.dep", format!("updates/dkms/{file}:\n").as_bytes(), 0o644)
                .unwrap();
            assert_eq!(has_module(root.as_path(), "6.12"), is_driver, "{file}");
        }
    }
}
