//! Keeps the options that came with a new k3s from every older one, which may refuse to start with them.
//!
//! The order of a rollout cannot ensure that. A broken node gets settings out of turn, and a new cluster gets them at once.

use crate::cluster::versions::may_follow;
use crate::config::checked::Config;
use crate::store::rows::{UPGRADE_OPTIONS, UPGRADE_OPTIONS_KEY, UpgradeOption};
use crate::store::{Read, StoreError, Tx};
use muster_protocol::staged::StagedSettings;

/// Call this before `new` replaces the configuration.
pub fn note_upgrade_options(tx: &mut Tx, old: &Config, new: &Config) -> Result<(), StoreError> {
    let declares = |config: &Config, it: &UpgradeOption| {
        config.k3s.extra.iter().any(|(key, values)| *key == it.key && values.contains(&it.value))
    };
    let saved = tx.get(UPGRADE_OPTIONS, UPGRADE_OPTIONS_KEY)?.unwrap_or_default();
    let mut options = saved.clone();
    options.retain(|it| declares(new, it));
    for (key, values) in new.k3s.extra.iter().filter(|_| is_older(&old.k3s.version, &new.k3s.version)) {
        let before = old.k3s.extra.iter().filter(|(known, _)| known == key).flat_map(|(_, values)| values);
        let replaces: Vec<String> = before.filter(|it| !values.contains(it)).cloned().collect();
        let option = |value: &String| UpgradeOption {
            k3s: new.k3s.version.clone(),
            key: key.clone(),
            value: value.clone(),
            replaces: replaces.clone(),
        };
        options.extend(values.iter().map(option).filter(|it| !declares(old, it)));
    }
    if options == saved { Ok(()) } else { tx.put(UPGRADE_OPTIONS, UPGRADE_OPTIONS_KEY, &options) }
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

fn is_older(one: &str, other: &str) -> bool {
    one != other && may_follow(one, other).is_ok()
}
