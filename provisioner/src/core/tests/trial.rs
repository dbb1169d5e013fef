//! Tests what an operator can do about a server whose OS update does not start etcd, while the others have no quorum.

use super::cluster::Servers;
use super::replace::ask;
use super::sim::Sim;
use super::systems::running;
use crate::api::node::NodeAction::{CutPower, Reboot, Rollback};
use crate::cluster::phases::{NewSystem, UpgradePhase, Work};
use crate::cluster::record::Change;
use muster_protocol::etcd::{OtherMember, ServerReport};
use muster_protocol::ids::{Digest, Number};
use muster_protocol::sync::SyncReply;
use muster_protocol::system::{SystemId, SystemsSeen};

const NEW: SystemId = SystemId { image: Digest([2; 32]), uki: Digest([2; 32]) };

impl Servers {
    fn with_first_on_trial() -> Self {
        let mut servers = Self::new();
        let to = NewSystem { id: NEW, version: "2".into(), uki_bytes: Some(1), ready_within_s: 600 };
        let work = Work::System { phase: UpgradePhase::Ready, to, fell_back: false };
        let change = Change::new("s1".parse().unwrap(), Number::default(), work);
        servers.world.core.cluster.record_mut().change = Some(change);
        servers
    }

    /// etcd does not answer on s1, whose k3s is in this state.
    fn first_has_no_etcd(&mut self, unit: &str) -> SyncReply {
        let sim = Sim::new(1, 1);
        let mut request = sim.request("s1", self.world.pass(100).mono_ms);
        request.status.systems = Some(SystemsSeen { on_trial: true, ..running(NEW) });
        let record = self.first_report().record;
        request.server = Some(ServerReport { record, unit: unit.into(), ..ServerReport::blank() });
        self.world.sync(&sim, &request)
    }
}

#[test]
fn a_server_whose_etcd_does_not_run_may_restart_without_a_quorum() {
    let mut servers = Servers::with_first_on_trial();
    let others = servers.first_has_no_etcd("failed").commands.len();
    servers.order("s1", &ask(CutPower)).unwrap();
    let told = servers.order("s1", &ask(Rollback)).unwrap_err().to_string();
    servers.follow_hint(&told).unwrap();
    assert_eq!(servers.first_has_no_etcd("failed").commands.len(), others + 1);
    assert_eq!(servers.first_has_no_etcd("active").commands.len(), others, "it may vote again");
}

#[test]
fn a_server_on_trial_that_may_vote_does_not_restart_without_a_quorum() {
    let mut servers = Servers::with_first_on_trial();
    servers.first_has_no_etcd("active");
    assert!(servers.order("s1", &ask(Reboot)).is_err(), "its etcd may only be slow");

    servers.first_has_no_etcd("activating");
    let first = OtherMember {
        address: [10, 77, 0, 11].into(),
        peer_port: true,
        ca: None,
        members: Err("no quorum".into()),
    };
    let second = Sim::new(2, 2);
    let mut request = second.request("s2", servers.world.now.mono_ms);
    request.server = Some(ServerReport { outside: vec![first], ..ServerReport::blank() });
    servers.world.sync(&second, &request);
    assert!(servers.order("s1", &ask(Reboot)).is_err(), "another server reaches its etcd");

    servers.world.pass(6_000);
    assert!(servers.order("s1", &ask(Reboot)).is_err(), "its report is old");
}

#[test]
fn a_rollback_is_advised_before_a_recovery() {
    let mut servers = Servers::with_first_on_trial();
    servers.first_has_no_etcd("failed");
    let (reports, now_ms) = (servers.world.core.cluster.servers(), servers.world.now.mono_ms);
    let advice = |later_ms| crate::cluster::evidence::lost_quorum(reports, now_ms + later_ms).to_string();
    assert!(advice(60_000).contains("muster-agent recover"), "the server is gone");
    let told = advice(0);
    servers.follow_hint(&told).unwrap();
}
