//! The steps of an OS update on the disk and in the firmware. Each can be repeated.
//!
//! After a power cut at any moment, the disk boots a complete system. The marker changes first, and the ESP follows it:
//! as long as the marker has two systems, the boot image of each finds its own slot.

use super::esp::{BootDirectory, Esp};
use super::refusal::{NO_VARIABLES, Refusal};
use super::slots::{Running, make_default};
use crate::disk::device::Disk;
use crate::disk::marker::{read_marker, write_both};
use crate::disk::plan::{Plan, Sizes, plan};
use crate::disk::{gpt, owner};
use crate::efi::bootentry::{self, Variables};
use crate::image::index::{fetch_index, new_slot};
use crate::image::verify::check_none_wrong;
use crate::image::write::SlotWriter;
use crate::net::fetch::Source;
use anyhow::{Context, bail, ensure};
use muster_protocol::build_id::BuildId;
use muster_protocol::ids::{Arch, ClusterId, Digest};
use muster_protocol::image::ImageIndex;
use muster_protocol::marker::{Marker, MarkerState, Slot, Trial, TrialState};
use muster_protocol::slot::SlotId;
use muster_protocol::status::Progress;
use muster_protocol::system::{OtherState, SystemId};

/// What stays the same during a boot.
#[derive(Debug, Clone, Copy)]
pub struct Facts {
    pub cluster: ClusterId,
    pub arch: Arch,
    pub sizes: Sizes,
    pub running: Running,
}

/// The disk that this node runs from.
pub struct SystemDisk<'a> {
    disk: &'a mut dyn Disk,
    /// `None` if they cannot be written.
    variables: Option<&'a mut dyn Variables>,
    facts: Facts,
    plan: Plan,
    marker: Marker,
}

/// How the node gets into the system of the inactive slot.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Switch {
    /// It runs already.
    Nothing,
    /// One boot tries it.
    Trial(Slot),
    /// It is from the first release and cannot confirm a trial. It was ready before, so it becomes the default at once.
    Permanent,
}

impl<'a> SystemDisk<'a> {
    /// Refuses a disk that no longer has the running system.
    pub fn open(
        disk: &'a mut dyn Disk,
        variables: Option<&'a mut dyn Variables>,
        facts: Facts,
    ) -> anyhow::Result<Self> {
        let marker = read_marker(disk).context("cannot read the marker")?;
        let is_ours =
            |marker: &Marker| marker.cluster == facts.cluster && marker.state == MarkerState::Installed;
        let marker = marker.filter(is_ours).ok_or(Refusal::NoMarker { cluster: facts.cluster })?;
        ensure!(!owner::is_taken(disk, &marker, &facts.sizes)?, Refusal::Taken { order: marker.order });
        facts.running.find_active(&marker)?;
        let plan = plan(disk.size(), disk.block_bytes(), &facts.sizes, marker.cluster, marker.order)?;
        Ok(Self { disk, variables, facts, plan, marker })
    }

    pub fn marker(&self) -> &Marker {
        &self.marker
    }

    /// Writes a system to the inactive slot, reads it back, and records it in the marker. Everything that can be refused
    /// is refused before the first write. `report` gets the marker as it is, and the progress.
    pub fn write(
        &mut self,
        to: SystemId,
        uki_bytes: u64,
        source: &mut dyn Source,
        report: &mut dyn FnMut(&Marker, Progress),
    ) -> anyhow::Result<()> {
        let running = self.facts.running;
        running.check_is_confirmed(&self.marker)?;
        let is_there =
            |(slot, state): (&Slot, OtherState)| slot.system_id() == to && state != OtherState::Failed;
        if running.find_active(&self.marker)?.system_id() == to
            || running.find_inactive(&self.marker).is_some_and(is_there)
        {
            return Ok(());
        }
        let mut changed = gpt::find_changed_partitions(self.disk, &self.plan)?.into_iter();
        if let Some(partition) = changed.find(|it| it.start < self.plan.data.bytes.start) {
            bail!(Refusal::Partition { description: partition.description });
        }
        let index = fetch_index(source, &to.image, self.facts.arch, &self.facts.sizes)?;
        let (build, uki) = self.fetch_boot_image(to.uki, uki_bytes, source)?;
        ensure!(
            build.kernel_release == index.kernel_release,
            Refusal::OtherKernel { node_image: index.kernel_release, boot_image: build.kernel_release }
        );
        let slot = new_slot(to, &index, Some(build.id));

        self.remove_trial_entry();
        self.make_default(running.slot_id)?;
        self.save(running.forget_inactive(&self.marker))?;
        report(&self.marker, progress("write", 0, index.raw_bytes));
        if let Some(uki) = uki {
            self.open_esp()?.write_inactive(&slot.uki_name, &uki).context("cannot write the boot image")?;
        }
        self.write_root(&index, source, report)?;
        self.save(running.record_written(&self.marker, slot))
    }

    /// The build ID of this boot image, and its bytes unless the running system has the same one.
    fn fetch_boot_image(
        &mut self,
        digest: Digest,
        bytes: u64,
        source: &mut dyn Source,
    ) -> anyhow::Result<(BuildId, Option<Vec<u8>>)> {
        let own = self.facts.running.find_active(&self.marker)?;
        if own.uki == digest {
            let id =
                own.build_id.or(self.facts.running.build_id).ok_or(Refusal::NoBuildId { uki: digest })?;
            return Ok((BuildId { id, kernel_release: own.kernel_release.clone() }, None));
        }
        self.check_variables(digest)?;
        self.open_esp()?.check_room(bytes)?;
        let uki = source.whole(&digest, bytes).context("cannot download the boot image")?;
        Ok((BuildId::find(&uki).ok_or(Refusal::NoBuildId { uki: digest })?, Some(uki)))
    }

    fn write_root(
        &mut self,
        index: &ImageIndex,
        source: &mut dyn Source,
        report: &mut dyn FnMut(&Marker, Progress),
    ) -> anyhow::Result<()> {
        let start = self.plan.slots[self.facts.running.slot_id.other()].bytes.start;
        // One thread, because the node's pods need the processors and the memory.
        let root = SlotWriter { index, start, frame: self.facts.sizes.frame, workers: 0 };
        let mut report = |step, done| report(&self.marker, progress(step, done, index.raw_bytes));
        let first = root.complete_frames(self.disk);
        let written = root.write(self.disk, source, first, false, &mut |done| report("write", done))?;
        let wrong = root.verify(self.disk, &written, &mut |done| report("verify", done))?;
        Ok(check_none_wrong(&wrong)?)
    }

    /// Checks that the node can switch to this system, and verifies its boot image. Writes nothing.
    pub fn check_switch(&mut self, to: SystemId) -> anyhow::Result<Switch> {
        let running = self.facts.running;
        let own = running.find_active(&self.marker)?.clone();
        if own.system_id() == to {
            return Ok(Switch::Nothing);
        }
        running.check_is_confirmed(&self.marker)?;
        let slot_id = running.slot_id.other();
        let (slot, state) = match running.find_inactive(&self.marker) {
            Some((slot, state)) if slot.system_id() == to => (slot.clone(), state),
            found => bail!(Refusal::NotOnDisk {
                slot_id,
                wanted: to,
                found: found.map(|(slot, _)| slot.clone().into())
            }),
        };
        ensure!(state != OtherState::Failed, Refusal::Failed { slot_id, system: slot.into() });
        let build_id = if slot.uki == own.uki {
            own.build_id.or(running.build_id)
        } else {
            self.check_variables(slot.uki)?;
            let uki = self.open_esp()?.read(&slot.uki_name)?;
            let (found, wanted) = (Digest::of(&uki), slot.uki);
            ensure!(found == wanted, Refusal::DamagedBootImage { uki_name: slot.uki_name, wanted, found });
            BuildId::find(&uki).map(|build| build.id)
        };
        match build_id {
            Some(_) => Ok(Switch::Trial(Slot { build_id, ..slot })),
            None if state == OtherState::Previous => Ok(Switch::Permanent),
            None => bail!(Refusal::NoBuildId { uki: slot.uki }),
        }
    }

    /// Makes the next boot start the inactive slot. `how` is from [`Self::check_switch`].
    pub fn switch(&mut self, how: Switch, ready_within_s: u32) -> anyhow::Result<()> {
        let (running, block_bytes) = (self.facts.running, self.plan.block_bytes);
        let (before, option) = match how {
            Switch::Nothing => return Ok(()),
            Switch::Permanent => {
                let before = self.marker.clone();
                self.make_default(running.slot_id.other())?;
                // A network boot would bring the boot image that runs now.
                (before, bootentry::load_option(&self.plan.esp, block_bytes, self.facts.arch))
            }
            Switch::Trial(slot) => {
                self.make_default(running.slot_id)?;
                let (before, path) = (self.marker.clone(), BootDirectory::Inactive.path(&slot.uki_name));
                let stays = running.find_active(&before)?.uki == slot.uki;
                self.save(running.arm(&before, slot, ready_within_s))?;
                if stays {
                    return Ok(());
                }
                (before, bootentry::trial_option(&self.plan.esp, block_bytes, &path))
            }
        };
        let variables = self.variables.as_deref_mut().context(NO_VARIABLES)?;
        if let Err(error) = bootentry::boot_once(variables, &option) {
            self.remove_trial_entry();
            self.save(before)?;
            self.follow_marker()?;
            return Err(error).context("cannot write the one-time boot entry");
        }
        Ok(())
    }

    /// Makes the system on trial the default.
    pub fn confirm(&mut self) -> anyhow::Result<()> {
        if let Some(confirmed) = self.facts.running.confirm(&self.marker) {
            self.save(confirmed)?;
        }
        self.settle()
    }

    /// Completes what a power cut has interrupted, and cleans up after a trial. Every start of the node service calls it.
    pub fn settle(&mut self) -> anyhow::Result<()> {
        let running = self.facts.running;
        let is_armed = |trial: &Trial| trial.state == TrialState::Armed && running.owns(trial);
        let has_two = self.marker.trial.is_some() || self.marker.slots.iter().all(Option::is_some);
        if !has_two || self.marker.newer || self.marker.trial.as_ref().is_some_and(is_armed) {
            return Ok(());
        }
        self.remove_trial_entry();
        self.save(running.disarm(&self.marker))?;
        self.follow_marker()
    }

    fn make_default(&mut self, id: SlotId) -> anyhow::Result<()> {
        self.save(make_default(&self.marker, id))?;
        self.follow_marker()
    }

    /// Makes the boot loader start the boot image of the marker's default slot.
    fn follow_marker(&mut self) -> anyhow::Result<()> {
        let ([Some(a), Some(b)], Some(default)) = (&self.marker.slots, self.marker.default_slot()) else {
            return Ok(());
        };
        if a.uki == b.uki {
            return Ok(());
        }
        let name = default.uki_name.clone();
        self.open_esp()?.make_default(&name).context("cannot change the default boot image")
    }

    /// Writes both copies, unless they are right. With one, a bad block could bring back a system that is overwritten.
    fn save(&mut self, marker: Marker) -> anyhow::Result<()> {
        self.marker = write_both(self.disk, &marker).context("cannot write the marker")?;
        Ok(())
    }

    fn open_esp(&mut self) -> anyhow::Result<Esp<'_>> {
        Esp::open(self.disk, &self.plan.esp)
    }

    /// Only a boot entry can start this boot image for a trial.
    fn check_variables(&self, uki: Digest) -> Result<(), Refusal> {
        if self.variables.is_some() { Ok(()) } else { Err(Refusal::NoVariables { uki }) }
    }

    fn remove_trial_entry(&mut self) {
        if let Some(variables) = self.variables.as_deref_mut()
            && let Err(error) = bootentry::remove_trial(variables)
        {
            tracing::warn!(%error, "cannot remove the trial boot entry");
        }
    }
}

fn progress(step: &str, done: u64, total: u64) -> Progress {
    Progress { step: step.into(), done, total }
}
