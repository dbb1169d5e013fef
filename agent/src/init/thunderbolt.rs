//! Connects Thunderbolt and USB4 devices, if the IOMMU keeps them from reading the machine's memory.
//!
//! The kernel makes no PCIe tunnel to a device before that (Documentation/admin-guide/thunderbolt.rst).

use crate::detect::text;
use std::path::{Path, PathBuf};

const MAX_DEVICES: usize = 256;

pub(super) struct WaitingDevice {
    folder: PathBuf,
    pub(super) is_protected: bool,
}

/// A device is named `DOMAIN-ROUTE`, and its route is longer than its parent's. So parents come first.
pub(super) fn list_waiting(root: &Path) -> Vec<WaitingDevice> {
    let bus = root.join("sys/bus/thunderbolt/devices");
    let mut entries = text::entries(&bus, MAX_DEVICES);
    entries.retain(|(_, folder)| text::number(folder.join("authorized")) == Some(0));
    entries.sort_by_key(|(name, _)| name.len());
    let describe = |(name, folder): (String, PathBuf)| {
        let domain = bus.join(format!("domain{}", name.split_once('-')?.0));
        Some(WaitingDevice { folder, is_protected: text::flag(domain.join("iommu_dma_protection")) })
    };
    entries.into_iter().filter_map(describe).collect()
}

/// The firmware may forbid tunnels, so a failure is usual.
pub(super) fn authorize(root: &Path) {
    for device in list_waiting(root).iter().filter(|it| it.is_protected) {
        let _forbidden = std::fs::write(device.folder.join("authorized"), "1");
    }
}

/// Names a device that stays disconnected, and the cure.
pub(super) fn describe_blocked(root: &Path) -> Option<String> {
    let device = list_waiting(root).into_iter().next()?;
    let name = text::attribute(device.folder.join("device_name")).unwrap_or_else(|| "without a name".into());
    let cure =
        if device.is_protected { "PCIe tunnelling" } else { "the IOMMU (VT-d) and Kernel DMA Protection" };
    Some(format!("the Thunderbolt device {name} is not connected (hint: turn on {cure} in the firmware)"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::scratch;

    #[test]
    fn only_a_device_behind_an_iommu_is_connected_and_the_other_is_named() {
        let root = scratch();
        for (file, text) in [
            ("domain0/iommu_dma_protection", "1\n"),
            ("0-0/authorized", "1\n"),
            ("0-1/authorized", "0\n"),
            ("domain1/iommu_dma_protection", "0\n"),
            ("1-3/authorized", "0\n"),
            ("1-3/device_name", "Solo 10G\n"),
        ] {
            root.publish(&format!("/sys/bus/thunderbolt/devices/{file}"), text.as_bytes()).unwrap();
        }
        authorize(root.as_path());
        assert_eq!(list_waiting(root.as_path()).len(), 1);
        let line = describe_blocked(root.as_path()).unwrap();
        assert!(line.contains("Solo 10G") && line.contains("Kernel DMA Protection"), "{line}");
    }
}
