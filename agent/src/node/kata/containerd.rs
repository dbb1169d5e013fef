//! containerd's configuration for Kata: a drop-in file, or a template for an older k3s.

use super::KataError;
use crate::state::{CONTAINERD_CHANGED, Root, StateError};
use std::collections::BTreeSet;

pub(super) const CONTAINERD: &str = "/var/lib/rancher/k3s/agent/etc/containerd";
/// The first version of k3s that reads drop-in files (k3s PR 13680). Older ones need a template.
const DROP_IN_SINCE: (u32, u32) = (1, 36);

/// containerd's configuration for Kata, without `version`. [`with_annotations`] fills in the list.
const TABLES: &str = r#"[plugins.'io.containerd.cri.v1.runtime'.containerd.runtimes.kata-qemu-runtime-rs]
runtime_type = "io.containerd.kata-qemu-runtime-rs.v2"
runtime_path = "/opt/kata/runtime-rs/bin/containerd-shim-kata-v2"
privileged_without_host_devices = true
pod_annotations = []
[plugins.'io.containerd.cri.v1.runtime'.containerd.runtimes.kata-qemu-runtime-rs.options]
ConfigPath = "/opt/kata/share/defaults/kata-containers/runtime-rs/configuration-qemu-runtime-rs.toml"
"#;

const DROP_IN: &str = "config-v3.toml.d/50-kata.toml";
const TEMPLATE: &str = "config-v3.toml.tmpl";

pub(super) fn configure(
    root: &Root,
    k3s_version: &str,
    settings: &[(String, String)],
    may_replace: bool,
) -> Result<bool, KataError> {
    let is_updated = update_annotations(root, settings)?;
    let (path, text) = file(k3s_version);
    let text = with_annotations(&text, settings);
    let template = format!("{CONTAINERD}/{TEMPLATE}");
    if path == template
        && let Some(found) = root.read(&template)?
        && found != text.as_bytes()
        && !found.starts_with(MADE_BY.as_bytes())
    {
        return Err(KataError::ForeignTemplate { path: template });
    }
    // A k3s that reads drop-in files would find the tables twice, and containerd would not start.
    let is_ours = |found: Vec<u8>| found.starts_with(MADE_BY.as_bytes());
    if may_replace && path != template && root.read(&template)?.is_some_and(is_ours) {
        root.remove(&template)?;
    }
    Ok(root.write_if_other(&path, text.as_bytes(), 0o644)? || is_updated)
}

/// Updates the forwarded annotations in the files that an agent has written. Returns whether they changed.
pub(crate) fn update_annotations(root: &Root, settings: &[(String, String)]) -> Result<bool, StateError> {
    let mut has_changed = false;
    for name in [DROP_IN, TEMPLATE] {
        let path = format!("{CONTAINERD}/{name}");
        let Some(found) = root.read(&path)?.filter(|found| found.starts_with(MADE_BY.as_bytes())) else {
            continue;
        };
        let text = with_annotations(&String::from_utf8_lossy(&found), settings);
        if text.as_bytes() != found.as_slice() {
            root.write(&path, text.as_bytes(), 0o644)?;
            root.write(CONTAINERD_CHANGED, b"", 0o644)?;
            has_changed = true;
        }
    }
    Ok(has_changed)
}

/// Whether the configuration is on the disk. Other annotations are no fault: they change with the manifest.
pub(super) fn is_written(root: &Root, k3s_version: &str) -> bool {
    let (path, text) = file(k3s_version);
    let found = root.read(&path).ok().flatten().unwrap_or_default();
    with_annotations(&String::from_utf8_lossy(&found), &[]) == with_annotations(&text, &[])
}

/// Replaces the list of pod annotations that containerd forwards to Kata.
///
/// Kata obeys every `runtime.*` and `agent.*` annotation that reaches it, and by default also `kernel_params`. A pod
/// could weaken its own sandbox with them. So only the guest's size and the owner's `enable_annotations` pass.
fn with_annotations(text: &str, settings: &[(String, String)]) -> String {
    const KEY: &str = "pod_annotations = ";
    let listed = settings.iter().find(|(key, _)| key == "hypervisor.qemu.enable_annotations");
    // A TOML list of plain names is also JSON.
    let listed: Vec<String> = listed
        .map_or_else(Vec::new, |(_, list)| serde_json::from_str(list).unwrap_or_else(|_| vec![".*".into()]));
    let mut names = BTreeSet::new();
    for entry in listed.iter().map(String::as_str).chain(["default_memory", "default_vcpus"]) {
        let name = entry.trim_matches(['^', '$']);
        // containerd knows no regular expressions. It then forwards all of the hypervisor's, and Kata applies the list.
        let is_plain = name.bytes().all(|c| c.is_ascii_alphanumeric() || b"_.".contains(&c));
        names
            .insert(format!("\"io.katacontainers.config.hypervisor.{}\"", if is_plain { name } else { "*" }));
    }
    let new = format!("{KEY}[{}]\n", Vec::from_iter(names).join(", "));
    text.split_inclusive('\n').map(|line| if line.starts_with(KEY) { new.as_str() } else { line }).collect()
}

const MADE_BY: &str = "# Written by muster-agent; k3s reads it at each start.\n";

/// The path and text of the configuration, depending on the version of k3s.
fn file(k3s_version: &str) -> (String, String) {
    if minor(k3s_version).is_none_or(|found| found >= DROP_IN_SINCE) {
        (format!("{CONTAINERD}/{DROP_IN}"), format!("{MADE_BY}version = 3\n{TABLES}"))
    } else {
        let base = "{{ template \"base\" . }}\n\n";
        (format!("{CONTAINERD}/{TEMPLATE}"), format!("{MADE_BY}{base}{TABLES}"))
    }
}

/// `v1.36.3+k3s1` → (1, 36).
fn minor(version: &str) -> Option<(u32, u32)> {
    let mut parts = version.strip_prefix('v')?.split('.');
    Some((parts.next()?.parse().ok()?, parts.next()?.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::scratch;

    const K3S: &str = "v1.36.3+k3s1";

    #[test]
    fn the_drop_in_is_toml_with_the_expected_tables() {
        let (path, text) = file(K3S);
        assert!(path.ends_with("config-v3.toml.d/50-kata.toml"));
        let parsed: toml::Table = text.parse().unwrap();
        assert_eq!(parsed["version"].as_integer(), Some(3));
        let runtimes = &parsed["plugins"]["io.containerd.cri.v1.runtime"]["containerd"]["runtimes"];
        let kata = &runtimes["kata-qemu-runtime-rs"];
        assert_eq!(kata["runtime_path"].as_str(), Some("/opt/kata/runtime-rs/bin/containerd-shim-kata-v2"));
        assert!(kata["options"]["ConfigPath"].as_str().is_some());
    }

    #[test]
    fn an_older_k3s_gets_a_template_and_an_operator_s_own_one_stays() {
        let root = scratch();
        let (path, text) = file("v1.34.1+k3s1");
        assert!(text.contains("{{ template \"base\" . }}"));
        root.write(&path, b"{{ template \"base\" . }}\n# mine\n", 0o644).unwrap();
        let refused = configure(&root, "v1.34.1+k3s1", &[], false);
        assert!(matches!(refused, Err(KataError::ForeignTemplate { .. })));
        root.remove(&path).unwrap();
        assert!(configure(&root, "v1.34.1+k3s1", &[], false).unwrap());
        assert!(!configure(&root, "v1.34.1+k3s1", &[], false).unwrap());
        // The old k3s still runs while the files of the new one are placed.
        assert!(configure(&root, K3S, &[], false).unwrap() && root.exists(&path));
        configure(&root, K3S, &[], true).unwrap();
        assert!(!root.exists(&path), "the new one would have the tables twice");
    }

    #[test]
    fn only_changed_annotations_need_a_restart_of_k3s() {
        let root = scratch();
        configure(&root, K3S, &[], false).unwrap();
        assert!(!update_annotations(&root, &[]).unwrap() && !root.exists(CONTAINERD_CHANGED));
        let settings = [("hypervisor.qemu.enable_annotations".to_owned(), "[\"enable_iommu\"]".to_owned())];
        assert!(configure(&root, K3S, &settings, false).unwrap() && root.exists(CONTAINERD_CHANGED));
    }
}
