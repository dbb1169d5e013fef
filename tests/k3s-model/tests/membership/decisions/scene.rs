//! Makes the reports of three declared servers, which tests then change.

use muster::cluster::decision::{Decision, Numbers};
use muster::cluster::evidence::{ClusterView, DeclaredServer, LastReport, Reports};
use muster::cluster::membership::decide;
use muster::cluster::phases::{JoinPhase, Work};
use muster::cluster::reasons::Wait;
use muster::cluster::record::{self, Cluster, Record};
use muster_protocol::etcd::{
    ClusterIdentity, DataFacts, EtcdMember, GateRecord, NodeSeen, OtherMember, OwnMember, ServerReport,
    SnapshotTaken,
};
use muster_protocol::ids::{Digest, InstanceId, NodeName, Number};
use muster_protocol::keys::Fingerprint;
use muster_protocol::quorum::QuorumWatch;
use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::sync::Arc;

pub(crate) const IDENTITY: ClusterIdentity = ClusterIdentity { ca: Digest([1; 32]), cluster_id: 7 };
pub(crate) const OTHER: ClusterIdentity = ClusterIdentity { ca: Digest([2; 32]), cluster_id: 7 };
pub(crate) const NOW_MS: u64 = 100_000;
pub(crate) const NOW_UNIX: u64 = 1_800_000_000;
pub(crate) const CHANGED_AT: u64 = NOW_UNIX - 60;
pub(crate) const FENCE: Number = Number { delegation: 1, generation: 0, n: 30 };
pub(crate) const NEWEST: Number = Number { n: 40, ..FENCE };
pub(crate) const TOO_NEW: Number = Number { n: 41, ..FENCE };
/// The number of a member that belongs to no declared machine.
pub(crate) const STRANGER: u8 = 99;

/// A description, and the change that it describes.
pub(crate) type Change = (&'static str, fn(&mut Scene));
/// The same, with the reason that it causes.
pub(crate) type Obstacle = (&'static str, fn(&mut Scene), Wait);

/// Three declared servers. The first two are healthy voters. The third is blank and asks for a grant.
pub(crate) struct Scene {
    pub(crate) record: Record,
    pub(crate) reports: Reports,
}

impl Scene {
    pub(crate) fn new() -> Self {
        let list = vec![member(1), member(2)];
        let reports =
            (1..=3).map(|n| (name(n), latest(n, if n < 3 { voter(n) } else { blank() }).into())).collect();
        let record = Record {
            cluster: Cluster::Up { identity: IDENTITY },
            changed_at: CHANGED_AT,
            ..Record::default()
        };
        let mut scene = Self { record, reports };
        scene.all_list(&list);
        scene
    }

    /// The third has the lock and a grant to join.
    pub(crate) fn joining(phase: JoinPhase) -> Self {
        let mut scene = Self::new();
        scene.record.change = Some(record::Change::new(name(3), FENCE, Work::Join { phase }));
        scene.report(3).record = GateRecord::Joining { fence: FENCE };
        scene
    }

    /// No cluster yet: all three are blank and ask for a grant.
    pub(crate) fn blank() -> Self {
        let asks = |n| LastReport { wants_grant: true, ..latest(n, blank()) };
        Self { record: Record::default(), reports: (1..=3).map(|n| (name(n), asks(n).into())).collect() }
    }

    /// The first may make the cluster.
    pub(crate) fn initialising() -> Self {
        let scene = Self::blank();
        Self { record: scene.next(), ..scene }
    }

    /// The first has made the cluster.
    pub(crate) fn first_leads(&mut self) {
        let report = self.report(1);
        report.data.wal = true;
        report.record = voter(1).record;
        report.own = Some(OwnMember { members: Ok(vec![member(1)]), ..own(1) });
        report.nodes = vec![node_seen(1, true)];
    }

    pub(crate) fn latest(&mut self, n: u8) -> &mut LastReport {
        Arc::make_mut(self.reports.get_mut(&name(n)).unwrap())
    }

    pub(crate) fn report(&mut self, n: u8) -> &mut ServerReport {
        &mut self.latest(n).report
    }

    pub(crate) fn own(&mut self, n: u8) -> &mut OwnMember {
        self.report(n).own.as_mut().unwrap()
    }

    /// Both voters list these members, and are connected to them.
    pub(crate) fn all_list(&mut self, list: &[EtcdMember]) {
        for n in 1..=2 {
            self.own(n).members = Ok(list.to_vec());
            self.own(n).connected =
                list.iter().map(|other| other.id).filter(|id| *id != u64::from(n)).collect();
        }
    }

    pub(crate) fn also_listed(&mut self, more: EtcdMember) {
        self.all_list(&[member(1), member(2), more]);
    }

    /// The third's etcd runs, with a WAL.
    pub(crate) fn third_runs(&mut self, learner: bool) {
        let all = vec![member(1), member(2), member(3)];
        let report = self.report(3);
        report.data.wal = true;
        report.own = Some(OwnMember { learner, members: Ok(all), connected: vec![1, 2], ..own(3) });
        self.latest(3).wants_grant = false;
    }

    /// Calls `look` with the cluster, of which the first `servers` are declared.
    pub(crate) fn seen<R>(&self, servers: u8, look: impl FnOnce(&ClusterView<'_>) -> R) -> R {
        let declared: Vec<_> =
            (1..=servers).map(|n| DeclaredServer { name: name(n), address: address(n) }).collect();
        look(&ClusterView {
            now_ms: NOW_MS,
            now_unix: NOW_UNIX,
            declared: &declared,
            missing_servers: 0,
            reports: &self.reports,
            quorum: QuorumWatch::default(),
            newest: NEWEST,
            pending: &BTreeMap::new(),
            promoted: None,
            timers: &Default::default(),
        })
    }

    pub(crate) fn decide(&self) -> Decision {
        self.seen(3, |view| decide(&self.record, view, &mut NUMBERS.clone()))
    }

    /// The record after the decision.
    pub(crate) fn next(&self) -> Record {
        self.decide().record.unwrap_or_else(|| self.record.clone())
    }

    /// The third still has the lock under the same fence, and no other server gets a grant.
    pub(crate) fn assert_locked(&self, what: &str) {
        let decision = self.decide();
        let lock =
            self.next().change.unwrap_or_else(|| panic!("{what}: the lock is free: {:?}", decision.events));
        assert_eq!((lock.node, lock.fence), (name(3), FENCE), "{what}");
        assert!(decision.events.is_empty(), "{what}: {:?}", decision.events);
        assert!(decision.grants.iter().all(|(node, _, _)| *node == name(3)), "{what}");
    }
}

pub(crate) const NUMBERS: Numbers = Numbers { newest: NEWEST, nonce: [9; 16] };

pub(crate) fn name(n: u8) -> NodeName {
    format!("mini-pc-{n}").parse().unwrap()
}

pub(crate) fn address(n: u8) -> Ipv4Addr {
    Ipv4Addr::new(10, 77, 0, n)
}

pub(crate) fn member(n: u8) -> EtcdMember {
    EtcdMember {
        id: n.into(),
        name: Some(format!("mini-pc-{n}-1a2b3c4d")),
        peer: Some(address(n)),
        learner: false,
    }
}

pub(crate) fn learner(n: u8) -> EtcdMember {
    EtcdMember { learner: true, ..member(n) }
}

pub(crate) fn unstarted(n: u8) -> EtcdMember {
    EtcdMember { name: None, ..learner(n) }
}

pub(crate) fn own(n: u8) -> OwnMember {
    OwnMember {
        identity: Some(IDENTITY),
        member_id: n.into(),
        learner: false,
        leader: Some(1),
        healthy: true,
        ready: true,
        members: Ok(Vec::new()),
        connected: Vec::new(),
        is_full: false,
    }
}

pub(crate) fn blank() -> ServerReport {
    ServerReport { unit: "failed".into(), ..ServerReport::blank() }
}

pub(crate) fn voter(n: u8) -> ServerReport {
    ServerReport {
        data: DataFacts { wal: true, ..DataFacts::default() },
        record: GateRecord::Member { identity: IDENTITY, name: member(n).name.unwrap(), address: address(n) },
        unit: "active".into(),
        own: Some(own(n)),
        newest_snapshot: Some(SnapshotTaken { name: "s".into(), unix: CHANGED_AT + 1 }),
        ..blank()
    }
}

pub(crate) fn latest(n: u8, report: ServerReport) -> LastReport {
    LastReport {
        faults: Vec::new(),
        at_ms: NOW_MS,
        key: Fingerprint([n; 10]),
        boot: InstanceId([0; 8]),
        report,
        wants_grant: n == 3,
        held: false,
        prepared: None,
        systems: None,
        installation: FENCE,
        is_former: false,
        seen_fence: Number::default(),
    }
}

pub(crate) fn outside(n: u8, ca: Digest, list: &[EtcdMember]) -> OtherMember {
    OtherMember { address: address(n), peer_port: true, ca: Some(ca), members: Ok(list.to_vec()) }
}

pub(crate) fn node_seen(n: u8, ready: bool) -> NodeSeen {
    NodeSeen { ready, ..NodeSeen::blank(name(n)) }
}
