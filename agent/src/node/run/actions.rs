//! Carries out the actions that `round::next` decides.

use crate::node::k3s::gate::{GRANT, restore};
use crate::node::k3s::units::{self, unit};
use crate::node::report::stages::begins;
use crate::node::run::file_installer::FileInstaller;
use crate::node::run::node_state::NodeState;
use crate::node::run::problems::Topic;
use crate::node::run::round::{Action, Memory};
use muster_protocol::quorum::stop::Clearance;
use std::net::SocketAddr;

/// What ends the wait of a restart that the quorum forbids.
pub(super) const QUORUM_HINT: &str = "start or repair the other servers";

pub(super) async fn carry_out(
    action: Action,
    node: &mut NodeState,
    installer: &mut FileInstaller,
    artifacts: Option<SocketAddr>,
    now_ms: u64,
) {
    let unit = unit(node.local.manifest.get().role);
    let Memory { timeline, problems, .. } = &mut node.memory;
    match action {
        Action::SaveRecord(next) => {
            if problems.check(Topic::Record, next.save(&node.root)).is_some() {
                if next.record != node.local.saved.record {
                    tracing::info!("this node is a member of the cluster");
                }
                node.local.saved = next;
            }
        }
        Action::CompleteTokens => {
            let done = node.local.tokens(&node.root).complete_from_k3s();
            node.memory.tokens_complete = problems.check(Topic::Token, done).is_some();
        }
        Action::SaveTimeline => timeline.save(&node.root),
        Action::Install => installer.start(node, artifacts),
        Action::RestartK3s(clearance, why) => {
            restart_k3s(node, clearance, why).await;
        }
        Action::Retire => {
            if problems.check(Topic::Record, restore::retire(&node.root, node.local.restored).await).is_some()
            {
                node.seen.unit.process = None;
                node.memory.install_again();
            }
        }
        Action::RemoveGrant => drop(problems.check(Topic::Grant, node.root.remove(GRANT))),
        Action::StartK3s => {
            tracing::info!(unit, "starting");
            if timeline.started_k3s_ms.is_none() {
                begins(&node.root, "joined");
            }
            if problems.check(Topic::Systemd, units::start(unit).await).is_some() {
                // A reply that arrives before the next round must not set the clock back.
                node.seen.unit.active = "activating".into();
                timeline.started_k3s_ms.get_or_insert(now_ms);
                timeline.save(&node.root);
            }
        }
        Action::Joined { started_ms } => {
            begins(&node.root, "ready");
            timeline.add(&node.root, "joined", started_ms, now_ms);
        }
    }
}

/// Returns whether systemd has accepted the restart.
pub(super) async fn restart_k3s(node: &mut NodeState, clearance: Clearance, why: &str) -> bool {
    let unit = unit(node.local.manifest.get().role);
    tracing::info!(unit, ?clearance, "restarting k3s {why}");
    let restarted = node.memory.problems.check(Topic::Systemd, units::restart_k3s(&node.root, unit).await);
    node.seen.unit.process = None;
    restarted.is_some()
}
