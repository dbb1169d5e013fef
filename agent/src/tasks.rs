//! Runs futures, blocking work and other programs for the node's service and its commands.

use anyhow::Context;
use std::io;
use std::process::{Output, Stdio};
use std::time::Duration;
use tokio::io::AsyncWriteExt;
use tokio::process::Command;

/// Starts a runtime on this thread, and runs `work` to its end.
pub fn block_on<T>(work: impl Future<Output = anyhow::Result<T>>) -> anyhow::Result<T> {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    // Only a few blocking tasks run at once. More threads would waste memory.
    let runtime = builder.enable_all().max_blocking_threads(3).thread_stack_size(512 << 10).build();
    runtime.context("starting the runtime")?.block_on(work)
}

/// Runs blocking work on another thread.
pub(crate) async fn blocking(
    work: impl FnOnce() -> anyhow::Result<()> + Send + 'static,
) -> anyhow::Result<()> {
    tokio::task::spawn_blocking(work).await.context("bug: a task of the service panicked")?
}

/// Runs a program to its end. `None` if it took longer than `limit` and was killed.
pub(crate) async fn output(
    command: &mut Command,
    input: Option<&str>,
    limit: Duration,
) -> io::Result<Option<Output>> {
    command.stdin(if input.is_some() { Stdio::piped() } else { Stdio::null() });
    let mut child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true).spawn()?;
    let work = async {
        if let (Some(mut stdin), Some(input)) = (child.stdin.take(), input) {
            stdin.write_all(input.as_bytes()).await?;
        }
        child.wait_with_output().await
    };
    tokio::time::timeout(limit, work).await.ok().transpose()
}
