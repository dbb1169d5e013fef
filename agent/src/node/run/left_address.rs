//! Restarts a node that has left its address to another one, once that one is gone. Otherwise a single forged or
//! mistaken answer would keep a node out of its cluster for good.

use crate::net::successor::is_newer_node_at;
use crate::node::k3s::units;
use crate::node::run::node_state::NodeState;
use crate::tasks::Task;
use muster_protocol::quorum::stop::{StopPurpose, may_stop};
use std::time::Duration;

const CHECK_INTERVAL: Duration = Duration::from_secs(30);
/// About ten minutes, so that a successor can restart without losing its address.
const MAX_MISSED_CHECKS: u32 = 20;

pub(super) fn start_watch(node: &NodeState) -> Task<()> {
    let declared = node.local.manifest.get().network.address;
    let Some(cidr) = declared.filter(|_| node.machine.boot.has_left_address) else { return Task::default() };
    let root = node.root.clone();
    let own = root.numbers().map(|numbers| numbers.seen()).unwrap_or_default();
    let quorum = node.quorum.subscribe();
    Task::start(async move {
        loop {
            wait_until_gone(CHECK_INTERVAL, || is_newer_node_at(cidr.address, own)).await;
            let Ok(clearance) = may_stop(&quorum.borrow(), StopPurpose::Change) else { continue };
            tracing::warn!(?clearance, "rebooting to take the declared address back");
            if let Err(error) = units::reboot(&root).await {
                tracing::warn!("{error:#}");
            }
        }
    })
}

async fn wait_until_gone<F: Future<Output = bool>>(interval: Duration, mut is_there: impl FnMut() -> F) {
    let mut missed = 0;
    while missed < MAX_MISSED_CHECKS {
        tokio::time::sleep(interval).await;
        missed = if is_there().await { 0 } else { missed + 1 };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_successor_that_only_restarts_keeps_the_address() {
        let mut checks = 0;
        wait_until_gone(Duration::ZERO, || {
            checks += 1;
            std::future::ready(checks == MAX_MISSED_CHECKS)
        })
        .await;
        assert_eq!(checks, 2 * MAX_MISSED_CHECKS);
    }
}
