//! Restores of the provisioner and of the cluster, and the recovery from a lost quorum.

use super::{Confirmation, ErasingCommand};
use crate::site::Site;
use crate::site::node::Node;
use k3s_model::cluster::quorum;
use k3s_model::world::Server;
use muster::api::recovery::RestoreOrder;
use muster::api::routes;
use muster_agent::node::k3s::gate::recover::{after_reset, may_recover};
use muster_protocol::ids::{Digest, Role};
use muster_protocol::snapshot::FromSnapshot;
use muster_protocol::wire;

/// A server has got some reply after this time, even on a lossy network.
const SETTLE_MS: u64 = 20_000;

impl Site {
    pub(crate) fn save_backup(&mut self) {
        self.owner.backup = Some(self.service.copy_rows());
        self.owner.confirmed_in_backup.clone_from(&self.owner.confirmations);
        self.owner.failed_in_backup =
            (self.witness.failed_values.clone(), self.witness.failed_images.clone());
        self.owner.installs_in_backup = self.nodes.len();
        (0..self.nodes.len()).find_map(|id| self.save_snapshot(Server(id)));
    }

    pub(crate) fn save_snapshot(&mut self, via: Server) -> Option<()> {
        let snapshot = self.world.take_snapshot(via)?;
        self.owner.snapshot = Some(snapshot);
        self.applied_in_snapshots.insert(snapshot, self.applied.clone());
        Some(())
    }

    /// What has failed since the backup counts again as soon as a node reports it.
    pub(super) fn restore_provisioner(&mut self, renumbers: bool) -> Result<(), String> {
        let rows = self.owner.backup.clone().ok_or("there is no backup")?;
        // As `muster restore`, but two restores may follow each other within a second here.
        let generation =
            renumbers.then(|| self.service.clock().unix() as u32 + 10 * u32::from(self.owner.next_number()));
        self.owner.lost_file.get_or_insert_with(|| self.service.config().text.clone());
        self.owner.has_restored_provisioner = true;
        self.owner.colleagues.removed.clear();
        self.owner.has_put_store_back |= !renumbers;
        let revived = self.owner.confirmed_in_backup.iter().filter(|_| !renumbers);
        self.owner
            .confirmations
            .extend(revived.map(|it| Confirmation { command: ErasingCommand::OldStore, ..*it }));
        self.service.restore(rows, generation);
        self.forget_since_backup();
        let (values, images) = &self.owner.failed_in_backup;
        self.witness.failed_values.retain(|it| values.contains(it));
        self.witness.failed_images.retain(|it| images.contains(it));
        self.owner.forgotten_installs.extend(self.owner.installs_in_backup..self.nodes.len());
        // The copy may hold an order to update.
        self.owner
            .retried_images
            .extend(self.service.record().rollout.queue.iter().map(|next| next.to.id.image));
        let is_witness = |node: &&Node| {
            node.role() == Role::Server
                && node.run.uplink.answered_at > Some(self.owner.last_cancel_at + SETTLE_MS)
                && self.service.row(node.name()).key() == Some(node.key.fingerprint())
        };
        self.owner.witnesses_of_cancels = self.nodes.iter().filter(is_witness).map(|it| it.slot.0).collect();
        let wait_ms = [0, 10_000, 60_000, 600_000][(self.random.below(4) + self.now / 1000) as usize % 4];
        self.owner.lost_file_due = Some(self.now + wait_ms);
        Ok(())
    }

    /// Call this when the provisioner has heard this node.
    pub(crate) fn note_witness_of_cancels(&mut self, id: usize) {
        if self.owner.witnesses_of_cancels.contains(&id) {
            self.owner.confirmations.retain(|it| it.command != ErasingCommand::OldStore);
        }
    }

    /// Call this between steps. Returns whether the owner's wait is over.
    pub(crate) fn apply_lost_file_if_due(&mut self) -> bool {
        if self.owner.lost_file_due.take_if(|due| *due <= self.now).is_some() {
            let outcome = self.apply_lost_file();
            self.log_outcome("the newest file", &outcome);
        }
        self.owner.lost_file_due.is_none()
    }

    pub(super) fn apply_lost_file(&mut self) -> Result<(), String> {
        let Some(text) = self.owner.lost_file.clone() else { return Ok(()) };
        self.apply(|file| {
            // An upgrade since the restore cannot be undone.
            let applied = std::mem::replace(file, super::file::File::parse(&text));
            file.set_patch(file.patch().max(applied.patch()));
        })?;
        self.owner.lost_file = None;
        Ok(())
    }

    /// The voters whose disks still exist.
    pub(super) fn list_survivors(&self) -> Vec<&Node> {
        let nodes = (0..self.machines.len()).filter_map(|at| self.installed_on(at)).map(|id| &self.nodes[id]);
        nodes.filter(|node| self.find_voter(node).is_some()).collect()
    }

    pub(super) fn has_lost_majority(&self) -> bool {
        self.list_survivors().len() < quorum(self.count_voters())
    }

    /// `muster-agent recover` on a surviving server, and the command that it names.
    pub(super) fn recover_on_survivor(&mut self) -> Result<(), String> {
        let survivors: Vec<usize> = self.list_survivors().iter().map(|node| node.slot.0).collect();
        let id = *survivors.iter().find(|id| self.nodes[**id].run.is_on).ok_or("no server runs")?;
        let (node, world) = (&mut self.nodes[id], &mut self.world);
        let (name, seen) = (node.name().clone(), &node.run.seen);
        may_recover(&name, &node.read_datastore(world), &node.local.saved, seen.own.as_ref(), &seen.outside)
            .map_err(|why| why.to_string())?;
        self.witness.ordered_clusters += 1;
        node.kill_k3s(world);
        world.cluster_reset(node.slot, self.now);
        (node.local.saved, node.is_held) = (after_reset(&node.local.saved), false);
        self.run_for(40);
        self.ask_about(routes::RECOVERED, self.find_place(name.as_str()).ok_or("it is not declared")?)
    }

    /// The owner says that this server's disk is lost, and makes that true if the provisioner agrees.
    pub(super) fn abandon(&mut self, place: usize) -> Result<(), String> {
        self.ask_about(routes::ABANDON, place)?;
        self.witness.ordered_clusters += 1;
        self.objects.clear();
        self.applied = Default::default();
        if self.node(place).is_some_and(|node| node.local.saved.started) {
            self.inject(crate::site::faults::Fault::DeadDisk(self.holder(place)));
        }
        Ok(())
    }

    pub(super) fn restore_cluster(&mut self) -> Result<(), String> {
        let snapshot = self.owner.snapshot.ok_or("there is no snapshot")?;
        let has_data = |node: &&Node| node.run.is_on && node.role() == Role::Server;
        let running: Vec<usize> = self.nodes.iter().filter(has_data).map(|node| node.at).collect();
        running.iter().for_each(|at| self.switch_off(*at));
        self.run_for(130);
        let mut servers: Vec<usize> =
            (0..self.places()).filter(|place| self.entry(*place).role == Role::Server).collect();
        let turn = self.world.count_clusters() % servers.len();
        servers.rotate_left(turn);
        let last = self.service.record().restore_order().map(|order| order.first.clone());
        let place = *servers
            .iter()
            .min_by_key(|place| {
                (self.machines[self.holder(**place)].is_dead, Some(self.name(**place)) == last)
            })
            .unwrap();
        // The model needs only the snapshot's number, and an empty box for that server's key.
        let keys = wire::decode(&[[1].as_slice(), &[0; 54]].concat()).unwrap();
        let mut from = FromSnapshot { digest: Digest([0; 32]), bytes: snapshot as u64, keys };
        from.keys.to = self.service.row(&self.name(place)).key().ok_or("it is not admitted")?;
        let order =
            RestoreOrder { first: self.name(place), k3s: self.service.config().k3s.version.clone(), from };
        self.ask(routes::RESTORE, &order)?;
        self.witness.ordered_clusters += 1;
        self.owner.last_restore = self.service.record().restore.as_ref().unwrap().fence;
        self.switch_on(self.holder(place));
        Ok(())
    }
}
