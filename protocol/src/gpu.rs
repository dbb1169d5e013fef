//! The NVIDIA GPUs of a node, and what containers need in order to use them.

use crate::health::GpuReadings;
use crate::hint::Hinted;
use crate::ids::Role;
use crate::wire::first;
use alloc::{format, string::String, vec::Vec};
use core::fmt;
use serde::{Deserialize, Serialize};

/// The route on a node's TLS port that calls `cuInit`: `GET`, for operators only. The answer is one line of text.
pub const CUDA_ROUTE: &str = "/cuda";
/// The HTTP status if CUDA does not work. Any other error means that it was not checked.
pub const CUDA_FAILED: u16 = 502;
/// How long `cuInit` may take. The agent may first wait half as long for another check.
pub const CUDA_TIMEOUT_S: u64 = 30;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct GpuSeen {
    #[serde(deserialize_with = "first::<64, _, _>")]
    pub gpus: Vec<Gpu>,
    /// The version of the driver that the GPUs use.
    pub driver: Option<String>,
    /// Why the installed driver works with none of the GPUs. Without this and `driver`, none is installed.
    pub driver_fault: Option<String>,
    /// NVIDIA's container runtime is where k3s looks for it.
    pub toolkit: bool,
    /// k3s has configured containerd to use that runtime. `None`: k3s has not written the configuration yet.
    pub handler: Option<bool>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Gpu {
    /// As in the inventory, such as `000f:01:00.0`.
    pub slot: String,
    /// As the driver names it, such as `NVIDIA GB10`. Without a driver, the PCI ID.
    pub model: String,
    /// `None`: unknown, or the GPU shares the machine's memory.
    pub memory_bytes: Option<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub readings: Option<GpuReadings>,
    /// An error of this GPU. If no GPU works, the agent also sets `driver_fault`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fault: Option<String>,
    /// NVIDIA's driver is not expected to use it: it is too old, or bound to another driver such as `vfio-pci`.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub is_ignored: bool,
}

impl GpuSeen {
    /// Why containers on this node cannot use the GPUs, and what to do.
    pub fn fault(&self, role: Role) -> Option<Hinted> {
        Some(match (&self.driver, &self.driver_fault) {
            (_, Some(_)) => return self.driver_warning(),
            (None, None) => Hinted::new(
                "the GPU has no driver",
                "install the NVIDIA driver in its own OS; Muster's OS gets it from `nvidia` or `spark` in [image] of cluster.toml",
            ),
            (Some(_), None) if !self.toolkit => {
                Hinted::new("the GPU works, but containers cannot use it", "install nvidia-container-toolkit")
            }
            (Some(_), None) if self.handler == Some(false) => {
                let unit = match role {
                    Role::Server => "k3s",
                    Role::Worker => "k3s-agent",
                };
                Hinted::new(
                    "nvidia-container-toolkit was installed after k3s started",
                    format!("run systemctl restart {unit} to use it"),
                )
            }
            (Some(_), None) => return None,
        })
    }

    pub(crate) fn driver_warning(&self) -> Option<Hinted> {
        Some(Hinted::of_line(&format!("the GPU driver is not working: {}", self.driver_fault.as_ref()?)))
    }

    /// One for each GPU that is slow, or has an error that `driver_fault` does not cover.
    pub(crate) fn warnings(&self) -> impl Iterator<Item = Hinted> {
        self.gpus.iter().filter_map(|Gpu { slot, readings, fault, .. }| match fault {
            Some(_) if self.driver_fault.is_some() => None,
            Some(why) => Some(Hinted::new(
                format!("GPU {slot} has an error: {why}"),
                "see dmesg | grep NVRM on the node",
            )),
            None if self.gpus.len() > 1 => readings.as_ref()?.warning(&format!("GPU {slot}")),
            None => readings.as_ref()?.warning("GPU"),
        })
    }

    /// Pods can get GPUs: driver, container runtime and k3s's configuration are all there.
    pub fn is_usable(&self) -> bool {
        self.driver.is_some() && self.driver_fault.is_none() && self.toolkit && self.handler == Some(true)
    }
}

/// `2x NVIDIA RTX A6000 (48 GiB), driver 580.95.05`
impl fmt::Display for GpuSeen {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (at, same) in self.gpus.chunk_by(|a, b| a.is_like(b)).enumerate() {
            let Some(gpu) = same.first() else { continue };
            f.write_str(if at > 0 { ", " } else { "" })?;
            match same.len() {
                1 => {}
                count => write!(f, "{count}x ")?,
            }
            f.write_str(&gpu.model)?;
            if let Some(bytes) = gpu.memory_bytes {
                // Drivers keep a little: a card of 24 GiB has 24,564 MiB.
                write!(f, " ({} GiB)", bytes.saturating_add(1 << 29) >> 30)?;
            }
            if gpu.is_ignored && self.driver_fault.is_none() {
                f.write_str(" (not used)")?;
            }
        }
        match (&self.driver, &self.driver_fault) {
            (_, Some(_)) => f.write_str(", driver not working"),
            (Some(version), None) => write!(f, ", driver {version}"),
            (None, None) => f.write_str(", no driver"),
        }
    }
}

impl Gpu {
    fn is_like(&self, other: &Self) -> bool {
        (&self.model, self.memory_bytes, self.is_ignored)
            == (&other.model, other.memory_bytes, other.is_ignored)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::{string::ToString, vec};

    #[test]
    fn equal_gpus_are_counted() {
        let gpu = |model: &str, mib: Option<u64>| Gpu {
            slot: "0000:01:00.0".into(),
            model: model.into(),
            memory_bytes: mib.map(|mib| mib << 20),
            ..Gpu::default()
        };
        let a6000 = || gpu("NVIDIA RTX A6000", Some(49_140));
        let mut seen = GpuSeen {
            gpus: vec![a6000(), a6000(), gpu("NVIDIA GB10", None)],
            driver: Some("580.95.05".into()),
            ..GpuSeen::default()
        };
        assert_eq!(seen.to_string(), "2x NVIDIA RTX A6000 (48 GiB), NVIDIA GB10, driver 580.95.05");
        seen.driver = None;
        assert!(seen.to_string().ends_with("GB10, no driver"));
    }
}
