//! Makes the manifest of each node and the roster, from the configuration and the registered files.
//!
//! A number always stands for the same bytes. So the bytes that were sent are kept, and other content gets a
//! new number.

use super::deleted_settings::drop_failed_values;
use super::held_settings::current_settings;
use super::images::{Missing, files};
use super::known::{machine_row, operators, update};
use super::pinned;
use super::registries::registries;
use super::settings::{declared_settings, ntp_names};
use super::settings_trials::retry_key;
use super::upgrade_options::withhold_upgrade_options;
use crate::api::artifacts::ArtifactFile;
use crate::cluster::record::Record;
use crate::config::checked::{Config, MachineConfig};
use crate::context::{Context, Now};
use crate::store::operators::read_operators;
use crate::store::rows::SETTINGS_RETRIES;
use crate::store::rows::{CURRENT, CurrentRow, KEYS, KeyRow, manifest_key};
use crate::store::{Read, StoreError, Tx};
use muster_protocol::class::{Class, DmiRule, classify};
use muster_protocol::hello::{Answer, Wait, wait};
use muster_protocol::ids::{Arch, Digest, NodeName, Number};
use muster_protocol::inventory::Inventory;
use muster_protocol::k3s::labels::kubelet_may_set;
use muster_protocol::manifest::{K3s, Manifest, Network, PlacedFile};
use muster_protocol::roster::{Access, Member, Roster};
use muster_protocol::settings::Settings;
use muster_protocol::signed::{Recipient, SignedBy};
use muster_protocol::signed::{Signed, Statement};
use muster_protocol::staged::StagedSettings;
use muster_protocol::wire;
use std::cell::Cell;

/// How long a statement may be accepted after it was signed (trust rules: at most 7 days).
pub const VALID_S: u64 = 7 * 86_400;
/// A machine that has not taken its manifest yet gets a fresh one when less than this is left.
const RENEW_S: u64 = 86_400;

#[derive(Debug, thiserror::Error)]
pub enum NoManifest {
    #[error("`{0}` is no longer declared in cluster.toml")]
    NotDeclared(NodeName),
    #[error("`{0}` is not admitted")]
    NotAdmitted(NodeName),
    #[error("its hardware is not known yet: it has not contacted this provisioner")]
    NoInventory,
    #[error("{}", .0.with_hint())]
    Missing(Missing),
}

/// A manifest or a roster that is in force.
pub struct Numbered<T> {
    pub number: Number,
    pub signed: Signed<T>,
}

impl<T> Numbered<T> {
    pub fn newer_than(self, seen: Number) -> Option<Signed<T>> {
        (self.number > seen).then_some(self.signed)
    }
}

/// This node's manifest. `taken` is the newest number that the node has accepted.
pub fn manifest(
    cx: &Context,
    tx: &mut Tx,
    now: Now,
    record: &Record,
    name: &NodeName,
    taken: Number,
) -> Result<Result<Numbered<Manifest>, NoManifest>, StoreError> {
    let mut manifest = match draft_manifest(cx, tx, record, name)? {
        Ok(draft) => draft,
        Err(why) => return Ok(Err(why)),
    };
    let (row_key, content) = (manifest_key(name), Digest::of(&wire::encode(&manifest)));
    if let Some((saved, expires_at)) = saved(cx, tx, &row_key, content)?
        && (taken <= saved.number || taken > cx.moment(tx, now)?.newest)
        && (saved.number == taken || expires_at > now.unix() + RENEW_S)
    {
        return Ok(Ok(saved));
    }
    let (number, expires_at) = (tx.next_number(cx.online.number)?, now.unix() + VALID_S);
    (manifest.number, manifest.expires_at) = (number, expires_at);
    save(tx, &row_key, CurrentRow { number, content, expires_at }, cx.sign(&manifest)).map(Ok)
}

/// What this node's manifest would say now, without its number and expiry.
pub fn draft_manifest(
    cx: &Context,
    view: &impl Read,
    record: &Record,
    name: &NodeName,
) -> Result<Result<Manifest, NoManifest>, StoreError> {
    let (config, row) = (&cx.config, machine_row(view, name)?);
    let Some(machine) = config.machine(name) else { return Ok(Err(NoManifest::NotDeclared(name.clone()))) };
    let Some(key) = row.key() else { return Ok(Err(NoManifest::NotAdmitted(name.clone()))) };
    let Some(inventory) = &row.inventory else { return Ok(Err(NoManifest::NoInventory)) };
    let versions = pinned::current(view, config, record, machine, &row)?;
    let (k3s, kata) = match files(view, config, machine, inventory.arch, &versions)? {
        Ok(files) => files,
        Err(missing) => return Ok(Err(NoManifest::Missing(missing))),
    };
    let placed = |ArtifactFile { path, mode, digest, bytes }| PlacedFile { path, mode, digest, bytes };
    let servers = config.servers().filter_map(|server| Some((server.name.clone(), server.address?.address)));
    let mut staged = current_settings(view, config, record, machine, &row)?;
    withhold_upgrade_options(view, config, &mut staged, &versions.k3s)?;
    let declared = declared_settings(config, machine, &row);
    // Reading the last manifest verifies its signature, so that comes last.
    if staged != declared {
        let mut safe = staged.clone();
        drop_failed_values(view, &mut safe, &[&declared])?;
        if safe != staged {
            match read_last_manifest(cx, view, name)? {
                Some(last) => {
                    drop_failed_values(view, &mut staged, &[&declared, &StagedSettings::of(&last)])?
                }
                None => staged = safe,
            }
        }
    }
    Ok(Ok(Manifest {
        number: Number::default(),
        node: machine.name.clone(),
        key,
        class: machine.class,
        role: machine.role,
        cluster_name: config.name.to_string(),
        network: Network {
            macs: staged.macs,
            address: staged.address,
            gateway: staged.gateway,
            dns: staged.dns,
            ntp: config.network.ntp.clone(),
        },
        k3s: K3s {
            version: versions.k3s.clone(),
            files: k3s.files.into_iter().map(placed).collect(),
            servers: servers.collect(),
            registration: staged.registration,
            // The system of an adopted machine is its owner's.
            move_vip: config.k3s.move_vip && !row.adopted,
            fast_failover: staged.fast_failover,
            shared: staged.shared_options,
            stand_in: k3s.stand_in,
            any_version: k3s.any_version,
        },
        kata,
        settings: Settings {
            sysctls: staged.sysctls,
            modules: staged.modules,
            ntp_names: ntp_names(config, machine),
            files: staged.files,
            k3s: staged.dependent_options,
            network_files: staged.network_files,
            image_pulls: staged.image_pulls,
            retry_before: view.get(SETTINGS_RETRIES, &retry_key(name))?,
        },
        // All labels are set through the API. Agents of the first release write what is here into k3s's configuration.
        labels: machine.labels.iter().filter(|(key, _)| kubelet_may_set(key)).cloned().collect(),
        taints: machine.taints.clone(),
        authorized_keys: config.authorized_keys.clone(),
        detected: class_by_rule(inventory, &config.hardware),
        registries: registries(view, config)?,
        moved_to: row.moved_to,
        // A machine with `os = "muster"` can still run its own system.
        data_disks: if row.adopted { Vec::new() } else { machine.data_disks.clone() },
        expires_at: 0,
    }))
}

/// Lets every node learn a new number, by which a server exposes an older copy of the store.
pub fn renumber_roster(tx: &mut Tx) -> Result<(), StoreError> {
    tx.delete(CURRENT, "roster")
}

/// It counts as the node's last manifest, and is never sent.
pub fn save_shown_manifest(tx: &mut Tx, name: &NodeName, shown: &Signed<Manifest>) -> Result<(), StoreError> {
    tx.delete(CURRENT, &manifest_key(name))?;
    tx.put_signed(&manifest_key(name), &wire::encode(shown))
}

pub fn verify_manifest(cx: &Context, signed: &Signed<Manifest>) -> Option<Manifest> {
    Some(signed.verify(SignedBy::Online(&cx.trust), &Recipient::default()).ok()?.into_inner())
}

/// The last manifest that was made for this node.
pub fn read_last_manifest(
    cx: &Context,
    view: &impl Read,
    name: &NodeName,
) -> Result<Option<Manifest>, StoreError> {
    Ok(view.decoded(&manifest_key(name))?.and_then(|signed| verify_manifest(cx, &signed)))
}

/// Remembers the roster's number, and at which revision of the store it was built. Building it reads all machines, so
/// doing that for every report would make the cost grow with the square of their number.
#[derive(Default)]
pub struct RosterCache(Cell<Option<(u64, Number)>>);

impl RosterCache {
    /// The roster, if it is newer than `seen`. `tx` must not have changed what the roster is built from.
    pub fn newer_than(
        &self,
        cx: &Context,
        tx: &mut Tx,
        seen: Number,
    ) -> Result<Option<Signed<Roster>>, StoreError> {
        let revision = cx.store.revision();
        if self.0.get().is_some_and(|(built_at, number)| built_at == revision && number <= seen) {
            return Ok(None);
        }
        let roster = roster(cx, tx)?;
        self.0.set(Some((revision, roster.number)));
        Ok(roster.newer_than(seen))
    }
}

pub fn roster(cx: &Context, tx: &mut Tx) -> Result<Numbered<Roster>, StoreError> {
    let vip = cx.config.k3s.moved_vip();
    let mut roster = Roster {
        version: Number::default(),
        operators: operators(tx)?,
        readers: read_operators(tx, Access::Reader)?,
        nodes: Vec::new(),
        vip,
    };
    for (_, KeyRow { name, key }) in tx.all(KEYS, "")? {
        // A machine that was taken out of cluster.toml is no member, though its key is remembered.
        let Some(machine) = cx.config.machine(&name) else { continue };
        let address = match machine.address {
            Some(cidr) => Some(cidr.address),
            None => machine_row(tx, &name)?.address,
        };
        roster.nodes.push(Member { name, key, role: machine.role, address });
    }
    let content = Digest::of(&wire::encode(&roster));
    if let Some((saved, _)) = saved(cx, tx, "roster", content)? {
        return Ok(saved);
    }
    roster.version = tx.next_number(cx.online.number)?;
    save(tx, "roster", CurrentRow { number: roster.version, content, expires_at: 0 }, cx.sign(&roster))
}

/// The saved statement and its expiry, if it has this content and the present online key signed it.
fn saved<T: Statement>(
    cx: &Context,
    tx: &Tx,
    key: &str,
    content: Digest,
) -> Result<Option<(Numbered<T>, u64)>, StoreError> {
    let is_same = |row: &CurrentRow| row.content == content && row.number.delegation == cx.online.number;
    let Some(row) = tx.get(CURRENT, key)?.filter(is_same) else { return Ok(None) };
    Ok(tx.decoded(key)?.map(|signed| (Numbered { number: row.number, signed }, row.expires_at)))
}

fn save<T: Statement>(
    tx: &mut Tx,
    key: &str,
    row: CurrentRow,
    signed: Signed<T>,
) -> Result<Numbered<T>, StoreError> {
    tx.put(CURRENT, key, &row)?;
    tx.put_signed(key, &wire::encode(&signed))?;
    Ok(Numbered { number: row.number, signed })
}

/// Answers the hello of an adopted machine. It waits until everything is here that its manifest names.
pub fn adopt(
    tx: &mut Tx,
    config: &Config,
    record: &Record,
    machine: &MachineConfig,
    arch: Arch,
) -> Result<Answer, StoreError> {
    let row = machine_row(tx, &machine.name)?;
    let versions = pinned::current(tx, config, record, machine, &row)?;
    if let Err(missing) = files(tx, config, machine, arch, &versions)? {
        return Ok(Answer::Wait(Wait { code: wait::NO_IMAGE, reason: missing.with_hint() }));
    }
    if !row.installed {
        pinned::pin_install(tx, config, machine)?;
        update(tx, &machine.name, |row| row.installed = true)?;
    }
    Ok(Answer::Boot)
}

/// The class that the operator's rules give a machine, if its agent, which does not have them, finds another one.
pub fn class_by_rule(inventory: &Inventory, rules: &[DmiRule]) -> Option<Class> {
    let class = classify(inventory, rules);
    (class != classify(inventory, &[])).then_some(class)
}
