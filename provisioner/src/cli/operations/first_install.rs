//! Asks for a declared machine's key, which disk it is installed on, and whether to erase that.
//!
//! An answer that no longer fits the machine is dropped. The callers poll, so they ask again.

use super::image_build::gpu_drivers::warn_of_missing_driver;
use crate::api::admission::Approve;
use crate::api::install::{Install, PlanPart};
use crate::api::reinstall::InspectedDisk;
use crate::api::routes;
use crate::cli::clients::provisioner::Client;
use crate::cli::clock::pause;
use crate::cli::operations::erase_question::ask_to_erase;
use crate::cli::terminal::ask::{confirm_fingerprint, question};
use crate::cli::terminal::consent::HAS_CHANGED;
use crate::cli::terminal::exit::Failure;
use crate::cli::terminal::{hardware, print};
use muster_protocol::ids::NodeName;
use muster_protocol::order::PlanId;
use std::time::{Duration, Instant};

/// How long a machine that was just added may take to ask under its name. It normally asks every five seconds.
const FIRST_HELLO_TIMEOUT: Duration = Duration::from_secs(30);

/// For a key that asks for a declared name. Returns false if the operator declines.
pub(crate) fn admit_key(
    client: &mut Client,
    name: &NodeName,
    key: &str,
    in_scripts: &str,
) -> Result<bool, Failure> {
    warn_of_missing_driver(client, name)?;
    if !confirm_fingerprint(name, key, in_scripts)? {
        return Ok(false);
    }
    let machine = client.machine(name)?;
    if !machine.is_admitted && machine.pending.iter().any(|pending| pending.key == key) {
        client.call(routes::APPROVE.at(name), &Approve { key: key.parse()?, replace: false })?;
    } else {
        print::note(HAS_CHANGED);
    }
    Ok(true)
}

/// For a declared machine that waits for its first install. Returns false if the operator declines.
pub(crate) fn order_install(client: &mut Client, machine: &PlanPart) -> Result<bool, Failure> {
    let name: NodeName = machine.name.parse()?;
    warn_of_missing_driver(client, &name)?;
    let usable = machine.disks.iter().filter_map(|disk| {
        let plan = disk.plan_id.as_ref()?.parse().ok()?;
        let data = (disk.empty != Some(true)).then(|| disk.found.clone());
        Some((
            disk.chosen,
            InspectedDisk { name: disk.name.clone(), description: hardware::describe_disk(disk), data, plan },
        ))
    });
    let usable: Vec<(bool, InspectedDisk)> = usable.collect();
    let disk = match usable.iter().find(|(is_chosen, _)| *is_chosen) {
        Some((_, disk)) => {
            let hint = format!("muster node install {name}, or install = \"auto\" in its entry");
            let text = format!("Install {name} on its empty disk {}?", disk.name);
            (disk.data.is_some() || question(&text, &hint).yes_or_no(true)?).then_some(disk)
        }
        None => {
            print::notes(&hardware::format_plan(machine));
            let hint = format!(
                "write `disk` into the entry of {name}, or run `muster node install {name} --wipe PLAN-ID`; `muster plan {name}` shows its disks"
            );
            question(&format!("Disk to install {name} on"), &hint).value("none", |typed| {
                let found = usable
                    .iter()
                    .map(|(_, disk)| disk)
                    .find(|disk| disk.name == typed.trim_start_matches("/dev/"));
                anyhow::ensure!(found.is_some() || typed == "none", "type a name from the list above");
                Ok(found)
            })?
        }
    };
    let Some(disk) = disk else { return Ok(false) };
    let hint = format!("muster node install {name} --wipe {} erases it", disk.plan);
    if let Some(data) = &disk.data
        && !ask_to_erase(&name, &disk.name, &disk.description, data, &hint)?
    {
        return Ok(false);
    }
    let current = client.get(routes::PLAN)?.into_iter().find(|it| it.name == machine.name);
    if current.is_some_and(|it| needs_order_for(&it, disk.plan)) {
        client.call(routes::INSTALL.at(&name), &Install { plan: Some(disk.plan) })?;
    } else {
        print::note(HAS_CHANGED);
    }
    Ok(true)
}

/// Whether the machine waits for an order, and has this disk with these contents.
pub(super) fn needs_order_for(machine: &PlanPart, plan: PlanId) -> bool {
    machine.needs_order && machine.disks.iter().any(|disk| disk.plan_id == Some(plan.to_string()))
}

/// Waits until a machine that was just added has reported its disks under its name. No install can be ordered before.
pub(super) fn wait_for_disks(client: &mut Client, name: &NodeName) -> Result<Option<PlanPart>, Failure> {
    let deadline = Instant::now() + FIRST_HELLO_TIMEOUT;
    loop {
        let mut machines = client.get(routes::PLAN)?.into_iter();
        match machines.find(|it| it.name == name.as_str() && !it.disks.is_empty()) {
            None if Instant::now() < deadline => pause(),
            found => return Ok(found),
        }
    }
}
