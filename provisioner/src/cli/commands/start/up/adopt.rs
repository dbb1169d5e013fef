//! Asks for the SSH logins of the machines that keep their OS, and adopts them.

use super::{Up, heading};
use crate::api::routes;
use crate::cli::clients::provisioner::Client;
use crate::cli::clients::ssh::Remote;
use crate::cli::operations::adoption::{begin_adoption, probe_hardware};
use crate::cli::operations::readopt::silent_adopted_nodes;
use crate::cli::terminal::ask::{has_terminal, question};
use crate::cli::terminal::exit::{Code, Failure};
use crate::cli::terminal::print;
use crate::machines::proposal::plan::TablePlan;
use crate::machines::proposal::table::{MachineTable, Purpose, Source};
use muster_protocol::ids::{Mac, NodeName};

impl Up<'_> {
    /// Adds a row for each new machine, and returns the connections to them.
    pub(super) fn ask_for_logins(
        &self,
        client: &mut Client,
        table: &mut MachineTable,
    ) -> Result<Vec<Remote>, Failure> {
        heading("Finding machines that keep their OS, such as a DGX Spark or a GPU host");
        for node in silent_adopted_nodes(&client.get(routes::STATUS)?) {
            print::note(&format!(
                "{node} does not report. If it has a fresh OS, enter its login to adopt it again."
            ));
        }
        let mut connections = Vec::new();
        while let Some(login) = ask_login("a machine")? {
            match self.inspect_host(client, table, &login) {
                Ok(connection) => connections.extend(connection),
                Err(failure) => failure.say(),
            }
        }
        Ok(connections)
    }

    /// A declared machine needs no row, so it is adopted at once, after the agent's own question.
    fn inspect_host(
        &self,
        client: &mut Client,
        table: &mut MachineTable,
        login: &str,
    ) -> Result<Option<Remote>, Failure> {
        let ssh = Remote::new(login, None)?;
        let hardware = probe_hardware(&table.config, client, &ssh)?;
        let is_same = |macs: &[Mac]| macs.iter().any(|mac| hardware.macs.contains(mac));
        if let Some(declared) = table.config.machines.iter().find(|machine| is_same(&machine.macs)) {
            heading(&format!("Adopting {}", declared.name));
            return begin_adoption(&self.common, client, ssh, &declared.name, false).map(|()| None);
        }
        if table.rows.iter().any(|row| is_same(&row.hardware.macs)) {
            return Err(Code::Usage.because(format!("{login} is listed already")));
        }
        let model = if hardware.model.is_empty() { "unknown model" } else { &hardware.model };
        print::note(&print::clean(&format!("  {model} ({})", hardware.class)));
        table.add_row(hardware);
        Ok(Some(ssh))
    }

    /// The operator has agreed with the table. [`Self::adopt_declared`] asks again for a machine that fails here.
    pub(super) fn adopt_rows(&self, client: &mut Client, plan: &TablePlan, connections: Vec<Remote>) {
        for ssh in connections {
            let source = Source::Ssh(ssh.target().into());
            let row = plan.rows.iter().find(|row| row.hardware.source == source);
            let Some(row) = row.filter(|row| row.purpose == Purpose::Adopt) else { continue };
            heading(&format!("Adopting {}", row.name));
            if let Err(failure) = begin_adoption(&self.common, client, ssh, &row.name, true) {
                failure.say();
            }
        }
    }

    /// Offers the declared machines that are not adopted yet. Returns those that the operator leaves for later.
    pub(super) fn adopt_declared(&self, client: &mut Client) -> Result<Vec<String>, Failure> {
        let machines = client.get(routes::STATUS)?.machines.into_iter();
        let mut postponed = Vec::new();
        for machine in machines.filter(|it| it.keeps_system && !it.is_admitted && !it.is_removed()) {
            if !(has_terminal() && self.offer_adoption(client, &machine.name.parse()?)?) {
                postponed.push(machine.name);
            }
        }
        Ok(postponed)
    }

    fn offer_adoption(&self, client: &mut Client, name: &NodeName) -> Result<bool, Failure> {
        heading(&format!("Adopting {name}"));
        while let Some(login) = ask_login(name.as_str())? {
            match begin_adoption(&self.common, client, Remote::new(&login, None)?, name, false) {
                Ok(()) => return self.add_missing_artifacts().map(|()| true),
                Err(failure) => failure.say(),
            }
        }
        Ok(false)
    }
}

fn ask_login(machine: &str) -> Result<Option<String>, Failure> {
    question(&format!("SSH login (USER@HOST) of {machine}"), "").value("none", |typed| {
        Ok((!matches!(&*typed.to_lowercase(), "none" | "no" | "n")).then(|| typed.to_owned()))
    })
}
