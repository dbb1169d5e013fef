//! Saves which key is admitted for which machine, and which keys wait for an operator.

use super::admission::{Admission, Candidate, KnownMachines, OwnSystem, recognise, take_over};
use super::error::{MachineError, declared};
use super::known::{machine_row, name_of, update};
use super::orders;
use super::pinned;
use super::settings::held_key;
use crate::api::admission::WindowRow;
use crate::cluster::controller::{Controller, Moment};
use crate::cluster::reachable;
use crate::cluster::record::{Cluster, Record};
use crate::config::checked::{Config, Os};
use crate::context::{Context, Now, OperatorId, Requester};
use crate::recovery::later_installs::LaterProgress;
use crate::store::resync::list_standings;
use crate::store::rows::{
    AdmissionMethod, AdmittedKey, ERASURES, HELD_SETTINGS, KEYS, KeyRow, MACHINES, MachineRow, ORDERS,
    OrderState, PendingKey, WINDOW, erasure_key, number_key,
};
use crate::store::{Read, StoreError, Tx, events};
use muster_protocol::class::{Class, classify};
use muster_protocol::hello::Hello;
use muster_protocol::ids::{Mac, NodeName, Role};
use muster_protocol::keys::{Fingerprint, PublicKey};
use std::collections::BTreeMap;

/// Keys per machine that wait for an operator.
const PENDING: usize = 8;
/// How often it is saved that such a key still asks.
const PENDING_SEEN_EVERY_MS: u64 = 60_000;
/// A waiting key that was not heard for this long makes room for another one; a live one is not pushed out by a flood.
const GONE_MS: u64 = 180_000;
/// Network cards that are looked at. No machine has more.
const CARDS: usize = 256;

/// Finds out which machine says hello. If the open `window` takes its key, the key is admitted. A refused key is remembered.
pub fn identify(
    cx: &Context,
    tx: &mut Tx,
    now: Now,
    requester: &Requester,
    hello: &Hello,
    window: Option<WindowRow>,
) -> Result<Admission, StoreError> {
    let (key, inventory) = (requester.fingerprint(), &hello.inventory);
    let mut macs: Vec<Mac> = inventory.nics.iter().take(CARDS).map(|nic| nic.mac).collect();
    if !macs.contains(&hello.mac) {
        macs.push(hello.mac);
    }
    let system = match hello.marker {
        _ if hello.adopted => OwnSystem::Adopted,
        Some(marker) if marker.installed && marker.cluster == cx.trust.cluster => OwnSystem::Installed,
        Some(_) | None => OwnSystem::NotInstalled,
    };
    let detected = classify(inventory, &cx.config.hardware);
    let candidate = Candidate { key, macs: &macs, serial: inventory.dmi.serial.as_deref(), detected, system };
    let known = KnownMachines {
        machines: &cx.config.machines,
        admitted: &admitted_near(cx, tx, requester, &macs)?,
        window: window.as_ref().map(|window| window.taken.as_slice()),
    };
    let admission = recognise(&candidate, &known);
    if let (Admission::ByWindow(name), Some(mut window)) = (&admission, window) {
        admit(tx, now, name, requester.key, AdmissionMethod::Window)?;
        window.taken.push(name.clone());
        tx.put(WINDOW, "window", &window)?;
        events::note(tx, now.unix_ms, name.as_str(), format!("key {key} admitted by the open window"), None)?;
    }
    if let (Admission::Refused(refusal), Some(name), false) =
        (&admission, admission.name(), hello.key_is_unsaved)
    {
        note_pending(tx, now, requester, name, (hello.mac, detected), &refusal.to_string())?;
    }
    Ok(admission)
}

/// The admitted keys that matter for this caller: its own, and those of the machines that its MACs name.
fn admitted_near(
    cx: &Context,
    view: &impl Read,
    requester: &Requester,
    macs: &[Mac],
) -> Result<BTreeMap<NodeName, Fingerprint>, StoreError> {
    let mut near = BTreeMap::new();
    if let Some(name) = name_of(view, &requester.key)? {
        near.insert(name, requester.fingerprint());
    }
    let named = cx.config.machines.iter().filter(|machine| machine.macs.iter().any(|mac| macs.contains(mac)));
    for machine in named {
        if let Some(admitted) = machine_row(view, &machine.name)?.admitted {
            near.insert(machine.name.clone(), admitted.key.fingerprint());
        }
    }
    Ok(near)
}

/// Remembers a key that was refused, so that an operator can compare and approve it.
pub fn note_pending(
    tx: &mut Tx,
    now: Now,
    requester: &Requester,
    name: &NodeName,
    (mac, detected): (Mac, Class),
    why: &str,
) -> Result<(), StoreError> {
    let mut row = machine_row(tx, name)?;
    if row.admitted.is_some_and(|known| known.key == requester.key) {
        return Ok(());
    }
    match row.pending.iter_mut().find(|pending| pending.key == requester.key) {
        Some(known) if now.unix_ms.saturating_sub(known.last_unix_ms) < PENDING_SEEN_EVERY_MS => {
            return Ok(());
        }
        Some(known) => known.last_unix_ms = now.unix_ms,
        None => {
            if row.pending.len() >= PENDING && !make_room(&mut row.pending, now.unix_ms) {
                return Ok(());
            }
            row.pending.push(PendingKey {
                key: requester.key,
                mac,
                detected,
                first_unix_ms: now.unix_ms,
                last_unix_ms: now.unix_ms,
            });
            let what = format!("key {} requests admission from {mac}: {why}", requester.fingerprint());
            events::note(tx, now.unix_ms, name.as_str(), what, None)?;
        }
    }
    tx.put(MACHINES, name.as_str(), &row)
}

/// Remembers the key of a discovered machine that an operator has picked, also if others have taken all places.
pub fn note_picked(
    tx: &mut Tx,
    now: Now,
    requester: &Requester,
    name: &NodeName,
    hardware: (Mac, Class),
) -> Result<(), StoreError> {
    update(tx, name, |row| row.pending.truncate(PENDING - 1))?;
    note_pending(tx, now, requester, name, hardware, "it was discovered")
}

/// Drops the key that has been silent longest, if it has gone. Tells whether there is room now.
fn make_room(pending: &mut Vec<PendingKey>, unix_ms: u64) -> bool {
    let oldest = (0..pending.len()).min_by_key(|at| pending[*at].last_unix_ms);
    let gone = oldest.filter(|at| unix_ms.saturating_sub(pending[*at].last_unix_ms) > GONE_MS);
    gone.map(|at| pending.remove(at)).is_some()
}

/// Admits a key, in place of the one before.
fn admit(
    tx: &mut Tx,
    now: Now,
    name: &NodeName,
    key: PublicKey,
    how: AdmissionMethod,
) -> Result<(), StoreError> {
    let mut row = machine_row(tx, name)?;
    if let Some(old) = row.admitted.replace(AdmittedKey { key, at_unix_ms: now.unix_ms, how }) {
        tx.delete(KEYS, &old.key.fingerprint().to_string())?;
    }
    row.pending.retain(|pending| pending.key != key);
    tx.delete(ERASURES, &erasure_key(key.fingerprint()))?;
    tx.put(KEYS, &key.fingerprint().to_string(), &KeyRow { name: name.clone(), key })?;
    tx.put(MACHINES, name.as_str(), &row)
}

/// Puts back the row of a machine whose key was replaced, unless that key has another use by now. Returns whether it did.
pub fn readmit(tx: &mut Tx, name: &NodeName, former: MachineRow) -> Result<bool, StoreError> {
    let Some(AdmittedKey { key, .. }) = former.admitted else {
        forget(tx, name)?;
        return tx.put(MACHINES, name.as_str(), &former).map(|()| false);
    };
    let print = key.fingerprint().to_string();
    if tx.get(KEYS, &print)?.is_some() {
        return Ok(false);
    }
    if let Some(new) = machine_row(tx, name)?.key() {
        tx.delete(KEYS, &new.to_string())?;
    }
    tx.put(KEYS, &print, &KeyRow { name: name.clone(), key })?;
    tx.put(MACHINES, name.as_str(), &former).map(|()| true)
}

/// Checks that this key may take the place of an installed machine's key. `replace` is `--replace-key`. With `later`, its
/// machine was installed as this node after the backup.
pub fn may_replace(
    view: &impl Read,
    cluster: &Controller,
    moment: &Moment<'_>,
    name: &NodeName,
    key: Fingerprint,
    replace: bool,
    later: Option<LaterProgress>,
) -> Result<(), MachineError> {
    let new_disk = take_over(declared(moment.config, name)?, key);
    let row = machine_row(view, name)?;
    let is_replaced = |old: &Fingerprint| row.installed && *old != key && row.pending_key(key).is_some();
    let Some(admitted) = row.key().filter(is_replaced) else { return Ok(()) };
    let is_up = matches!(cluster.record().cluster, Cluster::Up { .. });
    // As long as the Node of a lost machine exists, k3s keeps its password, which comes from the node key.
    let has_old_node = cluster.with_view(moment, |view| {
        let nodes = reachable::helper(view, None).map(|(_, nodes)| nodes);
        nodes.is_some_and(|nodes| nodes.iter().any(|seen| seen.name == *name && !seen.ready))
    });
    if is_up && has_old_node && later != Some(LaterProgress::Active) {
        return Err(MachineError::OldNode { name: name.clone(), hint: new_disk });
    }
    // The old machine would be retired, and restart without a permit. Its etcd may fail only because both have one address.
    let is_blank_server = later == Some(LaterProgress::BlankServer);
    if cluster.with_view(moment, |view| {
        view.fresh(name)
            .is_some_and(|it| it.report.own.as_ref().is_some_and(|own| own.healthy || is_blank_server))
    }) {
        return Err(MachineError::StillVotes(name.clone()));
    }
    let same_disk = format!("muster node approve {name} {key} --replace-key");
    let hint = match is_up {
        true => format!("{new_disk}; if it already runs as that node, {same_disk}"),
        false => format!("if that key is permanently lost, {same_disk}"),
    };
    if replace { Ok(()) } else { Err(MachineError::Installed { name: name.clone(), admitted, hint }) }
}

/// Admits a key whose fingerprint the operator has compared on the machine's console.
pub fn approve(
    cx: &Context,
    tx: &mut Tx,
    now: Now,
    record: &Record,
    by: OperatorId,
    name: &NodeName,
    key: Fingerprint,
) -> Result<(), MachineError> {
    let machine = declared(&cx.config, name)?;
    let note = |tx: &mut Tx, what: String| events::note(tx, now.unix_ms, name.as_str(), what, Some(by.key));
    let how = AdmissionMethod::Approved { by: by.key };
    let row = machine_row(tx, name)?;
    if let Some(same) = row.admitted.filter(|known| known.key.fingerprint() == key) {
        if same.how == AdmissionMethod::Window {
            update(tx, name, |row| row.admitted = Some(AdmittedKey { how, ..same }))?;
            note(tx, format!("key {key} approved"))?;
        }
        return Ok(());
    }
    if let Some(other) = tx.get(KEYS, &key.to_string())? {
        return Err(MachineError::KeyOfAnother { key, other: other.name });
    }
    let new = row.pending_key(key).ok_or_else(|| MachineError::NoSuchKey { name: name.clone(), key })?;
    if let Some(old) = row.key() {
        // Another key on an adopted machine means another disk. On other machines, the install order shows that.
        let is_first = matches!(&record.cluster, Cluster::Initialising { node, .. } if node == name);
        if machine.os == Os::Keep && is_first {
            return Err(MachineError::BeganCluster(name.clone()));
        }
        // The old key's order must not be carried out any more.
        let fence = tx.next_number(cx.online.number)?;
        orders::supersede(tx, name, fence)?;
        update(tx, name, |row| (row.order, row.installed, row.adopted) = (None, false, false))?;
        note(tx, format!("key {old} was replaced"))?;
    }
    admit(tx, now, name, new, how)?;
    Ok(note(tx, format!("key {key} approved"))?)
}

/// An operator has moved this node's disk to the machine with this key in its firmware. Without this, k3s does not
/// start there.
pub fn accept_disk(
    cx: &Context,
    now: Now,
    by: OperatorId,
    name: &NodeName,
    machine: Fingerprint,
) -> Result<(), MachineError> {
    declared(&cx.config, name)?;
    cx.store.write(|tx| {
        update(tx, name, |row| row.moved_to = Some(machine))?;
        let what = format!("its disk may now be in the machine with key {machine}");
        events::note(tx, now.unix_ms, name.as_str(), what, Some(by.key))?;
        Ok(())
    })
}

/// Forgets the key of a machine that was removed: from now on it gets nothing.
pub fn forget(tx: &mut Tx, name: &NodeName) -> Result<(), StoreError> {
    let mut row = machine_row(tx, name)?;
    if let Some(known) = row.admitted.take() {
        tx.delete(KEYS, &known.key.fingerprint().to_string())?;
        row.versions.iter().try_for_each(|has| pinned::save_former(tx, known.key.fingerprint(), has))?;
    }
    (row.order, row.installed, row.marker, row.versions) = (None, false, None, None);
    (row.adopted, row.moved_to) = (false, None);
    tx.delete(HELD_SETTINGS, &held_key(name))?;
    tx.put(MACHINES, name.as_str(), &row)
}

/// Forgets a machine whose entry is gone, and that has never been in the cluster as far as the store knows.
pub fn forget_undeclared(tx: &mut Tx, name: &NodeName) -> Result<(), StoreError> {
    let unfinished = orders::newest_order(tx, name)?.filter(|row| row.state.is_open());
    let is_unheard = list_standings(tx)?.contains_key(name);
    forget(tx, name)?;
    // It may have been installed and have joined. These rows would say that it was removed.
    if let Some(row) = unfinished.filter(|_| is_unheard) {
        tx.delete(ORDERS, &number_key(row.order.number))?;
        tx.delete(MACHINES, name.as_str())?;
    }
    Ok(())
}

/// Whether this machine counts as a server. A hello in an admission window is not enough for that: an operator must have
/// compared its fingerprint, or it must have been installed under an order.
pub fn is_server(config: &Config, view: &impl Read, name: &NodeName) -> Result<bool, StoreError> {
    if config.machine(name).is_none_or(|machine| machine.role != Role::Server) {
        return Ok(false);
    }
    let row = machine_row(view, name)?;
    let key = match row.admitted {
        None => return Ok(false),
        Some(AdmittedKey { how: AdmissionMethod::Approved { .. }, .. }) => return Ok(true),
        Some(AdmittedKey { how: AdmissionMethod::Window, key, .. }) => key.fingerprint(),
    };
    // The newest order may be one that has not begun.
    for number in [row.order, row.marker.map(|marker| marker.order)].into_iter().flatten() {
        let order = view.get(ORDERS, &number_key(number))?;
        if order.is_some_and(|row| row.order.key == key && matches!(row.state, OrderState::Done { .. })) {
            return Ok(true);
        }
    }
    Ok(false)
}
