//! The newest lines that this node's agent and k3s have logged, for `muster support-bundle`.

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
    let done = crate::tasks::output(Command::new("journalctl").args(ARGUMENTS), None, LIMIT).await.ok()??;
    done.status.success().then_some(done.stdout)
}
