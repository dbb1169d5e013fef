//! Checks the settings in `[kata]` that the nodes add to Kata's configuration.
//!
//! Kata ignores a misspelt key, and starts no pod at all if a value has the wrong type. So only known keys are accepted.
//! Names and types are those of Kata 4.1.0. Keys that name files or other hypervisors are left out: nodes have no others.

use super::faults::did_you_mean;
use super::reader::Reader;
use super::wire;
use Kind::{Count, Cpus, Flag, List, Text, Word};
use toml::Value;

#[derive(Debug, Clone, Copy)]
enum Kind {
    Flag,
    /// A whole number of at least this value.
    Count(u32),
    Cpus,
    Text,
    /// One of these words.
    Word(&'static str),
    List,
}

const LOG_LEVELS: Kind = Word("trace debug info warn error critical");

/// Table, kind of value, and keys.
const KEYS: &[(&str, Kind, &str)] = &[
    ("hypervisor.qemu", Count(256), "default_memory"),
    ("hypervisor.qemu", Count(1), "memory_slots queue_size num_queues network_queues virtio_fs_queue_size"),
    ("hypervisor.qemu", Count(0), "default_maxmemory default_maxvcpus indep_iothreads"),
    ("hypervisor.qemu", Count(0), "rx_rate_limiter_max_rate tx_rate_limiter_max_rate"),
    ("hypervisor.qemu", Cpus, "default_vcpus overhead_vcpus"),
    (
        "hypervisor.qemu",
        Flag,
        "enable_debug enable_hugepages enable_iommu enable_iothreads enable_mem_prealloc",
    ),
    (
        "hypervisor.qemu",
        Flag,
        "enable_virtio_mem reclaim_guest_freed_memory disable_block_device_use disable_vhost_net",
    ),
    ("hypervisor.qemu", Text, "kernel_params cpu_features machine_accelerators seccomp_sandbox"),
    ("hypervisor.qemu", List, "enable_annotations virtio_fs_extra_args"),
    ("hypervisor.qemu", Word("never auto always"), "virtio_fs_cache"),
    ("hypervisor.qemu", Word("io_uring native threads"), "block_device_aio"),
    ("hypervisor.qemu", LOG_LEVELS, "log_level"),
    ("agent.kata", Count(1), "dial_timeout_ms reconnect_timeout_ms create_container_timeout"),
    ("agent.kata", Flag, "enable_debug debug_console_enabled"),
    ("agent.kata", List, "kernel_modules"),
    ("agent.kata", LOG_LEVELS, "log_level"),
    ("runtime", Flag, "enable_debug disable_guest_seccomp enable_vcpus_pinning sandbox_cgroup_only"),
    ("runtime", Flag, "static_sandbox_resource_mgmt"),
    ("runtime", List, "sandbox_bind_mounts"),
    ("runtime", LOG_LEVELS, "log_level"),
];

/// Each key with its table, and its value as one line of TOML.
pub(super) fn settings(reader: &mut Reader<'_>, written: &wire::Kata) -> Vec<(String, String)> {
    let agent = written.agent.iter().map(|(name, keys)| (format!("agent.{name}"), keys));
    let hypervisor = written.hypervisor.iter().map(|(name, keys)| (format!("hypervisor.{name}"), keys));
    let mut settings: Vec<(String, String)> = Vec::new();
    for (table, keys) in agent.chain(hypervisor).chain([("runtime".into(), &written.runtime)]) {
        for (key, value) in keys {
            match check(&table, key, value.get_ref()) {
                Ok(()) => settings.push((format!("{table}.{key}"), value.get_ref().to_string())),
                Err((what, hint)) => reader.fault(value, what, hint),
            }
        }
    }
    let timeouts = ["agent.kata.dial_timeout_ms", "agent.kata.reconnect_timeout_ms"];
    let [dial_ms, reconnect_ms] =
        timeouts.map(|wanted| settings.iter().find(|(key, _)| key == wanted)?.1.parse::<u32>().ok());
    let timeouts_conflict = dial_ms.unwrap_or(DEFAULT_DIAL_MS) > reconnect_ms.unwrap_or(DEFAULT_RECONNECT_MS);
    settings.retain(|(key, value)| {
        let fault = match timeouts_conflict && timeouts.contains(&key.as_str()) {
            true => Some((
                "Kata starts no pod if `dial_timeout_ms` exceeds `reconnect_timeout_ms`",
                "remove both, or set both; `reconnect_timeout_ms` is the time that a guest has to boot",
            )),
            false => explain_harm(key).filter(|_| !matches!(value.as_str(), "false" | "0")),
        };
        fault.inspect(|(why, hint)| reader.warn(&format!("no node gets `kata.{key}`: {why}"), hint)).is_none()
    });
    settings
}

/// Kata's own values. Agents up to 0.3.0 keep both.
const DEFAULT_DIAL_MS: u32 = 10;
const DEFAULT_RECONNECT_MS: u32 = 3000;

/// Why switching this key on is harmful or useless with Kata 4.1.0's Rust shim, and a hint.
fn explain_harm(key: &str) -> Option<(&'static str, &'static str)> {
    const REMOVE: &str = "remove the key";
    Some(match key.strip_prefix("hypervisor.qemu.")? {
        "enable_virtio_mem" => ("Kata supports it only on s390x, and would start no pod", REMOVE),
        "default_maxmemory" => {
            ("it caps nothing, and pods of that size would hang", "remove the key, and use a LimitRange")
        }
        "enable_hugepages" => ("Kata keeps a guest's memory in /dev/shm anyway", REMOVE),
        "rx_rate_limiter_max_rate" | "tx_rate_limiter_max_rate" => ("Kata ignores it with QEMU", REMOVE),
        _ => return None,
    })
}

/// The error has what is wrong, and a hint.
fn check(table: &str, key: &str, value: &Value) -> Result<(), (String, String)> {
    let rows = KEYS.iter().filter(|(known, ..)| *known == table);
    let known: Vec<(&str, Kind)> =
        rows.flat_map(|(_, kind, keys)| keys.split(' ').map(|key| (key, *kind))).collect();
    let Some((_, kind)) = known.iter().find(|(known, _)| *known == key) else {
        let hint = match key {
            _ if known.is_empty() => {
                "the tables are [kata.hypervisor.qemu], [kata.agent.kata] and [kata.runtime]".into()
            }
            "overhead_memory" => {
                "it must match the RuntimeClasses; give the pod a higher memory limit instead".into()
            }
            _ => did_you_mean(key, &known.iter().map(|(key, _)| *key).collect::<Vec<_>>()),
        };
        return Err((format!("`{key}` cannot be set in [kata.{table}]"), hint));
    };
    let is_line = |value: &Value| value.as_str().is_some_and(|text| !text.contains(char::is_control));
    let (fits, expected) = match *kind {
        Flag => (value.is_bool(), "true or false".into()),
        Count(least) => (
            value.as_integer().is_some_and(|count| u32::try_from(count).is_ok_and(|count| count >= least)),
            format!("a whole number from {least} to {}", u32::MAX),
        ),
        Cpus => (
            value.as_integer().is_some_and(|cpus| (0..=1024).contains(&cpus))
                || value.as_float().is_some_and(|cpus| (0.0..=1024.0).contains(&cpus)),
            "a number of CPUs, such as 2 or 0.5".into(),
        ),
        Text => (is_line(value), "a single-line string".into()),
        Word(words) => (
            words.split(' ').any(|word| value.as_str() == Some(word)),
            format!("one of \"{}\"", words.replace(' ', "\", \"")),
        ),
        List => (
            value.as_array().is_some_and(|items| items.iter().all(is_line)),
            "a list such as [\"a\", \"b\"]".into(),
        ),
    };
    if fits {
        Ok(())
    } else {
        Err((format!("Kata cannot use this value for `{key}`"), format!("write {expected}")))
    }
}

#[cfg(test)]
mod tests {
    use crate::config::parse;

    fn read(line: &str) -> Result<Vec<(String, String)>, String> {
        let text = include_str!("../../tests/fixtures/config/sound.toml")
            .replace("[kata]", &format!("[kata]\n{line}"));
        parse("t", &text).map(|config| config.kata.unwrap().settings).map_err(|faults| faults.to_string())
    }

    #[test]
    fn a_value_reaches_the_nodes_as_the_same_toml_value() {
        for line in [
            "runtime.enable_debug = true",
            "hypervisor.qemu.default_memory = 0x1000",
            "hypervisor.qemu.default_vcpus = 1.5",
            "hypervisor.qemu.kernel_params = \"4096\"",
            r#"hypervisor.qemu.kernel_params = "a=\"b\" ''' \\ # ] [runtime] ü""#,
            r#"agent.kata.kernel_modules = ["a", 'b "c"']"#,
        ] {
            let (key, value) = read(line).unwrap().remove(0);
            assert_eq!(
                format!("{key} = {value}").parse::<toml::Table>().unwrap(),
                line.parse::<toml::Table>().unwrap()
            );
            assert!(!value.contains('\n'), "{value}");
        }
    }

    #[test]
    fn what_kata_would_ignore_or_fail_on_is_refused() {
        for (line, hint) in [
            ("hypervisor.qemu.default_memroy = 512", "did you mean `default_memory`"),
            ("hypervisor.qemu.overhead_memory = 32", "must match the RuntimeClasses"),
            ("hypervisor.clh.default_memory = 512", "the tables are"),
            ("runtime.\"a]\\n[b\" = 1", "expected one of"),
            ("hypervisor.qemu.default_memory = \"512\"", "a whole number from 256"),
            ("hypervisor.qemu.default_memory = 32", "a whole number from 256"),
            ("hypervisor.qemu.default_maxvcpus = -1", "a whole number from 0"),
            ("hypervisor.qemu.default_vcpus = nan", "a number of CPUs"),
            ("hypervisor.qemu.kernel_params = \"a\\npath = 1\"", "single-line"),
            ("agent.kata.kernel_modules = [1]", "a list"),
            ("runtime.enable_debug = { a = 1 }", "true or false"),
            ("runtime.log_level = \"loud\"", "one of \"trace\""),
        ] {
            let refusal = read(line).unwrap_err();
            assert!(refusal.contains(hint), "{line}: {refusal}");
        }
    }
}
