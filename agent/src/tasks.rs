//! Runs futures and blocking work for the node's service and its commands.

use anyhow::Context;
use tokio::task::{JoinError, JoinHandle};

/// Work that runs in the background. Dropping the task cancels it, unless it was started as uncancellable.
///
/// A task is idle by default, and again after its result was taken. So one field can stand for a job that runs
/// repeatedly, but never twice at once. The owner takes the result with [`Self::join`] to wake up as soon as there is
/// one, or with [`Self::try_join`] to look at its own pace. It spaces retries with [`Self::delay_until`].
///
/// A panic is logged and returned as an error. In release builds it ends the process.
#[derive(Debug)]
#[must_use = "dropping a task cancels it"]
pub(crate) struct Task<T> {
    handle: Option<JoinHandle<T>>,
    is_cancellable: bool,
    /// The uptime before which the job should not run again.
    due_ms: u64,
}

impl<T: Send + 'static> Task<T> {
    pub(crate) fn start(work: impl Future<Output = T> + Send + 'static) -> Self {
        Self { handle: Some(tokio::spawn(work)), is_cancellable: true, due_ms: 0 }
    }

    /// Starts work that outlives its task. It ends at the latest with the runtime.
    pub(crate) fn start_uncancellable(work: impl Future<Output = T> + Send + 'static) -> Self {
        Self { handle: Some(tokio::spawn(work)), is_cancellable: false, due_ms: 0 }
    }

    /// Starts work on another thread. It is uncancellable, and the runtime waits for it when it shuts down.
    pub(crate) fn start_blocking(work: impl FnOnce() -> T + Send + 'static) -> Self {
        Self { handle: Some(tokio::task::spawn_blocking(work)), is_cancellable: false, due_ms: 0 }
    }

    /// Takes the result of the last run, and starts `work` once in each period.
    pub(crate) async fn poll_every(
        &mut self,
        period_ms: u64,
        now_ms: u64,
        work: impl Future<Output = T> + Send + 'static,
    ) -> Option<T> {
        let result = self.try_join().await.and_then(Result::ok);
        if self.is_due(now_ms) {
            *self = Self::start(work);
            self.delay_until(now_ms + period_ms);
        }
        result
    }
}

impl<T> Task<T> {
    /// Whether the work is running, or has a result that nobody has taken yet.
    pub(crate) fn is_busy(&self) -> bool {
        self.handle.is_some()
    }

    /// Whether the job may start again: the task is idle, and its delay is over.
    pub(crate) fn is_due(&self, now_ms: u64) -> bool {
        !self.is_busy() && now_ms >= self.due_ms
    }

    pub(crate) fn delay_until(&mut self, due_ms: u64) {
        self.due_ms = due_ms;
    }

    /// Waits for the result. An idle task waits for ever. Safe in `select!`: if another arm wins, no result is lost.
    pub(crate) async fn join(&mut self) -> Result<T, JoinError> {
        let Some(handle) = &mut self.handle else { return std::future::pending().await };
        let result = handle.await;
        self.handle = None;
        result.inspect_err(|error| tracing::error!(%error, "bug: a task of the service panicked"))
    }

    /// Takes the result if the work has ended.
    pub(crate) async fn try_join(&mut self) -> Option<Result<T, JoinError>> {
        match self.handle.as_ref()?.is_finished() {
            true => Some(self.join().await),
            false => None,
        }
    }

    /// Cancels the work if it is cancellable, and gives up its result.
    pub(crate) fn stop(&mut self) {
        if let Some(handle) = self.handle.take().filter(|_| self.is_cancellable) {
            handle.abort();
        }
    }
}

impl Task<()> {
    /// Starts work without a result once in each period, unless its last run has not ended.
    pub(crate) fn repeat(&mut self, now_ms: u64, period_ms: u64, start: impl FnOnce() -> Self) {
        self.handle.take_if(|handle| handle.is_finished());
        if self.is_due(now_ms) {
            *self = start();
            self.delay_until(now_ms + period_ms);
        }
    }
}

impl<T> Default for Task<T> {
    fn default() -> Self {
        Self { handle: None, is_cancellable: false, due_ms: 0 }
    }
}

impl<T> Drop for Task<T> {
    fn drop(&mut self) {
        self.stop();
    }
}

/// Starts a runtime on this thread, and runs `work` to its end.
pub fn block_on<T>(work: impl Future<Output = anyhow::Result<T>>) -> anyhow::Result<T> {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    // Only a few blocking tasks run at once. More threads would waste memory.
    let runtime = builder.enable_all().max_blocking_threads(3).thread_stack_size(512 << 10).build();
    runtime.context("starting the runtime")?.block_on(work)
}

/// Runs blocking work on another thread.
pub(crate) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> anyhow::Result<T> + Send + 'static,
) -> anyhow::Result<T> {
    tokio::task::spawn_blocking(work).await.context("bug: a task of the service panicked")?
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::sync::oneshot;
    use tokio::task::yield_now;

    /// Polls `join` once and drops it, as a `select!` does in which another arm wins.
    async fn would_wait<T>(task: &mut Task<T>) -> bool {
        tokio::select! {
            biased;
            _ = task.join() => false,
            () = std::future::ready(()) => true,
        }
    }

    /// Work that passes on one number, with both of its ends.
    fn relay() -> (oneshot::Sender<u8>, impl Future<Output = ()>, oneshot::Receiver<u8>) {
        let ((input, received), (send, output)) = (oneshot::channel(), oneshot::channel());
        (input, async { send.send(received.await.unwrap()).unwrap() }, output)
    }

    #[tokio::test]
    async fn an_abandoned_join_loses_no_result_and_an_idle_task_has_none() {
        let (send, received) = oneshot::channel();
        let mut task = Task::start(received);
        assert!(would_wait(&mut task).await && task.is_busy());
        send.send(7).unwrap();
        assert_eq!(task.join().await.unwrap(), Ok(7));
        assert!(!task.is_busy() && would_wait(&mut task).await && task.try_join().await.is_none());
    }

    #[tokio::test]
    async fn a_task_is_busy_until_its_result_is_taken() {
        let (input, work, output) = relay();
        let mut task = Task::start(work);
        assert!(task.try_join().await.is_none());
        input.send(7).unwrap();
        output.await.unwrap();
        assert!(task.is_busy() && !task.is_due(u64::MAX));
        assert!(task.try_join().await.unwrap().is_ok());
        assert!(task.is_due(0));
    }

    #[tokio::test]
    async fn work_repeats_after_its_period_but_never_twice_at_once() {
        let (input, work, output) = relay();
        let mut task = Task::default();
        task.repeat(0, 100, || Task::start(work));
        task.repeat(100, 100, || panic!("the first run has not ended"));
        input.send(7).unwrap();
        output.await.unwrap();
        task.repeat(99, 100, || panic!("the period is not over"));
        task.repeat(100, 100, || Task::start(async {}));
        assert!(task.is_busy());
    }

    #[tokio::test]
    async fn dropping_a_task_cancels_its_work() {
        let (_input, work, output) = relay();
        let task = Task::start(work);
        yield_now().await;
        drop(task);
        assert!(output.await.is_err());
    }

    #[tokio::test]
    async fn uncancellable_work_outlives_its_task() {
        let (input, work, output) = relay();
        drop(Task::start_uncancellable(work));
        input.send(7).unwrap();
        assert_eq!(output.await, Ok(7));

        let (input, work, output) = relay();
        drop(Task::start_blocking(|| tokio::runtime::Handle::current().block_on(work)));
        input.send(8).unwrap();
        assert_eq!(output.await, Ok(8));
    }

    #[tokio::test]
    async fn a_panic_is_an_error_and_leaves_the_task_idle() {
        for mut task in [Task::<()>::start(async { panic!() }), Task::start_blocking(|| panic!())] {
            assert!(task.join().await.unwrap_err().is_panic());
            assert!(task.is_due(0));
        }
    }
}
