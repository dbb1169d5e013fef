//! Writes Muster's and the owner's settings to a drop-in file, which Kata merges into its configuration for each new pod.

use crate::state::{Root, StateError};
use std::collections::BTreeMap;

/// Below `/opt/kata`. Kata reads `config.d` beside the configuration, so each version has its own copy.
pub(super) const DROP_IN: &str = "share/defaults/kata-containers/runtime-rs/config.d/50-muster.toml";

/// A pod with any limit gets a guest with its memory limits plus so many MiB. Kata's default is 32, in which no guest
/// boots. The overhead of the RuntimeClasses counts the difference.
const OVERHEAD_MIB: u32 = 256;

/// `tree` is the directory of one version. Returns whether the file changed.
pub(super) fn write(root: &Root, tree: &str, settings: &[(String, String)]) -> Result<bool, StateError> {
    root.write_if_other(&format!("{tree}/{DROP_IN}"), text(settings).as_bytes(), 0o644)
}

fn text(settings: &[(String, String)]) -> String {
    let overhead = OVERHEAD_MIB.to_string();
    let mut tables: BTreeMap<&str, BTreeMap<&str, &str>> =
        ["agent.kata", "hypervisor.qemu", "runtime"].map(|table| (table, BTreeMap::new())).into();
    tables.entry("hypervisor.qemu").or_default().insert("overhead_memory", &overhead);
    for (key, value) in settings {
        let Some((table, key)) = key.rsplit_once('.') else { continue };
        tables.entry(table).or_default().insert(key, value);
    }
    let mut text =
        "# Written by muster-agent from [kata] in cluster.toml. Changes here are undone.\n".to_owned();
    for (table, mut keys) in tables {
        // At its default level, the shim logs each container's environment with its secrets, and dozens of harmless
        // warnings that reach the node's screen. `enable_debug` works only at the default level.
        if keys.get("enable_debug") != Some(&"true") {
            keys.entry("log_level").or_insert("\"error\"");
        }
        text.push_str(&format!("[{table}]\n"));
        text.extend(keys.iter().map(|(key, value)| format!("{key} = {value}\n")));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_owner_s_settings_join_muster_s_in_kata_s_tables() {
        let settings = [
            ("hypervisor.qemu.default_vcpus", "1.5"),
            ("agent.kata.log_level", "\"warn\""),
            ("runtime.enable_debug", "true"),
        ];
        let text = text(&settings.map(|(key, value)| (key.into(), value.into())));
        let expected = toml::toml! {
            agent = { kata = { log_level = "warn" } }
            hypervisor = { qemu = { default_vcpus = 1.5, log_level = "error", overhead_memory = 256 } }
            runtime = { enable_debug = true }
        };
        assert_eq!(text.parse::<toml::Table>().unwrap(), expected);
    }

    /// Kata's own classes count 320 MiB, with 32 MiB for the guest.
    #[test]
    fn the_runtime_classes_count_the_guest_s_overhead() {
        for class in [
            include_str!("../../../../images/addons/runtimeclass-kata.yaml"),
            include_str!("../../../../images/addons/runtimeclass-kata-alias.yaml"),
        ] {
            assert!(class.contains(&format!("memory: {}Mi\n", 320 - 32 + OVERHEAD_MIB)), "{class}");
        }
    }
}
