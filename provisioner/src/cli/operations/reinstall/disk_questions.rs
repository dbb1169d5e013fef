//! Asks which disk a node is reinstalled on, and whether to erase what is on it.

use crate::api::reinstall::{InspectedDisk, Reinstall, ReinstallPlan, TargetDisk};
use crate::cli::operations::erase_question::ask_to_erase;
use crate::cli::terminal::ask::{has_terminal, question};
use crate::cli::terminal::exit::{Code, Failure};
use crate::cli::terminal::print;
use crate::machines::target_disk::propose_disk;
use anyhow::Context;

/// Adds the next answer to the request. Returns false if no question is left.
pub(super) fn answer_next(plan: &ReinstallPlan, request: &mut Reinstall, yes: bool) -> Result<bool, Failure> {
    let name = &plan.name;
    let key = request.key.map(|key| format!(" --key {key}")).unwrap_or_default();
    let command = format!("muster node reinstall {name}{key}");
    let can_ask = !yes && has_terminal();
    // Scripts for earlier releases start the reinstall first, and choose the disk with `muster node install --wipe`.
    let may_stay_open = request.disk.is_none() && plan.hardware.macs.is_none();
    match &plan.disk {
        TargetDisk::Unknown
        | TargetDisk::Installed { .. }
        | TargetDisk::Chosen { is_confirmed: true, .. } => {
            return Ok(false);
        }
        TargetDisk::Chosen { disk: InspectedDisk { data: None, plan, .. }, .. } => request.wipe = Some(*plan),
        TargetDisk::Chosen { disk: disk @ InspectedDisk { data: Some(data), .. }, .. } => {
            let hint = format!("{command} --wipe {} erases it", disk.plan);
            if yes && may_stay_open {
                return Ok(false);
            }
            if !can_ask {
                return Err(refuse(&format!("the disk {}", describe_with_data(disk)), &hint));
            }
            if !ask_to_erase(name, &disk.name, &disk.description, data, &hint)? {
                return Err(refuse("the disk is kept", "--disk chooses another one"));
            }
            request.wipe = Some(disk.plan);
        }
        TargetDisk::Undecided { candidates, .. } if may_stay_open && (yes || candidates.is_empty()) => {
            return Ok(false);
        }
        TargetDisk::Undecided { why, candidates } if candidates.is_empty() => {
            return Err(refuse(why, "connect a disk, restart the machine, and run muster discovery list"));
        }
        TargetDisk::Undecided { why, candidates } => {
            print::note(&print::clean(&format!("{name}: {why}")));
            candidates
                .iter()
                .for_each(|disk| print::note(&print::clean(&format!("  {}", describe_with_data(disk)))));
            let proposed = propose_disk(candidates).map(|disk| disk.name.as_str());
            let hint = format!("{command} --disk {}", proposed.unwrap_or("DISK"));
            if !can_ask {
                return Err(refuse("no disk is chosen", &hint));
            }
            let text = format!("Disk to install {name} on");
            request.disk = Some(question(&text, &hint).value(proposed.unwrap_or_default(), |typed| {
                let found = candidates.iter().find(|disk| disk.name == typed.trim_start_matches("/dev/"));
                Ok(found.context("type a name from the list above")?.name.clone())
            })?);
        }
    }
    Ok(true)
}

fn describe_with_data(disk: &InspectedDisk) -> String {
    match &disk.data {
        Some(data) => format!("{} has data: {}", disk.description, data.join(", ")),
        None => format!("{} is empty", disk.description),
    }
}

/// Both texts may quote what the machine says about its disks.
fn refuse(why: &str, hint: &str) -> Failure {
    Code::Usage.because(format!("{}; nothing was changed\nhint: {}", print::clean(why), print::clean(hint)))
}
