//! Adds several machines with one edit of `cluster.toml`, from a table that the operator accepts.

/// Shows the table until the operator accepts it.
pub(crate) mod review;
/// Formats the table.
pub(crate) mod text;
mod warnings;

use super::declare::plan_only;
use super::discovery_window::is_same_machine;
use super::first_install::{needs_order_for, wait_for_disks};
use crate::api::admission::Approve;
use crate::api::apply::Apply;
use crate::api::install::Install;
use crate::api::routes;
use crate::cli::clients::provisioner::Client;
use crate::cli::terminal::ask::question;
use crate::cli::terminal::exit::Failure;
use crate::cli::terminal::print;
use crate::config::edit::Draft;
use crate::machines::disks::plan_of;
use crate::machines::proposal::plan::{PlannedRow, TablePlan};
use crate::machines::proposal::table::{MachineTable, Purpose, Source};
use muster_protocol::keys::Fingerprint;
use std::path::Path;

/// The settings that a table can change besides adding machines.
const TABLE_SETTINGS: [&str; 6] = [
    "cluster.topology",
    "k3s.registration",
    "k3s.move_vip",
    "k3s.fast_failover",
    "image.nvidia",
    "image.spark",
];

/// A table that the provisioner has checked, and of which the operator has confirmed each disk with data.
pub(crate) struct AcceptedTable {
    pub(crate) plan: TablePlan,
}

impl AcceptedTable {
    /// Declares all rows, then admits and installs the machines that netboot. The caller adopts the others.
    pub(crate) fn apply(self, file: &Path, client: &mut Client) -> Result<TablePlan, Failure> {
        let Self { plan } = self;
        // A build or a replacement may have come between the table and this step.
        let (draft, request) = draft_table(file, client, &plan)?;
        draft.save()?;
        client.call(routes::APPLY, &request)?;
        for row in &plan.rows {
            let Source::Netboot(key) = row.hardware.source else { continue };
            match row.purpose {
                Purpose::Server | Purpose::Worker => {
                    client.call(routes::APPROVE.at(&row.name), &Approve { key, replace: false })?;
                }
                Purpose::Skip => dismiss_machine(client, &key)?,
                // An adopted machine gets another key in its own OS, and a reinstall admits its key itself.
                Purpose::Adopt | Purpose::Replace(_) => {}
            }
        }
        plan.rows.iter().try_for_each(|row| order_install(client, row))?;
        let added: Vec<String> =
            plan.rows.iter().filter_map(|row| Some(row.entry()?.name.to_string())).collect();
        if !added.is_empty() {
            print::note(&format!("Added to cluster.toml: {}.", added.join(", ")));
        }
        Ok(plan)
    }
}

/// The new file and the request that applies it. It refuses a file with other changes that are not applied.
fn draft_table(file: &Path, client: &mut Client, plan: &TablePlan) -> Result<(Draft, Apply), Failure> {
    let draft = Draft::new(file, |text| plan.edit_file(text))?;
    let request = plan_only(client, draft.config.text.clone(), |edit| match &edit.machine {
        Some(name) => edit.key == "machine" && plan.rows.iter().any(|row| row.name == *name),
        None => TABLE_SETTINGS.contains(&edit.key.as_str()),
    })?;
    Ok((draft, request))
}

/// Orders an install that does not start by itself, so that an interruption does not lose the operator's answer.
/// If the machine is late or its disk has changed, it keeps waiting for an order, as any declared machine does.
fn order_install(client: &mut Client, row: &PlannedRow) -> Result<(), Failure> {
    let system = row.disk_to_install().filter(|it| !it.is_empty() || !it.disk.id.has_number());
    let Some(confirmed) = system.and_then(|it| plan_of(&it.disk)) else { return Ok(()) };
    let Some(machine) = wait_for_disks(client, &row.name)? else { return Ok(()) };
    if needs_order_for(&machine, confirmed) {
        client.call(routes::INSTALL.at(&row.name), &Install { plan: Some(confirmed) })?;
    }
    Ok(())
}

/// Adds a row for each listed machine that is the operator's, and dismisses the others. An admitted machine gets a token
/// of the cluster, and a dismissed one needs another boot, so Enter does neither.
pub(crate) fn add_own_machines(
    client: &mut Client,
    table: &mut MachineTable,
    listed: &[Fingerprint],
) -> Result<(), Failure> {
    let mut new = client.get(routes::DISCOVERED)?;
    new.retain(|found| {
        listed.contains(&found.key)
            && table.rows.iter().all(|row| row.hardware.source != Source::Netboot(found.key))
    });
    let owns_all = new.is_empty()
        || question("Are these all yours, with the fingerprints on their screens?", "")
            .explicit_yes_or_no()?;
    for found in &new {
        if owns_all
            || question(&format!("Does one of your machines show {}?", found.key), "").explicit_yes_or_no()?
        {
            // A machine that has restarted since it got its row has a new key.
            match table.rows.iter_mut().find(|row| is_same_machine(&row.hardware.macs, found)) {
                Some(row) => row.update(found),
                None => table.add_discovered(found),
            }
        } else {
            dismiss_machine(client, &found.key)?;
        }
    }
    Ok(())
}

fn dismiss_machine(client: &mut Client, key: &Fingerprint) -> Result<(), Failure> {
    if client.get(routes::DISCOVERED)?.iter().any(|found| found.key == *key) {
        client.call(routes::DISMISS.at(key), &())?;
    }
    print::note(&format!("Skipped {key}. It reboots into its own OS, unchanged."));
    Ok(())
}
