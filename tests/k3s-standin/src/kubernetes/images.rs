//! Gives containerd the images of the pods, once for each install.
//!
//! k3s starts the kubelet while it still imports its last archive (pkg/agent/containerd/watcher.go). The kubelet lists
//! images at its start and then every 30 s, so a new Node is Ready long before it lists busybox.

use crate::base::http::Client;
use crate::base::paths::write;
use crate::kubernetes::options::{Options, SOCKET};
use anyhow::{Context, Result, ensure};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;
use tokio::process::Command;

/// Only this archive is late. Without the others, every cluster's DNS server would wait for a back-off.
const LATE_ARCHIVE: &str = "busybox.tar";
const POLL_INTERVAL: Duration = Duration::from_millis(500);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

pub struct ImageImport {
    bundle: PathBuf,
    snapshotter: &'static str,
    node: String,
    /// containerd's directory.
    root: PathBuf,
}

impl ImageImport {
    /// `None` if an earlier start has finished it.
    pub fn pending(options: &Options) -> Option<Self> {
        let import = Self {
            bundle: options.bundle.clone(),
            snapshotter: options.snapshotter(),
            node: options.node.clone(),
            root: options.paths.agent().join("containerd"),
        };
        (!import.marker().exists()).then_some(import)
    }

    pub async fn begin(&self) -> Result<()> {
        // All archives name their layer alike, so containerd would resume an interrupted one with another's bytes.
        let unfinished = std::fs::read_dir(self.root.join("io.containerd.content.v1.content/ingest"));
        for layer in unfinished.into_iter().flatten() {
            std::fs::remove_dir_all(layer?.path()).context("deleting an unfinished layer")?;
        }
        for archive in std::fs::read_dir(self.bundle.join("images")).context("listing the images")? {
            let archive = archive?.path();
            if !archive.ends_with(LATE_ARCHIVE) {
                self.import_archive(&archive).await?;
            }
        }
        Ok(())
    }

    /// Imports the last archive once the kubelet has registered its Node.
    pub async fn finish(&self, api: &Client) -> Result<()> {
        let node = format!("/api/v1/nodes/{}", self.node);
        while !api.get(&node, REQUEST_TIMEOUT).await.is_ok_and(|reply| reply.status == 200) {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        self.import_archive(&self.bundle.join("images").join(LATE_ARCHIVE)).await?;
        // The marker must not reach the disk before the images. A system call would block the API's only thread.
        run_to_success(Command::new("sync").arg("-f").arg(&self.root)).await?;
        Ok(write(&self.marker(), 0o600, b"")?)
    }

    fn marker(&self) -> PathBuf {
        self.root.join("standin-imported")
    }

    async fn import_archive(&self, archive: &Path) -> Result<()> {
        let mut ctr = Command::new(self.bundle.join("bin/ctr"));
        ctr.args(["--address", SOCKET, "--timeout", "10m", "--connect-timeout", "10m", "-n", "k8s.io"]);
        run_to_success(
            ctr.args(["images", "import", "--local", "--snapshotter", self.snapshotter]).arg(archive),
        )
        .await
    }
}

async fn run_to_success(command: &mut Command) -> Result<()> {
    let status = command.stdout(Stdio::null()).kill_on_drop(true).status().await;
    let status = status.with_context(|| format!("running {:?}", command.as_std()))?;
    ensure!(status.success(), "{:?} ended with {status}", command.as_std());
    Ok(())
}
