//! Finds the etcd binary: named by K3S_STANDIN_ETCD, beside this binary, or on PATH.

use std::path::{Path, PathBuf};
use std::process::Command;

pub fn find(exe_dir: Option<&Path>) -> Option<PathBuf> {
    if let Some(named) = std::env::var_os("K3S_STANDIN_ETCD").map(PathBuf::from) {
        return named.is_file().then_some(named);
    }
    let beside = exe_dir.map(|dir| dir.join("etcd"));
    let path = std::env::var_os("PATH").unwrap_or_default();
    let on_path = std::env::split_paths(&path).map(|dir| dir.join("etcd"));
    beside.into_iter().chain(on_path).find(|p| p.is_file())
}

/// `3.5.16`, or `unknown`.
pub fn version(etcd: &Path) -> String {
    let output = Command::new(etcd).arg("--version").output();
    let text = output.map(|o| String::from_utf8_lossy(&o.stdout).into_owned()).unwrap_or_default();
    let line = text.lines().find_map(|l| l.strip_prefix("etcd Version: "));
    line.map_or_else(|| "unknown".to_owned(), |v| v.trim().to_owned())
}
