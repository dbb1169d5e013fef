//! What a running agent and the provisioner exchange: `POST /agent/v1/…` over TLS.
//!
//! `sync` is the periodic request: the agent sends status, evidence and results, and gets what is new.

use crate::backup::BackupOffer;
use crate::etcd::{NodeSeen, ServerReport};
use crate::grant::{Command, CommandResult, Grant};
use crate::hello::HighestSeen;
use crate::ids::Number;
use crate::inventory::DiskId;
use crate::manifest::{Manifest, Versions};
use crate::registry::SealedLogin;
use crate::roster::Roster;
use crate::sealed::SealedBox;
use crate::signed::{Clock, Signed};
use crate::snapshot::Restored;
use crate::status::Status;
use crate::wire::{Growing, Wire};
use crate::workloads::{WorkloadDelivery, WorkloadReport};
use alloc::{string::String, vec::Vec};
use serde::{Deserialize, Serialize};

/// How long after its report an agent may act on [`SyncReply::may_restart_k3s`]. The next reply replaces it sooner.
pub const RESTART_PERMIT_MS: u64 = 15_000;

/// Maximum length of an agent's request body, in bytes; longer ones are answered with 413.
pub const MAX_BODY: usize = 1 << 20;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SyncRequest {
    pub status: Status,
    pub seen: HighestSeen,
    /// The order that the marker lists as installed; the provisioner then closes it.
    pub installed: Option<Number>,
    /// Only from servers.
    pub server: Option<ServerReport>,
    /// The k3s gate refused to start k3s because there is no grant.
    pub wants_grant: bool,
    /// k3s was stopped by a command, and the gate refuses to start it.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub held: bool,
    /// The manifest's versions, once all their files are on this disk. The node may still run others.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub prepared: Option<Versions>,
    pub results: Vec<CommandResult>,
    /// k3s's tokens, encrypted by the first server for other nodes; the provisioner passes them on.
    pub boxes: Vec<Signed<SealedBox>>,
    /// The manifest names logins of registries that this node does not have.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub lacks_logins: bool,
    /// This server wants to restart k3s for upkeep of its own, such as new certificates.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub wants_restart: bool,
    /// Logins of registries, encrypted by a server for other nodes.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub logins: Vec<SealedLogin>,
    /// The backup of the provisioner that this node has; number 0 if it has none. `None`: an agent that does not say it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backup: Option<Number>,
    /// This server's job for `[[manifests]]`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub workloads: Option<WorkloadReport>,
    /// The answer to [`SyncReply::wants_manifest`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub manifest: Option<Signed<Manifest>>,
    /// Asks for a signed [`Clock`] with this nonce.
    #[serde(with = "crate::text")]
    pub clock_nonce: Option<[u8; 16]>,
}

impl Wire for SyncRequest {
    type Form = Growing;
}

impl SyncRequest {
    /// Tells the status, and asks for nothing in particular.
    pub fn new(status: Status, seen: HighestSeen) -> Self {
        Self {
            status,
            seen,
            installed: None,
            server: None,
            wants_grant: false,
            held: false,
            prepared: None,
            results: Vec::new(),
            boxes: Vec::new(),
            lacks_logins: false,
            wants_restart: false,
            manifest: None,
            logins: Vec::new(),
            backup: None,
            workloads: None,
            clock_nonce: None,
        }
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SyncReply {
    /// `None` if the agent's `seen` already has it.
    pub manifest: Option<Signed<Manifest>>,
    pub roster: Option<Signed<Roster>>,
    pub clock: Option<Signed<Clock>>,
    /// The provisioner's time if `clock` is missing. Statements expire by it, but it sets no clock.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unconfirmed_clock: Option<Signed<Clock>>,
    pub grant: Option<Signed<Grant>>,
    pub commands: Vec<Signed<Command>>,
    /// Encrypted tokens for this node, until it has started k3s with them.
    pub boxes: Vec<Signed<SealedBox>>,
    /// Encrypted logins of registries, if this node lacks some.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub logins: Vec<SealedLogin>,
    /// This node's Node object, as a server's agent last read it.
    pub node: Option<NodeSeen>,
    /// The newest backup of the provisioner.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backup: Option<BackupOffer>,
    /// Whether backups are made and copied, for the nodes' metrics. `None`: a provisioner that does not say it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backup_is_current: Option<bool>,
    /// The last restore of the cluster from a snapshot, if there was one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restored: Option<Signed<Restored>>,
    /// It is this node's turn to restart k3s with the options of its manifest.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub may_restart_k3s: bool,
    /// The answer to [`SyncRequest::wants_restart`]. An older provisioner never objects.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub postpones_restart: bool,
    /// The provisioner's port for artifacts, for nodes that hear no beacon or have booted before it changed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub http_port: Option<u16>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub workloads: Option<WorkloadDelivery>,
    /// The provisioner does not know what this node's manifest says.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub wants_manifest: bool,
    /// Milliseconds until the next sync.
    pub next_ms: u32,
}

impl Wire for SyncReply {
    type Form = Growing;
}

/// `POST /agent/v1/claim`: reserves the order for this key and disk. A repeated claim gets the same answer until the
/// install is done.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Claim {
    pub order: Number,
    pub disk: DiskId,
}

impl Wire for Claim {
    type Form = Growing;
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "kebab-case")]
pub enum ClaimAnswer {
    /// The order is reserved for you. Write these to the new disk.
    Held {
        manifest: Signed<Manifest>,
        roster: Signed<Roster>,
    },
    Refused {
        reason: String,
    },
}

impl Wire for ClaimAnswer {
    type Form = Growing;
}

/// `POST /agent/v1/report`: progress from the boot image (netbooted, waiting, installing).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    pub status: Status,
    /// The order that the marker lists as installed; the provisioner then closes it.
    pub installed: Option<Number>,
    /// Last lines of the log, when something failed.
    pub log: Vec<String>,
}

impl Wire for Report {
    type Form = Growing;
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReportReply {
    pub next_ms: u32,
}

impl Wire for ReportReply {
    type Form = Growing;
}
