//! The reasons why k3s may not start, with hints.

use muster_protocol::ids::{NodeName, Number};
use muster_protocol::keys::Fingerprint;
use std::net::Ipv4Addr;

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum GateRefusal {
    #[error(
        "this server has no datastore, and no grant to create or join a cluster\nhint: the provisioner issues one when it is this server's turn; see muster cluster status"
    )]
    NoGrant,
    #[error(
        "this server was etcd member `{name}`, but its datastore is gone\nhint: run muster node reinstall {node} to rejoin"
    )]
    LostData { name: String, node: NodeName },
    #[error(
        "this member was removed from the cluster (tombstone)\nhint: wait for the provisioner to let it rejoin; see muster cluster status"
    )]
    Removed,
    #[error(
        "this disk belongs to {node}, but is now in another machine (key {machine})\nhint: to run {node} on this machine from now on: muster node accept-disk {node} {machine}; otherwise remove the disk"
    )]
    OtherMachine { node: NodeName, machine: Fingerprint },
    #[error(
        "`muster-agent recover` was started on this server and has not finished\nhint: run it again; with --own-data, it gives up a snapshot"
    )]
    Recovering,
    #[error("its data predates the cluster's restore\nhint: wait; the agent will move it aside")]
    BeforeRestore,
    #[error("it has booted with its old address\nhint: ssh root@{0} reboot")]
    OldAddress(Ipv4Addr),
    #[error("downloading the snapshot")]
    NoSnapshot,
    #[error(
        "found a SQLite datastore (server/db/state.db)\nhint: back it up, then migrate it to etcd manually"
    )]
    Sqlite,
    #[error("found a datastore that Muster did not create\nhint: muster node reinstall {node} erases it")]
    UnknownData { node: NodeName },
    #[error(
        "server/db/etcd/member/wal is empty, so etcd cannot start; files were deleted\nhint: muster node reinstall {node}"
    )]
    HalfWiped { node: NodeName },
    #[error(
        "the datastore belongs to member `{have}`, but this server is `{recorded}`\nhint: muster node reinstall {node}"
    )]
    OtherName { have: String, recorded: String, node: NodeName },
    #[error(
        "this etcd member has the address {recorded}, but the node's address is now {have}\nhint: set {recorded} in cluster.toml again, or muster node reinstall {node}"
    )]
    OtherAddress { have: Ipv4Addr, recorded: Ipv4Addr, node: NodeName },
    #[error(
        "the grant is stale: its fence {have} is older than {known}\nhint: wait; the provisioner will send a new one"
    )]
    StaleFence { have: Number, known: Number },
    #[error("grant {fence} was already used to join this server")]
    Spent { fence: Number },
    #[error(
        "this server is not allowed to create a new cluster: {why}\nhint: muster cluster init --abandon {node}, if the earlier init is really lost"
    )]
    InitRefused { why: &'static str, node: NodeName },
}

impl GateRefusal {
    /// Whether a grant from the provisioner would help.
    pub fn wants_grant(&self) -> bool {
        match self {
            Self::NoGrant
            | Self::LostData { .. }
            | Self::Removed
            | Self::StaleFence { .. }
            | Self::Spent { .. } => true,
            Self::OtherMachine { .. }
            | Self::Recovering
            | Self::BeforeRestore
            | Self::OldAddress(_)
            | Self::NoSnapshot
            | Self::Sqlite
            | Self::UnknownData { .. }
            | Self::HalfWiped { .. }
            | Self::OtherName { .. }
            | Self::OtherAddress { .. }
            | Self::InitRefused { .. } => false,
        }
    }
}
