//! Remembers which OS updates have failed, on which node and why. An install has no trial and no way back, so it avoids them.

use super::known::machine_row;
use crate::api::artifacts::ArtifactKind;
use crate::api::os_update::{FailedUpdatePart, UNKNOWN};
use crate::cluster::phases::Work;
use crate::cluster::record::Record;
use crate::context::Now;
use crate::recovery::renumber::expire_unbegun_orders;
use crate::store::artifacts::{has_file, latest};
use crate::store::rows::{FAILED_UPDATES, FailedUpdate, PROVEN_SYSTEMS};
use crate::store::{Read, StoreError, Tx, events};
use muster_protocol::ids::{Digest, NodeName};
use muster_protocol::keys::Fingerprint;
use muster_protocol::status::{State, Status};
use muster_protocol::system::{OtherState, SystemId, SystemSeen, SystemsSeen};

const KEY: &str = "failed-updates";
/// The node writes these texts, so their number and length are limited.
const KEPT_PER_NODE: usize = 4;
const TEXT_CHARS: usize = 300;
const PROVEN_KEY: &str = "proven-systems";
const MAX_PROVEN: usize = 32;

/// Oldest first.
pub fn all(view: &impl Read) -> Result<Vec<FailedUpdate>, StoreError> {
    Ok(view.get(FAILED_UPDATES, KEY)?.unwrap_or_default())
}

/// The last systems with which a node has worked.
pub fn list_proven(view: &impl Read) -> Result<Vec<SystemId>, StoreError> {
    Ok(view.get(PROVEN_SYSTEMS, PROVEN_KEY)?.unwrap_or_default())
}

fn note_proven(tx: &mut Tx, system: SystemId) -> Result<(), StoreError> {
    let mut proven = list_proven(tx)?;
    if proven.contains(&system) {
        return Ok(());
    }
    proven.insert(0, system);
    proven.truncate(MAX_PROVEN);
    tx.put(PROVEN_SYSTEMS, PROVEN_KEY, &proven)
}

/// Whether this system has everything that may have caused the failure.
pub fn condemns(failed: &FailedUpdate, system: SystemId) -> bool {
    has_all(system, &failed.suspects)
}

/// The same for the machine with this key alone, even if the system works on others.
pub fn condemns_on(failed: &FailedUpdate, key: Fingerprint, system: SystemId) -> bool {
    failed.key == Some(key) && has_all(system, &failed.own_suspects)
}

fn has_all(system: SystemId, suspects: &[Digest]) -> bool {
    !suspects.is_empty() && suspects.iter().all(|part| [system.image, system.uki].contains(part))
}

/// Saves what a node's status says about failed and successful updates. Returns a rollback that was not known yet.
pub fn note(
    tx: &mut Tx,
    now: Now,
    node: &NodeName,
    status: &Status,
) -> Result<Option<FailedUpdate>, StoreError> {
    let Some(systems) = &status.systems else { return Ok(None) };
    let mut news = None;
    let before = all(tx)?;
    let mut list = before.clone();
    if let Some(mut failed) = reported(node, systems) {
        failed.key = machine_row(tx, node)?.key();
        if insert(&mut list, &failed) && failed.rolled_back {
            let what = format!("the OS update {} has failed: {}", failed.version, failed.why);
            events::note(tx, now.unix_ms, node.as_str(), what, None)?;
            // A machine may have been off since it got its order. It then gets a new one, with another image.
            expire_unbegun_orders(tx, |it| condemns(&failed, SystemId { image: it.image, uki: it.uki }))?;
            news = Some(failed);
        }
    }
    let is_confirmed = systems.other.as_ref().is_some_and(|other| other.state == OtherState::Previous);
    if !systems.on_trial && (is_confirmed || status.state == State::Ready) {
        let works = systems.running.id;
        note_proven(tx, works)?;
        list.retain(|failed| failed.node != *node || failed.system != works);
        let is_unproven = |part: &Digest| ![works.image, works.uki].contains(part);
        for failed in &mut list {
            failed.suspects.retain(is_unproven);
            if failed.node == *node {
                failed.own_suspects.retain(is_unproven);
            }
        }
    }
    if list != before {
        tx.put(FAILED_UPDATES, KEY, &list)?;
    }
    Ok(news)
}

/// A trial counts as failed until the node reports its result: the system may hang it, or the operator may reinstall it.
fn reported(node: &NodeName, systems: &SystemsSeen) -> Option<FailedUpdate> {
    let other = systems.other.as_ref()?;
    let failed = |new: &SystemSeen, old: SystemId, why: &str, is_cause: bool| {
        let parts = [(new.id.image, old.image), (new.id.uki, old.uki)];
        let suspects: Vec<Digest> =
            parts.iter().filter(|(new, old)| is_cause && new != old).map(|(new, _)| *new).collect();
        FailedUpdate {
            node: node.clone(),
            system: new.id,
            version: new.version.as_deref().unwrap_or(UNKNOWN).chars().take(TEXT_CHARS).collect(),
            why: why.chars().take(TEXT_CHARS).collect(),
            rolled_back: !systems.on_trial,
            own_suspects: suspects.clone(),
            suspects,
            key: None,
        }
    };
    let running = &systems.running;
    match (other.state, &other.failure) {
        _ if systems.on_trial => {
            Some(failed(running, other.system.id, "it has not finished its trial", true))
        }
        (OtherState::Failed, Some(end)) => {
            Some(failed(&other.system, running.id, &end.why, !end.interrupted))
        }
        (OtherState::Failed, None) => {
            Some(failed(&other.system, running.id, "its agent reported no reason", true))
        }
        (OtherState::Written | OtherState::Previous, _) => None,
    }
}

/// Returns whether it is news. A node repeats its report until the next update.
fn insert(list: &mut Vec<FailedUpdate>, new: &FailedUpdate) -> bool {
    if let Some(at) = list.iter().position(|old| old.node == new.node && old.system == new.system) {
        let old = &mut list[at];
        // An earlier release has saved it, or another machine had this name.
        if old.key != new.key {
            old.key = new.key;
            old.own_suspects.clone_from(&new.own_suspects);
        }
        // Only a success clears a system: neither a second trial nor its interruption does.
        let is_bad = |failed: &FailedUpdate| {
            failed.rolled_back && !(failed.suspects.is_empty() && failed.own_suspects.is_empty())
        };
        if old.why == new.why || (is_bad(old) && !is_bad(new)) {
            return false;
        }
        list.remove(at);
    }
    let own: Vec<usize> = (0..list.len()).filter(|at| list[*at].node == new.node).collect();
    if own.len() >= KEPT_PER_NODE {
        list.remove(own[0]);
    }
    list.push(new.clone());
    true
}

/// The failures of the images that were registered last. Older ones are only in the events. A trial that is under way is
/// left out, also one that only the node still reports, because its update was cancelled.
pub fn current(
    view: &impl Read,
    record: &Record,
    reports_trial: impl Fn(&NodeName) -> bool,
) -> Result<Vec<FailedUpdatePart>, StoreError> {
    let is_running = |node: &NodeName| {
        reports_trial(node)
            || record.change_of(node).is_some_and(|change| matches!(change.work, Work::System { .. }))
    };
    let mut parts = Vec::new();
    for failed in all(view)?.into_iter().filter(|failed| failed.rolled_back || !is_running(&failed.node)) {
        let row = machine_row(view, &failed.node)?;
        let Some(inventory) = row.inventory else { continue };
        let is_last = |kind, digest| {
            Ok::<_, StoreError>(
                latest(view, kind, inventory.arch, None)?.is_some_and(|row| has_file(&row, digest)),
            )
        };
        let kept_boot_image = row.marker.is_some_and(|marker| marker.uki == failed.system.uki);
        if is_last(ArtifactKind::NodeImage, &failed.system.image)?
            && (kept_boot_image || is_last(ArtifactKind::Uki, &failed.system.uki)?)
        {
            let FailedUpdate { node, version, why, suspects, .. } = failed;
            parts.push(FailedUpdatePart {
                node: node.to_string(),
                version,
                why,
                is_bad: !suspects.is_empty(),
            });
        }
    }
    Ok(parts)
}
