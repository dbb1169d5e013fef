//! What `muster apply` refuses and explains when `data_disks` changes.

use super::known::{ignores_data_disks, machine_row};
use super::orders::installed_disk;
use crate::cluster::phases::Work;
use crate::cluster::record::Record;
use crate::config::checked::Config;
use crate::store::{Read, StoreError};
use muster_protocol::data_disk::{DataDisk, declared_as};
use muster_protocol::ids::NodeName;

/// Why the data disks of a new configuration cannot be applied.
pub fn refusals(
    view: &impl Read,
    record: &Record,
    old: &Config,
    new: &Config,
) -> Result<Vec<String>, StoreError> {
    let (before, mut added, mut found) = (old.data_disks(), new.data_disks(), Vec::new());
    added.retain(|data| !before.contains(data));
    for machine in &new.machines {
        let (name, row) = (&machine.name, machine_row(view, &machine.name)?);
        let Some(marker) = row.marker.filter(|marker| marker.installed && row.installed) else { continue };
        let system = installed_disk(view, name, &row)?.and_then(Result::ok);
        if let Some(data) = system.and_then(|system| declared_as(&added, &system)) {
            found.push(format!(
                "{} is the system disk of `{name}`, so it cannot be a data disk\nhint: muster plan {name} shows its disks",
                data.disk
            ));
        }
        let had_some = old.machine(name).is_some_and(|was| !was.data_disks.is_empty());
        let change = record.change_of(name);
        if had_some || machine.data_disks.is_empty() || change.is_some_and(|it| it.waits_for_install()) {
            continue;
        }
        // Either end of the update may be an older agent, which could not read the node's manifest any more.
        if change.is_some_and(|change| matches!(change.work, Work::System { .. }))
            || record.rollout.queue.iter().any(|next| next.node == *name)
        {
            found.push(format!(
                "`{name}` cannot get its first data disk during an OS update\nhint: wait until muster status shows that it has ended"
            ));
        } else if ignores_data_disks(view, machine, &marker.uki)? {
            found.push(format!(
                "the agent of `{name}` is too old to mount data disks\nhint: update it first with muster image build and muster apply --system; then muster apply again"
            ));
        }
    }
    Ok(found)
}

/// What happens to each data disk that is added, moved or removed.
pub fn warnings(old: &Config, new: &Config) -> Vec<String> {
    let (mut found, remaining) = (Vec::new(), new.data_disks());
    let of = |config: &Config, name: &NodeName| {
        config.machine(name).map(|it| it.data_disks.clone()).unwrap_or_default()
    };
    for machine in &old.machines {
        let (name, now) = (&machine.name, of(new, &machine.name));
        for DataDisk { disk, mount } in machine.data_disks.iter().filter(|data| !now.contains(data)) {
            let is_protected = remaining.iter().any(|data| data.disk.resembles(disk.number()));
            let wipe = if is_protected { "" } else { ", but muster node install --wipe can now erase it" };
            found.push(format!(
                "{disk} stays mounted at {mount} until {name} restarts. Without a disk, {mount} is unwritable. The disk keeps its data{wipe} (hint: muster node reboot {name})"
            ));
        }
    }
    for machine in &new.machines {
        let (name, before) = (&machine.name, of(old, &machine.name));
        for DataDisk { disk, mount } in machine.data_disks.iter().filter(|data| !before.contains(data)) {
            found.push(format!(
                "{name} formats {disk} if it is blank, and never otherwise. If its system disk has files in {mount}, they become read-only, and the disk is not mounted until you move them (hint: in that case, run muster node drain {name} first)"
            ));
        }
    }
    found
}
