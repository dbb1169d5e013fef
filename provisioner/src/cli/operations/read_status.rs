//! Reads the cluster's status from the provisioner, or from the agents if the provisioner does not answer.

use super::unapplied;
use crate::api::routes;
use crate::api::status::{ClusterStatus, MachinePart};
use crate::cli::clients::credential::Credential;
use crate::cli::clients::lan;
use crate::cli::clients::provisioner::{self, Client};
use crate::cli::options::Common;
use crate::cli::terminal::exit::{Code, Failure, Unreachable};
use crate::cli::terminal::print;
use crate::status::cluster_conditions::derive_cluster_conditions;
use crate::status::machine_conditions::add_missing_conditions;
use anyhow::Context;
use muster_protocol::condition::ConditionCode;
use muster_protocol::ids::NodeName;
use std::time::Duration;

/// How long to wait for the provisioner if the agents can be asked instead.
const PROVISIONER_TIMEOUT: Duration = Duration::from_secs(3);

/// How long to wait for answers.
pub(crate) struct Timeouts {
    /// If the provisioner has not answered by then, the LAN is asked.
    pub(crate) provisioner: Duration,
    /// The pauses after which agents without an answer are asked again. After the last one, nobody is asked.
    pub(crate) lan: &'static [Duration],
}

/// Asks for the whole status again and again, over one connection.
#[derive(Default)]
pub(crate) struct Watcher {
    client: Option<Client>,
}

impl Watcher {
    /// Asks the provisioner, or the agents on the LAN if it does not answer.
    pub(crate) fn look(&mut self, common: &Common) -> Result<ClusterStatus, Failure> {
        let timeouts = default_timeouts(common)?;
        or_from_lan(common, Some(from_provisioner(common, &mut self.client, &timeouts)), true, &timeouts)
    }

    /// As [`Self::look`], and with the edits of this host's `cluster.toml`.
    pub(crate) fn read_for_display(&mut self, common: &Common) -> Result<ClusterStatus, Failure> {
        let mut status = self.look(common)?;
        add_unapplied_edits(common, &mut status, self.client.as_mut());
        Ok(status)
    }
}

/// The provisioner cannot add this condition, because the file is on the operator's host.
pub(crate) fn add_unapplied_edits(common: &Common, status: &mut ClusterStatus, client: Option<&mut Client>) {
    status.unapplied = unapplied::of_file(common, &status.cluster.name, client);
    let condition = status.unapplied.as_ref().map(|it| ConditionCode::UnappliedEdits.because(&it.warning));
    status.cluster.conditions.extend(condition);
}

/// Until the first nodes are known, only the provisioner can answer. It may be busy with their images.
pub(crate) fn default_timeouts(common: &Common) -> Result<Timeouts, Failure> {
    let others = Credential::load(common)?.roster().is_some_and(|roster| !roster.nodes.is_empty());
    Ok(Timeouts {
        provisioner: if others { PROVISIONER_TIMEOUT } else { provisioner::REQUEST_TIMEOUT },
        lan: lan::ROUNDS,
    })
}

/// Asks the provisioner, or the agents on the LAN if it does not answer.
pub(crate) fn read_brief_status(common: &Common, timeouts: &Timeouts) -> Result<ClusterStatus, Failure> {
    or_from_lan(common, Some(from_provisioner(common, &mut None, timeouts)), false, timeouts)
}

/// One node's own status, after the provisioner has failed to answer.
pub(crate) fn machine_on_lan(
    common: &Common,
    name: &NodeName,
    failure: Failure,
) -> Result<MachinePart, Failure> {
    let status = or_from_lan(common, Some(Err(failure)), true, &default_timeouts(common)?)?;
    status.machines.into_iter().find(|machine| machine.name == name.as_str()).ok_or_else(|| {
        Code::NotFound.because(format!(
            "the provisioner does not answer, and this host knows no admitted node `{name}`\nhint: muster status --lan lists the nodes"
        ))
    })
}

/// `kept` is the client of the last time, so that `--watch` needs only one TLS connection.
pub(crate) fn from_provisioner(
    common: &Common,
    kept: &mut Option<Client>,
    timeouts: &Timeouts,
) -> Result<ClusterStatus, Failure> {
    let ask = |mut client: Client| -> Result<_, Failure> {
        Ok((client.call_within(&routes::STATUS, &(), timeouts.provisioner)?, client))
    };
    // The old connection is broken if the provisioner has restarted.
    let (status, client) = match kept.take().filter(Client::is_current).map(ask) {
        Some(Ok(answered)) => answered,
        Some(Err(silent @ Failure { code: Code::TimedOut, .. })) => return Err(silent),
        Some(Err(_)) | None => ask(Client::new(common)?)?,
    };
    *kept = Some(client);
    Ok(status)
}

/// The provisioner's answer, or else that of the agents. With `full`, each agent is asked for its whole status. The
/// result is kept for the case that nobody answers.
pub(crate) fn or_from_lan(
    common: &Common,
    provisioner: Option<Result<ClusterStatus, Failure>>,
    full: bool,
    timeouts: &Timeouts,
) -> Result<ClusterStatus, Failure> {
    let credential = Credential::load(common)?;
    let is_unreachable = matches!(&provisioner, Some(Err(failure)) if failure.is_transient());
    let roster = match provisioner {
        Some(Ok(mut status)) => {
            // A provisioner up to release 0.2.0 sends no conditions.
            status.machines.iter_mut().for_each(add_missing_conditions);
            if status.cluster.conditions.is_empty() {
                status.cluster.conditions = derive_cluster_conditions(&status);
            }
            credential.remember_status(&status);
            return Ok(status);
        }
        Some(Err(failure)) if !matches!(failure.code, Code::Failed | Code::TimedOut) => return Err(failure),
        Some(Err(failure)) => {
            // Without a roster, answers from the LAN cannot be checked.
            let Some(roster) = credential.roster().filter(|roster| !roster.nodes.is_empty()) else {
                return Err(failure);
            };
            // Commands such as `muster cluster start` must also work with a broken provisioner.
            if !failure.is_transient() {
                print::note(&format!(
                    "warning: the provisioner cannot report the status: {:#}",
                    failure.into_error()
                ));
            }
            roster
        }
        None => credential.known_roster()?,
    };
    let mut status = lan::status(&credential, &roster, full, timeouts.lan)
        .context(Unreachable("cannot query the agents on the LAN".into()))?;
    if let Some(last) = credential.last_status() {
        status.complete(last);
    }
    status.cluster.conditions = derive_cluster_conditions(&status);
    if is_unreachable {
        let message =
            format!("the provisioner at {} does not answer", provisioner::choose_server(common, &credential));
        let hint = "if it has a new address, add --server ADDRESS once";
        status.cluster.conditions.add(ConditionCode::ProvisionerUnreachable.because(message).with_hint(hint));
    }
    if !status.is_silent() {
        credential.remember_status(&status);
    }
    Ok(status)
}
