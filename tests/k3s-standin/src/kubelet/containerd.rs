//! Writes containerd's config as k3s does, and reads its drop-ins as containerd would. An invalid one ends k3s.

use crate::base::paths::{Paths, write};
use anyhow::{Context, Result, ensure};
use std::collections::BTreeSet;

/// The newest config version that containerd 2.3 reads.
const NEWEST: i64 = 4;
const RUNTIME_PLUGIN: &str = "io.containerd.cri.v1.runtime";
/// A machine with this file pretends to have a GPU.
pub const NVIDIA_RUNTIME: &str = "/usr/bin/nvidia-container-runtime";

/// Writes config.toml, reads the drop-ins, and returns the names of the runtime handlers.
pub fn prepare(paths: &Paths) -> Result<Vec<String>> {
    let dir = paths.containerd();
    let data = paths.data.display().to_string();
    let run = paths.rooted("/run/k3s/containerd").display().to_string();
    write(&dir.join("config.toml"), 0o600, rendered(&data, &run).as_bytes())
        .context("writing config.toml")?;
    let mut handlers = BTreeSet::from(["", "runc", "runhcs-wcow-process"].map(String::from));
    let files = std::fs::read_dir(dir.join("config-v3.toml.d")).into_iter().flatten().flatten();
    for file in files.map(|entry| entry.path()).filter(|file| file.extension().is_some_and(|e| e == "toml")) {
        let failed = || format!("failed to load TOML: {}", file.display());
        handlers.extend(drop_in(&std::fs::read_to_string(&file).with_context(failed)?).with_context(failed)?);
    }
    Ok(handlers.into_iter().collect())
}

/// Adds NVIDIA's runtime to the config.toml of [`prepare`], as k3s does if it finds the program.
pub fn add_nvidia_runtime(paths: &Paths) -> Result<()> {
    let file = paths.containerd().join("config.toml");
    let text = std::fs::read_to_string(&file).context("reading config.toml")?;
    let table = format!("plugins.'{RUNTIME_PLUGIN}'.containerd.runtimes.'nvidia'.options");
    let text = format!("{text}\n[{table}]\n  BinaryName = \"{NVIDIA_RUNTIME}\"\n");
    write(&file, 0o600, text.as_bytes()).context("writing config.toml")
}

/// The runtime handlers that a drop-in adds.
fn drop_in(text: &str) -> Result<Vec<String>> {
    let parsed: toml::Table = toml::from_str(text)?;
    if let Some(version) = parsed.get("version") {
        let is_known = version.as_integer().is_some_and(|version| (1..=NEWEST).contains(&version));
        ensure!(
            is_known,
            "expected containerd config version equal to or less than `{NEWEST}`, got `{version}`"
        );
    }
    ensure!(parsed.get("imports").is_none_or(toml::Value::is_array), "imports is not a list");
    let mut at = &parsed;
    for key in ["plugins", RUNTIME_PLUGIN, "containerd", "runtimes"] {
        let Some(next) = at.get(key) else { return Ok(Vec::new()) };
        at = next.as_table().with_context(|| format!("{key} is not a table"))?;
    }
    for (name, runtime) in at {
        ensure!(runtime.is_table(), "{name} is not a table");
        for (key, wanted) in [
            ("runtime_type", "string"),
            ("runtime_path", "string"),
            ("privileged_without_host_devices", "boolean"),
            ("pod_annotations", "array"),
        ] {
            ensure!(
                runtime.get(key).is_none_or(|value| value.type_str() == wanted),
                "{name}.{key} is not a {wanted}"
            );
        }
    }
    Ok(at.keys().cloned().collect())
}

/// config.toml as k3s renders it.
fn rendered(data: &str, run: &str) -> String {
    include_str!("../../fixtures/containerd-config-rendered.toml")
        .replace("/var/lib/rancher/k3s", data)
        .replace("/run/k3s/containerd", run)
}

#[cfg(test)]
mod tests {
    use super::*;
    use k3s_model::texts;

    const KATA: &str = "version = 3\n\
        [plugins.'io.containerd.cri.v1.runtime'.containerd.runtimes.kata-qemu]\n\
        runtime_type = \"io.containerd.kata-qemu.v2\"\n\
        privileged_without_host_devices = true\n";

    #[test]
    fn a_drop_in_adds_its_handler_unless_containerd_would_refuse_it() {
        assert_eq!(drop_in(KATA).unwrap(), ["kata-qemu"]);
        assert!(drop_in("version = 2\n").is_ok());
        let twice = format!("{KATA}{}", KATA.replace("version = 3\n", ""));
        for bad in
            [twice.as_str(), "version = 9\n", &KATA.replace("= true", "= \"yes\""), "imports = \"x\"\n"]
        {
            assert!(drop_in(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn the_rendered_config_names_its_drop_in_directory() {
        let text = rendered("/x/var/lib/rancher/k3s", "/run/k3s/containerd");
        assert!(
            text.contains(
                "imports = [\"/x/var/lib/rancher/k3s/agent/etc/containerd/config-v3.toml.d/*.toml\"]"
            )
        );
        assert!(toml::from_str::<toml::Table>(&text).is_ok());
    }

    #[test]
    fn the_shutdown_text_is_the_recorded_one() {
        let recorded = include_str!("../../fixtures/logs/texts.txt");
        let line = format!("Shutdown request received: {:?}", texts::CONTAINERD_EXITED);
        assert!(recorded.contains(&line.replace('"', "\\\"")));
    }
}
