//! Remembers the versions of `cluster.toml` that were applied earlier, and recognises a file that goes back to one.

use super::edits::edits;
use crate::api::apply::{Edit, OlderFile, When};
use crate::config;
use crate::config::checked::Config;
use crate::store::rows::{APPLIED, EARLIER_CONFIGS, EARLIER_CONFIGS_KEY, MACHINES};
use crate::store::{Read, StoreError, Tx};

const MAX_VERSIONS: usize = 32;
/// All of them are in each backup, and are parsed for each file with changes.
const MAX_TOTAL_BYTES: usize = 512 << 10;

/// Call this before another file is saved as the applied one.
pub fn remember_applied(tx: &mut Tx) -> Result<(), StoreError> {
    let Some(applied) = tx.get(APPLIED, "config")? else { return Ok(()) };
    let mut texts = tx.get(EARLIER_CONFIGS, EARLIER_CONFIGS_KEY)?.unwrap_or_default();
    texts.retain(|text| *text != applied.text);
    texts.truncate((MAX_TOTAL_BYTES / applied.text.len().max(1)).clamp(1, MAX_VERSIONS) - 1);
    texts.insert(0, applied.text);
    tx.put(EARLIER_CONFIGS, EARLIER_CONFIGS_KEY, &texts)
}

/// A file is older if fewer changes separate it from an earlier version than from the applied one.
pub fn recognise_older(view: &impl Read, text: &str) -> Result<Option<OlderFile>, StoreError> {
    let Some(applied) = view.get(APPLIED, "config")?.filter(|row| row.text != text) else { return Ok(None) };
    let Ok(file) = config::parse("cluster.toml", text) else { return Ok(None) };
    let machines = view.all(MACHINES, "")?.into_iter();
    let removed: Vec<String> = machines.filter(|(_, row)| row.is_removed()).map(|(name, _)| name).collect();
    let parse = |text: &String| config::parse("cluster.toml", text).ok().filter(|it| it.name == file.name);
    let Some(current) = parse(&applied.text) else { return Ok(None) };
    let from_applied @ 1.. = count_changes(&current, &file, &removed) else { return Ok(None) };
    // A file that has a machine does not stem from before that machine was added.
    let may_be_origin = |earlier: &Config| {
        file.machines
            .iter()
            .all(|it| earlier.machine(&it.name).is_some() || current.machine(&it.name).is_none())
    };
    let earlier = view.get(EARLIER_CONFIGS, EARLIER_CONFIGS_KEY)?.unwrap_or_default();
    let origins = earlier.iter().filter_map(parse).filter(may_be_origin);
    let nearest = origins.map(|origin| count_changes(&origin, &file, &removed)).min();
    let own_changes = nearest.filter(|count| *count < from_applied);
    Ok(own_changes.map(|count| OlderFile { applied_unix_ms: applied.at_unix_ms, is_edited: count > 0 }))
}

/// `[provisioner]` belongs to one host, and deleting a removed node's entry is a step forward, so neither counts.
fn count_changes(from: &Config, to: &Config, removed: &[String]) -> usize {
    let deletes_removed = |edit: &Edit| {
        let deleted = edit.machine.as_ref().filter(|name| to.machine(name).is_none());
        deleted.is_some_and(|name| removed.iter().any(|it| it == name.as_str()))
    };
    edits(from, to).iter().filter(|edit| edit.when != When::Serve && !deletes_removed(edit)).count()
}
