//! k3s stays stopped while this node is being replaced: the gate refuses every start as long as this file is there.
//!
//! systemd's `mask` would be lost with a restart, because `/etc` of a node is read-only.

use crate::state::{Root, StateError};

const HOLD: &str = "/var/lib/muster/gate/hold";

pub fn is_held(root: &Root) -> bool {
    root.exists(HOLD)
}

pub fn hold(root: &Root) -> Result<(), StateError> {
    root.write(HOLD, b"", 0o600)
}

pub fn release(root: &Root) -> Result<(), StateError> {
    root.remove(HOLD)
}
