//! Adds several machines with one edit of `cluster.toml`, from a table that the operator accepts.

/// Shows the table until the operator accepts it.
pub(crate) mod review;
/// Formats the table.
pub(crate) mod text;

use super::declare::plan_only;
use super::first_install::wait_for_disks;
use crate::api::admission::{Approve, OpenWindow};
use crate::api::apply::Apply;
use crate::api::install::Install;
use crate::api::routes;
use crate::cli::clients::provisioner::Client;
use crate::cli::clock::now_unix_ms;
use crate::cli::terminal::ask::question;
use crate::cli::terminal::exit::Failure;
use crate::cli::terminal::print;
use crate::config::edit::Draft;
use crate::machines::disks::plan_of;
use crate::machines::proposal::plan::{PlannedRow, TablePlan};
use crate::machines::proposal::table::{MachineTable, Purpose, Source};
use muster_protocol::keys::Fingerprint;
use std::path::Path;

pub(crate) const DISCOVERY_WINDOW: OpenWindow = OpenWindow { minutes: 30 };
/// One answer about the table needs less time than this.
const EXTEND_BELOW_MS: u64 = 15 * 60_000;
/// The settings that a table can change besides adding machines.
const TABLE_SETTINGS: [&str; 5] =
    ["cluster.topology", "k3s.registration", "k3s.move_vip", "k3s.fast_failover", "image.nvidia"];

/// A table that the provisioner has checked, and of which the operator has confirmed each disk with data.
pub(crate) struct AcceptedTable {
    pub(crate) plan: TablePlan,
    draft: Draft,
    request: Apply,
}

impl AcceptedTable {
    /// Bases the edit on the file as it is now, after a replacement has changed it.
    pub(crate) fn redraft(&mut self, file: &Path, client: &mut Client) -> Result<(), Failure> {
        (self.draft, self.request) = draft_table(file, client, &self.plan)?;
        Ok(())
    }

    /// Declares all rows, then admits and installs the machines that netboot. The caller adopts the others.
    pub(crate) fn apply(self, client: &mut Client) -> Result<TablePlan, Failure> {
        let Self { plan, draft, request } = self;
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
    if machine.needs_order && machine.disks.iter().any(|disk| disk.plan_id == Some(confirmed.to_string())) {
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
            table.rows.retain(|row| row.hardware.macs != found.macs);
            table.add_row(found.into());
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

/// Keeps an open discovery window from closing while the operator answers.
pub(crate) fn extend_window(client: &mut Client) -> Result<(), Failure> {
    let until = client.get(routes::STATUS)?.discovery.until_unix_ms;
    if until.is_some_and(|until| until < now_unix_ms() + EXTEND_BELOW_MS) {
        client.call(routes::OPEN_DISCOVERY, &DISCOVERY_WINDOW)?;
    }
    Ok(())
}
