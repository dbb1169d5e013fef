//! Erases a removed node: its disk, its boot entries, and last its key, with which it reports and continues.

use super::machine::Machine;
use super::{end, key};
use crate::detect::disks;
use crate::disk::blockdev::BlockDevice;
use crate::disk::busy;
use crate::disk::plan::Sizes;
use crate::efi::bootentry;
use crate::efi::efivars::{Efivars, GLOBAL};
use crate::install::choose::Candidate;
use crate::install::erase::EraseJob;
use crate::talk::{Provisioner, TalkError};
use anyhow::{Context, ensure};
use muster_protocol::removal::{EraseOrder, EraseProgress, EraseReport};
use muster_protocol::signed::Verified;
use muster_protocol::status::State;
use std::path::Path;
use std::time::{Duration, Instant};

const REPORT_INTERVAL: Duration = Duration::from_secs(10);
/// How long the last report is repeated. No later boot can send it, because the key is gone.
const LAST_REPORT_TIMEOUT: Duration = Duration::from_secs(600);

/// After success, the machine must power off.
pub(super) fn erase_machine(
    machine: &mut Machine,
    order: &Verified<EraseOrder>,
    provisioner: &mut Provisioner,
) -> anyhow::Result<()> {
    let background = machine.background.take().context("the network was not started")?;
    let mut report = |progress| {
        let report = EraseReport { install: order.get().install, progress };
        let reply = background.run(provisioner.report_erase(&report))?;
        ensure!(reply.is_accepted, "the provisioner no longer orders this erase");
        Ok(())
    };
    let outcome = run_steps(machine, order, &mut report);
    // After a lost connection the order stands, and the next hello continues it.
    if let Err(error) = &outcome
        && !error.is::<TalkError>()
        && let Err(unsent) = report(EraseProgress::Failed { reason: format!("{error:#}") })
    {
        tracing::warn!("cannot report the failed erase: {unsent:#}");
    }
    machine.forget_contents();
    machine.background = Some(background);
    outcome
}

fn run_steps(
    machine: &mut Machine,
    order: &Verified<EraseOrder>,
    report: &mut dyn FnMut(EraseProgress) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let root = Path::new("/");
    if let Some(own_disk) = &mut machine.own_disk {
        own_disk.release()?;
    }
    let data_disks = machine.manifest.as_ref().map(|it| it.data_disks.clone()).unwrap_or_default();
    let job = EraseJob {
        order,
        cluster: machine.trust()?.cluster,
        data_disks: &data_disks,
        sizes: Sizes::STANDARD,
    };
    let candidates =
        disks::read(root).into_iter().map(|disk| Candidate { in_use: busy::in_use(root, &disk.name), disk });
    let candidates: Vec<Candidate> = candidates.collect();
    let installed = machine.own_disk.as_ref().map(|own_disk| own_disk.name.as_str());
    let disk = &job.choose_disk(&candidates, installed)?.disk;
    let mut device = BlockDevice::exclusive(&root.join("dev").join(&disk.name), disk.logical_block_bytes)
        .with_context(|| format!("opening {disk}"))?;

    report(EraseProgress::Erasing { percent: 0 })?;
    tracing::info!(disk = disk.name, "step erase begins");
    machine.show(State::Waiting, Some(&format!("erasing {disk}")));
    let mut last_report = Instant::now();
    job.erase_disk(&mut device, &mut |percent| {
        if last_report.elapsed() >= REPORT_INTERVAL {
            machine.show(State::Waiting, Some(&format!("erasing {disk}: {percent}%")));
            if let Err(error) = report(EraseProgress::Erasing { percent }) {
                tracing::debug!("cannot send a report: {error:#}");
            }
            last_report = Instant::now();
        }
    })?;
    if let Some(mut variables) = Efivars::at(root, GLOBAL) {
        bootentry::remove_own_entries(&mut variables)
            .context("the disk is erased, but the firmware keeps Muster's boot entries")?;
    }
    report(EraseProgress::DiskErased)?;
    key::delete_from_firmware(root, order.get().key)
        .context("the disk is erased, but the firmware keeps the node key")?;

    machine.show(State::Waiting, Some("erased; powering off"));
    let began = Instant::now();
    while let Err(error) = report(EraseProgress::Done) {
        tracing::warn!("cannot report that the erase is done: {error:#}");
        if began.elapsed() >= LAST_REPORT_TIMEOUT {
            break;
        }
        end::pause(REPORT_INTERVAL);
    }
    Ok(())
}
