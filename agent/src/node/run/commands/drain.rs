//! Runs `kubectl drain`, and meanwhile reads from the API what it waits for.

use super::blockers::{self, Blockers};
use super::controllers;
use crate::node::k3s::files::K3S;
use crate::node::k3s::program::call;
use crate::node::probe::{Prober, parse};
use crate::state::Root;
use anyhow::{anyhow, bail};
use muster_protocol::agent_error::AgentError;
use muster_protocol::ids::NodeName;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

/// Evicting the pods of a node may take so long.
const DRAIN_S: u64 = 300;
/// The seconds count from the end of a pod's grace period.
const SKIP_STUCK_PODS: &str = "--skip-wait-for-delete-timeout=120";
const LOOK_EVERY: Duration = Duration::from_secs(3);
/// How long kubectl may go on evicting from a node that is not Ready. No kubelet will confirm that the pods have ended.
const NOT_READY: Duration = Duration::from_secs(15);

/// Cordons a node and evicts its pods. Errors have one line, because they are shown in the status.
pub(super) async fn run(
    root: &Root,
    node: &NodeName,
    force: bool,
    skips_stuck_pods: bool,
    waits_for: &watch::Sender<Option<String>>,
) -> anyhow::Result<String> {
    let (k3s, prober) = (root.path(K3S), Prober::new(root.clone())?);
    let began = Instant::now();
    controllers::wait_for_leader(&prober).await;
    // The provisioner relies on the total time. To kubectl, 0 means no limit.
    let left_s = DRAIN_S.saturating_sub(began.elapsed().as_secs()).max(1);
    let timeout = format!("--timeout={left_s}s");
    let mut arguments =
        vec!["kubectl", "drain", node.as_str(), "--ignore-daemonsets", "--delete-emptydir-data", &timeout];
    arguments.extend(force.then_some("--force"));
    arguments.extend(skips_stuck_pods.then_some(SKIP_STUCK_PODS));
    let failure = tokio::select! {
        drained = call(&k3s, &arguments, None, left_s + 10) => match drained {
            Ok(said) => return Ok(said),
            Err(failure) => failure,
        },
        pods = follow(&prober, node, force, waits_for) => bail!(
            "{node} is not Ready, so these pods cannot terminate: {pods} (hint: start {node}; if it is lost, \
             run muster node reinstall {node} or muster node remove {node})"
        ),
    };
    let is_late = began.elapsed().as_secs() >= DRAIN_S;
    let found = look(&prober, node, force).await;
    Err(match found.filter(|found| is_late || found.is_refusal()).and_then(|found| found.describe()) {
        Some(why) if is_late => anyhow!("{node} is not drained after {DRAIN_S} s: {why}"),
        Some(why) => anyhow!("{node} is not drained: {why}"),
        None => anyhow!(AgentError(format!("{failure:#}")).without_kubectl_log()),
    })
}

/// Publishes what the drain waits for. Returns the remaining pods once the node turns out to be dead.
async fn follow(
    prober: &Prober,
    node: &NodeName,
    force: bool,
    waits_for: &watch::Sender<Option<String>>,
) -> String {
    let mut maybe_ready = Instant::now();
    loop {
        sleep(LOOK_EVERY).await;
        let found = look(prober, node, force).await;
        waits_for.send_replace(found.as_ref().and_then(Blockers::describe));
        let seen = prober.read(&format!("/api/v1/nodes/{node}")).await;
        if seen.and_then(|body| parse::nodes(&body)?.pop()).is_none_or(|seen| seen.ready) {
            maybe_ready = Instant::now();
        } else if let Some(pods) = found.and_then(|found| found.names())
            && maybe_ready.elapsed() >= NOT_READY
        {
            return pods;
        }
    }
}

/// `None` if the API does not list the pods and the budgets.
async fn look(prober: &Prober, node: &NodeName, force: bool) -> Option<Blockers> {
    let pods = prober.read(&format!("/api/v1/pods?fieldSelector=spec.nodeName%3D{node}")).await?;
    let budgets = prober.read("/apis/policy/v1/poddisruptionbudgets").await?;
    blockers::find(&pods, &budgets, force)
}
