//! `muster plan`: what an install would do, the machine's disks with what is on them, and their plan IDs.

use super::describe::{Sources, not_adopted};
use crate::api::install::{DiskPart, PlanPart};
use crate::config::checked::{MachineConfig, Os};
use crate::context::Now;
use crate::machines::disks;
use crate::machines::install_rules::{self, NextStep};
use crate::machines::known::machine_row;
use crate::machines::orders::{InstallCase, InstallTarget};
use crate::store::rows::{MachineRow, OrderState};
use crate::store::{Read, StoreError};
use muster_protocol::data_disk::{DataDisk, declared_as};
use muster_protocol::hello::{Wait, wait};
use muster_protocol::order::Wipe;

pub fn plan(sources: &Sources<'_>, now: Now) -> Result<Vec<PlanPart>, StoreError> {
    let view = sources.cx.store.view()?;
    let mut parts = Vec::new();
    for machine in &sources.cx.config.machines {
        let row = machine_row(&view, &machine.name)?;
        let (next, needs_order) = next_step(sources, now, &view, machine, &row)?;
        parts.push(PlanPart {
            name: machine.name.to_string(),
            role: machine.role.to_string(),
            class: machine.class.to_string(),
            next,
            needs_order,
            disks: disk_parts(machine, &sources.cx.config.data_disks(), &row),
        });
    }
    Ok(parts)
}

/// Returns the step in words, and whether the first install needs the operator's order.
fn next_step(
    sources: &Sources<'_>,
    now: Now,
    view: &impl Read,
    machine: &MachineConfig,
    row: &MachineRow,
) -> Result<(String, bool), StoreError> {
    let said = |text: String| Ok((text, false));
    if machine.os == Os::Keep && row.admitted.is_some() {
        return said("keeps its own system".into());
    }
    if machine.os == Os::Keep && row.pending.is_empty() {
        return said(not_adopted(&machine.name).one_line());
    }
    let (Some(key), Some(inventory)) = (row.key(), row.inventory.as_ref()) else {
        return said(match row.pending.last() {
            Some(pending) => format!("waits for approval of key {}", pending.key.fingerprint()),
            None => "not seen yet".into(),
        });
    };
    if let Some(why) = sources.alarms.frozen(view, now)? {
        return said(format!("nothing: {why}"));
    }
    let target = InstallTarget { machine, key, inventory, marker: row.marker.as_ref() };
    let case = InstallCase::read(sources.cx, view, now, sources.cluster, target)?;
    let situation = case.situation();
    let step = install_rules::next(&situation);
    let has_begun = row.installed || situation.order.is_some_and(|order| order.state != OrderState::Open);
    let is_about_disk = |code| [wait::NO_DISK, wait::DISK_NOT_EMPTY, wait::INSTALL_BY_HAND].contains(code);
    let needs_order = !has_begun && matches!(&step, NextStep::Wait(Wait { code, .. }) if is_about_disk(code));
    let text = match step {
        NextStep::Boot => "boots from its disk".into(),
        NextStep::Give(number) => format!("installs by order {number}"),
        NextStep::Issue { disk, wipe } => {
            let disk = disk.label();
            match wipe {
                Wipe::OnlyEmpty => format!("is ordered to install on the empty disk {disk}"),
                Wipe::Plan(plan) => format!("is ordered to install on {disk} by plan {plan}"),
            }
        }
        NextStep::Reinstall { disk, .. } => {
            format!("is installed anew on {}", disk.label())
        }
        NextStep::Wait(wait) => format!("waits: {}", wait.reason),
    };
    Ok((text, needs_order))
}

fn disk_parts(machine: &MachineConfig, data: &[DataDisk], row: &MachineRow) -> Vec<DiskPart> {
    let Some(inventory) = &row.inventory else { return Vec::new() };
    let chosen = disks::choose(&machine.disk, data, &inventory.disks).ok().map(|disk| disk.id.clone());
    let part = |disk: &muster_protocol::inventory::Disk| DiskPart {
        name: disk.name.clone(),
        model: disk.model.clone(),
        serial: disk.id.serial.clone(),
        wwn: disk.id.wwn.clone(),
        path: disk.id.path.clone(),
        size_bytes: disk.id.size_bytes,
        removable: disk.removable,
        empty: disk.contents.as_ref().map(|contents| contents.empty),
        found: disk.contents.as_ref().map(|contents| contents.found.clone()).unwrap_or_default(),
        plan_id: disks::plan_of(disk)
            .filter(|_| declared_as(data, &disk.id).is_none())
            .map(|plan| plan.to_string()),
        data_disk: declared_as(data, &disk.id).map(|data| data.mount.clone()),
        chosen: chosen.as_ref() == Some(&disk.id),
    };
    inventory.disks.iter().map(part).collect()
}
