//! What must never happen. It is judged by the state of the machines and of etcd, not by the provisioner's rules.

use super::agent::{FATAL_ARGUMENT, FATAL_MODULE, arguments};
use super::machine::{Disk, Power};
use super::{Site, address};
use k3s_model::cluster::quorum;
use k3s_model::config::url_host;
use k3s_model::world::{Event, Server};
use muster_protocol::manifest::Manifest;
use muster_protocol::staged::{StagedSettings, TrialVerdict};
use std::collections::{BTreeMap, BTreeSet};

/// Nobody can know of a fault sooner: a report counts for five seconds.
const EVIDENCE_MS: u64 = 7_000;

#[derive(Debug, Clone, Default)]
pub(crate) struct Witness {
    pub(crate) violation: Option<String>,
    /// The places of the nodes that Muster has stopped, in this order.
    pub(crate) stopped: Vec<usize>,
    /// The fatal values whose failure a node has reported.
    pub(super) failed_values: BTreeSet<String>,
    pub(super) log: Vec<String>,
    clusters: usize,
    /// The voters in the last list that a quorum has confirmed.
    voters: Vec<usize>,
    /// When each server's etcd last ran within reach of a quorum, unless Muster has stopped it since.
    voted_at: BTreeMap<usize, u64>,
}

impl Site {
    /// Whether this machine is about to stop, on trial, or joining.
    pub(crate) fn is_disrupted(&self, at: usize) -> bool {
        let machine = &self.machines[at];
        let Some(agent) = machine.agent().filter(|_| machine.power != Power::Off) else { return false };
        let server = Server(machine.place);
        self.is_about_to_stop(at)
            || agent.node.systems.seen().on_trial
            || agent.verdict() == TrialVerdict::Trying
            || self.world.waiting_text(server).is_some()
            || self.world.health(server).is_some_and(|health| health.is_learner)
    }

    fn is_about_to_stop(&self, at: usize) -> bool {
        let machine = &self.machines[at];
        machine.plug_cycles_at.is_some() || machine.agent().is_some_and(|agent| agent.memory.stop.is_some())
    }

    /// Whether its etcd runs, and reaches enough others that run.
    fn votes(&self, place: usize) -> bool {
        let voters = &self.witness.voters;
        let is_near = |other: &&usize| {
            self.world.health(Server(**other)).is_some() && self.world.reaches(Server(place), Server(**other))
        };
        voters.contains(&place)
            && is_near(&&place)
            && voters.iter().filter(is_near).count() >= quorum(voters.len())
    }

    /// Call this once a second.
    pub(super) fn watch(&mut self, events: &[Event]) {
        self.witness.clusters += events.iter().filter(|event| **event == Event::ClusterMade).count();
        if self.witness.clusters > 1 {
            self.violate("a second cluster was made".into());
        }
        if let Some(list) =
            self.world.servers().find_map(|server| self.world.member_list_as_seen_by(server).ok())
        {
            let is_voter = |place: &usize| {
                list.iter().any(|it| !it.learner && url_host(&it.peer_url) == address(*place).to_string())
            };
            self.witness.voters = (0..self.shape.servers).filter(is_voter).collect();
        }
        for place in 0..self.shape.servers {
            if self.votes(place) && !self.is_about_to_stop(place) {
                self.witness.voted_at.insert(place, self.now);
            }
        }
    }

    /// Call this when Muster lets a node stop.
    pub(super) fn check_stop(&mut self, place: usize, cause: &str) {
        self.watch(&[]);
        let Witness { voters, voted_at, .. } = &self.witness;
        let stays =
            |it: &&usize| **it != place && voted_at.get(it).is_some_and(|at| self.now - at <= EVIDENCE_MS);
        let (staying, all) = (voters.iter().filter(stays).count(), voters.len());
        if all > 1 && self.votes(place) && !self.is_about_to_stop(place) && staying < quorum(all) {
            self.violate(format!(
                "the quorum is lost: server {place} stops for {cause}, and {staying} of {all} voters stay"
            ));
        }
        self.log(place, format!("stops: {cause}"));
        self.witness.voted_at.remove(&place);
        self.witness.stopped.push(place);
    }

    /// `muster cluster stop` gives up the quorum on purpose.
    pub(super) fn note_shutdown(&mut self, place: usize) {
        self.log(place, "shuts down");
        self.witness.voted_at.remove(&place);
        self.witness.stopped.push(place);
    }

    /// Call this when a disk is about to be written.
    pub(super) fn check_erase(&mut self, at: usize) {
        let machine = &mut self.machines[at];
        let (place, is_confirmed) = (machine.place, std::mem::take(&mut machine.may_be_erased));
        if !is_confirmed && !matches!(machine.disk, Disk::Empty) {
            self.violate(format!("data is erased without a standing confirmation: machine {at}"));
        } else if machine.agent().is_some() && self.witness.voters.contains(&place) {
            self.violate(format!("a member's disk is erased: machine {at}"));
        }
        self.log(place, "its disk is written");
    }

    /// Call this when the provisioner has heard this node's verdict.
    pub(super) fn note_verdict(&mut self, at: usize) {
        let agent = self.machines[at].agent().unwrap();
        if agent.reported == TrialVerdict::Failed {
            let proven = fatal_values(&agent.trials.proven);
            self.witness.failed_values.extend(&fatal_values(&agent.trials.wanted) - &proven);
        }
    }

    /// Call this when a node gets a manifest.
    pub(super) fn check_settings(&mut self, place: usize, new: &Manifest, old: Option<&Manifest>) {
        let had = old.map(|old| fatal_values(&StagedSettings::of(old))).unwrap_or_default();
        let gets = &fatal_values(&StagedSettings::of(new)) - &had;
        if let Some(value) = gets.intersection(&self.witness.failed_values).next() {
            self.violate(format!("a failed value spreads: {value} reaches node {place}"));
        }
        self.log(place, format!("gets {} {:?} {:?}", new.k3s.version, new.k3s.shared, new.settings.modules));
    }

    pub(super) fn violate(&mut self, what: String) {
        self.witness.violation.get_or_insert(what);
    }
}

fn fatal_values(settings: &StagedSettings) -> BTreeSet<String> {
    let all = arguments(settings).chain(&settings.modules);
    all.filter(|it| it.starts_with(FATAL_ARGUMENT) || it.starts_with(FATAL_MODULE)).cloned().collect()
}
