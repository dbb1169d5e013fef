//! What must never happen. It is judged by the state of the machines and of etcd, not by Muster's rules.

use super::Site;
use super::calendar::DAY_S;
use super::machine::{Contents, DATA_DISK};
use super::node::uplink::LONGEST_DELAY_MS;
use super::node::{Node, list_fatal_values};
use k3s_model::cluster::{Member, quorum};
use k3s_model::config::url_host;
use k3s_model::ids::MemberId;
use k3s_model::world::Event;
use muster::api::status::MachineState;
use muster::cluster::permit::Disruption;
use muster_protocol::etcd::GateRecord;
use muster_protocol::ids::{Digest, NodeName, Number, Role};
use muster_protocol::inventory::DiskId;
use muster_protocol::manifest::Network;
use muster_protocol::manifest::{Manifest, Versions};
use muster_protocol::staged::{StagedSettings, TrialVerdict};
use muster_protocol::status::{State, Status};
use muster_protocol::sync::SyncReply;
use std::collections::{BTreeMap, BTreeSet};

/// Nobody can know of a fault sooner: a report counts for five seconds.
const EVIDENCE_MS: u64 = 7_000;
/// docs/commands.md: a node is silent after 30 s. Its last report may be a round old, and late.
const READY_MS: u64 = 30_000 + 6_000 + LONGEST_DELAY_MS;
/// A server counts as present for 15 s after its last report, which may be late.
const SILENT_MS: u64 = 16_000 + LONGEST_DELAY_MS;
/// A server asks its peers about a restore in each round, and a provisioner stops it after a recovery.
const SPLIT_MS: u64 = 15_000;
/// After this time without a quorum, a server is lost anyway.
const NO_QUORUM_MS: u64 = 30_000;

/// How long a node waits for a switch or for other servers after a power cut.
const OUTAGE_MS: u64 = 720_000;

#[derive(Debug, Clone, Default)]
pub(crate) struct Witness {
    pub(crate) violation: Option<String>,
    /// The machines that Muster has stopped, in this order.
    pub(crate) stopped: Vec<usize>,
    /// The fatal values and images whose failure the provisioner has heard of.
    pub(super) failed_values: BTreeSet<String>,
    /// The retry that each node had at the owner's last one. Until it has the next, it reports an older failure.
    pub(super) retries: Vec<Option<Number>>,
    pub(super) failed_images: BTreeSet<Digest>,
    /// The SSH keys that each node has lost.
    revoked_keys: BTreeSet<(NodeName, String)>,
    pub(super) log: Vec<(u64, String)>,
    /// How often the owner has ordered a recovery, a restore or a new start.
    pub(super) ordered_clusters: usize,
    pub(super) last_delay_at: Option<u64>,
    /// When a teardown was last under way. It gives up the quorum on purpose.
    pub(super) teardown_at: Option<u64>,
    /// When each node's etcd last ran within reach of a quorum, unless Muster has stopped it since.
    voted_at: BTreeMap<usize, u64>,
    /// When each node last had a working kubelet.
    pub(super) alive_at: BTreeMap<usize, u64>,
    /// When each server's agent last ran.
    ran_at: BTreeMap<NodeName, u64>,
    split_since: Option<u64>,
    /// The provisioner went back to a backup from before the cluster.
    is_cluster_forgotten: bool,
    /// Restored clusters that no disk and no store knows of any more.
    vanished_clusters: BTreeSet<usize>,
    /// The machines that were about to stop then, and until when. To the backup, that is a fault.
    forgotten_stops: BTreeMap<usize, u64>,
    /// When a member was last healthy.
    quorum_at: u64,
}

impl Site {
    /// Whether this entry's node is about to stop, on trial, or joining.
    pub(crate) fn is_disrupted(&self, place: usize) -> bool {
        self.node(place)
            .is_some_and(|node| self.is_about_to_stop(node) || node.is_on_trial() || self.is_joining(node))
    }

    fn is_about_to_stop(&self, node: &Node) -> bool {
        self.machines[node.at].plug_cycles_at.is_some() || node.run.stop.is_some()
    }

    fn is_joining(&self, node: &Node) -> bool {
        self.world.waiting_text(node.slot).is_some()
            || self.world.health(node.slot).is_some_and(|it| it.is_learner)
    }

    /// The cluster that counts, numbered from 1.
    pub(super) fn find_current_cluster(&self) -> usize {
        (1..=self.world.count_clusters())
            .rfind(|it| !self.witness.vanished_clusters.contains(it))
            .unwrap_or(0)
    }

    /// A restore of the cluster has not happened if the provisioner's backup lacks it, and every disk that knew of it is dead.
    fn forget_traceless_restore(&mut self) {
        let installs =
            (0..self.machines.len()).filter_map(|at| self.installed_on(at)).map(|id| &self.nodes[id]);
        let saved = self.service.record().restore.as_ref().map(|it| it.fence);
        let last = installs.map(|it| it.local.restored).chain(saved).max().unwrap_or_default();
        if last < self.owner.last_restore {
            self.owner.last_restore = last;
            let members = self
                .nodes
                .iter()
                .filter(|it| it.local.restored > last && it.local.saved.fence > it.local.restored);
            self.witness
                .vanished_clusters
                .extend(members.filter_map(|it| Some(self.world.membership(it.slot)?.0)));
        }
    }

    /// Its member in the current cluster, if that is a voter.
    pub(super) fn find_voter(&self, node: &Node) -> Option<&Member> {
        let (cluster, member) = self.world.membership(node.slot)?;
        member.filter(|member| {
            cluster == self.find_current_cluster() && !member.learner && !self.is_given_up(node)
        })
    }

    /// The owner has ordered a restore since this node joined.
    fn is_given_up(&self, node: &Node) -> bool {
        node.local.saved.fence < self.owner.last_restore
    }

    /// Whether its etcd runs, and reaches enough others that run.
    fn votes(&self, node: &Node) -> bool {
        let is_near = |other: &&Node| {
            other.run.is_on
                && self.world.reaches(node.slot, other.slot)
                && self.find_voter(other).is_some()
                && self.world.health(other.slot).is_some()
        };
        is_near(&node) && self.nodes.iter().filter(is_near).count() >= quorum(self.count_voters())
    }

    /// Call this also when a cable returns, because a node may act on that within the same second.
    pub(super) fn note_votes(&mut self) {
        for (id, node) in self.nodes.iter().enumerate() {
            let is_forgotten = self.witness.forgotten_stops.get(&node.at).is_some_and(|due| self.now <= *due);
            if self.votes(node) && (is_forgotten || !self.is_about_to_stop(node)) {
                self.witness.voted_at.insert(id, self.now);
            }
        }
    }

    /// Call this when the provisioner has gone back to a backup.
    pub(super) fn forget_since_backup(&mut self) {
        let due = |node: &Node| {
            node.run.stop.as_ref().map(|(due, _)| *due).or(self.machines[node.at].plug_cycles_at)
        };
        self.witness.forgotten_stops =
            self.nodes.iter().filter_map(|node| Some((node.at, due(node)?))).collect();
        self.witness.is_cluster_forgotten = !self.service.record().has_begun();
        // A restore of the cluster that has reached nobody has not happened.
        let saved = self.service.record().restore.as_ref().map(|it| it.fence);
        self.owner.last_restore =
            self.nodes.iter().map(|it| it.local.restored).chain(saved).max().unwrap_or_default();
    }

    /// Call this once a second.
    pub(super) fn watch(&mut self, events: &[Event]) {
        if self.world.count_clusters() > 1 + self.witness.ordered_clusters {
            let installs = (0..self.machines.len()).filter_map(|at| self.installed_on(at));
            let members = installs.filter(|id| self.world.membership(self.nodes[*id].slot).is_some()).count();
            // Neither the store nor any server's disk has a trace of the first one.
            if std::mem::take(&mut self.witness.is_cluster_forgotten) && members == 1 {
                self.witness.ordered_clusters += 1;
            } else {
                self.violate("a second cluster was made".into());
            }
        }
        if self.owner.has_restored_provisioner {
            self.forget_traceless_restore();
        }
        for event in events {
            if let Event::Promoted { member } = event {
                self.log(format!("{} is a voter", member.name.as_deref().unwrap_or_default()));
            }
        }
        self.note_votes();
        for (id, node) in self.nodes.iter().enumerate().filter(|(_, node)| node.run.is_on) {
            if self.world.health(node.slot).is_some_and(|it| it.healthy) {
                self.witness.quorum_at = self.now;
            }
            if node.role() == Role::Server && self.count_voters() <= 1 {
                self.witness.ran_at.insert(node.name().clone(), self.now);
            }
            if node.has_kubelet() {
                self.witness.alive_at.insert(id, self.now);
            }
        }
        if self.witness.teardown_at.is_some() && self.service.is_tearing_down() {
            self.witness.teardown_at = Some(self.now);
        }
        self.check_joins();
        self.check_split();
        if self.now.is_multiple_of(20_000) {
            self.check_status();
            self.check_access();
        }
    }

    /// An operator who unlocks, or goes on without a server, vouches that it will not continue.
    fn check_joins(&mut self) {
        let is_counted = |node: &&Node| {
            // A recovery leaves a learner behind in the old cluster.
            let is_left_behind = self.world.health(node.slot).is_some()
                && self.world.membership(node.slot).is_some_and(|(cluster, member)| {
                    cluster < self.find_current_cluster() || member.is_none()
                });
            !is_left_behind
                && self.is_joining(node)
                && !self.is_given_up(node)
                && !self.owner.excepted.contains(node.name())
        };
        let joining: Vec<_> = self.nodes.iter().filter(is_counted).collect();
        if let [one, other, ..] = *joining
            && self.world.reaches(one.slot, other.slot)
        {
            self.violate(format!("two servers join at once: {} and {}", one.name(), other.name()));
        }
    }

    /// Old servers that reach nobody who knows of a restore cannot help serving.
    fn check_split(&mut self) {
        let hears_of_restore = |node: &Node| {
            self.nodes.iter().any(|peer| {
                peer.run.is_on
                    && self.world.reaches(node.slot, peer.slot)
                    && peer.local.restored > node.local.saved.fence
            })
        };
        let is_split = self
            .nodes
            .iter()
            .any(|node| self.is_given_up(node) && self.world.is_ready(node.slot) && hears_of_restore(node));
        self.witness.split_since = is_split.then(|| self.witness.split_since.unwrap_or(self.now));
        if self.witness.split_since.is_some_and(|since| self.now > since + SPLIT_MS) {
            self.violate("an old cluster serves after a restore".into());
        }
    }

    fn check_status(&mut self) {
        for machine in self.service.status().into_iter().flat_map(|status| status.machines) {
            let mut lives = self.witness.alive_at.iter().filter(|(id, _)| {
                self.nodes[**id].name().as_str() == machine.name
                    || Some(self.nodes[**id].manifest().key.to_string()) == machine.key
            });
            if machine.state == MachineState::Reported(State::Ready)
                && !lives.any(|(_, at)| self.now - at <= READY_MS)
            {
                self.violate(format!("status calls a dead node ready: {}", machine.name));
            }
        }
    }

    pub(super) fn find_lock(&self) -> Option<(Number, NodeName)> {
        self.service.record().change.as_ref().map(|lock| (lock.fence, lock.node.clone()))
    }

    /// Call this after each step in which no operator has acted.
    pub(super) fn check_lock(&mut self, before: Option<(Number, NodeName)>) {
        let fence = self.service.record().change.as_ref().map(|lock| lock.fence);
        if fence == before.as_ref().map(|(fence, _)| *fence) {
            return;
        }
        let address = before.and_then(|(_, holder)| self.service.config().machine(&holder)?.address);
        let is_half_joined =
            |it: &Member| it.learner && url_host(&it.peer_url).parse().ok() == address.map(|it| it.address);
        if fence.is_none() && self.world.list_members(self.find_current_cluster()).any(is_half_joined) {
            self.violate("the lock is released during a join".into());
        }
        let heard = self.nodes.iter().filter(|node| node.run.is_on && !self.owner.has_put_store_back);
        let grants = self
            .service
            .record()
            .change
            .as_ref()
            .is_some_and(|it| Disruption::of(&it.work) == Disruption::Join);
        // Two voters are less reliable than one, and neither can leave.
        let is_excused = !self.owner.excepted.is_empty()
            || self.witness.ordered_clusters > 0
            || self.owner.has_confirmed_recovery
            || self
                .service
                .config()
                .held_identities
                .iter()
                .any(|it| it.from.role == Role::Worker && it.to.role == Role::Server);
        let lacks_third = self.witness.ran_at.values().filter(|at| self.now - **at <= SILENT_MS).count() < 3;
        // A provisioner from a backup only takes note of a join that has begun.
        let joiner = self.find_lock().and_then(|(_, holder)| self.node(self.find_place(holder.as_str())?));
        let has_begun = joiner.zip(fence).is_some_and(|(node, lock)| matches!(node.local.saved.record, GateRecord::Joining { fence } if fence.generation < lock.generation));
        if grants && self.count_voters() == 1 && lacks_third && !is_excused && !has_begun {
            return self.violate("a second server joins without a third".into());
        }
        // With a late report, a node can get the lock and its grant in one step.
        let holder = self.find_lock().map(|(_, holder)| holder);
        let is_new = |node: &Node| {
            node.numbers.grant.map(|it| it.number) == fence
                && Some(node.name()) == holder.as_ref()
                && self.witness.last_delay_at == Some(self.now)
        };
        if grants
            && fence
                <= heard
                    .filter(|node| !is_new(node))
                    .filter_map(|node| Some(node.numbers.grant?.number))
                    .max()
        {
            self.violate("a lock repeats a number".into());
        }
    }

    /// Call this when Muster lets a node stop.
    pub(super) fn check_stop(&mut self, id: usize, cause: &str) {
        let node = &self.nodes[id];
        let has_last_days =
            node.certificates_end.is_some_and(|end| end < self.service.clock().unix() + 7 * DAY_S);
        let asks_nobody = has_last_days || cause.ends_with("previous settings") && !node.has_permit();
        if !has_last_days && !self.is_about_to_stop(node) {
            self.check_quorum_without(id, cause);
        }
        // Others know of such a stop no sooner than of a fault.
        if !asks_nobody {
            self.witness.voted_at.remove(&id);
        }
        self.note_stop(id, cause);
    }

    pub(super) fn check_removal(&mut self, member: MemberId) {
        if let Some(id) =
            self.nodes.iter().position(|node| self.find_voter(node).is_some_and(|it| it.id == member))
        {
            self.check_quorum_without(id, "its removal");
        }
    }

    pub(super) fn check_quorum_without(&mut self, id: usize, cause: &str) {
        // A report and a reply may both have been late.
        let was_delayed = self.witness.last_delay_at.is_some_and(|at| self.now - at <= EVIDENCE_MS);
        let unknown_ms = EVIDENCE_MS + if was_delayed { 2 * LONGEST_DELAY_MS } else { 0 };
        let stays = |(other, at): &(&usize, &u64)| **other != id && self.now - **at <= unknown_ms;
        let (staying, all) = (self.witness.voted_at.iter().filter(stays).count(), self.count_voters());
        // After so long without a leader, a restart costs nothing that anybody had, even if an election has just begun.
        let has_quorum = self.now - self.witness.quorum_at < NO_QUORUM_MS;
        let is_teardown = self.witness.teardown_at.is_some_and(|at| self.now - at <= LONGEST_DELAY_MS);
        if all > 1 && has_quorum && !is_teardown && self.votes(&self.nodes[id]) && staying < quorum(all) {
            self.violate(format!(
                "the quorum is lost: {} stops ({cause}), and {staying} of {all} voters stay",
                self.nodes[id].name()
            ));
        }
    }

    /// `muster cluster stop` gives up the quorum on purpose. Like a fault, it may overtake a permit.
    pub(super) fn note_stop(&mut self, id: usize, cause: &str) {
        self.log(format!("{} stops: {cause}", self.nodes[id].name()));

        self.witness.stopped.push(self.nodes[id].at);
    }

    /// Call this when a disk is about to be written.
    pub(super) fn check_write(&mut self, at: usize, target: &DiskId) {
        let disk = self.machines[at].disk;
        // An install on which k3s has never run has no data.
        let has_data = disk.contents == Contents::Foreign
            || self.installed_on(at).is_some_and(|id| self.nodes[id].certificates_end.is_some());
        if target.serial.as_deref() == Some(DATA_DISK)
            || has_data && !self.owner.confirmations.iter().any(|it| it.disk == disk)
        {
            self.violate(format!("data is erased without a standing confirmation: machine {at}"));
        } else if self.service.is_tearing_down() {
            // No node leaves the cluster first.
        } else if self.installed_on(at).is_some_and(|id| self.find_voter(&self.nodes[id]).is_some()) {
            self.violate(format!("a member's disk is erased: machine {at}"));
        } else if self
            .installed_on(at)
            .is_some_and(|id| self.nodes[id].role() == Role::Worker && self.nodes[id].is_registered)
        {
            self.violate(format!("a worker is erased before its Node was deleted: machine {at}"));
        }
        self.log(format!("the disk of machine {at} is written"));
    }

    /// Call this when the provisioner has heard this status.
    pub(super) fn note_failures(&mut self, id: usize, status: &Status, reply: &SyncReply) {
        let node = &self.nodes[id];
        // Only an admitted node of a provisioner that is not frozen gets that field.
        if reply.backup_is_current.is_none() || self.machines[node.at].is_clone {
            return;
        }
        let verdict = status.evidence.settings.as_ref().and_then(|seen| seen.trial.as_ref());
        if verdict.is_some_and(|it| *it == TrialVerdict::Failed)
            && reply.manifest.is_none()
            && self.witness.retries.get(id) != Some(&node.signed.get().settings.retry_before)
            && !reply.wants_manifest
            && let Some(trials) = &node.trials
        {
            let running = list_fatal_values(&trials.usable(trials.wanted.clone(), node.role()));
            self.witness.failed_values.extend(&list_fatal_values(&trials.wanted) - &running);
        }
        let other = status.systems.as_ref().and_then(|systems| systems.other.as_ref());
        let failed = other
            .filter(|it| it.failure.as_ref().is_some_and(|it| !it.interrupted))
            .map(|it| it.system.id.image);
        self.witness
            .failed_images
            .extend(failed.filter(|image| image.0[0] % 2 == 1 && !self.owner.retried_images.contains(image)));
    }

    /// Call this when a node gets a manifest.
    pub(super) fn check_settings(&mut self, new: &Manifest, old: Option<&Manifest>) {
        let had = old.map(|old| list_fatal_values(&StagedSettings::of(old))).unwrap_or_default();
        let has = list_fatal_values(&StagedSettings::of(new));
        if let Some(value) = (&has - &had).intersection(&self.witness.failed_values).next() {
            self.violate(format!("a failed value spreads: {value} reaches {}", new.node));
        }
        if let Some(old) = old {
            self.check_ssh_keys(new, old);
        }
        let arguments: Vec<_> =
            new.k3s.shared.iter().flat_map(|(_, values)| values).chain(&new.settings.modules).collect();
        self.log(format!("{} gets {} {arguments:?}, {} fatal", new.node, new.k3s.version, has.len()));
    }

    fn check_ssh_keys(&mut self, new: &Manifest, old: &Manifest) {
        let revoked = old.authorized_keys.iter().filter(|key| !new.authorized_keys.contains(key));
        self.witness.revoked_keys.extend(revoked.map(|key| (new.node.clone(), key.clone())));
        for key in &new.authorized_keys {
            if self.witness.revoked_keys.remove(&(new.node.clone(), key.clone()))
                && !self.owner.ssh_keys.contains(key)
            {
                self.violate(format!("a revoked SSH key returns: {}", new.node));
            }
        }
    }

    /// Call this after a node has judged its settings. Every gateway here is correct, and none is needed to reach a server.
    pub(super) fn check_revert(&mut self, id: usize, before: &Network) {
        let node = &self.nodes[id];
        let Manifest { network, k3s, .. } = node.manifest();
        let is_reverted =
            network.gateway != before.gateway && network.gateway != node.signed.get().network.gateway;
        let is_only_change = (network.address, &network.macs) == (before.address, &before.macs);
        if is_reverted
            && is_only_change
            && node.run.uptime_ms < OUTAGE_MS
            && k3s.servers.iter().any(|(name, _)| name != node.name())
        {
            self.violate(format!("an outage reverts a correct gateway: {}", node.name()));
        }
    }

    /// Call this when a node is about to boot this image.
    pub(super) fn check_image(&mut self, image: Digest) {
        if self.witness.failed_images.contains(&image) {
            self.violate(format!("a failed image spreads: {}", image.0[0]));
        }
    }

    /// Call this when a node has switched versions.
    pub(super) fn check_switch(&mut self, id: usize, before: &Versions) {
        let (old, new) = (&before.k3s, &self.nodes[id].version.k3s);
        if (new.len(), new) < (old.len(), old) {
            self.violate(format!("k3s is downgraded: from {old} to {new}"));
        }
    }

    pub(super) fn violate(&mut self, what: String) {
        self.witness.violation.get_or_insert(what);
    }
}
