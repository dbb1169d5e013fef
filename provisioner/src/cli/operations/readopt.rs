//! Takes the old node out of the cluster when its host is adopted again with a fresh OS.
//!
//! Kubernetes and etcd would reject the new system under the old name. The removal has its usual checks of the quorum.

use super::node_change::{describe_pod_data, follow_change};
use crate::api::change::ChangeKind;
use crate::api::node::{ActOnNode, NodeAction};
use crate::api::routes;
use crate::api::status::{ClusterStatus, MachinePart};
use crate::cli::clients::provisioner::Client;
use crate::cli::clock::pause;
use crate::cli::terminal::exit::{Code, Failure};
use crate::cli::terminal::print;
use muster_protocol::ids::NodeName;
use muster_protocol::keys::Fingerprint;
use std::time::{Duration, Instant};

/// How long the old node may still count as running. The provisioner calls it silent after 30 seconds.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(45);
const REMOVAL_TIMEOUT_S: u64 = 1800;

/// The adopted nodes that may have got a fresh OS.
pub(crate) fn silent_adopted_nodes(status: &ClusterStatus) -> Vec<NodeName> {
    let silent = status.machines.iter().filter(|machine| machine.is_silent());
    silent.filter(|it| it.is_admitted && it.keeps_system).filter_map(|it| it.name.parse().ok()).collect()
}

/// Waits for a removal that `muster node remove` or an interrupted adoption has started.
pub(super) fn finish_removal(client: &mut Client, name: &NodeName) -> Result<(), Failure> {
    let is_leaving = |machine: &MachinePart| {
        machine.name == name.as_str()
            && machine.change.as_ref().is_some_and(|it| it.kind == ChangeKind::Remove)
    };
    match client.get(routes::STATUS)?.machines.iter().any(is_leaving) {
        true => follow_change(client, name, NodeAction::Remove, REMOVAL_TIMEOUT_S),
        false => Ok(()),
    }
}

/// Checks that the old node can leave, and prints what is lost. The agent's own question then confirms it.
pub(super) fn plan_removal(client: &mut Client, name: &NodeName, target: &str) -> Result<(), Failure> {
    print::note(&format!("{target} does not have the key of {name}, so it has a fresh OS."));
    let began = Instant::now();
    while !client.machine(name)?.is_silent() {
        if began.elapsed() > SILENCE_TIMEOUT {
            return Err(Code::Failed.because(format!(
                "`{name}` is still running on another host\nhint: check --ssh; to replace that host, run muster node remove {name} first"
            )));
        }
        pause();
    }
    let plan = client.call(routes::ACT.at(name), &removal(true))?;
    print::note(&format!(
        "The old {} leaves the cluster first, and this host joins under its name.",
        plan.role
    ));
    describe_pod_data(client, name, NodeAction::Remove, &plan)?.print();
    Ok(())
}

/// `key` is that of the agent that now runs on the host. If it is the admitted one after all, the node stays.
pub(super) fn remove_old_node(client: &mut Client, name: &NodeName, key: Fingerprint) -> Result<(), Failure> {
    let old = client.machine(name)?;
    if old.is_admitted && old.is_silent() && old.key != Some(key.to_string()) {
        client.call(routes::ACT.at(name), &removal(false))?;
    }
    finish_removal(client, name)
}

fn removal(dry_run: bool) -> ActOnNode {
    ActOnNode { action: NodeAction::Remove, key: None, force: false, dry_run }
}
