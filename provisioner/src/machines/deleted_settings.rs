//! Keeps values that have failed and left `cluster.toml` from the nodes that lack them. Such a value can linger in what a
//! node holds, or in what a trial would return to.

use super::settings_trials::list_all_failures;
use crate::store::{Read, StoreError};
use muster_protocol::staged::StagedSettings;

/// Drops each value that a failed trial has added, unless one of `spared` has it.
pub(super) fn drop_failed_values(
    view: &impl Read,
    settings: &mut StagedSettings,
    spared: &[&StagedSettings],
) -> Result<(), StoreError> {
    for failure in list_all_failures(view)?.iter().filter(|it| !it.tried.changes_datastore(&it.previous)) {
        let may_stay = |has: &dyn Fn(&StagedSettings) -> bool| {
            !has(&failure.tried) || has(&failure.previous) || spared.iter().any(|it| has(it))
        };
        settings.modules.retain(|name| may_stay(&|it| it.modules.contains(name)));
        settings.sysctls.retain(|name, value| may_stay(&|it| it.sysctls.get(name) == Some(value)));
        settings.network_files.retain(|name, text| may_stay(&|it| it.network_files.get(name) == Some(text)));
        if !may_stay(&|it| it.image_pulls.proxy == settings.image_pulls.proxy) {
            settings.image_pulls.proxy = spared.last().and_then(|it| it.image_pulls.proxy.clone());
        }
        retain_arguments(settings, |key, value| may_stay(&|it| list_values(it, key).contains(value)));
    }
    Ok(())
}

pub(super) fn list_values(settings: &StagedSettings, key: &str) -> Vec<String> {
    settings.shared_options.iter().filter(|(same, _)| same == key).flat_map(|(_, all)| all.clone()).collect()
}

/// Filters the values of options such as `kubelet-arg`. An option goes with its last value.
pub(super) fn retain_arguments(settings: &mut StagedSettings, stays: impl Fn(&str, &String) -> bool) {
    settings.shared_options.retain_mut(|(key, values)| {
        values.extract_if(.., |it| key.ends_with("-arg") && !stays(key, it)).count() == 0
            || !values.is_empty()
    });
}
