//! The status of a node. Its agent makes it, the provisioner collects it, and `muster status` shows it.

use crate::capability::Capabilities;
use crate::class::{Class, Fit};
use crate::condition::{Condition, ConditionCode, Conditions};
use crate::etcd::NodeSeen;
use crate::gpu::GpuSeen;
use crate::health::{CpuLoad, DiskHealth, Health, UnreadDisk};
use crate::hint::Hinted;
use crate::ids::{Arch, Digest, InstanceId, NodeName, Number, Role, Word, words};
use crate::keys::Fingerprint;
use crate::manifest::{KVM, KataRequire, VSOCK};
use crate::settings::SettingsSeen;
use crate::signed::{Kind, Statement};
use crate::system::SystemsSeen;
use crate::wire::{Growing, Wire, first};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::net::Ipv4Addr;
use serde::{Deserialize, Serialize};

words!(
    /// The state of a machine, as its agent reports it. `muster status` has other words for machines that are
    /// not heard (`provisioner/src/api/status.rs`).
    State {
        Netbooted = "netbooted",
        Waiting = "waiting",
        Installing = "installing",
        Booting = "booting",
        Installed = "installed",
        Joining = "joining",
        Ready = "ready",
        Degraded = "degraded",
        Failed = "failed",
    }
);

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Status {
    pub node: Option<NodeName>,
    pub key: Fingerprint,
    /// This boot of this machine.
    pub boot: InstanceId,
    /// Rises with every status of this boot.
    pub sequence: u64,
    /// Milliseconds between the start of the kernel and this status.
    pub uptime_ms: u64,
    /// A [`State`].
    pub state: Word,
    /// The step that runs now, such as `write`.
    pub step: Option<Progress>,
    /// `None` from releases up to 0.2.0, so read [`Self::conditions`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub conditions: Option<Conditions>,
    /// The conditions as sentences, for those releases. They derive [`Self::derive_warnings`] themselves.
    #[serde(deserialize_with = "first::<256, _, _>")]
    pub reasons: Vec<String>,
    pub arch: Arch,
    pub declared: Option<Class>,
    pub detected: Class,
    pub fit: Option<Fit>,
    pub role: Option<Role>,
    pub address: Option<Ipv4Addr>,
    pub agent_version: String,
    /// `None` from releases up to 0.2.0, so ask [`Self::supports`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub capabilities: Option<Capabilities>,
    pub kernel: String,
    /// Image of the booted slot; `None` in the boot image, and on an adopted machine.
    pub image: Option<Digest>,
    /// `None` in the boot image, on an adopted machine, and from an agent that cannot write a system.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub systems: Option<SystemsSeen>,
    /// The updates of an adopted machine wait for a restart.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub needs_restart: bool,
    /// It keeps its own system, and Muster's agent was added to it.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub adopted: bool,
    pub manifest: Option<Number>,
    pub evidence: Evidence,
    /// The stand-ins that run here in place of real components, in words.
    #[serde(deserialize_with = "first::<256, _, _>")]
    pub stand_ins: Vec<String>,
    pub memory_total: u64,
    pub memory_available: u64,
    pub data_free: Option<u64>,
    /// The size of the file system of `data_free`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub data_total: Option<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cpu_load: Option<CpuLoad>,
    /// Local volumes and other data of pods, which are lost with this disk.
    #[serde(default, skip_serializing_if = "Vec::is_empty", deserialize_with = "first::<256, _, _>")]
    pub volumes: Vec<LocalVolume>,
    /// What pods keep in `emptyDir` volumes, by the names of the pods. It is lost when they are moved away.
    #[serde(default, skip_serializing_if = "Vec::is_empty", deserialize_with = "first::<256, _, _>")]
    pub empty_dirs: Vec<LocalVolume>,
    /// How long ago those two lists were measured. `None` up to release 0.4.0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub volumes_age_ms: Option<u64>,
    /// Stages of this boot so far, for the timeline.
    #[serde(deserialize_with = "first::<256, _, _>")]
    pub stages: Vec<Stage>,
}

impl Wire for Status {
    type Form = Growing;
}

impl Status {
    /// It comes from the service of a node, not from the boot image.
    pub fn is_of_a_node(&self) -> bool {
        self.image.is_some() || self.adopted
    }

    /// The node's conditions. The sentences of an older agent have the code `other`.
    pub fn conditions(&self) -> Conditions {
        self.conditions.clone().unwrap_or_else(|| {
            let reasons =
                self.reasons.iter().map(|text| Condition::from_untyped(text, self.state != State::Ready));
            reasons.chain(self.derive_warnings()).collect()
        })
    }

    #[must_use]
    pub fn with_conditions(self, conditions: Conditions) -> Self {
        Self { reasons: conditions.to_lines(), conditions: Some(conditions), ..self }
    }

    /// The conditions that follow from the other fields: hardware, settings and the OS.
    pub fn derive_warnings(&self) -> Conditions {
        let mut found = self.evidence.warnings();
        let driver = self.evidence.gpu.as_ref().and_then(GpuSeen::driver_warning);
        found.extend(driver.map(|why| ConditionCode::GpuHealth.hinted(why)));
        let failures = self.evidence.settings.iter().flat_map(|seen| &seen.failures);
        found.extend(failures.map(|text| ConditionCode::SettingsFailed.because(text)));
        if let Some(node) = self.node.as_ref().filter(|_| self.needs_restart) {
            let condition = ConditionCode::RebootRequired.because("updates of its OS need a reboot");
            found.add(condition.with_hint(format!("muster node reboot {node}")));
        }
        if let Some(why) = self.systems.as_ref().and_then(|systems| systems.keeps_boot_image.as_ref()) {
            found.add(ConditionCode::KernelPinned.because(format!("it cannot get a new kernel: {why}")));
        }
        let space = self.data_free.zip(self.data_total);
        let free_percent = space.and_then(|(free, total)| free.saturating_mul(100).checked_div(total));
        if let Some(percent) = free_percent.filter(|percent| *percent < 10) {
            let condition =
                ConditionCode::SystemDiskFull.because(format!("/var has {percent} % of its space left"));
            found.add(
                condition.with_hint("delete volumes or files there; by default, k3s evicts pods below 5 %"),
            );
        }
        found
    }
}

impl Statement for Status {
    const KIND: Kind = Kind::Status;
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Progress {
    pub step: String,
    pub done: u64,
    pub total: u64,
}

/// One finished step. `started_ms` counts from kernel start; the provisioner turns it into a time of day.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stage {
    pub step: String,
    pub started_ms: u64,
    pub ms: u64,
    pub bytes: Option<u64>,
}

/// Data of pods in one place.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LocalVolume {
    /// Namespace and name of its claim or pod, or else its path.
    pub claim: String,
    pub bytes: u64,
    /// Measuring was cut short, so `bytes` is a lower bound.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub is_partial: bool,
}

/// The facts that decide whether the node is ready.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Evidence {
    pub k3s: Option<K3sSeen>,
    pub etcd: Option<EtcdSeen>,
    pub kata: Option<KataSeen>,
    /// This node's Node object, as a server's agent last read it.
    pub node: Option<NodeSeen>,
    /// How long this member of etcd has seen no quorum, neither itself nor at another server. `None`: it sees one, or
    /// cannot tell.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub no_quorum_ms: Option<u64>,
    /// This server has the virtual address of the API.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub holds_vip: bool,
    /// A worker's load balancer reached a server.
    pub balancer: Option<bool>,
    /// Only for warnings. `None`: an agent that ignores the settings in its manifest.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub settings: Option<SettingsSeen>,
    /// `None`: the machine has no NVIDIA GPU.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub gpu: Option<GpuSeen>,
    /// Only for warnings.
    #[serde(default, skip_serializing_if = "Health::is_unknown")]
    pub health: Health,
    /// Only for warnings. `None`: an agent that does not say it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub snapshot: Option<SnapshotCopy>,
}

/// A node's copy of etcd's snapshot.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SnapshotCopy {
    /// Unix seconds. `None`: the node has no copy.
    pub taken_at: Option<u64>,
    /// Why the last attempt to renew it failed, with a hint.
    pub failure: Option<String>,
}

impl Evidence {
    /// An older agent applies settings without a trial, and does not restart k3s for them.
    pub fn runs_trials(&self) -> bool {
        self.settings.as_ref().is_some_and(|settings| settings.trial.is_some())
    }

    /// What the owner should know about the hardware, and what to do.
    pub fn warnings(&self) -> Conditions {
        let gpus = self.gpu.iter().flat_map(GpuSeen::warnings);
        let unread = self.health.unread_disks.iter().map(UnreadDisk::warning);
        let restarts = self.health.unclean_restarts.filter(|count| *count > 0).map(|count| {
            let s = if count == 1 { "" } else { "s" };
            Hinted::new(
                format!("{count} unclean restart{s} this week"),
                "unless it lost power, it hung or crashed; see journalctl -b -1 on the node",
            )
        });
        let disks = self.health.disks.iter().filter_map(DiskHealth::warning);
        let mut found: Conditions = gpus.map(|why| ConditionCode::GpuHealth.hinted(why)).collect();
        found.extend(unread.chain(disks).map(|why| ConditionCode::DiskHealth.hinted(why)));
        found.extend(restarts.map(|why| ConditionCode::UncleanRestarts.hinted(why)));
        found
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct K3sSeen {
    pub version: String,
    /// systemd's ActiveState; `active` only after k3s sent READY=1.
    pub unit: String,
    pub restarts: u32,
    /// Milliseconds since kernel start when the unit last became active.
    pub started_ms: Option<u64>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EtcdSeen {
    pub voter: bool,
    #[serde(with = "crate::text")]
    pub leader: Option<u64>,
    #[serde(with = "crate::text")]
    pub member_id: u64,
    #[serde(with = "crate::text")]
    pub cluster_id: Option<u64>,
    pub ca: Option<Digest>,
    pub ready: bool,
    pub members: Vec<crate::etcd::EtcdMember>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KataSeen {
    pub version: String,
    /// Every file has the digest that was recorded when it was installed.
    pub files: bool,
    pub kvm: bool,
    /// `/dev/vhost-vsock` can be opened. `None`: an agent that neither checks that nor writes Kata's settings.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub vsock: Option<bool>,
    /// Milliseconds since kernel start when Kata was installed, or found installed.
    pub in_place_ms: u64,
    /// containerd's configuration for Kata exists.
    pub handler: bool,
}

impl KataSeen {
    /// Why no guest can start on this node, if it is required to start one.
    pub fn missing_device(&self, require: KataRequire) -> Option<Condition> {
        let (device, hint) = match require {
            KataRequire::Kvm if !self.kvm => (KVM, "enable virtualization in the firmware"),
            KataRequire::Kvm if self.vsock == Some(false) => (VSOCK, "run modprobe vhost_vsock on the node"),
            KataRequire::Kvm | KataRequire::Files => return None,
        };
        Some(ConditionCode::NoVirtualization.because(format!("{device} is missing")).with_hint(hint))
    }
}
