//! The lab: a LAN of network namespaces, machines in QEMU, and disks that lose what was not flushed. It runs
//! the real programs. docs/lab.md explains how to use it.

// the network
pub mod lan;
// machines and their disks
pub mod disk;
pub mod fleet;
pub mod machine;
// a provisioner for them, and the search for its secrets
mod secrets;
mod site;

// the commands
pub mod arguments;
pub mod demo;
pub mod faults;
pub mod trial;
pub mod up;
pub mod waiting;
// helpers
pub mod child;

pub use netns::stop;

use anyhow::{Result, ensure};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

/// Takes a lock, also if another thread panicked while it had it: no thread leaves the data half changed.
pub(crate) fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

pub(crate) fn say(text: &str) {
    println!("lab: {text}");
}

/// Host clock, milliseconds since 1970.
pub fn clock_ms() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or(Duration::ZERO).as_millis() as u64
}

/// Asks until the answer is good or the time is over, where there is no event to wait for. Returns the last answer.
///
/// The pauses grow to two seconds, because each question takes processor time from the machines.
pub(crate) fn poll<T>(
    limit: Duration,
    mut ask: impl FnMut() -> Result<T>,
    good: impl Fn(&T) -> bool,
) -> Result<T> {
    let began = Instant::now();
    loop {
        let answer = ask()?;
        if good(&answer) || began.elapsed() >= limit {
            return Ok(answer);
        }
        stop::pause((began.elapsed() / 2).clamp(Duration::from_millis(20), Duration::from_secs(2)))?;
    }
}

/// Fails unless `done` becomes true in time.
pub fn wait_until(what: &str, limit: Duration, done: impl FnMut() -> Result<bool>) -> Result<()> {
    ensure!(poll(limit, done, |done| *done)?, "timed out after {limit:?} waiting for {what}");
    Ok(())
}
