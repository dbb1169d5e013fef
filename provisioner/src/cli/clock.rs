//! The time, and the pauses of commands that poll.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

pub(crate) fn now_unix_ms() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}

const POLL_INTERVAL: Duration = Duration::from_secs(1);

#[expect(
    clippy::disallowed_methods,
    reason = "the provisioner is asked again; there is no event to wait for"
)]
pub(crate) fn pause() {
    std::thread::sleep(POLL_INTERVAL);
}
