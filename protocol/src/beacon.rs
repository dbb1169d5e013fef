//! The provisioner's signed UDP broadcast on port 7480, every two seconds. The format is frozen.

use crate::ids::InstanceId;
use crate::signed::{Kind, Statement};
use crate::wire::{Frozen, Wire};
use serde::{Deserialize, Serialize};

/// UDP and TCP port of the provisioner.
pub const PORT: u16 = 7480;
/// The port for boot files and artifacts, unless a beacon or a sync reply names another.
pub const DEFAULT_HTTP_PORT: u16 = 80;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Beacon {
    /// Identifies this installation of the provisioner. If two IDs answer a challenge, two provisioners are running.
    pub instance: InstanceId,
    /// Always rises, also after a restart, so that replayed beacons can be ignored.
    pub sequence: u64,
    /// Port of the TLS API, on the address that this packet came from.
    pub api_port: u16,
    /// Port for boot files and artifacts, over plain HTTP.
    pub http_port: u16,
}

impl Wire for Beacon {
    type Form = Frozen;
}

impl Statement for Beacon {
    const KIND: Kind = Kind::Beacon;
}

/// The answer to a challenge: this provisioner is running now and holds the online key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BeaconProof {
    pub instance: InstanceId,
    pub nonce: [u8; 16],
}

impl Wire for BeaconProof {
    type Form = Frozen;
}

impl Statement for BeaconProof {
    const KIND: Kind = Kind::BeaconProof;
}

/// A packet on UDP port 7480.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum BeaconMessage {
    Beacon(crate::signed::Signed<Beacon>),
    /// Asks for a [`BeaconProof`]. It is as long as the answer, so that it cannot amplify traffic.
    Challenge {
        nonce: [u8; 16],
        padding: alloc::vec::Vec<u8>,
    },
    Proof(crate::signed::Signed<BeaconProof>),
}

impl Wire for BeaconMessage {
    type Form = Frozen;
}
