//! Stops installs, joins and changes of the cluster if this store is an old copy, or if another provisioner
//! of this cluster runs.
//!
//! Installed machines still boot, and their reports are taken.

use crate::core::operator::{OperatorError, OperatorId};
use crate::core::{Core, CoreError, Now};
use crate::store::events;
use crate::store::rows::{COUNTERS, CURRENT, FROZEN, FrozenRow};
use crate::store::{Read, highest};
use muster_protocol::hello::HighestSeen;
use muster_protocol::ids::{NodeName, Number};
use std::collections::BTreeSet;
use std::net::IpAddr;

/// Nothing else brings back what the old copy does not know.
const NEWEST: &str = "hint: stop muster serve and put the newest copy of store.redb back; if there is none, muster cluster thaw";
/// Another provisioner counts as alive this long after its last proof.
const SECOND_MS: u64 = 10_000;

#[derive(Debug, Default)]
pub(in crate::core) struct Alarms {
    /// Nodes that said that this store is an old copy, and were not believed.
    warned: BTreeSet<NodeName>,
    second: Option<(u64, IpAddr)>,
}

impl Core {
    /// A live provisioner of this cluster proved itself from there.
    pub fn second_provisioner(&mut self, now: Now, from: IpAddr) {
        if self.alarms.second.is_none_or(|(at, _)| now.mono_ms.saturating_sub(at) > SECOND_MS) {
            tracing::error!(%from, "another provisioner of this cluster is alive: no orders, no cluster steps until one is gone");
        }
        self.alarms.second = Some((now.mono_ms, from));
    }

    /// Why nothing may be handed out; `None` when all is well.
    pub fn frozen(&self, now: Now) -> Result<Option<String>, CoreError> {
        if let Some((at, from)) = self.alarms.second
            && now.mono_ms.saturating_sub(at) <= SECOND_MS
        {
            return Ok(Some(format!(
                "another provisioner of this cluster is alive at {from}: stop one of the two"
            )));
        }
        let frozen = self.store.view()?.get(FROZEN, "frozen")?.filter(|frozen| !frozen.thawed);
        Ok(frozen.map(|frozen| {
            format!(
                "{} has seen number {}, this store had given {} at most: it is an old copy ({NEWEST})",
                frozen.from, frozen.heard, frozen.own
            )
        }))
    }

    /// Compares what a node has seen with what this store has given. Nodes keep only the numbers, so this is a claim
    /// without a proof. A server's is believed: it holds the cluster's secrets, so a lying one could do worse. Of everybody
    /// else's a person is told, and nothing stops.
    pub(in crate::core) fn compare_numbers(
        &mut self,
        now: Now,
        name: &NodeName,
        server: bool,
        seen: &HighestSeen,
        marker: Option<Number>,
    ) -> Result<(), CoreError> {
        let heard = seen.newest().max(marker.unwrap_or_default());
        let delegation = self.online.number;
        let view = self.store.view()?;
        let own = highest(&view, delegation)?;
        if heard <= own && seen.delegation <= delegation {
            return Ok(());
        }
        let known = view.get(FROZEN, "frozen")?;
        let thawed = known.as_ref().is_some_and(|known| known.thawed && known.from == name.as_str());
        let says = format!("{name} says it has seen number {heard}, this store has given {own} at most");
        if !server || thawed {
            if self.alarms.warned.insert(name.clone()) {
                let what = format!("{says}: is it an old copy? ({NEWEST})");
                self.store.write(|tx| events::note(tx, now.unix_ms, events::CLUSTER, what, None))?;
            }
            return Ok(());
        }
        if known.is_some_and(|known| !known.thawed) {
            return Ok(());
        }
        self.store.write(|tx| {
            events::note(tx, now.unix_ms, events::CLUSTER, format!("{says}: frozen"), None)?;
            let frozen =
                FrozenRow { at_unix_ms: now.unix_ms, heard, own, from: name.to_string(), thawed: false };
            tx.put(FROZEN, "frozen", &frozen)
        })?;
        Ok(())
    }

    /// A person says that there is no newer copy: this store goes on with numbers above all that the node had seen.
    pub fn cluster_thaw(&mut self, now: Now, by: OperatorId) -> Result<(), OperatorError> {
        self.store.write(|tx| {
            let frozen = tx.get(FROZEN, "frozen")?.filter(|frozen| !frozen.thawed);
            let frozen = frozen.ok_or(OperatorError::NotFrozen)?;
            let generation = u64::from(frozen.heard.generation.saturating_add(1));
            tx.put(COUNTERS, "generation", &generation)?;
            // What is in force gets a new number, or no node would take it.
            for (key, _) in tx.all(CURRENT, "")? {
                tx.delete(CURRENT, &key)?;
            }
            // Kept: what this node says does not freeze it again.
            tx.put(FROZEN, "frozen", &FrozenRow { thawed: true, ..frozen })?;
            Ok(events::note(tx, now.unix_ms, events::CLUSTER, "thawed by hand", Some(by.key))?)
        })
    }
}
