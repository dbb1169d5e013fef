//! Simulation runs in which all servers are lost, and an operator restores the cluster from a snapshot. Some servers come back
//! with their old disks, and the provisioner may be restored from a copy of any age, also in the middle.

use super::faults::{Fault, draw};
use super::history::{History, Plan, SERVERS, STEP_MS};
use super::invariants::Violation;
use k3s_model::ids::ClusterId;
use k3s_model::world::Server as Machine;
use muster::api::recovery::RestoreOrder;
use muster::cluster::controller::Request;
use muster::cluster::life::SILENCE_MS;
use muster_agent::node::k3s::gate::restore::{is_old, retired};
use muster_protocol::etcd::GateRecord;
use muster_protocol::ids::{Digest, Number};
use muster_protocol::snapshot::FromSnapshot;
use muster_protocol::wire;
use std::collections::BTreeMap;

/// How often a node asks the others whether the cluster was restored. It also asks when it starts.
const ASK_MS: u64 = 10_000;
const FAULTS_MS: u64 = 90_000;
const QUIET_MS: u64 = 240_000;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Wrong {
    Invariant(Violation),
    /// An old cluster serves beside the new one, although one of its servers reaches a node that knows of the restore.
    SplitBrain,
    /// One restore has made two clusters.
    RestoredTwice,
    /// A voter of the new cluster was removed.
    VoterLost,
    NotBack(Vec<String>),
}

/// What a history has met, so that the test can tell that its events happen.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Met {
    /// An old server moved its data aside because of what a node told it.
    pub(crate) told_by_a_node: bool,
    /// Two clusters served, because the old servers reached nobody.
    pub(crate) excused_split: bool,
    /// The provisioner was restored after the cluster's restore had begun.
    pub(crate) old_copy: bool,
}

pub(crate) struct Disaster {
    history: History,
    /// A bug: nodes do not pass the news of a restore on.
    nodes_are_silent: bool,
    snapshots: Vec<usize>,
    /// The last restore that each node has heard of.
    knows: Vec<Number>,
    was_on: Vec<bool>,
    /// Since when each server has run with old data within reach of a node that knows better.
    warned_since: Vec<Option<u64>>,
    /// The restore from which each cluster comes, and its voters.
    clusters: BTreeMap<ClusterId, (Number, usize)>,
    met: Met,
}

impl Disaster {
    pub(crate) fn new(seed: u64, nodes_are_silent: bool) -> Self {
        let mut plan = Plan::of(seed);
        // With this, there is a worker.
        plan.menu.replace = true;
        let mut history = History::new(plan);
        let menu = &mut history.plan.menu;
        (menu.disks, menu.replace, menu.upgrade, menu.copies) = (false, false, false, seed % 2 == 1);
        let count = history.nodes.len();
        Self {
            history,
            nodes_are_silent,
            snapshots: Vec::new(),
            knows: vec![Number::default(); count],
            was_on: vec![true; count],
            warned_since: vec![None; count],
            clusters: BTreeMap::new(),
            met: Met::default(),
        }
    }

    pub(crate) fn run(mut self) -> Result<Met, Wrong> {
        // The disaster may strike in the middle of a join.
        let strikes_at = 20_000 + self.history.random.below(60_000);
        while self.history.now < strikes_at || self.snapshots.is_empty() {
            self.step(false)?;
            let history = &mut self.history;
            if history.random.once_in(10) {
                self.snapshots.extend(history.world.take_snapshot(Machine(0)));
            }
            if !self.snapshots.is_empty() && (history.copy.is_none() || history.random.once_in(60)) {
                history.inject(Fault::CopyStore);
            }
        }
        if self.history.plan.menu.copies {
            self.history.inject(Fault::RestoreCopy);
        }
        self.restore()?;
        let end = self.history.now + FAULTS_MS;
        while self.history.now < end {
            if self.history.random.once_in(6) {
                self.fault();
            }
            self.step(true)?;
        }
        match self.settle() {
            // A provisioner from before the restore does not know the new cluster. The operator begins again.
            Err(Wrong::NotBack(_)) if self.met.old_copy => self.restore().and_then(|()| self.settle()),
            settled => settled,
        }
    }

    /// The operator switches all servers off, and repeats the order until it is accepted. Some get an empty disk.
    fn restore(&mut self) -> Result<(), Wrong> {
        (0..SERVERS).for_each(|at| self.history.inject(Fault::PowerOff(at)));
        // Changing a disk takes longer than a report is on its way.
        (0..20_000 / STEP_MS).try_for_each(|_| self.step(false))?;
        for at in 0..SERVERS {
            if self.history.random.once_in(3) {
                self.history.inject(Fault::LoseDisk(at));
                self.knows[at] = Number::default();
            }
            self.history.inject(Fault::PowerOff(at));
        }
        let History { random, nodes, provisioner, .. } = &mut self.history;
        // The model needs only the snapshot's number, and an empty box for the key that all its nodes have.
        let bytes = self.snapshots[random.below(self.snapshots.len() as u64) as usize] as u64;
        let keys = wire::decode(&[[1].as_slice(), &[0; 54]].concat()).unwrap();
        let (first, from) =
            (random.below(SERVERS as u64) as usize, FromSnapshot { digest: Digest([0; 32]), bytes, keys });
        let order =
            RestoreOrder { first: nodes[first].server.name.clone(), k3s: provisioner.wanted().into(), from };
        let (before, end) = (self.last_restore(), self.history.now + SILENCE_MS + 60_000);
        while self.last_restore() == before {
            assert!(self.history.now < end, "the order is refused");
            self.step(false)?;
            self.history.provisioner.request(self.history.now, &Request::Restore(&order));
        }
        self.history.inject(Fault::PowerOn(first));
        Ok(())
    }

    fn last_restore(&self) -> Number {
        self.history.provisioner.store.record.restore.as_ref().map(|last| last.fence).unwrap_or_default()
    }

    fn fault(&mut self) {
        let history = &mut self.history;
        let count = history.nodes.len();
        if history.random.once_in(3) {
            // Any part of the machines is cut off from the others and from the provisioner, and is switched on.
            let (here, there): (Vec<_>, Vec<_>) =
                (0..count).map(Machine).partition(|_| history.random.once_in(2));
            history.world.partition(&[&here, &there], history.now);
            for at in 0..count {
                history.reaches_provisioner[at] = here.contains(&Machine(at));
            }
            return there.iter().for_each(|machine| history.inject(Fault::PowerOn(machine.0)));
        }
        match draw(&mut history.random, history.plan.menu, count as u64) {
            // Only a restore gives the store numbers above all old ones.
            Fault::PutCopyBack => {}
            fault => {
                self.met.old_copy |= fault == Fault::RestoreCopy;
                history.inject(fault);
            }
        }
    }

    fn settle(&mut self) -> Result<Met, Wrong> {
        self.history.repair_all();
        let end = self.history.now + QUIET_MS;
        while self.history.now < end {
            self.step(false)?;
            let (outcome, running) = (self.history.outcome(), self.history.world.identities());
            let is_restored =
                |id| self.clusters.get(id).is_some_and(|(restore, _)| *restore != Number::default());
            let is_one = matches!(running.as_slice(), [(_, id)] if is_restored(id));
            if outcome.voters == SERVERS && outcome.up && outcome.lock_free && is_one {
                return Ok(self.met);
            }
        }
        Err(Wrong::NotBack(self.history.outcome().waiting))
    }

    fn step(&mut self, with_faults: bool) -> Result<(), Wrong> {
        self.history.now += STEP_MS;
        (0..self.knows.len()).for_each(|at| self.hear(at));
        match self.history.step(with_faults) {
            // Joins to an old cluster and to the new one do not disturb each other.
            Err(Violation::TwoChanges { .. } | Violation::ReleasedEarly { .. }) if self.has_old_data() => {}
            stepped => stepped.map_err(Wrong::Invariant)?,
        }
        self.check()
    }

    fn has_old_data(&self) -> bool {
        let newest = self.knows.iter().copied().max().unwrap_or_default();
        let servers = &self.history.nodes[..SERVERS];
        servers.iter().any(|node| node.kept.record != GateRecord::Fresh && is_old(&node.kept, newest))
    }

    /// The newest restore that this node could hear of from another one.
    fn within_reach(&self, at: usize) -> Number {
        let History { nodes, world, .. } = &self.history;
        let others = (0..nodes.len())
            .filter(|other| nodes[*other].powered && world.reaches(Machine(at), Machine(*other)));
        others.map(|other| self.knows[other]).max().unwrap_or_default()
    }

    /// As the node service: it hears of a restore with each answer of the provisioner, and when it asks the other nodes.
    fn hear(&mut self, at: usize) {
        let (now, node) = (self.history.now, &self.history.nodes[at]);
        let has_started = !std::mem::replace(&mut self.was_on[at], node.powered);
        if !node.powered {
            return;
        }
        let is_answered = self.history.provisioner.alive && self.history.reaches_provisioner[at];
        if is_answered {
            self.knows[at] = self.knows[at].max(self.last_restore());
        }
        if !self.nodes_are_silent && (has_started || now.is_multiple_of(ASK_MS)) {
            self.knows[at] = self.knows[at].max(self.within_reach(at));
        }
        let History { nodes, world, .. } = &mut self.history;
        let node = &mut nodes[at];
        if !node.is_worker && is_old(&node.kept, self.knows[at]) {
            self.met.told_by_a_node |= !is_answered && world.disk(node.machine).wal_dir;
            world.move_db_aside(node.machine, now);
            (node.kept, node.grant, node.wants_grant) = (retired(self.knows[at]), None, false);
        }
    }

    fn check(&mut self) -> Result<(), Wrong> {
        let (now, mut serving) = (self.history.now, Vec::new());
        for at in 0..SERVERS {
            let (world, node) = (&self.history.world, &self.history.nodes[at]);
            let is_warned = world.is_running(node.machine) && is_old(&node.kept, self.within_reach(at));
            self.warned_since[at] = is_warned.then(|| self.warned_since[at].unwrap_or(now));
            let (Some(status), Ok(list)) =
                (world.status(node.machine), world.member_list_as_seen_by(node.machine))
            else {
                continue;
            };
            let is_new = !self.clusters.contains_key(&status.cluster);
            if is_new && self.clusters.values().any(|(restore, _)| *restore == self.knows[at]) {
                return Err(Wrong::RestoredTwice);
            }
            let voters = list.iter().filter(|member| !member.learner).count();
            let (_, most) = self.clusters.entry(status.cluster).or_insert((self.knows[at], 0));
            if voters < std::mem::replace(most, voters) {
                return Err(Wrong::VoterLost);
            }
            serving.push((status.cluster, self.warned_since[at]));
        }
        if serving.iter().any(|(cluster, _)| *cluster != serving[0].0) {
            if serving.iter().any(|(_, since)| since.is_some_and(|since| now > since + ASK_MS + STEP_MS)) {
                return Err(Wrong::SplitBrain);
            }
            self.met.excused_split = true;
        }
        Ok(())
    }
}
