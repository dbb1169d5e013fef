//! What the owner does and remembers. Each request goes through the API's routes, and returns a refusal as text.

/// Adds and removes operators.
mod colleagues;
/// Restores of the provisioner and of the cluster.
mod disasters;
/// A new value for each key of `cluster.toml`.
pub(crate) mod edits;
/// `cluster.toml` as text.
pub(crate) mod file;
/// Does what a hint says.
mod hints;
/// The commands that erase a disk.
mod installs;
/// Gets back to a ready cluster once the faults are over.
mod repair;
/// What the owner can ask for.
pub(crate) mod requests;
/// `muster cluster destroy`.
mod teardown;

use super::Site;
use super::machine::Disk;
use muster::api::recovery::NodeRequest;
use muster::api::route::{ItemRoute, Route};
use muster::store::memory::MemoryRows;
use muster_protocol::ids::{Digest, NodeName, Number};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::collections::{BTreeMap, BTreeSet};

#[derive(Clone, Default)]
pub(super) struct Owner {
    pub(super) confirmations: Vec<Confirmation>,
    /// The servers of which the owner has said that they will not continue.
    pub(super) excepted: BTreeSet<NodeName>,
    pub(super) retried_images: BTreeSet<Digest>,
    /// The newest snapshot of etcd. The owner always has a copy.
    pub(super) snapshot: Option<usize>,
    pub(super) last_restore: Number,
    pub(super) has_put_store_back: bool,
    pub(super) has_confirmed_recovery: bool,
    pub(super) has_restored_provisioner: bool,
    pub(super) has_destroyed_cluster: bool,
    /// Of the files that were applied last.
    pub(super) manifests_version: u16,
    colleagues: colleagues::Colleagues,
    backup: Option<MemoryRows>,
    confirmed_in_backup: Vec<Confirmation>,
    failed_in_backup: (BTreeSet<String>, BTreeSet<Digest>),
    last_cancel_at: u64,
    /// The servers that have heard from the provisioner since that cancel, before its store was put back.
    witnesses_of_cancels: BTreeSet<usize>,
    /// The installs that were made between a backup and its restore.
    forgotten_installs: BTreeSet<usize>,
    installs_in_backup: usize,
    /// Those in the file that was applied last.
    pub(super) ssh_keys: Vec<String>,
    /// When the owner gets round to `lost_file`.
    lost_file_due: Option<u64>,
    /// What was applied before the provisioner went back to that backup, or what could not be applied again.
    lost_file: Option<String>,
    /// The last OS image that was built after the first.
    last_image: Option<u8>,
    /// The PC that waits to take each place.
    spares: BTreeMap<usize, usize>,
    /// When the owner first saw each change, once the faults were over.
    changes_seen: BTreeMap<Number, u64>,
    numbers: u16,
}

/// The owner has agreed that this disk is erased with these contents, and has not taken that back.
#[derive(Debug, Clone, Copy)]
pub(super) struct Confirmation {
    pub(super) disk: Disk,
    place: usize,
    command: ErasingCommand,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ErasingCommand {
    Install,
    Reinstall,
    Erase,
    Teardown,
    /// It is in a copy of the store that was put back by hand. Only a server can tell of its cancel.
    OldStore,
}

impl Owner {
    /// For names, keys and serial numbers.
    pub(super) fn next_number(&mut self) -> u16 {
        self.numbers += 1;
        self.numbers
    }
}

impl Site {
    pub(super) fn ask<Q: Serialize, R: DeserializeOwned>(
        &mut self,
        route: Route<Q, R>,
        request: &Q,
    ) -> Result<R, String> {
        let reply = self.service.request(
            route.method.as_str(),
            &route.path,
            "",
            &serde_json::to_vec(request).unwrap(),
        )?;
        Ok(serde_json::from_slice(&reply).unwrap())
    }

    pub(super) fn ask_at<Q: Serialize, R: DeserializeOwned>(
        &mut self,
        route: ItemRoute<Q, R>,
        item: &impl ToString,
        request: &Q,
    ) -> Result<R, String> {
        let body = serde_json::to_vec(request).unwrap();
        let reply = self.service.request(route.method.as_str(), route.pattern, &item.to_string(), &body)?;
        Ok(serde_json::from_slice(&reply).unwrap())
    }

    pub(super) fn ask_about(&mut self, route: Route<NodeRequest, ()>, place: usize) -> Result<(), String> {
        self.ask(route, &NodeRequest { name: self.name(place) })
    }
}
