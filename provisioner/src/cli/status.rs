//! `muster status`: shows every machine. If the provisioner does not answer, the agents are asked.

/// Lays out the table and the lines around it.
mod report;

use super::client::{self, Client};
use super::credential::Credential;
use super::exit::{Code, Failure, Unreachable};
use super::{Common, Output, lan, now_unix_ms, print, unapplied};
use crate::api::routes;
use crate::api::status::{ClusterStatus, MachinePart};
use anyhow::Context;
use clap::Args;
use muster_protocol::ids::NodeName;
use std::io::IsTerminal;
use std::time::Duration;

/// How long to wait for the provisioner if the agents can be asked instead.
const SOON: Duration = Duration::from_secs(3);
const EVERY: Duration = Duration::from_secs(2);

#[derive(Debug, Args)]
pub(super) struct StatusArgs {
    #[arg(short, long, value_enum, default_value = "table")]
    output: Output,
    /// Keep refreshing until interrupted
    #[arg(short, long)]
    watch: bool,
    /// Query the nodes' agents instead of the provisioner
    #[arg(long)]
    lan: bool,
    /// Also show every reason, etcd members, OS images, GPUs, Wake-on-LAN, backups and stand-ins
    #[arg(short, long)]
    verbose: bool,
}

/// How long to wait for answers.
pub(super) struct Timeouts {
    /// If the provisioner has not answered by then, the LAN is asked.
    pub(super) provisioner: Duration,
    /// The pauses after which agents without an answer are asked again. After the last one, nobody is asked.
    pub(super) lan: &'static [Duration],
}

pub(super) fn run(common: &Common, args: &StatusArgs) -> Result<(), Failure> {
    let full = args.output == Output::Json;
    let mut client = None;
    let mut ask = |timeouts: Timeouts| -> Result<ClusterStatus, Failure> {
        let mut status = match (!args.lan).then(|| from_provisioner(common, &mut client, &timeouts)) {
            Some(Err(failure)) if failure.code == Code::Failed && !failure.is_transient() => {
                let what =
                    "the provisioner cannot report the status\nhint: muster status --lan queries the agents";
                return Err(failure.into_error().context(what).into());
            }
            provisioner => or_from_lan(common, provisioner, full, &timeouts)?,
        };
        status.unapplied = unapplied::of_file(common, &status.cluster.name, client.as_mut());
        Ok(status)
    };
    if !args.watch {
        let status = ask(timeouts(common)?)?;
        return match args.output {
            Output::Json => Ok(print::json(&status)?),
            Output::Table => Ok(print::out(&report::text(&status, now_unix_ms(), args.verbose))?),
        };
    }
    let runtime = super::runtime()?;
    let mut shown = String::new();
    loop {
        match ask(timeouts(common)?) {
            Ok(status) if full => print::out(&format!("{}\n", serde_json::to_string(&status)?))?,
            Ok(status) => {
                let text = report::text(&status, now_unix_ms(), args.verbose);
                if std::io::stdout().is_terminal() {
                    print::out(&format!("\x1b[H\x1b[2J{text}"))?;
                } else if text != shown {
                    print::out(&format!("{text}\n"))?;
                }
                shown = text;
            }
            // It may come back. The operator who watches decides how long to wait.
            Err(failure) if failure.is_transient() => {
                if !failure.say() {
                    return Ok(());
                }
            }
            Err(failure) => return Err(failure),
        }
        runtime.block_on(async { tokio::time::sleep(EVERY).await });
    }
}

/// Asks for the whole status again and again, over one connection.
#[derive(Default)]
pub(super) struct Watcher {
    client: Option<Client>,
}

impl Watcher {
    /// Asks the provisioner, or the agents on the LAN if it does not answer.
    pub(super) fn look(&mut self, common: &Common) -> Result<ClusterStatus, Failure> {
        let timeouts = timeouts(common)?;
        or_from_lan(common, Some(from_provisioner(common, &mut self.client, &timeouts)), true, &timeouts)
    }
}

/// Until the first nodes are known, only the provisioner can answer. It may be busy with their images.
fn timeouts(common: &Common) -> Result<Timeouts, Failure> {
    let others = Credential::load(common)?.roster().is_some_and(|roster| !roster.nodes.is_empty());
    Ok(Timeouts { provisioner: if others { SOON } else { client::LIMIT }, lan: lan::ROUNDS })
}

/// Asks the provisioner, or the agents on the LAN if it does not answer.
pub(super) fn get(common: &Common, timeouts: &Timeouts) -> Result<ClusterStatus, Failure> {
    or_from_lan(common, Some(from_provisioner(common, &mut None, timeouts)), false, timeouts)
}

/// One node's own status, after the provisioner has failed to answer.
pub(super) fn machine_on_lan(
    common: &Common,
    name: &NodeName,
    failure: Failure,
) -> Result<MachinePart, Failure> {
    let status = or_from_lan(common, Some(Err(failure)), true, &timeouts(common)?)?;
    status.machines.into_iter().find(|machine| machine.name == name.as_str()).ok_or_else(|| {
        Code::NotFound.because(format!(
            "the provisioner does not answer, and this host knows no admitted node `{name}`\nhint: muster status --lan lists the nodes"
        ))
    })
}

/// `kept` is the client of the last time, so that `--watch` needs only one TLS connection.
fn from_provisioner(
    common: &Common,
    kept: &mut Option<Client>,
    timeouts: &Timeouts,
) -> Result<ClusterStatus, Failure> {
    let ask = |mut client: Client| -> Result<_, Failure> {
        Ok((client.call_within(routes::STATUS, &(), timeouts.provisioner)?, client))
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
fn or_from_lan(
    common: &Common,
    provisioner: Option<Result<ClusterStatus, Failure>>,
    full: bool,
    timeouts: &Timeouts,
) -> Result<ClusterStatus, Failure> {
    let credential = Credential::load(common)?;
    let roster = match provisioner {
        Some(Ok(status)) => {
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
    if !status.is_silent() {
        credential.remember_status(&status);
    }
    Ok(status)
}
