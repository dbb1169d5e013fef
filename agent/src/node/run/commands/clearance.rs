//! Checks the quorum once more before a command stops k3s. The provisioner's own check may be minutes old by then.

use muster_protocol::grant::Action;
use muster_protocol::quorum::stop::{QuorumView, StopPurpose, StopRefusal, may_stop};
use std::time::Duration;
use tokio::sync::watch;

/// Another server may be down for a moment, for example because it restarts, too.
pub(super) const QUORUM_TIMEOUT: Duration = Duration::from_secs(60);

/// Why this command stops k3s or pauses etcd as soon as it begins.
pub(super) fn find_immediate_stop(action: &Action) -> Option<StopPurpose> {
    match action {
        Action::EndVolumeUsers { .. } | Action::ShutDown => Some(StopPurpose::ClusterStop),
        Action::StopK3s | Action::Reboot { .. } | Action::Leave => Some(StopPurpose::OperatorOrder),
        Action::Defragment => Some(StopPurpose::Change),
        // These two ask after they have verified their files.
        Action::SwitchVersions { .. } | Action::SwitchSystem { .. } => None,
        Action::Snapshot { .. }
        | Action::Apply { .. }
        | Action::Label { .. }
        | Action::Drain { .. }
        | Action::Uncordon { .. }
        | Action::DeleteNode { .. }
        | Action::MoveLeader { .. }
        | Action::RemoveMember { .. }
        | Action::StartK3s
        | Action::WriteSystem { .. }
        | Action::Unknown => None,
    }
}

pub(super) async fn wait_for_clearance(
    mut quorum: watch::Receiver<QuorumView>,
    purpose: StopPurpose,
    timeout: Duration,
) -> Result<(), StopRefusal> {
    drop(tokio::time::timeout(timeout, quorum.wait_for(|view| may_stop(view, purpose).is_ok())).await);
    let clearance = may_stop(&quorum.borrow(), purpose)?;
    tracing::info!(?clearance, "this node may stop");
    Ok(())
}
