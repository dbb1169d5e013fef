//! Observes this node: k3s's unit, k3s and etcd, the files on the disk, and what the gate would say.

use crate::clock::uptime_ms;
use crate::node::artifacts::versions::Version;
use crate::node::k3s::files::{self, K3S};
use crate::node::k3s::gate::local::{LocalState, ask_gate};
use crate::node::k3s::gate::record::{GateState, read_datastore, record_and_data};
use crate::node::k3s::gate::{GRANT, restore};
use crate::node::k3s::units::{self, unit};
use crate::node::k3s::{hold, program};
use crate::node::kata;
use crate::node::probe::{Prober, others};
use crate::node::run::problems::Topic;
use crate::node::run::round::{Memory, Seen};
use crate::state::Root;
use muster_protocol::ids::Role;
use muster_protocol::manifest::K3s;
use std::net::Ipv4Addr;

impl Seen {
    /// Updates everything. Also reads the gate's record again, because the gate may have changed it.
    pub(super) async fn observe(
        &mut self,
        root: &Root,
        local: &mut LocalState,
        prober: &mut Prober,
        memory: &mut Memory,
    ) {
        let (manifest, problems) = (local.manifest.get(), &mut memory.problems);
        // Only this service starts the unit, so until then a stopped one stays stopped.
        let may_change = !self.unit.is_down() || memory.timeline.started_k3s_ms.is_some();
        if may_change && !self.unit.is_unchanged() {
            let unit = problems.check(Topic::Systemd, units::state(unit(manifest.role)).await);
            self.unit = unit.unwrap_or(std::mem::take(&mut self.unit));
        }
        let k3s = root.path(K3S);
        self.has_k3s = k3s.exists();
        if memory.k3s_version.is_none() && self.has_k3s {
            memory.k3s_version = program::current_version(&k3s).await;
        }
        match manifest.role {
            Role::Server => {
                self.before =
                    record_and_data(root).inspect_err(|error| problems.error(Topic::Record, error)).ok();
                self.observe_servers(&manifest.k3s, prober).await;
            }
            Role::Worker => {
                let (balancer, node) = prober.worker(&manifest.node).await;
                self.balancer = Some(balancer);
                self.node_elsewhere = node.or(self.node_elsewhere.take());
            }
        }
        // The manifest may name a k3s that is still being downloaded.
        let k3s = Version::current(&root.path(files::BASE)).unwrap_or_else(|| manifest.k3s.version.clone());
        self.kata = kata::state(root, &k3s);
        self.has_grant = root.exists(GRANT);
        self.is_held = hold::is_held(root);
        let saved = GateState::load(root).inspect_err(|error| problems.error(Topic::Record, error)).ok();
        self.disk = saved.as_ref().filter(|_| manifest.role == Role::Server).map(|_| read_datastore(root));
        local.saved = saved.unwrap_or(local.saved.clone());
        local.restored = restore::fence(root, &local.trust);
        let is_stopped = self.unit.is_down() || self.unit.will_restart;
        self.gate = is_stopped.then(|| ask_gate(root, local));
    }

    async fn observe_servers(&mut self, k3s: &K3s, prober: &mut Prober) {
        let declared = k3s.servers.iter().map(|(_, address)| *address);
        let listed = self.own.as_ref().and_then(|own| own.members.as_deref().ok());
        let me = self.address.unwrap_or(Ipv4Addr::UNSPECIFIED);
        let now_ms = uptime_ms();
        let outside = prober.outside(now_ms, others(declared, listed.unwrap_or_default(), me));
        let (own, outside) = tokio::join!(prober.own(now_ms), outside);
        prober.note(now_ms, &outside);
        self.newest_snapshot = prober.newest_snapshot();
        if own.member.as_ref().is_none_or(|member| !member.ready) {
            self.nodes.clear();
            self.runtime_classes = None;
        }
        // A long list is not read in every round.
        self.nodes = own.nodes.unwrap_or(std::mem::take(&mut self.nodes));
        self.runtime_classes = own.runtime_classes.or(self.runtime_classes.take());
        (self.own, self.outside) = (own.member, outside);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{Cluster, node};

    #[test]
    fn the_status_shows_what_to_do_about_a_refusal_of_the_gate() {
        let root = node(&Cluster::new(), 1);
        root.write("/var/lib/rancher/k3s/server/db/state.db", b"", 0o600).unwrap();
        let local = LocalState::read(&root).unwrap();
        let mut memory = Memory::default();
        memory.problems.update(Topic::Gate, ask_gate(&root, &local).err().map(|refused| refused.why));
        let shown = memory.problems.lines(|_| true);
        let expected = "k3s may not start: there is a SQLite datastore (server/db/state.db) (hint: back it up, then move it to etcd by hand)";
        assert_eq!(shown, [expected]);
    }
}
