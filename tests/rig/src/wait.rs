//! Polls where there is no event to wait for. Ctrl-C ends every wait with an error.

use anyhow::{Result, ensure};
use netns::{Netns, stop};
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::thread::JoinHandle;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

/// The limit for a wait in a test, on a busy host. Most take a small part of it.
pub const LIMIT: Duration = Duration::from_secs(400);

/// The host's clock, in milliseconds since 1970.
pub fn clock_ms() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or(Duration::ZERO).as_millis() as u64
}

/// Asks until the answer is good or the time is over. Returns the last answer.
///
/// Each question takes CPU time from the machines. So the pause grows with what a question costs and with the time
/// waited so far, up to a second.
pub fn poll<T>(limit: Duration, mut ask: impl FnMut() -> Result<T>, good: impl Fn(&T) -> bool) -> Result<T> {
    let began = Instant::now();
    loop {
        let asked = Instant::now();
        let answer = ask()?;
        if good(&answer) || began.elapsed() >= limit {
            return Ok(answer);
        }
        let pause = 10 * asked.elapsed() + began.elapsed() / 20;
        stop::pause(pause.clamp(Duration::from_millis(20), Duration::from_secs(1)))?;
    }
}

/// Asks until there is an answer, with a pause that does not grow: for a moment that is measured or must not be missed.
pub fn poll_every<T>(pause: Duration, mut ask: impl FnMut() -> Result<Option<T>>) -> Result<T> {
    loop {
        if let Some(answer) = ask()? {
            return Ok(answer);
        }
        stop::pause(pause)?;
    }
}

/// Fails unless `done` becomes true in time.
pub fn wait_until(what: &str, limit: Duration, done: impl FnMut() -> Result<bool>) -> Result<()> {
    ensure!(poll(limit, done, |done| *done)?, "timed out after {limit:?} waiting for: {what}");
    Ok(())
}

/// The same for a test, which panics after [`LIMIT`].
#[track_caller]
pub fn wait(what: &str, mut done: impl FnMut() -> bool) {
    crate::or_panic(wait_until(what, LIMIT, || Ok(done())));
}

/// A step that repeats on its own thread, in a host's network. Dropping it ends the thread after the current step.
pub struct Repeating<T> {
    stop: Sender<()>,
    thread: JoinHandle<T>,
}

impl<T: Send + 'static> Repeating<T> {
    pub fn start(
        host: &Netns,
        pause: Duration,
        mut state: T,
        mut step: impl FnMut(&mut T) + Send + 'static,
    ) -> Self {
        let (stop, stopped) = channel();
        let thread = host.run(move || {
            while stopped.recv_timeout(pause) == Err(RecvTimeoutError::Timeout) {
                step(&mut state);
            }
            state
        });
        Self { stop, thread }
    }

    /// Stops it, and returns the state.
    pub fn end(self) -> T {
        drop(self.stop);
        self.thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wait_ends_with_the_first_good_answer_or_names_what_it_missed() {
        let mut answers = 1..;
        assert_eq!(poll(LIMIT, || Ok(answers.next()), |answer| *answer == Some(3)).unwrap(), Some(3));
        let error = wait_until("a miracle", Duration::ZERO, || Ok(false)).unwrap_err();
        assert!(error.to_string().ends_with("waiting for: a miracle"), "{error}");
    }
}
