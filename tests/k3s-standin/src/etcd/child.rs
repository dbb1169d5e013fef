//! Runs etcd as a child process. The real k3s has etcd in its own process.

use crate::base::{child, log};
use k3s_model::texts;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use std::cell::Cell;
use std::path::Path;
use std::process::{ExitStatus, Stdio};
use std::rc::Rc;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::Child;

/// etcd panics with this if it gets a status request between applying its own removal and stopping. The stand-in sends one
/// every two seconds.
const REMOVED_PANIC: &str = "failed to find local ID in cluster members";

/// The running etcd.
pub struct Etcd {
    child: Child,
    /// etcd has logged that this member was removed.
    pub removed: Rc<Cell<bool>>,
}

impl Etcd {
    pub fn start(etcd: &Path, config_file: &Path) -> std::io::Result<Self> {
        let mut child =
            child::command(etcd)?.arg("--config-file").arg(config_file).stderr(Stdio::piped()).spawn()?;
        let removed = Rc::new(Cell::new(false));
        if let Some(stderr) = child.stderr.take() {
            let removed = removed.clone();
            tokio::task::spawn_local(async move {
                let mut lines = BufReader::new(stderr).lines();
                while let Ok(Some(line)) = lines.next_line().await {
                    if line.contains(texts::PERMANENTLY_REMOVED) || line.contains(REMOVED_PANIC) {
                        removed.set(true);
                    }
                    log::raw(&line);
                }
            });
        }
        Ok(Self { child, removed })
    }

    /// Waits until it ends for any reason.
    pub async fn wait(&mut self) -> std::io::Result<ExitStatus> {
        self.child.wait().await
    }

    /// Sends SIGTERM, and after five seconds SIGKILL.
    pub async fn stop(&mut self) {
        if let Some(pid) = self.child.id().and_then(|id| i32::try_from(id).ok()) {
            log::info("Stopping etcd server...");
            let _ = kill(Pid::from_raw(pid), Signal::SIGTERM);
            if tokio::time::timeout(Duration::from_secs(5), self.child.wait()).await.is_err() {
                let _ = self.child.kill().await;
            }
            log::info("etcd server stopped");
        }
    }
}
