//! Decides when a node may get another name, role or address.
//!
//! A successor joins before a server is demoted, so etcd never has fewer members than before.

use super::disruption::is_broken;
use super::disruption::may_promote;
use super::evidence::{ClusterView, others};
use super::phases::Work;
use super::reasons::Refusal;
use super::record::{Change, Cluster, Record};
use crate::config::checked::{Config, Topology};
use crate::config::identity::IdentityChange;
use muster_protocol::ids::{NodeName, Role};

/// Checks the identities that `new` holds. `reinstalled` is the node whose reinstall applies the file. A change
/// that `is_made` needs none.
pub fn check_identity_changes(
    old: &Config,
    new: &Config,
    record: &Record,
    reinstalled: Option<&NodeName>,
    is_made: impl Fn(&IdentityChange) -> bool,
) -> Result<(), Refusal> {
    for IdentityChange { from, .. } in &new.held_identities {
        let others = new.machines.iter().filter(|machine| machine.name != from.name);
        let declared =
            others.filter_map(|it| new.held_identity(&it.name).map_or(it.address, |held| held.to.address));
        let mut declared = declared.map(|cidr| cidr.address).chain(new.k3s.registration.vip());
        if let Some(address) = declared.find(|address| from.address.is_some_and(|it| it.address == *address))
        {
            return Err(Refusal::AddressHeld(from.name.clone(), address));
        }
    }
    let added = || {
        new.held_identities.iter().filter(|change| !old.held_identities.contains(change) && !is_made(change))
    };
    for change in added() {
        let name = &change.from.name;
        if change.from.role == Role::Server && new.topology == Topology::Single {
            return Err(Refusal::OnlyServerIdentity(name.clone(), change.describe()));
        }
        if change.is_demotion() && new.future_servers().count() < old.future_servers().count() {
            return Err(Refusal::NoSuccessor(name.clone()));
        }
        // That reinstall was checked and confirmed without the new identity.
        if let Some(Change { work: work @ Work::Replace { .. }, .. }) = record.change_of(name)
            && reinstalled.is_some_and(|reinstalled| reinstalled != name)
        {
            return Err(Refusal::Changing(name.clone(), work.clone()));
        }
    }
    // A successor on a new machine must be declared before it can join, so `muster apply` accepts a demotion.
    let is_accepted =
        |change: &IdentityChange| change.is_demotion() && record.change_of(&change.from.name).is_none();
    match added().filter(|change| !is_accepted(change)).min_by_key(|change| !change.is_promotion()) {
        Some(first) if reinstalled.is_none() && !new.held_identities.iter().any(&is_made) => {
            Err(Refusal::NeedsReinstall(first.from.name.clone(), first.describe()))
        }
        Some(_) | None => Ok(()),
    }
}

/// The warning for an identity that is applied, but not in effect.
pub fn describe_pending(change: &IdentityChange) -> String {
    let name = &change.from.name;
    let when = if change.is_demotion() { "once its successor has joined, " } else { "" };
    format!(
        "{name} gets {} only with its own reinstall (hint: {when}muster node reinstall {name})",
        change.describe()
    )
}

/// What a reinstall needs besides the usual checks, if `config` holds the node's identity.
pub fn may_change_identity(
    config: &Config,
    record: &Record,
    view: &ClusterView<'_>,
    name: &NodeName,
) -> Result<(), Refusal> {
    let Some(change) = config.held_identity(name) else { return Ok(()) };
    let Cluster::Up { identity } = record.cluster else { return Err(Refusal::NoCluster(name.clone())) };
    // The record keeps such a server stopped by its name. A demotion cannot be undone once its successor has joined.
    let has_successor = change.is_demotion() && config.servers().count() > config.future_servers().count();
    if (record.lost.contains(name) || record.awaits(name).is_some()) && !has_successor {
        return Err(Refusal::LostServerIdentity(name.clone()));
    }
    if change.is_promotion() {
        // Otherwise the worker would be erased, and could not join.
        may_promote(record, view, name)?;
    }
    let Some(server) = view.server(name.as_str()).filter(|_| change.is_demotion()) else { return Ok(()) };
    let voters = others(view, identity, server).map_err(Refusal::OthersUnhealthy)?.well;
    let missing = config.future_servers().filter(|it| !voters.iter().any(|voter| voter.name == it.name));
    match missing.min_by_key(|successor| successor.role != Role::Worker) {
        None => Ok(()),
        Some(worker) if worker.role == Role::Worker && is_broken(record, view, name) => {
            Err(Refusal::DownBeforeSuccessor(name.clone(), worker.name.clone()))
        }
        Some(worker) if worker.role == Role::Worker => {
            Err(Refusal::SuccessorIsWorker(name.clone(), worker.name.clone()))
        }
        Some(new) if view.server(new.name.as_str()).is_none() => {
            Err(Refusal::SuccessorNotApplied(name.clone(), new.name.clone()))
        }
        // Nobody can join while a member is dead.
        Some(other)
            if view.fresh(&other.name).is_some_and(|it| it.wants_grant) && is_broken(record, view, name) =>
        {
            Ok(())
        }
        Some(other) => Err(Refusal::SuccessorNotJoined(name.clone(), other.name.clone())),
    }
}

/// Gives a free lock to the reinstall of a worker that has become a server, which needs it to join.
pub(super) fn lock_for_promoted(record: &mut Record, config: &Config) {
    let is_promoted = |change: &Change| {
        change.waits_for_install() && config.servers().any(|server| server.name == change.node)
    };
    if record.change.is_none()
        && matches!(record.cluster, Cluster::Up { .. })
        && let Some(at) = record.workers.iter().position(is_promoted)
    {
        record.change = Some(record.workers.remove(at));
    }
}
