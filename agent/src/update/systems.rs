//! Connects the steps of an OS update to the real disk and firmware, and remembers the marker for the status.

use super::refusal::NO_VARIABLES;
use super::slots::Running;
use super::steps::{Facts, SystemDisk};
use super::trial_log::read_failure;
use crate::detect::disks::partition;
use crate::disk::blockdev::BlockDevice;
use crate::disk::busy::in_use;
use crate::disk::marker::{lock_marker, read_marker};
use crate::disk::plan::{ESP_NUMBER, SLOT_NUMBERS, Sizes};
use crate::efi::bootentry::Variables;
use crate::efi::efivars::{Efivars, GLOBAL};
use crate::net::fetch::Http;
use crate::state::{BootRecord, Root};
use anyhow::{Context, bail};
use muster_protocol::ids::{Arch, ClusterId};
use muster_protocol::marker::{Marker, Trial};
use muster_protocol::status::Progress;
use muster_protocol::system::{OtherState, SystemId, SystemsSeen};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// The systems of an installed node.
#[derive(Debug, Clone)]
pub(crate) struct Systems {
    root: Root,
    disk: PathBuf,
    facts: Facts,
    has_variables: bool,
    known: Arc<Mutex<Known>>,
}

#[derive(Debug, Default)]
struct Known {
    marker: Option<Marker>,
    step: Option<Progress>,
}

impl Systems {
    /// `None` if Muster has not installed this machine.
    pub(crate) fn read(root: &Root, record: &BootRecord, arch: Arch, cluster: ClusterId) -> Option<Self> {
        let (boot, slot) = (record.boot, record.slot.as_ref()?);
        let running = Running { boot, slot_id: slot.id, image: slot.image, build_id: slot.build_id };
        let systems = Self {
            root: root.clone(),
            disk: slot.disk.clone(),
            facts: Facts { cluster, arch, sizes: Sizes::STANDARD, running },
            has_variables: Efivars::at(root.as_path(), GLOBAL).is_some_and(|all| all.is_writable()),
            known: Arc::default(),
        };
        systems.read_marker();
        Some(systems)
    }

    pub(crate) fn summarize(&self) -> Option<SystemsSeen> {
        let keeps_boot_image = (!self.has_variables).then(|| NO_VARIABLES.into());
        let marker = self.known().marker.clone()?;
        let mut systems = self.facts.running.summarize(&marker, keeps_boot_image)?;
        if let Some(other) = systems.other.as_mut().filter(|other| other.state == OtherState::Failed) {
            other.failure = marker.trial.map(|trial| read_failure(&self.root, &trial));
        }
        Some(systems)
    }

    /// The trial, if this boot is one and is not confirmed yet.
    pub(crate) fn trial(&self) -> Option<Trial> {
        self.facts.running.find_trial(self.known().marker.as_ref()?).cloned()
    }

    /// The progress of a system that is being written.
    pub(crate) fn step(&self) -> Option<Progress> {
        self.known().step.clone()
    }

    pub(crate) async fn write(&self, to: SystemId, uki_bytes: u64, from: SocketAddr) -> anyhow::Result<()> {
        let this = self.clone();
        self.with(move |disk| {
            this.check_is_free(SLOT_NUMBERS[this.facts.running.slot_id.other()])?;
            disk.write(to, uki_bytes, &mut Http::new(from), &mut |marker, step| {
                *this.known() = Known { marker: Some(marker.clone()), step: Some(step) };
            })
        })
        .await
    }

    /// Opens the disk on another thread, and lets `work` change it.
    pub(crate) async fn with<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut SystemDisk<'_>) -> anyhow::Result<T> + Send + 'static,
    ) -> anyhow::Result<T> {
        let this = self.clone();
        let task = tokio::task::spawn_blocking(move || {
            let _locked = lock_marker();
            this.check_is_free(ESP_NUMBER)?;
            let mut disk = BlockDevice::shared(&this.disk)
                .with_context(|| format!("cannot open {}", this.disk.display()))?;
            let mut variables = Efivars::at(this.root.as_path(), GLOBAL).filter(|_| this.has_variables);
            let variables = variables.as_mut().map(|all| all as &mut dyn Variables);
            let done =
                SystemDisk::open(&mut disk, variables, this.facts).and_then(|mut disk| work(&mut disk));
            this.read_marker();
            done
        });
        task.await.context("bug: a task of the service panicked")?
    }

    /// Somebody may have mounted the partition with this number.
    fn check_is_free(&self, number: u32) -> anyhow::Result<()> {
        let name = self.disk.file_name().unwrap_or_default().to_string_lossy();
        let written = partition(&name, number) + " ";
        let uses = in_use(self.root.as_path(), &name);
        match uses.iter().find(|used| used.starts_with(&written)) {
            Some(used) => bail!("{used}, so nothing was written\nhint: unmount it on the node"),
            None => Ok(()),
        }
    }

    fn read_marker(&self) {
        let read = BlockDevice::read_only(&self.disk, 512).and_then(|mut disk| read_marker(&mut disk));
        let mut known = self.known();
        known.step = None;
        match read {
            Ok(marker) => known.marker = marker,
            Err(error) => tracing::warn!(%error, "cannot read the marker"),
        }
    }

    fn known(&self) -> MutexGuard<'_, Known> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{a_boot, a_marker, scratch};
    use serde_json::json;

    #[tokio::test]
    async fn no_step_writes_to_a_mounted_esp() {
        let root = scratch();
        for (path, text) in [
            ("/sys/block/sda/dev", "8:0"),
            ("/sys/block/sda/sda1/dev", "8:1"),
            ("/sys/block/sda/sda1/partition", "1"),
            ("/proc/self/mountinfo", "30 1 8:1 / /mnt rw - vfat /dev/sda1 rw"),
        ] {
            root.write(path, text.as_bytes(), 0o644).unwrap();
        }
        let marker = a_marker();
        let mut boot = json!(a_boot());
        boot["slot"] = json!({ "disk": root.path("/dev/sda"), "index": 0, "image": marker.summary().image });
        let boot: BootRecord = serde_json::from_str(&boot.to_string()).unwrap();
        let systems = Systems::read(&root, &boot, Arch::X86_64, marker.cluster).unwrap();
        let refusal = systems.with(|disk| disk.confirm()).await.unwrap_err().to_string();
        assert!(refusal.contains("sda1 is mounted as /mnt"), "{refusal}");
    }
}
