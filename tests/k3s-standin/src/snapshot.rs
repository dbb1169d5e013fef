//! `k3s etcd-snapshot save|prune`: saves etcd's data in db/snapshots/<name>-<node>-<unix time>.

use crate::base::clock::unix_now_rounded;
use crate::base::log;
use crate::base::paths::{Paths, write};
use crate::base::settings::{Settings, Written};
use crate::etcd::gateway::Gateway;
use crate::kubelet::machine;
use anyhow::{Context, bail};

/// Keys of config.yaml that this command knows. It warns about others, once per value (pkg/cli/cmds/etcd_snapshot.go).
const KNOWN: &[&str] = &[
    "debug",
    "data-dir",
    "etcd-s3",
    "etcd-snapshot-compress",
    "etcd-snapshot-dir",
    "etcd-snapshot-retention",
    "node-name",
];

/// Runs the command, and returns the exit status.
pub async fn run(args: &[String], written: &Written, paths: &Paths) -> i32 {
    match try_run(args, written, paths).await {
        Ok(()) => 0,
        Err(e) => {
            log::fatal(&format!("Error: {e:#}"));
            1
        }
    }
}

async fn try_run(args: &[String], written: &Written, paths: &Paths) -> anyhow::Result<()> {
    let settings = Settings::meant(written)?;
    for (key, values) in written.iter().filter(|(key, _)| !KNOWN.contains(&key.as_str())) {
        for _ in values {
            log::warn(&format!("Unknown flag --{key} found in config.yaml, skipping\n"));
        }
    }
    let flag = |name: &str| {
        let long = format!("--{name}=");
        let inline = args.iter().find_map(|a| a.strip_prefix(long.as_str()).map(str::to_owned));
        let at = args.iter().position(|a| *a == format!("--{name}"));
        inline.or_else(|| args.get(at? + 1).cloned())
    };
    match args.first().map(String::as_str) {
        Some("save") => save(&flag("name").unwrap_or_else(|| "on-demand".to_owned()), &settings, paths).await,
        Some("prune") => {
            let keep = flag("etcd-snapshot-retention").map_or(Ok(5), |keep| keep.parse())?;
            prune(&flag("name").unwrap_or_else(|| "on-demand".to_owned()), keep, paths)
        }
        Some(other) => bail!("the stand-in has no etcd-snapshot {other}"),
        None => bail!("usage: k3s etcd-snapshot save|prune"),
    }
}

async fn save(name: &str, settings: &Settings, paths: &Paths) -> anyhow::Result<()> {
    if name.contains('/') {
        bail!("a snapshot's name has no slash");
    }
    let node = settings.node_name.clone().unwrap_or_else(machine::hostname);
    let file = format!("{name}-{node}-{}", unix_now_rounded());
    log::info(&format!("Saving etcd snapshot to {}", paths.snapshots().join(&file).display()));
    let bytes = Gateway::open(paths)?.snapshot().await.context("etcd-snapshot")?;
    if bytes.is_empty() {
        bail!("etcd sent an empty snapshot");
    }
    write(&paths.snapshots().join(&file), 0o600, &bytes)?;
    log::info(&format!("Snapshot {file} saved."));
    Ok(())
}

/// Deletes all but the newest snapshots whose names begin with `prefix`. As in k3s, 0 deletes nothing.
fn prune(prefix: &str, keep: usize, paths: &Paths) -> anyhow::Result<()> {
    if keep == 0 {
        return Ok(());
    }
    let entries = std::fs::read_dir(paths.snapshots())?.flatten();
    let names = entries.filter_map(|entry| entry.file_name().into_string().ok());
    let mut names: Vec<String> = names.filter(|name| name.starts_with(prefix)).collect();
    names.sort_by_key(|name| {
        let made = name.rsplit('-').next().and_then(|made| made.parse::<u64>().ok());
        std::cmp::Reverse(made.unwrap_or(0))
    });
    for name in names.iter().skip(keep) {
        std::fs::remove_file(paths.snapshots().join(name))?;
        log::info(&format!("Snapshot {name} deleted."));
    }
    Ok(())
}
