//! What the store knows about each machine.

use crate::api::artifacts::ArtifactKind;
use crate::config::checked::MachineConfig;
use crate::context::{Now, Requester};
use crate::store::rows::{
    ARTIFACTS, DATA_DISK_AGENTS, KEYS, MACHINES, MachineRow, OPERATORS, data_disk_agent_key,
};
use crate::store::{Read, StoreError, Tx};
use muster_protocol::hello::Hello;
use muster_protocol::ids::{Digest, NodeName};
use muster_protocol::keys::PublicKey;
use muster_protocol::roster::Operator;
use muster_protocol::wire;

/// `last_seen_unix_ms` is saved no more often than this, because each commit wears an SD card. It is only shown for a machine
/// that has been silent since the provisioner started, and decides nothing.
const SEEN_EVERY_MS: u64 = 30 * 60_000;
/// The longest inventory that is kept, in bytes. A machine has a few KiB.
const INVENTORY: usize = 128 << 10;

/// The row of a declared machine; a machine never heard of has an empty one.
pub fn machine_row(view: &impl Read, name: &NodeName) -> Result<MachineRow, StoreError> {
    Ok(view.get(MACHINES, name.as_str())?.unwrap_or_default())
}

pub fn update(tx: &mut Tx, name: &NodeName, change: impl FnOnce(&mut MachineRow)) -> Result<(), StoreError> {
    let mut row = machine_row(tx, name)?;
    change(&mut row);
    tx.put(MACHINES, name.as_str(), &row)
}

/// The machine that this key was admitted for.
pub fn name_of(view: &impl Read, key: &PublicKey) -> Result<Option<NodeName>, StoreError> {
    let row = view.get(KEYS, &key.fingerprint().to_string())?;
    Ok(row.filter(|row| row.key == *key).map(|row| row.name))
}

pub fn operators(view: &impl Read) -> Result<Vec<Operator>, StoreError> {
    Ok(view.get(OPERATORS, "operators")?.unwrap_or_default())
}

/// Whether this machine has data disks, and the agent in this boot image is not known to mount them.
pub fn ignores_data_disks(
    view: &impl Read,
    machine: &MachineConfig,
    uki: &Digest,
) -> Result<bool, StoreError> {
    if machine.data_disks.is_empty() || view.get(DATA_DISK_AGENTS, &data_disk_agent_key(uki))?.is_some() {
        return Ok(false);
    }
    // `muster check` has only the artifacts.
    let mut rows = view.all(ARTIFACTS, ArtifactKind::Uki.word())?.into_iter();
    Ok(!rows.any(|(_, row)| row.mounts_data_disks && row.files.iter().any(|file| file.digest == *uki)))
}

/// Takes over what a machine says about its hardware and its disk.
pub fn note_hardware(row: &mut MachineRow, hello: &Hello) {
    if wire::encode(&hello.inventory).len() <= INVENTORY {
        row.inventory = Some(hello.inventory.clone());
    }
    (row.marker, row.adopted) = (hello.marker, hello.adopted);
}

/// Saves what a machine said, if it says anything new.
pub fn note_seen(
    tx: &mut Tx,
    now: Now,
    requester: &Requester,
    name: &NodeName,
    change: impl FnOnce(&mut MachineRow),
) -> Result<(), StoreError> {
    let before = machine_row(tx, name)?;
    let mut row = before.clone();
    change(&mut row);
    if let std::net::IpAddr::V4(address) = requester.address {
        row.address = Some(address);
    }
    let has_changed = row != before;
    if has_changed || now.unix_ms.saturating_sub(row.last_seen_unix_ms) > SEEN_EVERY_MS {
        row.last_seen_unix_ms = now.unix_ms;
        match has_changed {
            true => tx.put(MACHINES, name.as_str(), &row)?,
            false => tx.put_timestamp(MACHINES, name.as_str(), &row)?,
        }
    }
    Ok(())
}
