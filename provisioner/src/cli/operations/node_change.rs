//! Shows what will happen and what will be
//! lost, asks, and orders it.

use super::pod_data::{Loss, PodFacts};
use super::progress::{self, AWAY, status_unless_away};
use crate::api::change::{ChangeKind, ChangePart, Phase};
use crate::api::node::{ActOnNode, NodeAction, NodePlan};
use crate::api::routes;
use crate::api::status::{ClusterStatus, MachinePart, MachineState};
use crate::cli::clients::provisioner::Client;
use crate::cli::terminal::confirm::confirm;
use crate::cli::terminal::consent::{Terms, confirm_current};
use crate::cli::terminal::exit::Failure;
use crate::cli::terminal::print;
use muster_protocol::ids::{NodeName, Role};
use muster_protocol::status::State;
use std::ops::ControlFlow::{Break, Continue};
use std::time::{Duration, Instant};

/// How long a machine may take to come back after its change.
const RETURN_TIMEOUT: Duration = Duration::from_secs(120);

/// Shows the plan of a dry run, and orders it when the operator has confirmed.
pub(crate) fn confirm_and_order(
    client: &mut Client,
    name: &NodeName,
    ask: ActOnNode,
    yes: bool,
) -> Result<NodePlan, Failure> {
    let gather = || {
        let plan = client.call(routes::ACT.at(name), &ask)?;
        let mut terms = pin_install(client, name)?;
        terms.state(&describe_plan(name, ask.action, &plan));
        if ask.action == NodeAction::Remove {
            warn_of_lost_redundancy(&client.get(routes::STATUS)?, name).iter().for_each(|it| terms.state(it));
        }
        terms.append(describe_pod_data(client, name, ask.action, &plan)?);
        Ok(((), terms))
    };
    confirm_current(gather, |(), terms| {
        terms.print();
        confirm(yes)
    })?;
    client.call(routes::ACT.at(name), &ActOnNode { dry_run: false, ..ask })
}

/// Ties an answer to the node's present install and OS. After a colleague's reinstall, the plan would read the same.
pub(super) fn pin_install(client: &mut Client, name: &NodeName) -> Result<Terms, Failure> {
    let machine = client.machine(name)?;
    let mut terms = Terms::default();
    let install = (machine.key.filter(|_| machine.is_admitted), machine.order.map(|order| order.number));
    terms.pin_with_note(install, "The node was reinstalled or replaced meanwhile.");
    machine
        .system
        .iter()
        .for_each(|system| terms.pin_with_note(system.id, "The node has reported another OS."));
    Ok(terms)
}

/// The warning for the removal of a server that leaves two.
pub(super) fn warn_of_lost_redundancy(status: &ClusterStatus, name: &NodeName) -> Option<String> {
    let servers = status.machines.iter().filter(|it| it.has_role(Role::Server) && it.is_admitted);
    let (leaving, staying): (Vec<_>, Vec<_>) =
        servers.map(|it| it.name.as_str()).partition(|it| *it == name.as_str());
    (!leaving.is_empty() && staying.len() == 2).then(|| {
        format!(
            "warning: only the servers {} remain, so the cluster stops if either fails.\n\
             Until a third one joins, Muster cannot reboot, update, remove or erase them.",
            staying.join(" and ")
        )
    })
}

const NOT_ERASED: &str =
    "The disk is not erased and still holds cluster secrets; --erase erases it, also later";

pub(crate) fn describe_plan(name: &NodeName, action: NodeAction, plan: &NodePlan) -> String {
    let mut text = match action {
        NodeAction::Reinstall => format!("{name} ({}) will be reinstalled:\n", plan.role),
        NodeAction::Remove => {
            format!("{name} ({}) will be permanently removed from the cluster:\n", plan.role)
        }
        _ => format!("{name} ({}):\n", plan.role),
    };
    for (at, step) in plan.steps.iter().enumerate() {
        text.push_str(&format!("  {}. {step}\n", at + 1));
    }
    let lost = match &plan.disk {
        _ if !matches!(action, NodeAction::Reinstall | NodeAction::Remove) => return text.trim_end().into(),
        _ if plan.keeps_system => "Its own OS and files are kept. What k3s has stored on it is lost".into(),
        _ if action == NodeAction::Remove => NOT_ERASED.into(),
        Some(disk) => format!("Everything on its disk {} is lost", print::clean(disk)),
        None => "Everything on its disk is lost (its model, serial number and size are not known)".into(),
    };
    let kept =
        plan.data_disks.iter().map(|disk| format!("\nThe data disk {} is not erased.", print::clean(disk)));
    format!("{text}{lost}.{}", kept.collect::<String>())
}

/// Asks the node and Kubernetes what pods would lose. The lists in `plan` can be ten minutes old.
pub(crate) fn describe_pod_data(
    client: &mut Client,
    name: &NodeName,
    action: NodeAction,
    plan: &NodePlan,
) -> Result<Terms, Failure> {
    let mut gather = || PodFacts::gather(client, std::slice::from_ref(name));
    Ok(match action {
        NodeAction::Reinstall => gather()?.terms_of_loss(Loss::Erased),
        NodeAction::Remove if plan.keeps_system => gather()?.terms_of_loss(Loss::Returned),
        NodeAction::Remove => gather()?.terms_of_loss(Loss::Removed),
        NodeAction::Drain | NodeAction::Rollback => gather()?.terms_of_drain(),
        NodeAction::Uncordon
        | NodeAction::Reboot
        | NodeAction::Defragment
        | NodeAction::Cancel
        | NodeAction::CutPower
        | NodeAction::EndVolumeUsers { .. }
        | NodeAction::ShutDown => Terms::default(),
    })
}

/// What the operator reads when a wait ends before the change does.
pub(crate) fn describe_continuation(what: &str, name: &NodeName) -> String {
    format!(
        "the {what} of {name} continues\nhint: muster status --watch shows the progress; muster node cancel {name} cancels it"
    )
}

/// Shows each new phase until the change is over.
pub(crate) fn follow_change(
    client: &mut Client,
    name: &NodeName,
    action: NodeAction,
    timeout_s: u64,
) -> Result<(), Failure> {
    follow_renaming_change(client, name, name, action, timeout_s)
}

/// The same for a node that is called `new_name` from some point on.
pub(crate) fn follow_renaming_change(
    client: &mut Client,
    name: &NodeName,
    new_name: &NodeName,
    action: NodeAction,
    timeout_s: u64,
) -> Result<(), Failure> {
    let (mut last, mut changed) = (None, Instant::now());
    let what = if action == NodeAction::Remove { "removal" } else { "reinstall" };
    progress::wait(timeout_s, &describe_continuation(what, name), || {
        let Some(status) = status_unless_away(client)? else {
            // Much may happen until it answers again.
            (last, changed) = (None, Instant::now());
            return Ok(Continue(format!("{name}: {AWAY}")));
        };
        let is_renamed = status.machines.iter().any(|machine| machine.name == new_name.as_str());
        let name = if is_renamed { new_name } else { name };
        let machine = status.machines.into_iter().find(|machine| machine.name == name.as_str());
        let Some(machine) = machine else { return Ok(Break(format!("{name} is no longer declared"))) };
        if let Some(end) = end(&machine, action, last.as_ref(), changed.elapsed()) {
            return Ok(Break(format!("{name} is {}", end?)));
        }
        let now = match (&machine.change, &machine.step) {
            (Some(change), _) => machine.describe_activity().unwrap_or_else(|| change.why.clone()),
            (None, Some(step)) => step.step.clone(),
            (None, None) => machine.state.to_string(),
        };
        if machine.change.is_some() {
            (last, changed) = (machine.change, Instant::now());
        }
        Ok(Continue(format!("{name}: {now}")))
    })
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
enum Unfinished {
    #[error("the change of {name} was cancelled\nhint: muster node {command} {name} starts it again")]
    Cancelled { name: String, command: &'static str },
    #[error(
        "the change of {name} has ended, but the node is not back; it is {state}\nhint: muster node explain {name}"
    )]
    NotBack { name: String, state: String },
}

/// The final state of the machine, once it is certain. `last` is the last known change, and
/// `since` is the time since then.
fn end(
    machine: &MachinePart,
    action: NodeAction,
    last: Option<&ChangePart>,
    since: Duration,
) -> Option<Result<String, Unfinished>> {
    let (name, state) = (&machine.name, &machine.state);
    let by_hand = |command| Some(Err(Unfinished::Cancelled { name: name.clone(), command }));
    if machine.change.is_some() {
        return None;
    }
    if action == NodeAction::Remove {
        // When the change ends, the machine's key is removed.
        return if machine.is_admitted { by_hand("remove") } else { Some(Ok("removed".into())) };
    }
    if last.is_some_and(|last| last.kind == ChangeKind::Replace && last.phase != Phase::Install) {
        return by_hand("reinstall");
    }
    match state {
        // A GPU host without a driver is also back.
        MachineState::Reported(State::Ready | State::Degraded) => Some(Ok(state.to_string())),
        _ if since > RETURN_TIMEOUT => {
            let why = machine.conditions.most_relevant();
            let state = why.map_or_else(|| state.to_string(), |why| print::state_and_reason(state, why));
            Some(Err(Unfinished::NotBack { name: name.clone(), state }))
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_removal_that_leaves_two_servers_warns_of_lost_redundancy() {
        let warns = |admitted: usize, name: &str| {
            let server = |n| MachinePart {
                name: format!("s{n}"),
                role: Some(Role::Server.into()),
                is_admitted: n <= admitted,
                ..MachinePart::default()
            };
            let status =
                ClusterStatus { machines: (1..=5).map(server).collect(), ..ClusterStatus::default() };
            warn_of_lost_redundancy(&status, &name.parse().unwrap())
        };
        assert!(warns(3, "s2").unwrap().contains("s1 and s3 remain, so the cluster stops if either fails"));
        assert_eq!([warns(4, "s2"), warns(2, "worker")], [None, None]);
    }

    #[test]
    fn a_change_that_somebody_has_ended_is_not_waited_for() {
        let change = |kind: &'static str, phase: &'static str| ChangePart {
            kind: kind.into(),
            phase: phase.into(),
            why: String::new(),
            next: Vec::new(),
        };
        let machine = |state: &str| MachinePart { state: state.into(), ..MachinePart::default() };
        let after = |machine: &MachinePart, last: &ChangePart, seconds| {
            end(machine, NodeAction::Reinstall, Some(last), Duration::from_secs(seconds))
        };
        let (waits, installs) = (change("replace", "restart"), change("replace", "install"));
        let under_way = MachinePart { change: Some(waits.clone()), ..machine("silent") };
        assert_eq!(after(&under_way, &waits, 999), None);
        assert!(matches!(after(&machine("silent"), &waits, 1), Some(Err(Unfinished::Cancelled { .. }))));
        assert_eq!(after(&machine("joining"), &installs, 1), None);
        assert_eq!(after(&machine("ready"), &installs, 1), Some(Ok("ready".into())));
        assert!(after(&machine("silent"), &change("join", "begun"), 999).unwrap().is_err());

        let removal = |machine: &MachinePart| end(machine, NodeAction::Remove, None, Duration::ZERO);
        assert_eq!(removal(&machine("unseen")), Some(Ok("removed".into())));
        assert!(removal(&MachinePart { is_admitted: true, ..machine("ready") }).unwrap().is_err());
    }

    #[test]
    fn a_removal_does_not_claim_to_erase_the_disk() {
        let plan = NodePlan { disk: Some("sda".into()), ..NodePlan::default() };
        let text = describe_plan(&"w".parse().unwrap(), NodeAction::Remove, &plan);
        assert!(text.contains("The disk is not erased") && !text.contains("Everything"), "{text}");
    }

    #[test]
    fn a_plan_of_an_older_provisioner_has_no_disk() {
        let old = r#"{"role":"worker","steps":[],"keeps_system":false,"volumes":null,"command":null}"#;
        let plan: NodePlan = serde_json::from_str(old).unwrap();
        let text = describe_plan(&"w".parse().unwrap(), NodeAction::Reinstall, &plan);
        assert!(text.contains("(its model, serial number and size are not known)"), "{text}");
    }

    #[test]
    fn the_disk_that_is_lost_is_named() {
        let name: NodeName = "w".parse().unwrap();
        let plan =
            NodePlan { role: "worker".into(), steps: vec!["evicting pods".into()], ..NodePlan::default() };
        let text = describe_plan(&name, NodeAction::Reinstall, &plan);
        assert!(text.contains("1. evicting pods"), "{text}");
        let seen = NodePlan { disk: Some("sda (Samsung SSD 870, S1, 931.5 GiB)".into()), ..plan.clone() };
        let text = describe_plan(&name, NodeAction::Reinstall, &seen);
        assert!(
            text.contains("Everything on its disk sda (Samsung SSD 870, S1, 931.5 GiB) is lost"),
            "{text}"
        );
        assert!(!describe_plan(&name, NodeAction::Drain, &plan).contains("disk"));
        let kept = NodePlan { keeps_system: true, ..plan };
        assert!(describe_plan(&name, NodeAction::Remove, &kept).contains("Its own OS and files are kept."));
    }
}
