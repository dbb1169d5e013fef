//! Counts the time that this command has waited for the operator. Anything can change in that time, and no timeout
//! includes it.

use std::cell::Cell;
use std::time::{Duration, Instant};

thread_local! {
    /// Only the main thread asks questions.
    static TOTAL: Cell<Duration> = const { Cell::new(Duration::ZERO) };
}

/// Wraps every read of an answer.
pub(crate) fn wait_for_operator<T>(read: impl FnOnce() -> T) -> T {
    let began = Instant::now();
    let answer = read();
    // An answer that was typed ahead counts, too.
    TOTAL.set(TOTAL.get() + began.elapsed().max(Duration::from_nanos(1)));
    answer
}

/// It grows with each question, and is zero in a script.
pub(crate) fn time_at_prompts() -> Duration {
    TOTAL.get()
}
