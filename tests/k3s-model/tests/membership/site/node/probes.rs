//! What the agent sees of k3s, etcd and its LAN.

use super::Node;
use crate::site::Site;
use k3s_model::cluster::Member;
use k3s_model::config::url_host;
use k3s_model::world::{Server, World};
use muster_agent::node::k3s::certificates;
use muster_agent::node::k3s::gate::record::DatastoreFiles;
use muster_agent::node::probe::{NodeAnswer, others};
use muster_agent::settings_trial::LanContact;
use muster_protocol::etcd::{
    ClusterIdentity, DataFacts, EtcdMember, NodeSeen, OtherMember, OwnMember, SnapshotTaken,
};
use muster_protocol::ids::{Digest, Role};
use std::net::Ipv4Addr;

impl Node {
    pub(crate) fn read_datastore(&self, world: &World) -> DatastoreFiles {
        let facts = world.disk(self.slot);
        DatastoreFiles {
            data: DataFacts { wal: facts.wal_dir, tombstone: facts.tombstone, state_db: facts.state_db },
            wal_is_empty: facts.wal_empty,
            member_name: facts.name_file,
        }
    }
}

impl Site {
    pub(super) fn observe(&mut self, id: usize) {
        let mut seen = std::mem::take(&mut self.nodes[id].run.seen);
        let fails = std::mem::take(&mut self.nodes[id].run.fails_next_probe)
            || self.faults.has_flaky_probes && self.random.once_in(25);
        let (node, world) = (&self.nodes[id], &self.world);
        let (manifest, unix_s) = (node.manifest(), self.unix_s(node.at));
        seen.unit = node.run.unit.show();
        seen.address = Some(node.address());
        if manifest.role == Role::Server {
            let listed = seen.own.take().and_then(|own| own.members.ok()).unwrap_or_default();
            let others = others(manifest.k3s.servers.iter().map(|(_, at)| *at), &listed, node.address());
            seen.outside = others.into_iter().map(|address| self.probe_other(id, address)).collect();
            seen.own = probe_own(world, node.slot).filter(|_| !fails);
            seen.nodes = if fails { Vec::new() } else { self.list_objects(node.slot).collect() };
            let disk = node.read_datastore(world);
            seen.before = Some((node.local.saved.record.clone(), disk.data));
            seen.disk = Some(disk);
            seen.newest_snapshot =
                node.snapshot_taken.map(|unix| SnapshotTaken { name: String::new(), unix });
            seen.follow_vote(node.run.uptime_ms);
        } else {
            let api = self.find_api(id).filter(|_| node.run.unit.runs() && !fails);
            seen.balancer = Some(api.is_some());
            let own = api.and_then(|api| self.list_objects(api).find(|object| object.name == manifest.node));
            let absent = if api.is_some() { NodeAnswer::Missing } else { NodeAnswer::Unknown };
            seen.note_own_node(own.map_or(absent, NodeAnswer::Found), node.run.uptime_ms);
        }
        seen.has_k3s = node.downloaded.is_some();
        seen.has_grant = node.run.grant.is_some();
        seen.is_held = node.is_held || node.run.is_held_until_boot;
        seen.is_in_command = node.run.log.is_busy();
        seen.gate = (!node.run.unit.runs()).then(|| node.ask_gate(world).map(drop));
        seen.clock_is_right = node.run.uplink.clock_offset_ms == Some(0);
        seen.certificates_end = node.certificates_end;
        seen.certificates_left_s =
            node.certificates_end.map(|end| end.saturating_sub(self.service.clock().unix()));
        seen.may_renew =
            node.certificates_end.is_some_and(|end| certificates::is_turn(end, manifest, unix_s))
                && node.ask_gate(world).is_ok();
        let contact = LanContact {
            is_unplugged: self.now < self.faults.switch_starts_at && !self.faults.switch_has_links,
            reaches_server: manifest
                .k3s
                .servers
                .iter()
                .filter(|(name, _)| *name != manifest.node)
                .map(|(_, at)| self.find_peer(id, *at).is_some())
                .max(),
            reaches_gateway: self.has_lan(node.at),
        };
        // Nodes ask each other whether the cluster was restored.
        let restored = self.list_peers(id).map(|peer| peer.local.restored).max().unwrap();
        let node = &mut self.nodes[id];
        (node.run.seen, node.run.contact, node.local.restored) = (seen, contact, restored);
        node.run.memory.k3s_version.get_or_insert_with(|| node.version.k3s.clone());
    }

    /// It includes this node.
    fn list_peers(&self, id: usize) -> impl Iterator<Item = &Node> {
        self.nodes.iter().filter(move |peer| peer.run.is_on && self.world.reaches(Server(id), peer.slot))
    }

    fn find_peer(&self, id: usize, address: Ipv4Addr) -> Option<Server> {
        self.list_peers(id).find(|peer| peer.address() == address).map(|peer| peer.slot)
    }

    pub(super) fn find_api(&self, id: usize) -> Option<Server> {
        self.list_peers(id).map(|peer| peer.slot).find(|slot| self.world.is_ready(*slot))
    }

    pub(super) fn probe_other(&self, id: usize, address: Ipv4Addr) -> OtherMember {
        let (peer, world) = (self.find_peer(id, address), &self.world);
        let members = peer.ok_or("no answer").and_then(|peer| list_members(world, peer));
        OtherMember {
            address,
            peer_port: peer.is_some_and(|peer| world.is_running(peer)),
            ca: peer.and_then(|peer| world.cacerts(peer)).map(|ca| Digest(ca.0)),
            members: members.map_err(Into::into),
        }
    }

    /// The Nodes, as this server's API shows them.
    fn list_objects(&self, server: Server) -> impl Iterator<Item = NodeSeen> {
        self.world.nodes(server).into_iter().flatten().map(|(name, modelled)| {
            let name = name.parse().unwrap();
            let object = self.objects.get(&name).cloned().unwrap_or_else(|| NodeSeen::blank(name));
            NodeSeen {
                ready: object.ready && self.now <= modelled.heartbeat + self.world.numbers.node_grace,
                ..object
            }
        })
    }
}

fn probe_own(world: &World, server: Server) -> Option<OwnMember> {
    let (health, status) = (world.health(server)?, world.status(server)?);
    let connected = world.active_peers(server).into_iter().filter(|(_, since)| world.now() >= since + 5_000);
    Some(OwnMember {
        identity: world
            .cacerts(server)
            .map(|ca| ClusterIdentity { ca: Digest(ca.0), cluster_id: status.cluster.0 }),
        member_id: status.member.0,
        learner: health.is_learner,
        leader: status.leader.map(|id| id.0),
        healthy: health.healthy,
        ready: world.is_ready(server),
        members: list_members(world, server).map_err(Into::into),
        connected: connected.map(|(id, _)| id.0).collect(),
        is_full: false,
    })
}

fn list_members(world: &World, server: Server) -> Result<Vec<EtcdMember>, &'static str> {
    let member = |it: Member| EtcdMember {
        id: it.id.0,
        peer: url_host(&it.peer_url).parse().ok(),
        name: it.name,
        learner: it.learner,
    };
    Ok(world
        .member_list_as_seen_by(server)
        .map_err(|refused| refused.text())?
        .into_iter()
        .map(member)
        .collect())
}
