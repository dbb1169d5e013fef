//! Reads orders, events and artifacts from the provisioner's database. `muster serve` must not run meanwhile.

use muster::api::artifacts::ArtifactKind;
use muster::store::rows::{ARTIFACTS, EVENTS, ORDERS, OrderRow};
use muster::store::{Read, Store};
use muster_protocol::ids::Digest;
use rig::provisioner::Provisioner;
use std::collections::BTreeMap;

fn open(provisioner: &Provisioner) -> Store {
    Store::open(&provisioner.state("store.redb")).unwrap()
}

/// What a machine downloads, with a name for each.
pub(crate) fn artifacts(provisioner: &Provisioner) -> BTreeMap<Digest, &'static str> {
    let rows = open(provisioner).view().unwrap().all(ARTIFACTS, "").unwrap();
    let mut names = BTreeMap::new();
    for (_, row) in rows {
        for file in row.files {
            let name = match (row.kind, file.path.as_str()) {
                (ArtifactKind::NodeImage, "index") => "index",
                (ArtifactKind::NodeImage, _) => "blob",
                (ArtifactKind::Uki, _) => "uki",
                (ArtifactKind::Loader, _) => "loader",
                (ArtifactKind::Kata | ArtifactKind::K3s, _) => continue,
            };
            names.insert(file.digest, name);
        }
    }
    names
}

/// Every order that was ever made.
pub(crate) fn orders(provisioner: &Provisioner) -> Vec<OrderRow> {
    let rows = open(provisioner).view().unwrap().all(ORDERS, "").unwrap();
    rows.into_iter().map(|(_, row)| row).collect()
}

pub(crate) fn events(provisioner: &Provisioner) -> Vec<String> {
    let rows = open(provisioner).view().unwrap().all(EVENTS, "").unwrap();
    rows.into_iter().map(|(_, row)| row.what).collect()
}
