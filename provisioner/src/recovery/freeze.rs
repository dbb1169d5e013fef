//! Stops installs, joins and changes of the cluster if this store is an old copy, or if another provisioner
//! of this cluster runs.
//!
//! Installed machines still boot, and their reports are taken.

use super::first_reports::{FirstReports, ForeignNumber};
use super::renumber::withdraw_unbegun_orders;
use super::resync;
use crate::context::{Context, Now, OperatorId};
use crate::store::rows::{COUNTERS, FROZEN, FrozenRow};
use crate::store::{Read, StoreError, Tx, events, generation, highest};
use muster_protocol::condition::{Condition, ConditionCode};
use muster_protocol::hello::HighestSeen;
use muster_protocol::hint::Hinted;
use muster_protocol::ids::{NodeName, Number};

use std::collections::BTreeMap;
use std::net::IpAddr;

/// The event of a thaw. Those after it name what the thaw has stopped.
pub const THAWED: &str = "thawed manually";
/// Nothing else brings back what the old copy does not know.
const NEWEST: &str = "hint: stop muster serve and put the newest copy of store.redb back; if there is none, muster cluster thaw";
/// Another provisioner counts as alive this long after its last proof.
const SECOND_MS: u64 = 10_000;
/// A worker may lie, and must not use up the numbers.
const MAX_SKIPPED: u64 = 100;

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Frozen {
    #[error("another provisioner of this cluster is running at {0}: stop one of the two")]
    SecondProvisioner(IpAddr),
    #[error(
        "the provisioner's store is an old copy: {from} has seen number {heard}, but the store only reached {own} ({NEWEST})"
    )]
    OldCopy { from: String, heard: Number, own: Number },
}

#[derive(Debug, Default)]
pub struct Alarms {
    /// Nodes that said that this store is an old copy, and were not believed, with the numbers that they have seen.
    warned: BTreeMap<NodeName, Number>,
    second: Option<(u64, IpAddr)>,
    pub first_reports: FirstReports,
}

impl Alarms {
    pub fn load(cx: &Context, view: &impl Read) -> Result<Self, StoreError> {
        Ok(Self { first_reports: FirstReports::load(cx, view)?, ..Self::default() })
    }

    /// A live provisioner of this cluster proved itself from there.
    pub fn second_provisioner(&mut self, now: Now, from: IpAddr) {
        if self.second.is_none_or(|(at, _)| now.mono_ms.saturating_sub(at) > SECOND_MS) {
            tracing::error!(%from, "another provisioner of this cluster is running: installs and cluster changes are paused until one stops");
        }
        self.second = Some((now.mono_ms, from));
    }

    /// Why nothing may be handed out; `None` when all is well.
    pub fn frozen(&self, view: &impl Read, now: Now) -> Result<Option<Frozen>, StoreError> {
        if let Some((_, from)) = self.second.filter(|(at, _)| now.mono_ms.saturating_sub(*at) <= SECOND_MS) {
            return Ok(Some(Frozen::SecondProvisioner(from)));
        }
        let frozen = view.get(FROZEN, "frozen")?.filter(|frozen| !frozen.thawed);
        Ok(frozen.map(|FrozenRow { from, heard, own, .. }| Frozen::OldCopy { from, heard, own }))
    }

    /// Such a node ignores every manifest and command of this store.
    pub fn describe_ahead(
        &self,
        cx: &Context,
        view: &impl Read,
        name: &NodeName,
    ) -> Result<Option<Condition>, StoreError> {
        let own = highest(view, cx.online.number)?;
        Ok(self.warned.get(name).filter(|heard| **heard > own).map(|heard| ConditionCode::ClusterWaits.hinted(Hinted::of_line(&format!("it ignores this provisioner, whose store may be an old copy: it has seen number {heard}, but the store only reached {own} ({NEWEST})")))))
    }

    /// The generations of the nodes that are ahead of `own`, and have not frozen the store.
    pub fn list_generations_ahead(&self, own: Number) -> Vec<u32> {
        self.warned.values().filter(|heard| **heard > own).map(|heard| heard.generation).collect()
    }

    /// Compares the numbers that a node has seen, and that of its install, with those that this store has given. A node
    /// cannot prove them. A server is believed, because it holds the cluster's secrets and could do worse than lie. What
    /// other nodes say only leads to a warning.
    pub fn compare_numbers(
        &mut self,
        cx: &Context,
        tx: &mut Tx,
        now: Now,
        name: &NodeName,
        server: bool,
        (seen, install): (&HighestSeen, Option<Number>),
    ) -> Result<(), StoreError> {
        let heard = seen.newest().max(install.unwrap_or_default());
        let delegation = cx.online.number;
        let own = highest(tx, delegation)?;
        if heard <= own && seen.delegation <= delegation {
            return Ok(());
        }
        let known = tx.get(FROZEN, "frozen")?;
        let thawed = known.as_ref().is_some_and(|known| known.thawed && known.from == name.as_str());

        if !server || thawed {
            if self.warned.insert(name.clone(), heard).is_none() {
                let what = format!("{}: is it an old copy? ({NEWEST})", describe_claim(name, heard, own));
                events::note(tx, now.unix_ms, events::CLUSTER, what, None)?;
            }
            return Ok(());
        }
        if known.is_some_and(|known| !known.thawed) {
            return Ok(());
        }
        freeze(tx, now, name, heard, own)
    }
}

/// Call this when a server has reported such a number.
pub fn freeze_for_foreign_number(
    tx: &mut Tx,
    now: Now,
    name: &NodeName,
    ForeignNumber { heard, own }: ForeignNumber,
) -> Result<(), StoreError> {
    let is_known = tx.get(FROZEN, "frozen")?.is_some_and(|it| !it.thawed || it.from == name.as_str());
    let is_thawed = generation(tx)? > own.generation;
    if is_known || is_thawed { Ok(()) } else { freeze(tx, now, name, heard, own) }
}

fn describe_claim(name: &NodeName, heard: Number, own: Number) -> String {
    format!("{name} claims to have seen number {heard}, but the store only reached {own}")
}

fn freeze(tx: &mut Tx, now: Now, name: &NodeName, heard: Number, own: Number) -> Result<(), StoreError> {
    events::note(
        tx,
        now.unix_ms,
        events::CLUSTER,
        format!("{}: frozen", describe_claim(name, heard, own)),
        None,
    )?;
    let frozen = FrozenRow { at_unix_ms: now.unix_ms, heard, own, from: name.to_string(), thawed: false };
    tx.put(FROZEN, "frozen", &frozen)
}

/// Skips the numbers that a worker has seen and this store lacks, because it would ignore a manifest with one of them.
pub fn skip_used_numbers(cx: &Context, tx: &mut Tx, heard: Number) -> Result<(), StoreError> {
    let own = highest(tx, cx.online.number)?;
    if own < heard && heard <= (Number { n: own.n.saturating_add(MAX_SKIPPED), ..own }) {
        tx.put(COUNTERS, "n", &heard.n)?;
    }
    Ok(())
}

/// An operator says that there is no newer copy: this store goes on with numbers above all that the node had seen.
/// `needed` is the generation for the other nodes. Tells whether any node was ahead.
pub fn thaw(tx: &mut Tx, now: Now, by: OperatorId, needed: Option<u32>) -> Result<bool, StoreError> {
    let frozen = tx.get(FROZEN, "frozen")?.filter(|frozen| !frozen.thawed);
    let Some(generation) = frozen.as_ref().map(|it| it.heard.generation.saturating_add(1)).max(needed) else {
        return Ok(false);
    };
    // An old copy may have given numbers again, so only its own last manifests are known.
    resync::begin(tx, Number::default(), generation)?;
    withdraw_unbegun_orders(tx)?;
    // The row stays, so that the same node does not freeze the store again.
    if let Some(frozen) = frozen {
        tx.put(FROZEN, "frozen", &FrozenRow { thawed: true, ..frozen })?;
    }
    events::note(tx, now.unix_ms, events::CLUSTER, THAWED, Some(by.key))?;
    Ok(true)
}
