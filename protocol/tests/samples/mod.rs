//! One sample of every statement, with every optional part present; golden bytes and mutation tests share them.
#![allow(dead_code, unused_imports, reason = "each test file uses its own part of the samples")]

/// Messages until a machine is installed.
mod install;
/// Messages of a running node and to it.
mod node;
/// The copy of etcd's snapshot.
mod snapshot;
/// A new system in place.
mod system;

pub(crate) use install::*;
pub(crate) use node::*;
pub(crate) use snapshot::*;
pub(crate) use system::*;

use muster_protocol::beacon::{Beacon, BeaconMessage, BeaconProof};
use muster_protocol::hello::HighestSeen;
use muster_protocol::ids::{ClusterId, InstanceId, Number};
use muster_protocol::inventory::DiskId;
use muster_protocol::keys::SecretKey;
use muster_protocol::signed::{Delegation, OnlineKey, Signed, Trust};

pub(crate) const CLUSTER: ClusterId = ClusterId([9; 16]);

pub(crate) fn root() -> SecretKey {
    SecretKey::from_seed([1; 32])
}

pub(crate) fn node_key() -> SecretKey {
    SecretKey::from_seed([5; 32])
}

pub(crate) fn trust() -> Trust {
    Trust {
        cluster: CLUSTER,
        cluster_name: "sharpi".into(),
        root: root().public().verify,
        recovery: SecretKey::from_seed([7; 32]).public(),
        build_epoch: 1_795_000_000,
    }
}

pub(crate) fn online() -> OnlineKey {
    let secret = SecretKey::from_seed([2; 32]);
    let delegation = Delegation { number: 3, online: secret.public().verify };
    OnlineKey { secret, delegation: Signed::by_key(CLUSTER, &root(), &delegation), number: 3 }
}

pub(crate) fn number(n: u64) -> Number {
    Number { delegation: 3, generation: 1, n }
}

fn name(text: &str) -> muster_protocol::ids::NodeName {
    text.parse().unwrap()
}

pub(crate) fn beacon() -> Beacon {
    Beacon { instance: InstanceId([4; 8]), sequence: 77, api_port: 7480, http_port: 80 }
}

pub(crate) fn calls() -> Vec<BeaconMessage> {
    let proof = BeaconProof { instance: InstanceId([4; 8]), nonce: [2; 16] };
    vec![
        BeaconMessage::Beacon(Signed::by_online(CLUSTER, &online(), &beacon())),
        BeaconMessage::Challenge { nonce: [2; 16], padding: vec![0; 8] },
        BeaconMessage::Proof(Signed::by_online(CLUSTER, &online(), &proof)),
    ]
}

pub(crate) fn disk_id() -> DiskId {
    DiskId {
        wwn: Some("eui.0025385391b1b1b1".into()),
        serial: Some("S4EVNF0M".into()),
        path: None,
        size_bytes: 512 << 30,
    }
}

pub(crate) fn seen() -> HighestSeen {
    HighestSeen {
        delegation: 3,
        manifest: number(11),
        order: number(12),
        fence: number(13),
        roster: number(10),
    }
}
