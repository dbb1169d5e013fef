//! Lays out `muster status` in 80 columns: the cluster's conditions, a table of the machines, and their conditions.

#[cfg(test)]
mod tests;

use crate::api::activity::Activity;
use crate::api::status::{ClusterStatus, EtcdMemberPart, MachinePart, MachineState, StatusSource};
use crate::cli::terminal::{print, wrap};
use crate::status::cluster_conditions::{find_vip_holders, summarize_health};
use muster_protocol::condition::{Condition, ConditionCode, Severity};
use muster_protocol::status::State;

const COLUMNS: [&str; 6] = ["NAME", "ROLE", "CLASS", "ARCH", "ADDRESS", "STATE"];
/// Columns are dropped in this order until the table fits.
const OPTIONAL: [&str; 4] = ["ARCH", "CLASS", "ROLE", "ADDRESS"];
/// What is left for the state beside a name of 63 characters.
const STATE_WIDTH: usize = 15;

pub(super) fn text(status: &ClusterStatus, now_unix_ms: u64, verbose: bool) -> String {
    let mut status = status.clone();
    status.machines.sort_by_cached_key(|machine| print::name_order(&machine.name));
    let mut text = wrap::message(&format_heading(&status));
    for condition in status.cluster.shown_conditions() {
        let prefix = if condition.severity == Severity::Warning { "warning: " } else { "" };
        text.push_str(&wrap::message(&format!("{prefix}{}", format_condition(condition, verbose))));
    }
    text.push_str(&table(&status.machines));
    let mut notes = grouped(&status.machines, |machine| reasons(machine, verbose));
    let warnings = grouped(&status.machines, |machine| list_warnings(machine, verbose));
    notes.extend(warnings.iter().map(|line| format!("warning for {line}")));
    // What a removed machine reported last is outdated.
    status.machines.retain(|machine| !machine.is_removed());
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

fn format_heading(status: &ClusterStatus) -> String {
    let cluster = &status.cluster;
    if status.source == StatusSource::Lan {
        return format!("cluster {}, asked on the LAN, without the provisioner", cluster.name);
    }
    let state = summarize_health(status);
    let lock = cluster.lock.as_ref().map(|holder| format!(", a change is in progress on {holder}"));
    format!("cluster {} ({}): {state}{}", cluster.name, cluster.topology, lock.unwrap_or_default())
}

fn format_condition(condition: &Condition, shows_code: bool) -> String {
    if shows_code { format!("[{}] {condition}", condition.code) } else { condition.to_string() }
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

/// The node and the provisioner both report a failed setting. Such warnings with one hint become one.
fn list_warnings(machine: &MachinePart, verbose: bool) -> Vec<String> {
    let mut warnings: Vec<Condition> = Vec::new();
    for warning in machine.conditions.iter().filter(|it| it.severity == Severity::Warning) {
        match warnings.last_mut().filter(|last| last.code == warning.code && last.hint == warning.hint) {
            Some(last) if last.code == ConditionCode::SettingsFailed => {
                last.message.extend(["; ", &warning.message])
            }
            Some(_) | None => warnings.push(warning.clone()),
        }
    }
    warnings.iter().map(|warning| format_condition(warning, verbose)).collect()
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
    let mut shown = machine.conditions.clone();
    shown.retain(|condition| condition.severity != Severity::Warning);
    // One cause usually makes several checks fail, and those have no next step of their own.
    let cause = shown.most_relevant();
    let is_detail = |it: &&Condition| it.is_blocking() && it.hint.is_none() && Some(*it) != cause;
    let details = shown.iter().filter(is_detail).count();
    let hides_details = details > 1 && !verbose;
    lines.extend(
        shown.iter().filter(|it| !(hides_details && is_detail(it))).map(|it| format_condition(it, verbose)),
    );
    // Until a node has joined, all later checks fail as a matter of course.
    if hides_details && machine.state != MachineState::Reported(State::Joining) {
        lines.push(format!("{details} more reasons (hint: muster node show {name})"));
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
    if let (Some(vip), [holder]) = (&status.cluster.vip, &*find_vip_holders(status)) {
        lines.push(format!("API address: {vip}, on {holder}"));
    }
    let images = grouped(&status.machines, |machine| machine.system.iter().map(|it| it.describe()).collect());
    lines.extend(images.iter().map(|line| format!("OS image of {line}")));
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
