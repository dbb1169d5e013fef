//! What a restore and a thaw share: the store keeps its facts, drops its intentions, and listens first.

use crate::api::erase::EraseState;
use crate::api::spelling::counted;
use crate::cluster::permit::Disruption;
use crate::cluster::reasons::Wait;
use crate::cluster::record::Record;
use crate::config::checked::Config;
use crate::store::resync::{Baseline, Resync, Standing, list_standings, set_standing};
use crate::store::rows::{
    COUNTERS, CURRENT, ERASURE_PREFIX, ERASURES, KEYS, SETTINGS_TRIAL, TRIAL_KEY, manifest_key,
};
use crate::store::{Read, StoreError, Tx, generation, highest};
use muster_protocol::condition::{Condition, ConditionCode};
use muster_protocol::hint::Hinted;
use muster_protocol::ids::{NodeName, Number};
use muster_protocol::keys::Fingerprint;

/// Begins a new generation, in which every node is unheard. The store knows what it has signed up to `reached`.
pub(super) fn begin(tx: &mut Tx, reached: Number, generation: u32) -> Result<(), StoreError> {
    let earlier = Resync::read(tx)?;
    let up_to = |number| Baseline { number, is_released: false };
    let mut row = Resync {
        generation,
        has_old_changes: true,
        dropped: list_intentions(tx)?.into_iter().map(Hinted::one_line).collect(),
        backup: Some(earlier.backup.filter(|it| !it.is_released).unwrap_or(up_to(reached))),
        ..Resync::default()
    };
    for (_, node) in tx.all(KEYS, "")? {
        let key = node.key.fingerprint();
        let known = match earlier.nodes.get(&key) {
            Some(Standing::Unheard(baseline)) => baseline.number,
            Some(Standing::KeepsManifest { .. } | Standing::AwaitsTrial) => Number::default(),
            None => tx.get(CURRENT, &manifest_key(&node.name))?.map_or(reached, |last| last.number),
        };
        row.nodes.insert(key, Standing::Unheard(up_to(known)));
        tx.delete_signed(&manifest_key(&node.name))?;
    }
    // Manifests and the roster get new numbers, or no node would take them.
    tx.delete_all(CURRENT, "")?;
    tx.put(COUNTERS, "generation", &u64::from(generation))?;
    Resync::edit(tx, |saved| *saved = row)
}

/// What was under way, and may have been finished or cancelled since.
fn list_intentions(view: &impl Read) -> Result<Vec<Hinted>, StoreError> {
    let record: Record = view.decoded("membership")?.unwrap_or_default();
    let changes = record.changes().map(|change| (change.node.clone(), Disruption::of(&change.work)));
    let queued = record.rollout.queue.iter().map(|next| {
        (next.node.clone(), if next.to.is_rollback() { Disruption::OsRollback } else { Disruption::OsUpdate })
    });
    let trials = view.all(SETTINGS_TRIAL, TRIAL_KEY)?.into_iter().filter(|(_, trial)| !trial.has_failed);
    let mut erasures = view.all(ERASURES, ERASURE_PREFIX)?;
    erasures.retain(|(_, row)| row.state == EraseState::Ordered);
    let mut found = Vec::new();
    let mut add = |what: String, command: String| {
        let line =
            Hinted::new(format!("{what} was under way, and is stopped"), format!("to repeat it, {command}"));
        found.extend((!found.contains(&line)).then_some(line));
    };
    for (node, kind) in changes.chain(queued).chain(trials.map(|(_, it)| (it.node, Disruption::Settings))) {
        match kind {
            Disruption::Reinstall => {
                add(format!("the reinstall of {node}"), format!("muster node reinstall {node}"))
            }
            Disruption::Removal => {
                add(format!("the removal of {node}"), format!("muster node remove {node}"))
            }
            Disruption::OsRollback => {
                add(format!("the rollback of {node}"), format!("muster node rollback {node}"))
            }
            Disruption::OsUpdate => add("an OS update".into(), "muster apply --system".into()),
            Disruption::Upgrade => add("an upgrade".into(), "muster rollout resume".into()),
            Disruption::Settings => add("a rollout of settings".into(), "muster rollout resume".into()),
            _ => {}
        }
    }
    for (_, row) in erasures {
        let (node, key) = (row.target.node, row.target.key);
        let command = match view.get(KEYS, &key.to_string())? {
            Some(_) => format!("muster node remove {node} --erase"),
            None => format!("muster node erase {key}"),
        };
        add(format!("the erase of {node}"), command);
    }
    Ok(found)
}

/// The changes that the controller must end now.
pub struct OldChanges {
    /// Those from this number on stay. An older release has restored the store, and may have begun them afterwards.
    pub kept_from: Option<Number>,
    pub dropped: Vec<String>,
}

/// Returns them only once.
pub fn take_old_changes(tx: &mut Tx, delegation: u32) -> Result<Option<OldChanges>, StoreError> {
    let (row, generation) = (Resync::read(tx)?, generation(tx)?);
    if row.generation != generation {
        let backup = Some(Baseline { number: Number::default(), is_released: true });
        Resync::edit(tx, |row| *row = Resync { generation, backup, ..Resync::default() })?;
        let kept_from = Some(Number { n: 0, ..highest(tx, delegation)? });
        return Ok(Some(OldChanges { kept_from, dropped: Vec::new() }));
    }
    Resync::edit(tx, |row| (row.has_old_changes, row.dropped) = Default::default())?;
    Ok(row.has_old_changes.then_some(OldChanges { kept_from: None, dropped: row.dropped }))
}

/// Makes a node unheard that `has` a manifest which this store lacks. `made` is the last one that it has for this key.
/// The node was admitted after the restore, or the store is an old copy that no server has exposed.
pub fn note_unknown_manifest(
    tx: &mut Tx,
    key: Fingerprint,
    has: Number,
    made: Option<Number>,
) -> Result<(), StoreError> {
    let row = Resync::read(tx)?;
    match made.map(|number| Baseline { number, is_released: false }).or(row.backup) {
        Some(baseline) if has > baseline.number && !row.nodes.contains_key(&key) => {
            set_standing(tx, key, Some(Standing::Unheard(baseline)))
        }
        Some(_) | None => Ok(()),
    }
}

/// The operator says that the applied `cluster.toml` is the newest.
pub fn release(tx: &mut Tx) -> Result<(), StoreError> {
    Resync::edit(tx, |row| {
        row.backup.iter_mut().for_each(|baseline| baseline.is_released = true);
        row.nodes = row.nodes.iter().filter_map(|(key, it)| Some((*key, it.released()?))).collect();
    })
}

pub fn describe_standing(standing: Standing) -> Option<Condition> {
    match standing {
        Standing::Unheard(_) => None,
        Standing::KeepsManifest { .. } => Some(ConditionCode::ManifestKept.hinted(Wait::KeepsManifest.to_hinted())),
        Standing::AwaitsTrial => Some(ConditionCode::SettingsPending.because(
            "its agent is too old to show its settings, so all edits wait for its turn, even a revoked SSH key",
        )),
    }
}

/// The warnings of a plan, while nodes have or may have a newer manifest.
pub fn warn_of_kept_manifests(
    view: &impl Read,
    new: &Config,
    releases: bool,
) -> Result<Vec<String>, StoreError> {
    let mut standings = list_standings(view)?;
    standings.retain(|_, it| it.released() != Some(*it));
    if standings.is_empty() {
        return Ok(Vec::new());
    }
    let nodes = Vec::from_iter(standings.keys().map(NodeName::as_str)).join(", ");
    let newer = format!("{nodes} may have a configuration that is newer than the provisioner's backup");
    if !releases {
        let hint = Wait::KeepsManifest.to_hinted().hint;
        return Ok(vec![Hinted { message: format!("{newer}; this does not replace it"), hint }.one_line()]);
    }
    let mut lines = vec![format!(
        "{newer}; this file replaces it, and has {}",
        counted(new.authorized_keys.len(), "SSH key")
    )];
    lines.extend(new.authorized_keys.iter().map(|key| format!("this SSH key gets access: {key}")));
    Ok(lines)
}
