//! `muster status`: shows every machine. If the provisioner does not answer, the agents are asked.

use super::client::{self, Client};
use super::credential::Credential;
use super::exit::{Code, Failure, Unreachable};
use super::{Common, Output, lan, now_unix_ms, print, unapplied};
use crate::api::activity::Activity;
use crate::api::history::UnknownMachines;
use crate::api::routes;
use crate::api::status::{ClassFit, ClusterStatus, EtcdMemberPart, MachinePart, MachineState, StatusSource};
use crate::boot::seen;
use crate::cluster::reasons::Wait;
use anyhow::Context;
use clap::Args;
use muster_protocol::class::Fit;
use muster_protocol::status::State;
use std::collections::BTreeMap;
use std::io::IsTerminal;
use std::time::Duration;

/// How long to wait for the provisioner if the agents can be asked instead.
const SOON: Duration = Duration::from_secs(3);
const EVERY: Duration = Duration::from_secs(2);

#[derive(Debug, Args)]
pub(super) struct StatusArgs {
    #[arg(short, long, value_enum, default_value = "table")]
    output: Output,
    /// Show it again and again, until interrupted
    #[arg(short, long)]
    watch: bool,
    /// Ask the agents, not the provisioner
    #[arg(long)]
    lan: bool,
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
                let what = "the provisioner gives no status\nhint: muster status --lan asks the agents";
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
            Output::Table => Ok(print::out(&text(&status, now_unix_ms()))?),
        };
    }
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build()?;
    let mut shown = String::new();
    loop {
        match ask(timeouts(common)?) {
            Ok(status) if full => print::out(&format!("{}\n", serde_json::to_string(&status)?))?,
            Ok(status) => {
                let text = text(&status, now_unix_ms());
                if std::io::stdout().is_terminal() {
                    print::out(&format!("\x1b[H\x1b[2J{text}"))?;
                } else if text != shown {
                    print::out(&format!("{text}\n"))?;
                }
                shown = text;
            }
            // It may come back. The person who watches decides how long to wait.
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
                print::note(&format!("warning: the provisioner gives no status: {:#}", failure.into_error()));
            }
            roster
        }
        None => credential.known_roster()?,
    };
    let mut status = lan::status(&credential, &roster, full, timeouts.lan)
        .context(Unreachable("cannot ask the agents on the LAN".into()))?;
    if let Some(last) = credential.last_status() {
        status.complete(last);
    }
    if !status.is_silent() {
        credential.remember_status(&status);
    }
    Ok(status)
}

fn text(status: &ClusterStatus, now_unix_ms: u64) -> String {
    let mut text = head(status);
    let rows: Vec<Vec<String>> = status.machines.iter().map(row).collect();
    let table = print::table(&["NAME", "ROLE", "CLASS", "ARCH", "ADDRESS", "STATE", "STEP", "WHY"], &rows);
    let mut lines = table.lines();
    text.extend(lines.next().map(|head| format!("{head}\n")));
    text.extend(
        lines.zip(&status.machines).map(|(line, machine)| paint(line, &machine.shown_state()) + "\n"),
    );
    text.extend(unknown(&status.unknown_machines).map(|line| print::clean(&line) + "\n"));
    text.extend(status.unapplied.iter().map(|it| format!("warning: {}\n", print::clean(&it.warning))));
    // What a removed machine reported last needs no action.
    let machines = status.machines.iter().filter(|machine| !machine.is_removed()).cloned().collect();
    let status = &ClusterStatus { machines, ..status.clone() };
    if !status.etcd.members.is_empty() {
        let member = |part: &EtcdMemberPart| match &part.name {
            name if status.etcd.leader.as_ref() == Some(name) => format!("{name} (leader)"),
            name if part.learner => format!("{name} (learner)"),
            name => name.clone(),
        };
        let members: Vec<String> = status.etcd.members.iter().map(member).collect();
        text.push_str(&format!("etcd: {}\n", print::clean(&members.join(", "))));
    }
    text.extend(vip(status).map(|line| print::clean(&line) + "\n"));
    for machine in &status.machines {
        if let Some(gpu) = &machine.gpu {
            text.push_str(&format!("gpu of {}: {}\n", print::clean(&machine.name), print::clean(gpu)));
        }
    }
    text.extend(super::system::status_lines(status).iter().map(|line| print::clean(line) + "\n"));
    for machine in &status.machines {
        let lines = machine.warnings.iter().map(|warning| format!("warning for {}: {warning}", machine.name));
        text.extend(lines.map(|line| print::clean(&line) + "\n"));
    }
    let mut cannot_wake: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for machine in &status.machines {
        if let Some(why) = &machine.cannot_wake {
            cannot_wake.entry(why).or_default().push(&machine.name);
        }
    }
    for (why, names) in cannot_wake {
        text.push_str(&(print::clean(&format!("no Wake-on-LAN for {}: {why}", names.join(", "))) + "\n"));
    }
    if let Some(backup) = &status.cluster.backup {
        if backup.made_unix_ms.is_some() || backup.warning.is_none() {
            text.push_str(&format!("backup: {}\n", backup.describe(now_unix_ms)));
        }
        text.extend(backup.warning.iter().map(|warning| format!("{}\n", print::clean(warning))));
    }
    if let Some(snapshot) = &status.cluster.snapshot {
        text.push_str(&format!("etcd snapshot: {}\n", snapshot.describe(now_unix_ms)));
        text.extend(snapshot.warning.iter().map(|warning| format!("warning: {}\n", print::clean(warning))));
    }
    for registry in status.cluster.registries.iter().filter(|registry| registry.login_unix_ms.is_none()) {
        let host = print::clean(&registry.host);
        text.push_str(&format!("no password for {host} (hint: muster registry login {host})\n"));
    }
    for stand_in in &status.stand_ins {
        text.push_str(&format!("stand-in: {}\n", print::clean(stand_in)));
    }
    text
}

fn unknown(UnknownMachines { count, macs }: &UnknownMachines) -> Option<String> {
    let (who, them) = match *count {
        0 => return None,
        1 => ("1 unknown machine".into(), "it"),
        seen::MOST.. => (format!("at least {count} unknown machines"), "them"),
        _ => (format!("{count} unknown machines"), "them"),
    };
    let (first, more) = (macs.join(", "), if *count > macs.len() { ", ..." } else { "" });
    Some(format!(
        "{who} asked to boot: {first}{more} (hint: muster up adds {them}; muster node list --seen lists {them})"
    ))
}

fn vip(status: &ClusterStatus) -> Option<String> {
    let vip = status.cluster.vip.as_ref().filter(|_| !status.etcd.members.is_empty())?;
    let holders = status.machines.iter().filter(|machine| machine.evidence.holds_vip && !machine.is_silent());
    let holders: Vec<&str> = holders.map(|machine| machine.name.as_str()).collect();
    Some(match holders[..] {
        [] => format!(
            "warning: no server has the API address {vip} (hint: servers of the first release need muster apply --system)"
        ),
        [holder] => format!("API address: {vip}, on {holder}"),
        _ => format!(
            "warning: {} have the API address {vip} (hint: if that stays so, let VRRP, IP protocol 112, pass between them)",
            holders.join(" and ")
        ),
    })
}

fn head(status: &ClusterStatus) -> String {
    let cluster = &status.cluster;
    let mut text = format!("cluster {}", print::clean(&cluster.name));
    if status.source == StatusSource::Lan {
        text.push_str(", asked on the LAN, without the provisioner\n");
        return text;
    }
    text.push_str(&format!(" ({}): {}", cluster.topology, cluster.state));
    if let Some(holder) = &cluster.lock {
        text.push_str(&format!(", {} is changing it", print::clean(holder)));
    }
    text.push('\n');
    if cluster.missing_servers > 0 {
        text.push_str(&format!("{}\n", Wait::MissingServers(cluster.missing_servers)));
    }
    if let Some(why) = &cluster.frozen {
        text.push_str(&format!("frozen, nothing is handed out: {}\n", print::clean(why)));
    }
    for unusable in &cluster.unusable {
        text.push_str(&format!("warning: {}\n", print::clean(unusable)));
    }
    text.push_str(&super::discovery::notices(&status.discovery));
    if let Some(until) = status.admission.until_unix_ms.filter(|_| status.admission.open) {
        text.push_str(&format!("admission window open until {} UTC\n", print::date(until)));
    }
    text
}

fn row(machine: &MachinePart) -> Vec<String> {
    let or = |text: &Option<String>| text.clone().unwrap_or_else(|| "-".into());
    let class = match (&machine.class.declared, &machine.class.fit) {
        (Some(declared), Some(ClassFit::Fits(Fit::DeclaredOnly))) => format!("{declared}?"),
        (declared, _) => or(declared),
    };
    let step = machine.step.as_ref().map_or_else(String::new, |step| match step.total {
        0 => step.step.clone(),
        total => format!("{} {} %", step.step, step.done.min(total) * 100 / total),
    });
    let more = match machine.shown_reasons().len() {
        0 | 1 => String::new(),
        n => format!(" (+{})", n - 1),
    };
    let why = machine.shown_reasons().first().map(|reason| format!("{reason}{more}"));
    let cordoned = (machine.cordoned == Some(true) && machine.activity.is_none()).then(|| "cordoned".into());
    let why: Vec<String> =
        machine.activity.iter().filter_map(Activity::progress).chain(cordoned).chain(why).collect();
    vec![
        machine.name.clone(),
        or(&machine.role.as_ref().map(ToString::to_string)),
        class,
        or(&machine.architecture),
        or(&machine.address),
        machine.shown_state().to_string(),
        step,
        why.join("; "),
    ]
}

/// Colours a machine's line. The colour only repeats what the words say.
fn paint(line: &str, state: &MachineState) -> String {
    let code = match state {
        MachineState::Reported(State::Ready) => 32,
        MachineState::Reported(State::Failed | State::Degraded) | MachineState::Silent => 31,
        _ => return line.into(),
    };
    if print::coloured() { format!("\x1b[{code}m{line}\x1b[0m") } else { line.into() }
}

#[cfg(test)]
mod tests;
