//! The newest lines that this node's agent and k3s have logged, for `muster support-bundle`.

use std::process::Stdio;
use std::time::Duration;
use tokio::process::Command;

const LIMIT: Duration = Duration::from_secs(10);
const ARGUMENTS: &[&str] = &[
    "--boot",
    "--lines=1000",
    "--no-pager",
    "--output=short-iso",
    "--unit=muster-agent",
    "--unit=k3s",
    "--unit=k3s-agent",
];

/// `None` if there is no journal.
pub(super) async fn newest() -> Option<Vec<u8>> {
    let mut command = Command::new("journalctl");
    command.args(ARGUMENTS).stdin(Stdio::null()).kill_on_drop(true);
    let done = tokio::time::timeout(LIMIT, command.output()).await.ok()?.ok()?;
    done.status.success().then_some(done.stdout)
}
