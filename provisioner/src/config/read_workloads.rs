//! Checks the entries of `[[manifests]]`. It reads no file, because most hosts that parse `cluster.toml` have none of them.

use super::checked::{ApplyMode, WorkloadSource};
use super::reader::Reader;
use super::wire;
use muster_protocol::ids::NodeName;
use std::path::{Component, Path, PathBuf};

pub(super) fn read_workloads(reader: &mut Reader<'_>, entries: &[wire::Workload]) -> Vec<WorkloadSource> {
    let mut sources: Vec<WorkloadSource> = Vec::new();
    for entry in entries {
        let written = entry.path.get_ref();
        let path = normalize_path(written);
        if written.contains("://") {
            let hint = "save the file beside cluster.toml, and write its name here";
            reader.fault(&entry.path, "Muster does not download manifests", hint);
        } else if written.is_empty() || written.starts_with('~') || written.contains(['*', '\\']) {
            let hint = "write a file or directory as seen from cluster.toml, such as \"manifests/app.yaml\"";
            reader.fault(&entry.path, format!("`{written}` is not a plain path"), hint);
        } else if sources.iter().any(|source| source.path == path) {
            reader.fault(&entry.path, format!("`{path}` is listed twice"), "delete one of the entries");
        }
        let hint = "a namespace is a DNS label, such as \"argocd\"";
        let namespace = entry.namespace.as_ref().and_then(|name| reader.parse::<NodeName>(name, hint));
        let namespace = namespace.map(|name| name.to_string());
        let mode = reader.word_or(&entry.apply, "value of `apply`", ApplyMode::WORDS, ApplyMode::OnChange);
        sources.extend(mode.map(|mode| WorkloadSource { path, mode, namespace }));
    }
    sources
}

/// The cluster knows a file by its name, so `./apps/` must give the same names as `apps`.
fn normalize_path(written: &str) -> String {
    let path: PathBuf = Path::new(written).components().filter(|part| *part != Component::CurDir).collect();
    if path.as_os_str().is_empty() { ".".into() } else { path.display().to_string() }
}
