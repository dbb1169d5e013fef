//! k3s stays stopped while this node is being replaced: the gate refuses every start as long as this file is there.
//!
//! systemd's `mask` would be lost with a restart, because `/etc` of a node is read-only.

use crate::clock::uptime_ms;
use crate::state::{HOLD, Root, StateError};
use std::time::Duration;

/// As [`HOLD`], while the machine shuts down. This one is meant to be lost. It may contain the uptime at which it ends.
const UNTIL_BOOT: &str = "/run/muster/hold";

pub fn is_held(root: &Root) -> bool {
    let end_ms = || String::from_utf8(root.read(UNTIL_BOOT).ok()??).ok()?.parse::<u64>().ok();
    root.exists(HOLD) || (root.exists(UNTIL_BOOT) && end_ms().is_none_or(|end_ms| uptime_ms() < end_ms))
}

pub fn hold(root: &Root) -> Result<(), StateError> {
    root.write_or_remember(HOLD, b"")
}

pub fn hold_until_boot(root: &Root) -> Result<(), StateError> {
    root.write(UNTIL_BOOT, b"", 0o600)
}

/// For a shutdown that may never be ordered.
pub fn hold_for(root: &Root, time: Duration) -> Result<(), StateError> {
    root.write(UNTIL_BOOT, (u128::from(uptime_ms()) + time.as_millis()).to_string().as_bytes(), 0o600)
}

/// Reverses [`hold_until_boot`] and [`hold_for`].
pub fn cancel_shutdown(root: &Root) -> Result<(), StateError> {
    root.remove(UNTIL_BOOT)
}

pub fn release(root: &Root) -> Result<(), StateError> {
    root.remove(UNTIL_BOOT)?;
    root.remove(HOLD)
}
