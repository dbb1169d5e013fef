//! Keeps the options that came with a new k3s from every older one, which may refuse to start with them.
//!
//! The order of a rollout cannot ensure that. A broken node gets settings out of turn, and a new cluster gets them at once.

use super::pinned;
use crate::cluster::record::{Cluster, Record};
use crate::cluster::versions::may_follow;
use crate::config::checked::Config;
use crate::store::rows::{UPGRADE_OPTIONS, UPGRADE_OPTIONS_KEY, UpgradeOption};
use crate::store::{Read, StoreError, Tx};
use muster_protocol::ids::NodeName;
use muster_protocol::k3s::options::argument_name;
use muster_protocol::k3s::plain;
use muster_protocol::staged::StagedSettings;

/// Call this before `new` replaces the configuration. `fails_to_start` says that of a node's k3s.
pub fn note_upgrade_options(
    tx: &mut Tx,
    old: &Config,
    new: &Config,
    record: &Record,
    fails_to_start: impl Fn(&NodeName) -> bool,
) -> Result<(), StoreError> {
    let declares = |config: &Config, it: &UpgradeOption| {
        config.k3s.extra.iter().any(|(key, values)| *key == it.key && values.contains(&it.value))
    };
    let saved = tx.get(UPGRADE_OPTIONS, UPGRADE_OPTIONS_KEY)?.unwrap_or_default();
    let mut options = saved.clone();
    options.retain(|it| declares(new, it));
    let mut outdated = pinned::installed(tx, old)?;
    outdated.retain(|_, has| is_older(&has.k3s, &new.k3s.version));
    let is_repair = outdated.keys().any(fails_to_start);
    // Otherwise, an argument that this edit deletes may be what stops the old k3s.
    let do_old_options_work = matches!(record.cluster, Cluster::Up { .. }) && !is_repair;
    for (key, values) in new.k3s.extra.iter().filter(|_| is_older(&old.k3s.version, &new.k3s.version)) {
        let before = old.k3s.extra.iter().filter(|(known, _)| known == key).flat_map(|(_, values)| values);
        let replaces: Vec<String> = before.filter(|it| !values.contains(it)).cloned().collect();
        let option = |value: &String| UpgradeOption {
            k3s: new.k3s.version.clone(),
            key: key.clone(),
            value: value.clone(),
            replaces: replaces
                .iter()
                .filter(|it| do_old_options_work || is_same_flag(key, it, value))
                .cloned()
                .collect(),
        };
        options.extend(values.iter().map(option).filter(|it| !declares(old, it)));
    }

    // A new option may be what such a k3s needs, and the upgrade waits for its repair.
    if old.k3s.version == new.k3s.version && !outdated.is_empty() && !is_repair {
        options.extend(list_new_flags(old, new, &saved));
    }
    if options == saved { Ok(()) } else { tx.put(UPGRADE_OPTIONS, UPGRADE_OPTIONS_KEY, &options) }
}

/// The options and arguments that an edit adds during an upgrade, except new values for those that the old k3s has.
fn list_new_flags(old: &Config, new: &Config, withheld: &[UpgradeOption]) -> Vec<UpgradeOption> {
    let mut found = Vec::new();
    for (key, values) in &new.k3s.extra {
        let before = old.k3s.extra.iter().filter(|(known, _)| known == key).flat_map(|(_, values)| values);
        let is_withheld = |value: &String| {
            withheld.iter().any(|it| it.key == *key && it.value == *value && it.replaces.is_empty())
        };
        for value in values {
            if !before.clone().any(|it| it == value || is_same_flag(key, it, value) && !is_withheld(it)) {
                found.push(UpgradeOption {
                    k3s: new.k3s.version.clone(),
                    key: key.clone(),
                    value: value.clone(),
                    replaces: Vec::new(),
                });
            }
        }
    }
    found
}

/// Undoes those edits in the settings of a node with this version. They apply if the owner has gone back to an older k3s,
/// and has kept them.
pub(super) fn withhold_upgrade_options(
    view: &impl Read,
    config: &Config,
    settings: &mut StagedSettings,
    k3s: &str,
) -> Result<(), StoreError> {
    let options = view.get(UPGRADE_OPTIONS, UPGRADE_OPTIONS_KEY)?.unwrap_or_default();
    for option in
        options.iter().filter(|it| is_older(k3s, &it.k3s) && !is_older(&config.k3s.version, &it.k3s))
    {
        for list in [&mut settings.shared_options, &mut settings.dependent_options] {
            list.retain_mut(|(key, values)| {
                if *key != option.key || !values.contains(&option.value) {
                    return true;
                }
                values.retain(|it| *it != option.value && !option.replaces.contains(it));
                values.extend_from_slice(&option.replaces);
                !values.is_empty()
            });
        }
    }
    Ok(())
}

fn is_same_flag(key: &str, one: &str, other: &str) -> bool {
    !plain(key).ends_with("-arg") || argument_name(one) == argument_name(other)
}

fn is_older(one: &str, other: &str) -> bool {
    one != other && may_follow(one, other).is_ok()
}
