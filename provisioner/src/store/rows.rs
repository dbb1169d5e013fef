//! The types of the rows. Fields are only added, with a default, so that every older store can still be read.

use super::Table;
use crate::api::admission::WindowRow;
use crate::api::artifacts::ArtifactRow;
use crate::api::erase::ErasureRow;
use crate::api::history::{EventRow, StageRow};
use crate::config::identity::IdentityChange;
use muster_protocol::class::Class;
use muster_protocol::grant::Action;
use muster_protocol::hello::MarkerSummary;
use muster_protocol::ids::{ClusterId, Digest, InstanceId, Mac, NodeName, Number, Role, Word};
use muster_protocol::inventory::{DiskId, Inventory};
use muster_protocol::keys::{Fingerprint, PublicKey};
use muster_protocol::manifest::Versions;
use muster_protocol::order::Order;
use muster_protocol::registry::{LoginId, SealedLogin};
use muster_protocol::roster::Operator;
use muster_protocol::staged::{SettingsChange, StagedSettings};
use muster_protocol::system::SystemId;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};

pub const COUNTERS: Table<u64> = Table::new("counters");
/// Key: the node's name.
pub const MACHINES: Table<MachineRow> = Table::new("machines");
/// Key: the fingerprint. Which machine an admitted key is.
pub const KEYS: Table<KeyRow> = Table::new("keys");
/// Key: [`number_key`] of the order.
pub const ORDERS: Table<OrderRow> = Table::new("orders");
/// Key: name and sequence; the cluster's own have the name `-`.
pub const EVENTS: Table<EventRow> = Table::new("events");
/// Key: the node's name.
pub const TIMELINES: Table<Vec<StageRow>> = Table::new("timelines");
/// Key: the node's name. A digest of the content without number and expiry, to see
/// whether something has changed.
pub const CURRENT: Table<CurrentRow> = Table::new("current");
/// Key: [`number_key`] of the fence.
pub const COMMANDS: Table<CommandRow> = Table::new("commands");
/// Key: recipient's fingerprint and purpose. The sealed secret itself is in `signed`.
pub const SEALED_SECRETS: Table<SealedSecretRow> = Table::new("boxes");
/// Key: kind, architecture, version and the digest of its first file.
pub const ARTIFACTS: Table<ArtifactRow> = Table::new("artifacts");
/// Key: `window` and `discovery`, `frozen`, `home`, `operators`.
pub const WINDOW: Table<WindowRow> = Table::new("window");
/// Key: `visits`; the oldest is first. It shares a table, like [`FAILED_UPDATES`].
pub const VISITS: Table<Vec<Visit>> = Table::new("window");
pub const FROZEN: Table<FrozenRow> = Table::new("frozen");
pub const HOME: Table<StoreIdentity> = Table::new("home");
pub const OPERATORS: Table<Vec<Operator>> = Table::new("operators");
/// Key: the machine's MAC.
pub const TRACES: Table<BootTrace> = Table::new("traces");
/// Key: `config`.
pub const APPLIED: Table<AppliedRow> = Table::new("applied");
/// The texts of `cluster.toml` that were applied before that one, newest first.
pub const EARLIER_CONFIGS: Table<Vec<String>> = Table::new("applied");
pub const EARLIER_CONFIGS_KEY: &str = "earlier-configs";
/// Key: `failed-updates`. It shares a table, because an older muster refuses a backup with a table that it does not know.
pub const FAILED_UPDATES: Table<Vec<FailedUpdate>> = Table::new("applied");
/// Key: `proven-systems`.
pub const PROVEN_SYSTEMS: Table<Vec<SystemId>> = Table::new("applied");
/// Key: `unanswered-servers`.
pub const UNANSWERED_SERVERS: Table<Vec<UnansweredServer>> = Table::new("applied");
/// Key: [`data_disk_agent_key`]. The boot images whose agent mounts data disks. A row outlives its artifact, because a node
/// can still roll back to that.
pub const DATA_DISK_AGENTS: Table<bool> = Table::new("applied");
/// Key: `held-settings/` and the node's name. What a node keeps in place of the declared settings, until it is its turn.
/// Under `switch-settings/`: those with which its upgrade restarts k3s.
pub const HELD_SETTINGS: Table<StagedSettings> = Table::new("applied");
/// The nodes that keep their name, role or address until they are reinstalled.
pub const HELD_IDENTITIES: Table<Vec<IdentityChange>> = Table::new("applied");
pub const HELD_IDENTITIES_KEY: &str = "held-identities";
/// Key: `settings-trial`; for further ones, with `/` and the node's name.
pub const SETTINGS_TRIAL: Table<SettingsTrialRow> = Table::new("applied");
pub const TRIAL_KEY: &str = "settings-trial";
pub const FAILED_SETTINGS: Table<Vec<TriedSettings>> = Table::new("applied");
pub const FAILED_SETTINGS_KEY: &str = "failed-settings";
/// Key: `settings-retry` for the operator's last retry, and `settings-retry/NAME` for the one in that node's manifest.
pub const SETTINGS_RETRIES: Table<Number> = Table::new("applied");
/// Key: `former-versions/` and the fingerprint of a removed node, which may return with its install.
pub const FORMER_VERSIONS: Table<Versions> = Table::new("applied");
pub const UPGRADE_OPTIONS: Table<Vec<UpgradeOption>> = Table::new("applied");
pub const UPGRADE_OPTIONS_KEY: &str = "upgrade-options";
/// Key: [`former_hardware_key`].
pub const FORMER_HARDWARE: Table<FormerHardware> = Table::new("applied");
/// Key: [`erasure_key`].
pub const ERASURES: Table<ErasureRow> = Table::new("applied");
pub const ERASURE_PREFIX: &str = "erasure/";

/// Key: the registry's host.
pub const LOGINS: Table<LoginRow> = Table::new("logins");
/// Key: the login's ID and the recipient's fingerprint.
pub const SEALED_LOGINS: Table<SealedLogin> = Table::new("sealed-logins");

/// `signed` holds bytes, not JSON.
pub(super) const TABLES: &[&str] = &[
    "counters",
    "machines",
    "keys",
    "orders",
    "events",
    "timelines",
    "current",
    "commands",
    "boxes",
    "artifacts",
    "window",
    "frozen",
    "home",
    "operators",
    "traces",
    "applied",
    "logins",
    "sealed-logins",
    "signed",
];

/// A key that sorts in the order of the numbers.
pub fn number_key(number: Number) -> String {
    format!("{:010}.{:010}.{:020}", number.delegation, number.generation, number.n)
}

pub fn manifest_key(name: &NodeName) -> String {
    format!("manifest/{name}")
}

pub fn erasure_key(key: Fingerprint) -> String {
    format!("{ERASURE_PREFIX}{key}")
}

pub fn former_hardware_key(node: &NodeName) -> String {
    format!("former-hardware/{node}")
}

pub fn data_disk_agent_key(uki: &Digest) -> String {
    format!("mounts-data-disks/{uki}")
}

/// The keys to which this store belongs. A store that was copied beside other keys is refused.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoreIdentity {
    pub cluster: ClusterId,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct MachineRow {
    pub admitted: Option<AdmittedKey>,
    /// Keys that asked for this name and were not admitted, newest last. Their number is limited.
    pub pending: Vec<PendingKey>,
    pub inventory: Option<Inventory>,
    pub marker: Option<MarkerSummary>,
    pub address: Option<Ipv4Addr>,
    /// The order in force or the last one.
    pub order: Option<Number>,
    /// This key was seen on an installed disk, or its machine was adopted.
    pub installed: bool,
    /// It keeps its own system and runs the agent beside it.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub adopted: bool,
    /// What it was installed with or upgraded to. `None`: never installed, or by a
    /// release that did not save it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub versions: Option<Versions>,
    /// The key in the firmware of the machine into which an operator has moved this node's disk.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub moved_to: Option<Fingerprint>,
    /// What its last rollout was to bring. Those files are kept.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub next_system: Option<SystemId>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub former_install: Option<FormerInstall>,
    pub last_seen_unix_ms: u64,
}

/// The install that a machine had when it got another name, role or address.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FormerInstall {
    pub name: NodeName,
    /// Its order is below this number.
    pub before: Number,
}

impl MachineRow {
    /// The name that the install with this order has, if the machine has got another identity since.
    pub fn former_name(&self, order: Option<Number>) -> Option<&NodeName> {
        let former = self.former_install.as_ref()?;
        (order? < former.before).then_some(&former.name)
    }

    /// The fingerprint of its admitted key.
    pub fn key(&self) -> Option<Fingerprint> {
        self.admitted.map(|admitted| admitted.key.fingerprint())
    }

    /// It was admitted once, and is not now. Only an admitted key saves an inventory or an address.
    pub fn is_removed(&self) -> bool {
        self.admitted.is_none() && (self.inventory.is_some() || self.address.is_some())
    }

    pub fn pending_key(&self, fingerprint: Fingerprint) -> Option<PublicKey> {
        self.pending.iter().map(|pending| pending.key).find(|key| key.fingerprint() == fingerprint)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct AdmittedKey {
    pub key: PublicKey,
    pub at_unix_ms: u64,
    pub how: AdmissionMethod,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyRow {
    pub name: NodeName,
    pub key: PublicKey,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "kebab-case")]
pub enum AdmissionMethod {
    /// An operator compared the fingerprint.
    Approved { by: Fingerprint },
    /// It was the first key of a declared machine in an admission window.
    Window,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct PendingKey {
    pub key: PublicKey,
    pub mac: Mac,
    pub detected: Class,
    pub first_unix_ms: u64,
    pub last_unix_ms: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OrderRow {
    pub order: Order,
    pub state: OrderState,
    pub made_unix_ms: u64,
    /// The operator who asked for it. `None` if the provisioner made it by itself.
    #[serde(default)]
    pub by: Option<Fingerprint>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "kebab-case")]
pub enum OrderState {
    Open,
    Held { key: Fingerprint, disk: DiskId, at_unix_ms: u64 },
    Done { at_unix_ms: u64 },
    Superseded { by: Number },
}

impl OrderState {
    /// It can still be carried out.
    pub fn is_open(&self) -> bool {
        matches!(self, Self::Open | Self::Held { .. })
    }
}

/// The current manifest or roster: its number, and a digest of its content without number and expiry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct CurrentRow {
    pub number: Number,
    pub content: Digest,
    pub expires_at: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CommandRow {
    pub node: NodeName,
    pub action: Action,
    pub expires_at: u64,
    /// The boot from which the node first reported after the command was given.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub boot: Option<InstanceId>,
}

/// By their fence.
pub type Commands = BTreeMap<Number, CommandRow>;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct SealedSecretRow {
    pub from: Fingerprint,
    pub at_unix_ms: u64,
}

/// The `cluster.toml` that was applied last.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AppliedRow {
    pub text: String,
    pub at_unix_ms: u64,
    /// `None`: the first start of `muster serve` took it from the file.
    #[serde(default)]
    pub by: Option<Fingerprint>,
}

/// A server that has got no number since a start of the provisioner.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnansweredServer {
    pub key: Fingerprint,
    /// The store's highest number at that start. If the server has seen a higher one, the store is an old copy.
    pub highest: Number,
}

/// An OS update that a node has booted and not confirmed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FailedUpdate {
    pub node: NodeName,
    pub system: SystemId,
    pub version: String,
    pub why: String,
    /// `false`: the node was last heard during the trial.
    pub rolled_back: bool,
    /// The node image and boot image that may be the cause: those that were new on the node, and with which no node has
    /// been ready since. An interrupted trial has none.
    pub suspects: Vec<Digest>,
    /// The same, but only this node's success clears them: the cause may be its hardware.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub own_suspects: Vec<Digest>,
    /// The node's key. `own_suspects` do not apply to another machine that takes over its name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key: Option<Fingerprint>,
}

/// What a reinstall with new hardware has overwritten. A cancel puts it back, until the node has left the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FormerHardware {
    pub row: MachineRow,
    /// The text of `cluster.toml`.
    pub config: String,
}

/// A value in `[k3s] extra` that was applied together with this version.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UpgradeOption {
    pub k3s: String,
    pub key: String,
    pub value: String,
    /// The values that this edit has removed from the same option.
    pub replaces: Vec<String>,
}

/// The settings that a node had before a trial, and in it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TriedSettings {
    pub node: NodeName,
    pub role: Role,
    pub previous: StagedSettings,
    pub tried: StagedSettings,
}

impl TriedSettings {
    pub fn change(&self) -> SettingsChange<'_> {
        SettingsChange { before: &self.previous, after: &self.tried, role: self.role }
    }
}

/// A node that has new settings, and has not confirmed them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SettingsTrialRow {
    pub node: NodeName,
    /// The first manifest with these settings.
    pub manifest: Number,
    pub previous: StagedSettings,
    pub was_working: bool,
    /// For an agent that runs no trial itself: the boot and uptime since which it has worked with them.
    pub steady_since: Option<(InstanceId, u64)>,
    pub has_failed: bool,
    /// The codes of the node's faults when the trial began. `None`: no fault counts against it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub earlier_faults: Option<Vec<Word>>,
}

/// The current password of a registry.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LoginRow {
    pub id: LoginId,
    pub username: String,
    pub at_unix_ms: u64,
    pub by: Fingerprint,
}

/// A node knows higher numbers than this store has given. So the store is an old copy.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FrozenRow {
    pub at_unix_ms: u64,
    pub heard: Number,
    pub own: Number,
    pub from: String,
    /// An operator has ended it. The same node does not start it again.
    #[serde(default)]
    pub thawed: bool,
}

/// An undeclared machine that has had its boot in the last discovery window.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Visit {
    pub address: IpAddr,
    /// These get no second boot answer.
    pub macs: Vec<Mac>,
    /// The first key that said hello for it.
    #[serde(default)]
    pub key: Option<Fingerprint>,
    #[serde(default)]
    pub is_dismissed: bool,
    /// When its download ended. `None` once its agent has said hello.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub silent_since_unix_ms: Option<u64>,
    /// The operator has allowed another boot since this one.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub may_boot_again: bool,
}

/// What DHCP, TFTP and HTTP saw of a machine's last attempt to boot.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct BootTrace {
    /// When the attempts just before this one first downloaded the boot image, if no agent has followed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unstarted_download: Option<u64>,
    pub discover: Option<u64>,
    pub offer: Option<u64>,
    pub request_4011: Option<u64>,
    pub ack_4011: Option<u64>,
    pub file_start: Option<u64>,
    pub file_done: Option<FileDone>,
    pub file_failed: Option<(u64, String)>,
    pub hello: Option<u64>,
    /// Why requests were ignored, and how often.
    pub ignored: BTreeMap<String, u64>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileDone {
    pub at_unix_ms: u64,
    pub name: String,
    pub bytes: u64,
    pub ms: u64,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::{Store, StoreError};

    /// The nodes of that release keep the same encrypted logins.
    #[test]
    fn an_encrypted_login_of_the_first_release_is_read_and_written_as_then() {
        let kept = include_bytes!("../../../tests/samples/e636d78/more/var/lib/muster/logins");
        let kept: serde_json::Value = serde_json::from_slice(&kept[1..]).unwrap();
        let login: SealedLogin = serde_json::from_value(kept["logins"][0].clone()).unwrap();
        assert_eq!(serde_json::to_value(&login).unwrap(), kept["logins"][0]);
        assert_eq!(SEALED_LOGINS.name, "sealed-logins");
    }

    #[test]
    fn a_store_with_one_row_that_needs_a_newer_muster_is_refused() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("store.redb");
        let store = Store::create(&path).unwrap();
        // As `put` writes it, but with a higher level.
        let newer = store.write(|tx| {
            tx.changed = true;
            tx.set(WINDOW.name, "window", Some(b"\x02{}"))
        });
        newer.unwrap();
        drop(store);
        assert!(matches!(Store::open(&path), Err(StoreError::Newer { .. })));
    }
}
