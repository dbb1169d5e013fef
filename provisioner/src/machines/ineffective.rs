//! Finds settings in `cluster.toml` that are valid, but do nothing because of other settings, and GPUs that get no driver.
//! Pure.

use super::kubelet_memory::keep_free;
use crate::api::recipe::{GpuImage, Recipe};
use crate::config::checked::{Config, DiskRule, Os, Replace};

/// One line for each, with a hint, after the warnings from reading the file.
pub fn warnings(config: &Config) -> Vec<String> {
    let mut found = config.warnings.clone();
    let mut warn = |setting: &str, why: &str, hint: &str| {
        found.push(format!("{setting} has no effect: {why} (hint: {hint})"));
    };
    let machines = &config.machines;
    for machine in machines {
        let name = &machine.name;
        for (key, is_set) in [
            ("disk", machine.disk != DiskRule::Only),
            ("replace", machine.replace == Replace::Auto),
            ("quirks", !machine.quirks.is_empty()),
            ("network_files", !machine.node.network_files.is_empty()),
        ] {
            if is_set && machine.os == Os::Keep {
                warn(&format!("`{key}` of `{name}`"), "the machine keeps its own OS", "remove the key");
            }
        }
        let extra = &config.k3s.extra;
        if machine.free_memory_mib > 0 && keep_free(extra, machine.free_memory_mib, u64::MAX) == *extra {
            let hint = "reserve memory there, and write free_memory = \"0\"";
            warn(&format!("`free_memory` of `{name}`"), "your `kubelet-arg` overrides it", hint);
        }
    }
    let adopted: Vec<&str> =
        machines.iter().filter(|it| it.os == Os::Keep).map(|it| it.name.as_str()).collect();
    if !config.node.network_files.is_empty() && !adopted.is_empty() {
        let setting = format!("on {}, [node.network_files]", adopted.join(", "));
        warn(&setting, "an adopted machine keeps its own network", "make these changes in its OS");
    }
    if config.image_pulls.proxy.is_none() && !config.image_pulls.no_proxy.is_empty() {
        warn("`no_proxy`", "[image_pulls] has no `proxy`", "remove the key");
    }
    if config.image != Recipe::default()
        && !machines.is_empty()
        && machines.iter().all(|it| it.os == Os::Keep)
    {
        warn("[image]", "all machines keep their own OS", "make these changes in that OS");
    }
    for argument in config.image.kernel_args.iter().filter(|argument| argument.starts_with("rd.")) {
        let hint = "remove it; modprobe.blacklist=NAME blocks a driver";
        warn(&format!("`{argument}`"), "the boot image has neither dracut nor systemd", hint);
    }
    if config.kata.is_some() && !machines.is_empty() && machines.iter().all(|it| !it.sandbox) {
        warn("[kata]", "no machine runs sandboxes", "write sandbox = true for a machine");
    }
    let settings = config.kata.as_ref().map(|kata| kata.settings.as_slice()).unwrap_or_default();
    for (key, level) in settings {
        // Kata turns only its default level, `info`, into `debug`.
        if let Some(table) = key.strip_suffix(".log_level")
            && matches!(level.trim_matches('"'), "warn" | "error" | "critical")
            && settings.contains(&(format!("{table}.enable_debug"), "true".to_owned()))
        {
            warn(
                &format!("for the log, `enable_debug` in [kata.{table}]"),
                "`log_level` overrides it",
                "remove one of them",
            );
        }
    }
    for machine in machines.iter().filter(|it| it.os == Os::Muster) {
        let lacking = GpuImage::of(machine.class).filter(|image| config.image.branch(*image).is_none());
        found.extend(lacking.map(|image| image.describe_lack(machine.name.as_str())));
    }
    found
}

/// The warnings that an edit adds.
pub fn new_warnings(old: &Config, new: &Config) -> Vec<String> {
    let before = warnings(old);
    warnings(new).into_iter().filter(|warning| !before.contains(warning)).collect()
}
