//! The steps of an install.
//! Each can be repeated: after an error or a power cut, [`run`] is simply called again.
//!
//! The order matters. Nothing is written before the order is claimed and its disk was found and may be
//! erased. The first write is the marker `installing`. The last one is the marker `installed`, after
//! everything was read back.

use super::choose::{self, Begin, Candidate, DiskRefusal};
use super::claim::{self, ClaimedOrder};
use super::failed::{Cause, Failed, Step};
use super::mkdata::DataError;
use super::seed::{SeedFile, seeds};
use super::{esp, wipe};
use crate::disk::boot_files::uki_name;
use crate::disk::device::Disk;
use crate::disk::plan::{Partition, Plan, Sizes, plan};
use crate::disk::survey::survey;
use crate::disk::{gpt, marker, owner};
use crate::efi::bootentry::{self, Variables};
use crate::image::index::{ImageError, Unusable, fetch_index, new_slot};
use crate::image::verify::check_none_wrong;
use crate::image::write::{Checksums, SlotWriter};
use crate::net::fetch::Source;
use muster_protocol::build_id::BuildId;
use muster_protocol::ids::Arch;
use muster_protocol::image::{ImageIndex, Stored};
use muster_protocol::keys::SecretKey;
use muster_protocol::marker::{Marker, MarkerState, Slot};
use muster_protocol::order::Order;
use muster_protocol::signed::{Trust, Verified};
use muster_protocol::slot::SlotId;
use muster_protocol::status::{Progress, Stage};
use muster_protocol::sync::{Claim, ClaimAnswer};
use muster_protocol::system::SystemId;
use std::io;

/// What to install.
pub struct Job<'a> {
    pub order: &'a Verified<Order>,
    pub trust: &'a Trust,
    pub key: &'a SecretKey,
    pub arch: Arch,
    pub sizes: Sizes,
    /// The number of threads that decompress and hash. With 0, the calling thread does everything.
    pub workers: usize,
    /// The Unix time in seconds, if this machine's clock can be trusted.
    pub now: Option<u64>,
}

/// Everything that the installer needs from the machine. Tests have their own implementation.
pub trait Env {
    /// Sends the claim to the provisioner. The error is the reason why there is no answer.
    fn claim(&mut self, claim: &Claim) -> anyhow::Result<ClaimAnswer>;
    fn disks(&mut self) -> Vec<Candidate>;
    /// Opens the disk exclusively for writing.
    fn open(&mut self, candidate: &Candidate) -> io::Result<Box<dyn Disk>>;
    fn source(&mut self) -> &mut dyn Source;
    /// Creates the data partition's file system with these files in it, and checks it.
    fn make_data(
        &mut self,
        disk: &mut dyn Disk,
        part: &Partition,
        seeds: &[SeedFile],
    ) -> Result<(), DataError>;
    /// `None` if the firmware has no variables that can be written.
    fn variables(&mut self) -> Option<&mut dyn Variables>;
    /// Milliseconds since kernel start.
    fn uptime_ms(&self) -> u64;
    fn reboot(&mut self) -> io::Result<()>;
}

/// A report of progress.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Event {
    /// Progress of the current step. `total` is 0 if unknown.
    Progress(Progress),
    /// A finished step.
    Done(Stage),
    /// A line for the log.
    Note(String),
}

/// The result of `choose`: where and what to install.
struct Target {
    disk: Box<dyn Disk>,
    plan: Plan,
    begin: Begin,
    /// The marker that was on the disk.
    marker: Option<Marker>,
    index: ImageIndex,
    uki_name: String,
}

pub fn run(job: &Job<'_>, env: &mut dyn Env, report: &mut dyn FnMut(Event)) -> Result<(), Failed> {
    let mut steps = Steps { report };
    let claimed = steps.run(Step::Claim, env, |env, _| take(job, env).map(without_bytes))?;
    let mut target = steps.run(Step::Choose, env, |env, _| choose(job, &claimed, env).map(without_bytes))?;
    let marker = match (target.begin, target.marker.take()) {
        // The install is complete. Only the final report or the marker's second copy is missing.
        (Begin::Done, Some(marker)) => marker,
        (Begin::Fresh { .. } | Begin::Resume | Begin::Done, _) => {
            write_all(job, env, &mut steps, &claimed, &mut target)?
        }
    };
    steps.run(Step::Mark, env, |_, _| {
        marker::write_both(target.disk.as_mut(), &marker)
            .map(|_marker| without_bytes(()))
            .map_err(Cause::Disk)
    })?;
    drop(target);
    steps.run(Step::Reboot, env, |env, _| env.reboot().map(without_bytes).map_err(Cause::Reboot))
}

/// Writes everything except the last marker, which it returns.
fn write_all(
    job: &Job<'_>,
    env: &mut dyn Env,
    steps: &mut Steps<'_>,
    claimed: &ClaimedOrder,
    target: &mut Target,
) -> Result<Marker, Failed> {
    let order = job.order.get();
    let Target { disk, plan, begin, index, uki_name, .. } = target;
    let (disk, begin) = (disk.as_mut(), *begin);

    steps.run(Step::Wipe, env, |_, _| {
        marker::write_both(disk, &marker_of(job, MarkerState::Installing, [None, None]))
            .map_err(Cause::Disk)?;
        wipe::wipe(disk, plan, &job.sizes, index.raw_bytes).map(with_bytes).map_err(Cause::Disk)
    })?;
    steps.run(Step::Partition, env, |_, _| gpt::write(disk, plan).map(with_bytes).map_err(Cause::Disk))?;

    let slot = SlotWriter {
        index,
        start: plan.slots[SlotId::A].bytes.start,
        frame: job.sizes.frame,
        workers: job.workers,
    };
    let written = steps.run(Step::Write, env, |env, progress| write(&slot, begin, disk, env, progress))?;
    steps.run(Step::Verify, env, |_, progress| verify(&slot, begin, disk, &written, progress))?;
    let mut build_id = None;
    steps.run(Step::Esp, env, |env, progress| {
        let mut whole = |what, digest, bytes| {
            env.source().whole(digest, bytes).map_err(|source| Cause::Fetch { what, source })
        };
        let loader = whole("the boot loader", &order.loader, order.loader_bytes)?;
        let uki = whole("the UKI", &order.uki, order.uki_bytes)?;
        build_id = BuildId::find(&uki).map(|build| build.id);
        let files = esp::Files { arch: job.arch, loader: &loader, uki_name, uki: &uki };
        esp::write(disk, &plan.esp, &files, &mut |done| progress(done, 0)).map(with_bytes).map_err(Cause::Esp)
    })?;
    steps.run(Step::Seed, env, |env, _| {
        let seeds = seeds(claimed, job.trust, job.key);
        env.make_data(disk, &plan.data, &seeds).map(without_bytes).map_err(Cause::Data)
    })?;
    let note = steps.run(Step::BootEntry, env, |env, _| Ok(without_bytes(boot_entry(job, env, plan))))?;
    (steps.report)(Event::Note(note));

    let slot = new_slot(SystemId { image: order.image, uki: order.uki }, index, build_id);
    Ok(marker_of(job, MarkerState::Installed, [Some(slot), None]))
}

fn write(
    slot: &SlotWriter<'_>,
    begin: Begin,
    disk: &mut dyn Disk,
    env: &mut dyn Env,
    progress: &mut dyn FnMut(u64, u64),
) -> Result<StepResult<Checksums>, Cause> {
    let total = slot.index.raw_bytes;
    let (first, blank) = match begin {
        Begin::Fresh { blank } => (0, blank),
        Begin::Resume | Begin::Done => (slot.complete_frames(disk), false),
    };
    let written = slot
        .write(disk, env.source(), first, blank, &mut |done| progress(done, total))
        .map_err(Cause::Write)?;
    Ok((written, Some(total)))
}

fn verify(
    slot: &SlotWriter<'_>,
    begin: Begin,
    disk: &mut dyn Disk,
    written: &Checksums,
    progress: &mut dyn FnMut(u64, u64),
) -> Result<StepResult<()>, Cause> {
    let total = slot.index.raw_bytes;
    let mut progress = |done| progress(done, total);
    let mut wrong = slot.verify(disk, written, &mut progress).map_err(Cause::Write)?;
    if begin == (Begin::Fresh { blank: true }) && !wrong.is_empty() {
        // Zero frames were skipped because the disk seemed empty, but that test only reads samples.
        // Write them now.
        wrong.retain(|frame| slot.index.frames[*frame].stored == Stored::Zero);
        slot.write_zeros(disk, &wrong).map_err(Cause::Write)?;
        wrong = slot.verify(disk, written, &mut progress).map_err(Cause::Write)?;
    }
    check_none_wrong(&wrong)?;
    Ok(with_bytes(total))
}

fn take(job: &Job<'_>, env: &mut dyn Env) -> Result<ClaimedOrder, Cause> {
    claim::check_key(job.order.get(), job.key).map_err(Cause::Refused)?;
    let answer = env.claim(&claim::claim(job.order.get())).map_err(Cause::NoAnswer)?;
    claim::verify_answer(answer, job.order, job.trust, job.now).map_err(Cause::Claim)
}

fn choose(job: &Job<'_>, claimed: &ClaimedOrder, env: &mut dyn Env) -> Result<Target, Cause> {
    let order = job.order.get();
    let cluster = job.trust.cluster;
    let candidate = choose::choose(&order.disk, &env.disks()).map_err(Cause::Refused)?.clone();
    choose::not_data(&candidate.disk, &claimed.manifest.get().data_disks).map_err(Cause::Refused)?;
    let mut disk = env.open(&candidate).map_err(Cause::Disk)?;
    // Check again now that the disk is open exclusively:
    // the device name may have moved to another disk meanwhile.
    let again = choose::choose(&order.disk, &env.disks()).map_err(Cause::Refused)?.clone();
    if again != candidate || disk.size() != order.disk.size_bytes {
        let what = format!("expected {candidate:?}, found {again:?} with {} bytes", disk.size());
        return Err(Cause::Refused(DiskRefusal::Changed { name: candidate.disk.name, what }));
    }

    let plan =
        plan(disk.size(), disk.block_bytes(), &job.sizes, cluster, order.number).map_err(Cause::Unfit)?;
    let marker = marker::read_marker(disk.as_mut()).map_err(Cause::Disk)?;
    let taken = marker.as_ref().map(|marker| owner::is_taken(disk.as_mut(), marker, &job.sizes));
    let taken = taken.transpose().map_err(Cause::Disk)?.unwrap_or(false);
    let begin = match choose::begin_by_marker(order, cluster, marker.as_ref()).map_err(Cause::Refused)? {
        Some(Begin::Resume) => resume(job, disk.as_mut(), &plan, taken).map_err(Cause::Disk)?,
        begin => begin.filter(|_| !taken),
    };
    let begin = match begin {
        Some(begin) => begin,
        None => {
            let contents = survey(disk.as_mut(), &again.in_use, cluster, &job.sizes).map_err(Cause::Disk)?;
            let marker = marker.as_ref().filter(|_| !taken);
            choose::permit(order, &again.disk, cluster, &contents, marker).map_err(Cause::Refused)?
        }
    };
    if let (Begin::Fresh { .. }, Some(install)) = (begin, order.replaces) {
        let changed = owner::list_changed_partitions(disk.as_mut(), cluster, install, &job.sizes)
            .map_err(Cause::Disk)?;
        choose::check_partitions(order, install, &changed).map_err(Cause::Refused)?;
    }
    let (index, uki_name) = image(job, env, &plan)?;
    Ok(Target { disk, plan, begin, marker, index, uki_name })
}

/// Decides how to go on when the marker shows that this order was interrupted. `taken` is the result of
/// [`owner::is_taken`] for this marker. `None` means that the contents decide.
fn resume(job: &Job<'_>, disk: &mut dyn Disk, new: &Plan, taken: bool) -> io::Result<Option<Begin>> {
    if !taken && gpt::is_ours(disk, new)? {
        return Ok(Some(Begin::Resume));
    }
    // The power failed between the marker and the first block of the wipe. The marker of the install that this
    // order replaces is gone by then, but its partition table is as it was.
    let old = job
        .order
        .get()
        .replaces
        .and_then(|number| plan(new.size, new.block_bytes, &job.sizes, job.trust.cluster, number).ok());
    let Some(old) = old else { return Ok(None) };
    Ok((!owner::is_other(disk, &old)?).then_some(Begin::Fresh { blank: false }))
}

/// The image's frame table and the UKI's name, if both fit.
fn image(job: &Job<'_>, env: &mut dyn Env, plan: &Plan) -> Result<(ImageIndex, String), Cause> {
    let order = job.order.get();
    let index = fetch_index(env.source(), &order.image, job.arch, &job.sizes)?;
    let uki_name = uki_name(&index.kernel_release, &order.uki);
    esp::fits(&plan.esp, plan.block_bytes, &uki_name, order.loader_bytes, order.uki_bytes)
        .map_err(|error| ImageError::from(Unusable::Boot(error)))?;
    Ok((index, uki_name))
}

/// Writes the boot entry. Returns a line for the log. A failure does not stop the install, because the
/// fallback path boots, too.
fn boot_entry(job: &Job<'_>, env: &mut dyn Env, plan: &Plan) -> String {
    let option = bootentry::load_option(&plan.esp, plan.block_bytes, job.arch);
    match env.variables().map(|variables| bootentry::apply(variables, &option)) {
        None => "cannot write EFI variables; the firmware will boot from the fallback path".into(),
        Some(Ok(bootentry::Outcome::Written)) => "the disk is now first in the boot order".into(),
        Some(Ok(bootentry::Outcome::AlreadyThere)) => "the disk was already first in the boot order".into(),
        Some(Err(error)) => {
            format!("cannot write the boot entry ({error}); the firmware will boot from the fallback path")
        }
    }
}

fn marker_of(job: &Job<'_>, state: MarkerState, slots: [Option<Slot>; 2]) -> Marker {
    let order = job.order.get();
    Marker {
        sequence: 0,
        cluster: job.trust.cluster,
        node: order.node.clone(),
        key: order.key,
        order: order.number,
        state,
        slots,
        trial: None,
        reinstall_pending: false,
        newer: false,
    }
}

/// Runs steps and reports their progress.
struct Steps<'a> {
    report: &'a mut dyn FnMut(Event),
}

/// The result of a step, and how many bytes it wrote or read.
type StepResult<T> = (T, Option<u64>);

fn without_bytes<T>(value: T) -> StepResult<T> {
    (value, None)
}

fn with_bytes(bytes: u64) -> StepResult<()> {
    ((), Some(bytes))
}

impl Steps<'_> {
    fn run<T>(
        &mut self,
        step: Step,
        env: &mut dyn Env,
        work: impl FnOnce(&mut dyn Env, &mut dyn FnMut(u64, u64)) -> Result<StepResult<T>, Cause>,
    ) -> Result<T, Failed> {
        let report = &mut *self.report;
        let mut progress = |done, total| {
            report(Event::Progress(Progress { step: step.word().into(), done, total }));
        };
        let started_ms = env.uptime_ms();
        progress(0, 0);
        let (made, bytes) = work(env, &mut progress).map_err(|cause| Failed { step, cause })?;
        let ms = env.uptime_ms().saturating_sub(started_ms);
        report(Event::Done(Stage { step: step.word().into(), started_ms, ms, bytes }));
        Ok(made)
    }
}
