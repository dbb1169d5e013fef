//! Reads and sets the clocks.

use nix::sys::time::TimeSpec;
use nix::time::{ClockId, clock_settime};

/// Sets the clock to a Unix time in milliseconds.
pub fn set(unix_ms: u64) -> std::io::Result<()> {
    let secs = i64::try_from(unix_ms / 1000).unwrap_or(i64::MAX);
    let nanos = i64::try_from(unix_ms % 1000 * 1_000_000).unwrap_or(0);
    clock_settime(ClockId::CLOCK_REALTIME, TimeSpec::new(secs, nanos)).map_err(Into::into)
}

pub(crate) fn unix_ms() -> u64 {
    let since = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
    since.map_or(0, |since| u64::try_from(since.as_millis()).unwrap_or(u64::MAX))
}

/// The date (UTC) of a Unix time in seconds.
pub fn date(unix: u64) -> String {
    match x509_cert::der::DateTime::from_unix_duration(std::time::Duration::from_secs(unix)) {
        Ok(date) => format!("{:04}-{:02}-{:02}", date.year(), date.month(), date.day()),
        Err(_) => "a date after the year 9999".into(),
    }
}

/// Milliseconds since the kernel started, including time in suspend.
pub fn uptime_ms() -> u64 {
    let Ok(now) = nix::time::clock_gettime(ClockId::CLOCK_BOOTTIME) else { return 0 };
    let seconds = u64::try_from(now.tv_sec()).unwrap_or(0);
    let nanos = u64::try_from(now.tv_nsec()).unwrap_or(0);
    seconds * 1000 + nanos / 1_000_000
}
