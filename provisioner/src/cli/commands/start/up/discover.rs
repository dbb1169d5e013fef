//! Opens a discovery window, lists the machines that netboot, and adds those that the operator picks.

use super::boot_problems::BootProblems;
use super::{Up, heading};
use crate::api::routes;
use crate::cli::clients::provisioner::Client;
use crate::cli::operations::add_machine::DISCOVERY_RISK;
use crate::cli::operations::declare;
use crate::cli::operations::discovery_window::{DISCOVERY_WINDOW, extend_window, offer_another_window};
use crate::cli::operations::machine_table::add_own_machines;
use crate::cli::operations::machine_table::review::review_table;
use crate::cli::operations::reinstall::replaceable_nodes;
use crate::cli::terminal::ask::{discard_input, has_terminal, poll_line, question};
use crate::cli::terminal::exit::{Code, Failure};
use crate::cli::terminal::hardware::describe_discovered;
use crate::cli::terminal::interrupt::explain_on_interrupt;
use crate::cli::terminal::print;
use crate::config::checked::{Dhcp, Topology};
use crate::config::edit::{self, Draft, Place};
use crate::doctor;
use crate::machines::proposal::table::MachineTable;
use muster_protocol::keys::Fingerprint;
use std::time::Instant;

const IN_SCRIPTS: &str =
    "cluster.toml lacks servers: declare them there, or use `muster discovery open` and `muster node add`";

impl Up<'_> {
    /// Ends when `cluster.toml` has its servers, and no machine waits to be added.
    pub(super) fn discover(&self, client: &mut Client) -> Result<(), Failure> {
        let status = client.get(routes::STATUS)?;
        let lacks_servers = self.config()?.missing_servers() > 0;
        let ask = question("Open a discovery window for 30 minutes?", IN_SCRIPTS);
        if !has_terminal() {
            return if lacks_servers { Err(ask.unanswered()) } else { Ok(()) };
        }
        heading("Finding machines");
        for node in replaceable_nodes(&status) {
            print::note(&format!(
                "{node} does not report. A PC that boots in a discovery window can replace it."
            ));
        }
        let mut uses_window = status.discovery.until_unix_ms.is_some();
        if !uses_window {
            print::note(DISCOVERY_RISK);
            uses_window = ask.yes_or_no(lacks_servers)?;
        }
        // Machines that were started from a USB stick wait without a window.
        if !uses_window && status.discovery.waiting == 0 && !self.settle_servers(client)? {
            return Err(too_few_servers());
        }
        if uses_window && self.config()?.provisioner.dhcp == Dhcp::Off {
            print::note("cluster.toml says dhcp = \"off\", so your DHCP server must name the boot file.");
        }
        let _interrupt = uses_window.then(|| explain_on_interrupt(
            "the discovery window stays open\nhint: `muster up` continues from here; `muster discovery close` closes it".into(),
        ));
        let is_complete = loop {
            let shown = self.add_machines(client, uses_window)?;
            if client.get(routes::DISCOVERED)?.iter().any(|found| !shown.contains(&found.key)) {
                continue;
            }
            if self.settle_servers(client)? {
                break true;
            }
            if !question("Wait for more machines?", IN_SCRIPTS).yes_or_no(true)? {
                break false;
            }
        };
        if client.get(routes::STATUS)?.discovery.until_unix_ms.is_some() {
            client.call(routes::CLOSE_DISCOVERY, &())?;
            print::note("\nThe discovery window is closed.");
        }
        if is_complete { self.add_missing_artifacts() } else { Err(too_few_servers()) }
    }

    /// Whether `cluster.toml` has enough servers. If it has one, the operator may settle for that.
    fn settle_servers(&self, client: &mut Client) -> Result<bool, Failure> {
        let config = self.config()?;
        let missing = config.missing_servers();
        if missing == 0 {
            return Ok(true);
        }
        if config.topology == Topology::Ha && config.servers().count() == 1 {
            print::note("\nWith one server, the cluster stops when that machine fails. Three survive that.");
            if question("Run the cluster with one server?", IN_SCRIPTS).yes_or_no(true)? {
                let single = Topology::Single.word().into();
                Draft::new(&self.file, |text| edit::set(text, Place::Table("cluster"), "topology", single))?
                    .save()?;
                declare::apply_only(client, self.config()?.text, |edit| edit.key.ends_with("topology"))?;
                return Ok(true);
            }
        }
        print::note(&format!("Servers that the cluster still needs: {missing}."));
        Ok(false)
    }

    /// Fills one table, and carries it out. Returns the keys of all machines that were listed.
    fn add_machines(&self, client: &mut Client, uses_window: bool) -> Result<Vec<Fingerprint>, Failure> {
        let config = self.config()?;
        let own_addresses = doctor::own_addresses(&config);
        let mut table = MachineTable::new(config, own_addresses);
        let mut shown = Vec::new();
        let mut connections = Vec::new();
        loop {
            if uses_window {
                client.call(routes::OPEN_DISCOVERY, &DISCOVERY_WINDOW)?;
            }
            if uses_window || !client.get(routes::DISCOVERED)?.is_empty() {
                let listed = list_until_enter(client, uses_window)?;
                add_own_machines(client, &mut table, &listed)?;
                shown.extend(listed);
            }
            extend_window(client)?;
            connections.extend(self.ask_for_logins(client, &mut table)?);
            if table.rows.is_empty() {
                return Ok(shown);
            }
            heading("Choosing names, roles, addresses and disks");
            table.dead_nodes = replaceable_nodes(&client.get(routes::STATUS)?);
            while let Some(accepted) = review_table(&self.common, &self.file, client, &mut table)? {
                let mut replacement = None;
                if let Some((node, key)) = accepted.plan.replacement() {
                    replacement = self.offer_reinstall(client, node, Some(key))?;
                    if replacement.is_none() {
                        continue;
                    }
                }
                let plan = accepted.apply(&self.file, client)?;
                self.add_ingress(client);
                self.adopt_rows(client, &plan, connections);
                replacement.iter().try_for_each(|started| self.wait_for_reinstall(client, started))?;
                return Ok(shown);
            }
        }
    }
}

fn too_few_servers() -> Failure {
    Code::Failed.because(
        "cluster.toml needs one or three servers, so no cluster is created yet
hint: run `muster up` again with more machines, or after deleting the entry of a second server
hint: a machine that keeps its OS becomes a server with `muster adopt NAME --role server --ssh USER@HOST`",
    )
}

/// Shows each machine when it appears or fails to boot. Returns their keys when the operator presses Enter.
fn list_until_enter(client: &mut Client, uses_window: bool) -> Result<Vec<Fingerprint>, Failure> {
    discard_input()?;
    print::note(
        "
Power on your machines, and let them boot from the network:
  1. In the firmware (often F2 or Del), turn Secure Boot off and PXE on.
     PXE may be called \"Network Stack\". On a Lenovo, turn \"Boot Order Lock\" off.
  2. In the boot menu (often F12, F11 or F10), choose UEFI PXE over IPv4.
Each gets one try. For another one, for example after a firmware change, type r.
Press Enter when all of them are listed.",
    );
    let mut shown = Vec::new();
    let mut problems = BootProblems::default();
    let began = Instant::now();
    loop {
        let typed = poll_line()?;
        let status = client.get(routes::STATUS)?;
        if uses_window && status.discovery.until_unix_ms.is_none() {
            if !offer_another_window(client)? {
                return Ok(shown);
            }
            problems.note_retry();
            print::note(
                "Let the machines boot from the network again.\nPress Enter when all of them are listed.",
            );
            continue;
        }
        for found in client.get(routes::DISCOVERED)? {
            if !shown.contains(&found.key) {
                print::notes(&describe_discovered(&found));
                shown.push(found.key);
            }
        }
        for message in problems.new_messages(&status, began.elapsed()) {
            print::note(&message);
        }
        match typed.as_deref() {
            None => {}
            Some("r") if uses_window => {
                client.call(routes::RETRY_DISCOVERY, &DISCOVERY_WINDOW)?;
                problems.note_retry();
                print::note(
                    "Reboot the missing machines, and choose the network in their boot menus.\n`muster node list --seen` shows who has asked.",
                );
            }
            Some(_) => return Ok(shown),
        }
    }
}
