//! Writes k3s's environment variables. systemd reads the file after the gate has run.

use super::image_pulls::prepare_image_pulls;
use super::local::LocalState;
use super::timers;
use crate::state::{Root, StateError};
use muster_protocol::manifest::Manifest;

/// An `EnvironmentFile` of both k3s units.
const ENVIRONMENT_FILE: &str = "/run/muster/k3s.env";

pub(super) fn write_environment(root: &Root, local: &LocalState) -> Result<(), StateError> {
    let manifest = local.manifest.get();
    let roster = root.roster(&local.trust).ok().flatten();
    let image_pulls = prepare_image_pulls(root, manifest, roster.as_ref().map(|roster| roster.get()))?;
    let text = [timers::format_environment(manifest), &image_pulls].concat();
    root.write_if_other(ENVIRONMENT_FILE, text.as_bytes(), 0o600).map(drop)
}

/// Whether a running k3s lacks variables that the manifest needs, because an older agent's gate has started it.
pub(crate) fn lacks_environment(root: &Root, manifest: &Manifest) -> bool {
    (manifest.k3s.fast_failover || !manifest.settings.image_pulls.is_empty())
        && !root.exists(ENVIRONMENT_FILE)
}
