//! containerd's configuration for Kata: a drop-in file, or a template for an older k3s.

use super::KataError;
use crate::state::Root;

pub(super) const CONTAINERD: &str = "/var/lib/rancher/k3s/agent/etc/containerd";
/// The first version of k3s that reads drop-in files (k3s PR 13680). Older ones need a template.
const DROP_IN_SINCE: (u32, u32) = (1, 36);

/// containerd's configuration for Kata, without `version`.
const TABLES: &str = r#"[plugins.'io.containerd.cri.v1.runtime'.containerd.runtimes.kata-qemu-runtime-rs]
runtime_type = "io.containerd.kata-qemu-runtime-rs.v2"
runtime_path = "/opt/kata/runtime-rs/bin/containerd-shim-kata-v2"
privileged_without_host_devices = true
pod_annotations = ["io.katacontainers.*"]
[plugins.'io.containerd.cri.v1.runtime'.containerd.runtimes.kata-qemu-runtime-rs.options]
ConfigPath = "/opt/kata/share/defaults/kata-containers/runtime-rs/configuration-qemu-runtime-rs.toml"
"#;

pub(super) fn configure(root: &Root, k3s_version: &str, may_replace: bool) -> Result<bool, KataError> {
    let (path, text) = file(k3s_version);
    let template = format!("{CONTAINERD}/config-v3.toml.tmpl");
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
    Ok(root.write_if_other(&path, text.as_bytes(), 0o644)?)
}

const MADE_BY: &str = "# Written by muster-agent; k3s reads it at each start.\n";

/// The path and text of the configuration, depending on the version of k3s.
pub(super) fn file(k3s_version: &str) -> (String, String) {
    if minor(k3s_version).is_none_or(|found| found >= DROP_IN_SINCE) {
        (format!("{CONTAINERD}/config-v3.toml.d/50-kata.toml"), format!("{MADE_BY}version = 3\n{TABLES}"))
    } else {
        let base = "{{ template \"base\" . }}\n\n";
        (format!("{CONTAINERD}/config-v3.toml.tmpl"), format!("{MADE_BY}{base}{TABLES}"))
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
        let refused = configure(&root, "v1.34.1+k3s1", false);
        assert!(matches!(refused, Err(KataError::ForeignTemplate { .. })));
        root.remove(&path).unwrap();
        assert!(configure(&root, "v1.34.1+k3s1", false).unwrap());
        assert!(!configure(&root, "v1.34.1+k3s1", false).unwrap());
        // The old k3s still runs while the files of the new one are placed.
        assert!(configure(&root, K3S, false).unwrap() && root.exists(&path));
        configure(&root, K3S, true).unwrap();
        assert!(!root.exists(&path), "the new one would have the tables twice");
    }
}
