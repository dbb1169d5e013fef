//! Writes Muster's and the owner's settings to a drop-in file, which Kata merges into its configuration for each new pod.

use super::layout::CONFIG;
use crate::state::{Root, StateError};
use std::collections::BTreeMap;

/// Below `/opt/kata`. Kata reads `config.d` beside the configuration, so each version has its own copy.
pub(super) const DROP_IN: &str = "share/defaults/kata-containers/runtime-rs/config.d/50-muster.toml";

/// A pod with any limit gets a guest with its memory limits plus so many MiB. Kata's default is 32, in which no guest
/// boots. The overhead of the RuntimeClasses counts the difference.
const OVERHEAD_MIB: u32 = 256;

/// How long a guest may take to boot. Kata's own 10 s can be too few with a small CPU limit or nested virtualisation.
const BOOT_TIMEOUT_MS: &str = "45000";
/// The owner's values of these keys are appended to the release's, with this separator. The guest needs those for
/// cgroup v2, and on arm64 for its interrupt controller.
const APPENDED_KEYS: [(&str, &str); 2] = [("kernel_params", " "), ("machine_accelerators", ",")];

/// `tree` is the directory of one version. Returns whether the file changed.
pub(super) fn write(root: &Root, tree: &str, settings: &[(String, String)]) -> Result<bool, StateError> {
    let mut settings = settings.to_vec();
    for (key, value) in &mut settings {
        let name = key.strip_prefix("hypervisor.qemu.");
        if let Some((name, separator)) = APPENDED_KEYS.into_iter().find(|(known, _)| name == Some(known)) {
            let release = root.read(&format!("{tree}/{CONFIG}"))?.unwrap_or_default();
            if let Some(default) = find_default(&String::from_utf8_lossy(&release), name) {
                prepend_in_string(value, default, separator);
            }
        }
    }
    root.write_if_other(&format!("{tree}/{DROP_IN}"), text(&settings).as_bytes(), 0o644)
}

/// A string in Kata's configuration, unless it is empty or needs escapes.
fn find_default<'a>(release: &'a str, name: &str) -> Option<&'a str> {
    let (_, value) =
        release.lines().filter_map(|line| line.split_once('=')).find(|(key, _)| key.trim() == name)?;
    value.split('"').nth(1).filter(|value| !value.is_empty() && !value.contains(['\\', '\'']))
}

/// `value` is a TOML string with any kind of quotes.
fn prepend_in_string(value: &mut String, start: &str, separator: &str) {
    if let Some(quote) = ["\"\"\"", "'''", "\"", "'"].into_iter().find(|quote| value.starts_with(quote)) {
        let is_empty = value.len() == 2 * quote.len();
        value.insert_str(quote.len(), &[start, if is_empty { "" } else { separator }].concat());
    }
}

fn text(settings: &[(String, String)]) -> String {
    let overhead = OVERHEAD_MIB.to_string();
    let mut tables: BTreeMap<&str, BTreeMap<&str, &str>> =
        ["agent.kata", "hypervisor.qemu", "runtime"].map(|table| (table, BTreeMap::new())).into();
    tables.entry("hypervisor.qemu").or_default().insert("overhead_memory", &overhead);
    tables.entry("agent.kata").or_default().insert("reconnect_timeout_ms", BOOT_TIMEOUT_MS);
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
            agent = { kata = { log_level = "warn", reconnect_timeout_ms = 45000 } }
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

    #[test]
    fn parameters_extend_those_of_the_release_and_a_guest_has_time_to_boot() {
        let root = crate::testing::scratch();
        let release = "# kernel_params = \"no\"\nkernel_params = \"cgroup_no_v1=all\"\nmachine_accelerators=\"gic-version=host\"\n";
        root.write(&format!("/kata/{CONFIG}"), release.as_bytes(), 0o644).unwrap();
        for (key, value, expected) in [
            ("kernel_params", "quiet", "cgroup_no_v1=all quiet"),
            ("kernel_params", "a=\"b\"", "cgroup_no_v1=all a=\"b\""),
            ("kernel_params", "'a'=\"b\"", "cgroup_no_v1=all 'a'=\"b\""),
            ("machine_accelerators", "usb=off", "gic-version=host,usb=off"),
            ("machine_accelerators", "", "gic-version=host"),
        ] {
            write(
                &root,
                "/kata",
                &[(format!("hypervisor.qemu.{key}"), toml::Value::from(value).to_string())],
            )
            .unwrap();
            let written: toml::Table =
                std::fs::read_to_string(root.path(&format!("/kata/{DROP_IN}"))).unwrap().parse().unwrap();
            assert_eq!(written["hypervisor"]["qemu"][key].as_str(), Some(expected));
            assert_eq!(written["agent"]["kata"]["reconnect_timeout_ms"].as_integer(), Some(45_000));
        }
    }
}
