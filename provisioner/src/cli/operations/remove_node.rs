//! Removes a node from the cluster, and erases its system disk on request. All questions come before the first change.

use super::erase_question::ask_to_erase;
use super::node_change::{confirm_and_order, describe_pod_data, follow_change, warn_of_lost_redundancy};
use super::progress::{self, AWAY};
use crate::api::erase::{EraseNode, ErasePlan, EraseState, EraseTarget};
use crate::api::node::{ActOnNode, NodeAction};
use crate::api::routes;
use crate::cli::clients::provisioner::{Client, REQUEST_TIMEOUT};
use crate::cli::terminal::ask::{has_terminal, question};
use crate::cli::terminal::consent::{Terms, confirm_current};
use crate::cli::terminal::exit::{Code, Failure};
use crate::cli::terminal::print;
use crate::machines::error::EraseRefusal;
use muster_protocol::ids::NodeName;
use muster_protocol::removal::EraseProgress;
use std::ops::ControlFlow::{self, Break, Continue};

/// How long `muster up` waits for a removal.
const DEFAULT_TIMEOUT_S: u64 = 3600;

pub(crate) const THOROUGHNESS: &str = "\
The whole disk is set to zeros once, and samples are read back. This is no
certified secure erase: a drive may keep old data in spare or unmapped blocks.
Data disks and all other disks are not touched.";

pub(crate) struct RemoveOptions {
    /// Evict also pods that no controller will recreate.
    pub(crate) force: bool,
    /// Ask nothing.
    pub(crate) yes: bool,
    pub(crate) timeout_s: u64,
}

/// For a node whose entry was deleted from `cluster.toml`, before that file is applied. Offers the erase if it is possible,
/// asks for confirmation, and returns when all is done.
pub(crate) fn remove_deleted_node(client: &mut Client, name: &NodeName) -> Result<(), Failure> {
    let options = RemoveOptions { force: false, yes: false, timeout_s: DEFAULT_TIMEOUT_S };
    let in_scripts = format!("muster node remove {name} --wait --yes; --erase also erases its disk");
    // After a refusal, the plan of the plain removal says that the disk is kept, or is refused too.
    if let Ok(plan) = plan_erase(client, name, false) {
        let text = format!("Also erase the disk {} of {name}?", plan.target.disk.name);
        if plan.state.as_ref().is_some_and(EraseState::is_open)
            || question(&text, &in_scripts).yes_or_no(false)?
        {
            return remove_and_erase(client, name, &options);
        }
    }
    start_removal(client, name, &options)?;
    follow_change(client, name, NodeAction::Remove, options.timeout_s)
}

/// Shows the plan, asks, and orders a removal that keeps the disk.
pub(crate) fn start_removal(
    client: &mut Client,
    name: &NodeName,
    options: &RemoveOptions,
) -> Result<(), Failure> {
    let ask = ActOnNode { action: NodeAction::Remove, key: None, force: options.force, dry_run: true };
    confirm_and_order(client, name, ask, options.yes).map(drop)
}

/// Succeeds only when the machine has reported that it is erased. An erase that is under way is followed without a question.
pub(crate) fn remove_and_erase(
    client: &mut Client,
    name: &NodeName,
    options: &RemoveOptions,
) -> Result<(), Failure> {
    let needs_order =
        |plan: &ErasePlan| !plan.state.as_ref().is_some_and(|state| state.is_open() || state.is_done());
    let gather = || {
        let plan = plan_erase(client, name, options.force)?;
        let mut terms = Terms::default();
        if needs_order(&plan) {
            terms.pin_with_note(&plan.target, "The node has another install, disk or partition now.");
            terms.state(&describe_erase(&plan));
            if let Some(removal) = &plan.removal {
                warn_of_lost_redundancy(&client.get(routes::STATUS)?, name)
                    .iter()
                    .for_each(|it| terms.state(it));
                terms.append(describe_pod_data(client, &plan.target.node, NodeAction::Remove, removal)?);
            }
        }
        Ok((plan, terms))
    };
    let plan = confirm_current(gather, |plan, terms| {
        terms.print();
        if needs_order(plan) { confirm_erase(plan, options.yes) } else { Ok(()) }
    })?;
    if needs_order(&plan) {
        let ask = EraseNode { confirmed: Some(plan.target.clone()), force: options.force };
        client.call(routes::ERASE.at(name), &ask)?;
    }
    let continues = format!(
        "the erase of {name} stays ordered, and is not known to be done\nhint: muster node remove {name} --erase waits for it again; after a power cut, the machine may need a network boot; muster node cancel {name} cancels it, which saves the disk only if the erase has not begun"
    );
    progress::wait(options.timeout_s, &continues, || match query_progress(client, &plan.target) {
        Err(failure) if failure.is_transient() => Ok(Continue(format!("{name}: {AWAY}"))),
        progress => progress,
    })
}

fn plan_erase(client: &mut Client, name: &NodeName, force: bool) -> Result<ErasePlan, Failure> {
    // This route has no name in it, so "not found" can only mean the route itself.
    if client.get(routes::ERASURES).is_err_and(|failure| failure.code == Code::NotFound) {
        let hint = "hint: upgrade muster on the provisioner, and restart `muster serve`";
        return Err(Code::Failed.because(format!("the provisioner is too old to erase a node\n{hint}")));
    }
    client.call(routes::ERASE.at(name), &EraseNode { confirmed: None, force })
}

fn confirm_erase(plan: &ErasePlan, yes: bool) -> Result<(), Failure> {
    let EraseTarget { node, disk, .. } = &plan.target;
    let mut found = vec!["the node's OS, its keys and cluster secrets, and the data of its pods".into()];
    found.extend(disk.changed_partitions.iter().cloned());
    if yes || !has_terminal() {
        refuse_partitions_unasked(node, &disk.changed_partitions)?;
    }
    if yes || ask_to_erase(node, &disk.name, &disk.to_string(), &found, "--yes confirms without a prompt")? {
        return Ok(());
    }
    let hint = plan.removal.as_ref().map(|_| format!("\nhint: muster node remove {node} keeps the disk"));
    Err(Code::Usage.because(format!("not confirmed, so nothing was changed{}", hint.unwrap_or_default())))
}

/// `--yes` covers only what Muster has put on the disk.
fn refuse_partitions_unasked(node: &NodeName, changed: &[String]) -> Result<(), Failure> {
    if changed.is_empty() {
        return Ok(());
    }
    Err(Code::Usage.because(format!(
        "the erase would delete the {}; nothing was changed\nhint: save its data, then run muster node remove {node} --erase in a terminal, without --yes",
        print::clean(&changed.join(", "))
    )))
}

fn describe_erase(ErasePlan { target, removal, .. }: &ErasePlan) -> String {
    let EraseTarget { node, disk, .. } = target;
    let mut text = match removal {
        Some(removal) => {
            format!("{node} ({}) will be permanently removed from the cluster, and erased:\n", removal.role)
        }
        None => format!("{node} will be erased:\n"),
    };
    let own_steps = [
        format!("restarting, and erasing the disk {disk}"),
        "deleting its key and Muster's boot entries from the firmware".into(),
        "powering off".into(),
    ];
    for (at, step) in removal.iter().flat_map(|removal| &removal.steps).chain(&own_steps).enumerate() {
        text.push_str(&format!("  {}. {}\n", at + 1, print::clean(step)));
    }
    text + THOROUGHNESS
}

fn query_progress(client: &mut Client, target: &EraseTarget) -> Result<ControlFlow<String, String>, Failure> {
    let mut erasures = client.call_within(&routes::ERASURES, &(), REQUEST_TIMEOUT)?.into_iter();
    let state = erasures.find(|row| row.target.install == target.install).map(|row| row.state);
    if state == Some(EraseState::Ordered) {
        let mut machines = client.get(routes::STATUS)?.machines.into_iter();
        let leaving =
            machines.find(|machine| machine.name == target.node.as_str() && machine.change.is_some());
        if let Some(activity) = leaving.and_then(|machine| machine.describe_activity()) {
            return Ok(Continue(format!("{}: {activity}", target.node)));
        }
    }
    evaluate_state(&target.node, &print::clean(&target.disk.name), state)
}

fn evaluate_state(
    name: &NodeName,
    disk: &str,
    state: Option<EraseState>,
) -> Result<ControlFlow<String, String>, Failure> {
    let fail = |what: &str| {
        Code::Failed.because(format!(
            "the erase of {name} {what}\nhint: muster node remove {name} --erase orders it again"
        ))
    };
    let doing = match state.ok_or_else(|| fail("was cancelled"))? {
        EraseState::Ordered => "removed; waiting for it to restart (power it on if it is off)".into(),
        EraseState::AgentTooOld => return Err(EraseRefusal::OldRemovedAgent(name.clone()).into()),
        EraseState::Reported(EraseProgress::Erasing { percent }) => format!("erasing {disk}, {percent}%"),
        EraseState::Reported(EraseProgress::DiskErased) => {
            format!("{disk} is erased; waiting for it to confirm that its key is deleted")
        }
        EraseState::Reported(EraseProgress::Failed { reason }) => {
            return Err(fail(&format!("failed: {}", print::clean(&reason))));
        }
        EraseState::Reported(EraseProgress::Done) => {
            return Ok(Break(format!("{name} is removed; its disk {disk}, key and boot entries are erased")));
        }
    };
    Ok(Continue(format!("{name}: {doing}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_added_partition_is_not_erased_unasked() {
        let node = "w".parse().unwrap();
        assert!(refuse_partitions_unasked(&node, &[]).is_ok());
        let refusal = refuse_partitions_unasked(&node, &["added partition 5".into()]).unwrap_err();
        assert!(refusal.into_error().to_string().contains("would delete the added partition 5"));
    }

    #[test]
    fn only_the_last_report_of_the_machine_is_a_success() {
        let is_over =
            |state| evaluate_state(&"w".parse().unwrap(), "sda", state).ok().map(|it| it.is_break());
        let reported = |progress| is_over(Some(EraseState::Reported(progress)));
        assert_eq!(reported(EraseProgress::Done), Some(true));
        assert_eq!(reported(EraseProgress::DiskErased), Some(false));
        assert_eq!(reported(EraseProgress::Erasing { percent: 100 }), Some(false));
        assert_eq!(reported(EraseProgress::Failed { reason: String::new() }), None);
        assert_eq!([None, Some(EraseState::AgentTooOld)].map(is_over), [None, None]);
    }
}
