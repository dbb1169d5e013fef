//! Writes k3s's environment variables. systemd reads the file after the gate has run.

use super::timers;
use crate::state::{Root, StateError};
use muster_protocol::manifest::Manifest;

/// An `EnvironmentFile` of both k3s units.
const ENVIRONMENT_FILE: &str = "/run/muster/k3s.env";

pub(super) fn write_environment(root: &Root, manifest: &Manifest) -> Result<(), StateError> {
    root.write_if_other(ENVIRONMENT_FILE, timers::format_environment(manifest).as_bytes(), 0o600).map(drop)
}
