//! Lays out `muster status` in 80 columns: a table of the machines, and below it what needs attention.

#[cfg(test)]
mod tests;

use crate::api::activity::Activity;
use crate::api::discovery::DiscoveryPart;
use crate::api::history::UnknownMachines;
use crate::api::status::{ClusterStatus, EtcdMemberPart, MachinePart, MachineState, StatusSource};
use crate::boot::seen;
use crate::cli::operations::os_update;
use crate::cli::terminal::{print, wrap};
use crate::cluster::reasons::Wait;
use muster_protocol::status::State;

const COLUMNS: [&str; 6] = ["NAME", "ROLE", "CLASS", "ARCH", "ADDRESS", "STATE"];
/// Columns are dropped in this order until the table fits.
const OPTIONAL: [&str; 4] = ["ARCH", "CLASS", "ROLE", "ADDRESS"];
/// What is left for the state beside a name of 63 characters.
const STATE_WIDTH: usize = 15;

pub(super) fn text(status: &ClusterStatus, now_unix_ms: u64, verbose: bool) -> String {
    let mut status = status.clone();
    status.machines.sort_by_cached_key(|machine| print::name_order(&machine.name));
    let mut text: String = head(&status).iter().map(|line| wrap::message(line)).collect();
    text.push_str(&table(&status.machines));
    let mut notes = grouped(&status.machines, |machine| reasons(machine, verbose));
    // What a removed machine reported last needs no action.
    status.machines.retain(|machine| !machine.is_removed());
    notes.extend(warnings(&status));
    notes.extend(os_update::status_lines(&status, verbose));
    if verbose {
        notes.extend(details(&status, now_unix_ms));
    } else if !status.stand_ins.is_empty() {
        notes.push("note: stand-ins are in use (hint: muster status --verbose lists them)".into());
    }
    if !notes.is_empty() {
        text.push('\n');
    }
    text.extend(notes.iter().map(|note| wrap::message(note)));
    text
}

fn head(status: &ClusterStatus) -> Vec<String> {
    let cluster = &status.cluster;
    if status.source == StatusSource::Lan {
        return vec![format!("cluster {}, asked on the LAN, without the provisioner", cluster.name)];
    }
    let state = if cluster.state == "none" { "not created yet" } else { cluster.state.as_str() };
    let lock = cluster.lock.as_ref().map(|holder| format!(", a change is in progress on {holder}"));
    let mut lines =
        vec![format!("cluster {} ({}): {state}{}", cluster.name, cluster.topology, lock.unwrap_or_default())];
    if cluster.missing_servers > 0 {
        lines.push(Wait::MissingServers(cluster.missing_servers).to_string());
    }
    lines.extend(cluster.frozen.iter().map(|why| format!("frozen, installs and joins are blocked: {why}")));
    lines.extend(describe_discovery(&status.discovery).lines().map(String::from));
    if let Some(until) = status.admission.until_unix_ms.filter(|_| status.admission.open) {
        lines.push(format!("admission window open until {} UTC", print::date(until)));
    }
    lines
}

fn table(machines: &[MachinePart]) -> String {
    let fits = |table: &String| table.lines().all(|line| line.chars().count() <= wrap::WIDTH);
    let table = (0..OPTIONAL.len()).map(|count| table_without(machines, &OPTIONAL[..count])).find(fits);
    let table = table.unwrap_or_else(|| table_without(machines, &OPTIONAL));
    let mut lines = table.lines();
    let mut text = format!("{}\n", lines.next().unwrap_or_default());
    text.extend(lines.zip(machines).map(|(line, machine)| paint(line, &machine.shown_state()) + "\n"));
    text
}

fn table_without(machines: &[MachinePart], dropped: &[&str]) -> String {
    let head: Vec<&str> = COLUMNS.into_iter().filter(|column| !dropped.contains(column)).collect();
    let cells = |machine: &MachinePart| -> Vec<String> {
        let all = COLUMNS.into_iter().zip(row(machine));
        all.filter(|(column, _)| head.contains(column)).map(|(_, cell)| cell).collect()
    };
    let rows: Vec<Vec<String>> = machines.iter().map(cells).collect();
    print::table(&head, &rows)
}

fn row(machine: &MachinePart) -> [String; 6] {
    let or = |text: &Option<String>| text.clone().unwrap_or_else(|| "-".into());
    [
        machine.name.clone(),
        or(&machine.role.as_ref().map(ToString::to_string)),
        or(&machine.class.declared),
        or(&machine.architecture),
        or(&machine.address),
        machine.shown_state().to_string().chars().take(STATE_WIDTH).collect(),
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

/// Lines of the form "NAMES: text". Machines with the same text share one.
fn grouped(machines: &[MachinePart], texts: impl Fn(&MachinePart) -> Vec<String>) -> Vec<String> {
    let mut groups: Vec<(String, Vec<&str>)> = Vec::new();
    for machine in machines {
        for text in texts(machine) {
            match groups.iter().position(|(known, _)| *known == text) {
                Some(at) => groups[at].1.push(machine.name.as_str()),
                None => groups.push((text, vec![machine.name.as_str()])),
            }
        }
    }
    groups.iter().map(|(text, names)| format!("{}: {text}", names.join(", "))).collect()
}

/// What a machine is doing, and why it is not ready.
fn reasons(machine: &MachinePart, verbose: bool) -> Vec<String> {
    let name = &machine.name;
    let activity = machine.activity.as_ref().filter(|activity| activity.steps > 0);
    let mut lines: Vec<String> = activity.map(Activity::summary).into_iter().collect();
    lines.extend(machine.step.iter().map(|step| match u128::from(step.total) {
        0 => format!("at step `{}`", step.step),
        total => format!("at step `{}`, {}%", step.step, u128::from(step.done).min(total) * 100 / total),
    }));
    if machine.cordoned == Some(true) && machine.activity.is_none() {
        lines.push(format!("cordoned (hint: muster node uncordon {name})"));
    }
    match machine.shown_reasons() {
        [first, others @ ..] if others.len() > 1 && !verbose => {
            lines.push(first.clone());
            lines.push(format!("{} more reasons (hint: muster node show {name})", others.len()));
        }
        all => lines.extend_from_slice(all),
    }
    lines
}

fn warnings(status: &ClusterStatus) -> Vec<String> {
    let cluster = &status.cluster;
    let mut lines: Vec<String> = Vec::new();
    for machine in &status.machines {
        lines.extend(
            machine.warnings.iter().map(|warning| format!("warning for {}: {warning}", machine.name)),
        );
    }
    lines.extend(unknown(&status.unknown_machines));
    let general = cluster
        .unusable
        .iter()
        .chain(status.unapplied.as_ref().map(|unapplied| &unapplied.warning))
        .chain(cluster.snapshot.as_ref().and_then(|snapshot| snapshot.warning.as_ref()));
    lines.extend(general.map(|warning| format!("warning: {warning}")));
    lines.extend(cluster.backup.as_ref().and_then(|backup| backup.warning.clone()));
    lines.extend(vip(status).and_then(|(vip, holders)| match holders.len() {
        0 => Some(format!(
            "warning: no server has the API address {vip} (hint: servers of the first release need muster apply --system)"
        )),
        1 => None,
        _ => Some(format!(
            "warning: {} have the API address {vip} (hint: if this persists, allow VRRP, IP protocol 112, between them)",
            holders.join(" and ")
        )),
    }));
    for registry in cluster.registries.iter().filter(|registry| registry.login_unix_ms.is_none()) {
        let host = &registry.host;
        lines.push(format!("no password for {host} (hint: muster registry login {host})"));
    }
    lines
}

/// What `--verbose` adds. None of it needs action.
fn details(status: &ClusterStatus, now_unix_ms: u64) -> Vec<String> {
    let member = |part: &EtcdMemberPart| match &part.name {
        name if status.etcd.leader.as_ref() == Some(name) => format!("{name} (leader)"),
        name if part.learner => format!("{name} (learner)"),
        name => name.clone(),
    };
    let members: Vec<String> = status.etcd.members.iter().map(member).collect();
    let mut lines: Vec<String> = Vec::new();
    if !members.is_empty() {
        lines.push(format!("etcd: {}", members.join(", ")));
    }
    if let Some((vip, holders)) = vip(status).filter(|(_, holders)| holders.len() == 1) {
        lines.push(format!("API address: {vip}, on {}", holders[0]));
    }
    let gpus = grouped(&status.machines, |machine| machine.gpu.iter().cloned().collect());
    lines.extend(gpus.iter().map(|line| format!("GPU of {line}")));
    let cannot_wake = grouped(&status.machines, |machine| machine.cannot_wake.iter().cloned().collect());
    lines.extend(cannot_wake.iter().map(|line| format!("no Wake-on-LAN for {line}")));
    let backup = status.cluster.backup.iter().filter(|it| it.made_unix_ms.is_some() || it.warning.is_none());
    lines.extend(backup.map(|backup| format!("backup: {}", backup.describe(now_unix_ms))));
    lines.extend(
        status.cluster.snapshot.iter().map(|it| format!("etcd snapshot: {}", it.describe(now_unix_ms))),
    );
    lines.extend(status.stand_ins.iter().map(|stand_in| format!("stand-in: {stand_in}")));
    lines
}

/// The virtual address of the API, and the servers that hold it.
fn vip(status: &ClusterStatus) -> Option<(&str, Vec<&str>)> {
    let vip = status.cluster.vip.as_deref().filter(|_| !status.etcd.members.is_empty())?;
    let holders = status.machines.iter().filter(|machine| machine.evidence.holds_vip && !machine.is_silent());
    Some((vip, holders.map(|machine| machine.name.as_str()).collect()))
}

/// One line for the machines that `muster up` can add, and one for those that ask for a BIOS boot.
fn unknown(UnknownMachines { count, macs, bios_count, bios_macs }: &UnknownMachines) -> Vec<String> {
    let at_least = if *count >= seen::MOST { "at least " } else { "" };
    let line = |count: usize, mut macs: Vec<String>, request: &str, hint: fn(&str) -> String| {
        let (machines, them) = if count == 1 { ("machine", "it") } else { ("machines", "them") };
        macs.extend((count > macs.len()).then(|| "...".into()));
        let macs = macs.join(", ");
        (count > 0).then(|| {
            format!("{at_least}{count} unknown {machines} asked {request}: {macs} (hint: {})", hint(them))
        })
    };
    let other_macs = macs.iter().filter(|mac| !bios_macs.contains(mac)).cloned().collect();
    let others = line(count.saturating_sub(*bios_count), other_macs, "to boot", |them| {
        format!("muster up adds {them}; muster node list --seen lists {them}")
    });
    let bios = line(*bios_count, bios_macs.clone(), "for a BIOS boot", |them| {
        format!("Muster needs UEFI; set {them} to UEFI in the firmware, or to OVMF in the hypervisor")
    });
    others.into_iter().chain(bios).collect()
}

/// The lines for `muster status`.
pub(crate) fn describe_discovery(part: &DiscoveryPart) -> String {
    let open =
        part.until_unix_ms.map(|until| format!("discovery window open until {} UTC\n", print::date(until)));
    let waiting = (part.waiting > 0)
        .then(|| format!("machines waiting to be added: {} (hint: muster discovery list)\n", part.waiting));
    let not_started = (!part.not_started.is_empty()).then(|| {
        format!(
            "machines that downloaded the boot image but have not started it: {} (hint: turn Secure Boot off; then muster discovery close, and open)\n",
            part.not_started.join(", ")
        )
    });
    open.into_iter().chain(waiting).chain(not_started).collect()
}
