//! Shows that a slow step is running: a spinner on a terminal, otherwise one line. A quick step shows nothing.

use super::print;
use indicatif::{ProgressBar, ProgressStyle};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::Duration;

const SLOW: Duration = Duration::from_secs(2);
const TICK: Duration = Duration::from_millis(100);

/// `work` must print nothing itself.
pub(crate) fn during<T>(what: &str, work: impl FnOnce() -> T) -> T {
    let style = ProgressStyle::with_template("{spinner} {msg} ({elapsed})").expect("it is valid");
    let spinner = ProgressBar::new_spinner().with_style(style).with_message(print::clean(what));
    let show = || if spinner.is_hidden() { print::note(what) } else { spinner.enable_steady_tick(TICK) };
    let result = if_slow(SLOW, show, work);
    spinner.finish_and_clear();
    result
}

/// Calls `show` once if `work` takes longer than `limit`.
fn if_slow<T>(limit: Duration, show: impl FnOnce() + Send, work: impl FnOnce() -> T) -> T {
    thread::scope(|scope| {
        let (_running, until) = mpsc::channel::<()>();
        scope.spawn(move || (until.recv_timeout(limit) == Err(RecvTimeoutError::Timeout)).then(show));
        work()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_slow_step_is_shown() {
        let (show, shown) = mpsc::channel();
        if_slow(Duration::from_secs(3600), || show.send(()).unwrap(), || ());
        assert!(shown.try_recv().is_err());
        if_slow(Duration::ZERO, || show.send(()).unwrap(), || shown.recv().unwrap());
    }
}
