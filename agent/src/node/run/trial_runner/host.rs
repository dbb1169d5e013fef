//! What the trials of settings need from their machine. The simulation has its own implementation.

use crate::node::k3s::gate::local::LocalState;
use crate::node::run::round::Seen;
use crate::settings_trial::{LanContact, SettingsTrials};
use crate::state::BootRecord;
use muster_protocol::ids::Number;
use muster_protocol::manifest::Manifest;
use muster_protocol::quorum::stop::Clearance;

/// Methods that change something return whether that has worked, and report their errors themselves.
pub trait TrialHost {
    fn local(&self) -> &LocalState;
    fn seen(&self) -> &Seen;
    fn boot(&self) -> &BootRecord;
    /// The stored manifest, including the settings that have failed.
    fn read_signed_manifest(&mut self) -> Option<Manifest>;
    /// Also updates the manifest of [`Self::local`], whose settings depend on the trials.
    fn save_trials(&mut self, trials: &SettingsTrials) -> bool;
    /// The manifest with which k3s was last started.
    fn read_k3s_manifest(&self) -> Option<Number>;
    /// The version that starts next.
    fn read_k3s_version(&self) -> Option<String>;
    fn is_gate_open(&self) -> bool;
    /// Whether k3s still has to restart with reverted settings. Any start of k3s clears this.
    fn is_revert_due(&self) -> bool;
    fn set_revert_due(&mut self, is_due: bool) -> bool;
    fn probe_lan_contact(&self) -> impl Future<Output = LanContact>;
    fn restart_k3s(&mut self, clearance: Clearance, why: &'static str) -> impl Future<Output = bool>;
    fn reboot(&mut self) -> impl Future<Output = bool>;
}
