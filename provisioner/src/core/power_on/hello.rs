//! Answers the first message of a booting machine: boot, install or wait.

use crate::cluster::controller::Event;
use crate::config::meant::{MachineConfig, Os};
use crate::core::install::orders::{NewOrder, close, newest_order, order_key};
use crate::core::nodes::manifest::{files, image, roster_changed};
use crate::core::nodes::versions;
use crate::core::{Core, CoreError, Now, Requester, admit, machine_row, name_of};
use crate::machines::admission::{Admission, Candidate, Hardware, KnownMachines, OwnSystem, recognise};
use crate::machines::install_rules::{self, NextStep, Situation};
use crate::store::events;
use crate::store::rows::{AdmissionMethod, AdmittedKey, MACHINES, MachineRow, PendingKey, WINDOW};
use crate::store::{Read, StoreError, Tx};
use muster_protocol::class::{Class, classify};
use muster_protocol::hello::{Answer, Hello, Wait, wait};
use muster_protocol::ids::{Mac, NodeName};
use muster_protocol::keys::Fingerprint;
use muster_protocol::order::Wipe;
use muster_protocol::wire;
use std::collections::BTreeMap;

/// Keys per machine that wait for a person.
const PENDING: usize = 8;
/// A waiting key that was not heard for this long makes room for another one; a live one is not pushed out by a flood.
const GONE_MS: u64 = 180_000;
/// Network cards that are looked at. No machine has more.
const CARDS: usize = 256;
/// The longest inventory that is kept, in bytes. A machine has a few KiB.
const INVENTORY: usize = 128 << 10;
/// `last_seen` is saved no more often than this: it is for people, not for decisions.
const SEEN_EVERY_MS: u64 = 60_000;

impl Core {
    /// The exchange that is frozen for ever. An installed disk of this cluster boots on every path through here.
    pub fn hello(&mut self, now: Now, requester: &Requester, hello: &Hello) -> Result<Answer, CoreError> {
        let marker = hello.marker.as_ref().filter(|marker| marker.cluster == self.trust.cluster);
        let installed = marker.is_some_and(|marker| marker.installed);
        self.traces.learn(requester.address, hello.mac);
        self.traces.note_hello(now.unix_ms, hello.mac);

        let system = match (hello.adopted, installed) {
            (true, _) => OwnSystem::Adopted,
            (false, true) => OwnSystem::Installed,
            (false, false) => OwnSystem::None,
        };
        let who = self.who(now, requester, hello, system)?;
        let name = match &who {
            Admission::Admitted(name) | Admission::ByWindow(name) => Some(name.clone()),
            Admission::Refused(refusal) => refusal.name().cloned(),
        };
        if let Some(name) = &name {
            self.note_name(requester.fingerprint(), name);
            let server =
                matches!(who, Admission::Admitted(_)) && self.is_server(&self.store.view()?, name)?;
            self.compare_numbers(now, name, server, &hello.seen, marker.map(|marker| marker.order))?;
        }
        let answer = match who {
            Admission::Refused(refusal) => {
                if let Some(name) = refusal.name() {
                    let detected = classify(&hello.inventory, &self.config.hardware);
                    self.note_pending(now, requester, name, (hello.mac, detected), &refusal.to_string())?;
                }
                Answer::Wait(refusal.wait())
            }
            Admission::ByWindow(name) => {
                self.store.write(|tx| take(tx, now, requester, &name))?;
                self.known_hello(now, requester, hello, &name)?
            }
            Admission::Admitted(name) => self.known_hello(now, requester, hello, &name)?,
        };
        let answer = match answer {
            Answer::Wait(_) if installed => Answer::Boot,
            Answer::Wait(_) | Answer::Boot | Answer::Install(_) => answer,
        };
        if let Some(name) = name {
            let wait = match &answer {
                Answer::Wait(wait) => Some(wait.clone()),
                Answer::Boot | Answer::Install(_) => None,
            };
            if let Some(live) = self.shown(&name, requester)? {
                live.restarts = matches!(answer, Answer::Boot);
                live.note_hello(requester, now, hello.uptime_ms, wait);
            }
        }
        Ok(answer)
    }

    fn who(
        &mut self,
        now: Now,
        requester: &Requester,
        hello: &Hello,
        system: OwnSystem,
    ) -> Result<Admission, CoreError> {
        let (mac, inventory) = (hello.mac, &hello.inventory);
        let window = self.window(now)?;
        let view = self.store.view()?;
        // Each is compared with each declared machine.
        let mut macs: Vec<Mac> = inventory.nics.iter().take(CARDS).map(|nic| nic.mac).collect();
        if !macs.contains(&mac) {
            macs.push(mac);
        }
        let admitted = self.admitted_near(&view, requester, &macs)?;
        let hardware = Hardware {
            serial: inventory.dmi.serial.as_deref(),
            detected: classify(inventory, &self.config.hardware),
        };
        let candidate = Candidate { key: requester.fingerprint(), macs: &macs, hardware, system };
        let known = KnownMachines {
            machines: &self.config.machines,
            admitted: &admitted,
            window: window.as_ref().map(|window| window.taken.as_slice()),
        };
        Ok(recognise(&candidate, &known))
    }

    /// The admitted keys that matter for this caller: its own, and those of the machines that its MACs name.
    fn admitted_near(
        &self,
        view: &impl Read,
        requester: &Requester,
        macs: &[Mac],
    ) -> Result<BTreeMap<NodeName, Fingerprint>, StoreError> {
        let mut near = BTreeMap::new();
        if let Some(name) = name_of(view, &requester.key)? {
            near.insert(name, requester.fingerprint());
        }
        let named =
            self.config.machines.iter().filter(|machine| machine.macs.iter().any(|mac| macs.contains(mac)));
        for machine in named {
            if let Some(admitted) = machine_row(view, &machine.name)?.admitted {
                near.insert(machine.name.clone(), admitted.key.fingerprint());
            }
        }
        Ok(near)
    }

    /// Its key is admitted: save what it says, then see what it may do.
    fn known_hello(
        &mut self,
        now: Now,
        requester: &Requester,
        hello: &Hello,
        name: &NodeName,
    ) -> Result<Answer, CoreError> {
        let ours =
            hello.marker.as_ref().filter(|marker| marker.cluster == self.trust.cluster && marker.installed);
        let cluster = self.trust.cluster;
        self.store.write(|tx| -> Result<(), StoreError> {
            note_seen(tx, now, requester, name, |row| {
                if wire::encode(&hello.inventory).len() <= INVENTORY {
                    row.inventory = Some(hello.inventory.clone());
                }
                row.marker = hello.marker;
                row.installed |= ours.is_some();
                row.adopted = hello.adopted;
            })?;
            match ours {
                Some(marker) => close(tx, now, cluster, name, requester.fingerprint(), marker.order),
                None => Ok(()),
            }
        })?;
        let installed = ours.map(|marker| marker.order);
        self.happens(now, Event::Boots { node: name, installed, adopted: hello.adopted })?;
        if let Some(reason) = self.frozen(now)? {
            return Ok(Answer::Wait(Wait { code: wait::FROZEN, reason }));
        }
        let Some(machine) = self.config.machine(name) else {
            return Ok(Answer::Wait(Wait {
                code: wait::NOT_DECLARED,
                reason: format!("`{name}` is no longer declared in cluster.toml"),
            }));
        };
        let machine = machine.clone();
        if hello.adopted {
            return self.adopted_hello(&machine, hello);
        }
        if machine.os == Os::Keep {
            // Muster installed it when its configuration said so.
            return Ok(Answer::Boot);
        }
        self.replace_by_itself(now, &machine, hello)?;
        let member = self.member_gate(now, &machine);
        let answer = self.store.write(|tx| -> Result<Answer, CoreError> {
            let order = newest_order(tx, name)?;
            let image = image(tx, &self.config, &machine, hello.inventory.arch)?;
            let replacement = self.replacement(tx, name, hello.marker.as_ref())?;
            let situation = Situation {
                cluster: self.trust.cluster,
                key: requester.fingerprint(),
                machine: &machine,
                inventory: &hello.inventory,
                marker: hello.marker.as_ref(),
                order: order.as_ref(),
                image: image.as_ref().map(|image| image.index).map_err(String::as_str),
                member: member.as_ref().map(|_| ()).map_err(String::as_str),
                replacement: replacement.as_ref(),
                now_unix: now.unix(),
            };
            match (install_rules::next(&situation), image) {
                (NextStep::Boot, _) => Ok(Answer::Boot),
                (NextStep::Wait(wait), _) => Ok(Answer::Wait(wait)),
                (NextStep::Give(number), _) => match tx.signed(&order_key(number))? {
                    Some(bytes) => Ok(Answer::Install(wire::decode(&bytes)?)),
                    None => {
                        let reason = format!("order {number} is missing in the store: it is damaged");
                        Ok(Answer::Wait(Wait { code: wait::GATE_CLOSED, reason }))
                    }
                },
                (NextStep::Issue { disk, wipe }, Ok(image)) => {
                    let by = order.as_ref().and_then(|row| row.by);
                    let key = requester.fingerprint();
                    let new = NewOrder { machine: &machine, key, disk, wipe, replaces: None, image, by };
                    Ok(Answer::Install(wire::decode(&self.issue(tx, now, new)?)?))
                }
                (NextStep::Reinstall { disk, replaces }, Ok(image)) => {
                    let (key, wipe, replaces) = (requester.fingerprint(), Wipe::OnlyEmpty, Some(replaces));
                    let new = NewOrder { machine: &machine, key, disk, wipe, replaces, image, by: None };
                    Ok(Answer::Install(wire::decode(&self.issue(tx, now, new)?)?))
                }
                (NextStep::Issue { .. } | NextStep::Reinstall { .. }, Err(missing)) => {
                    Ok(Answer::Wait(Wait { code: wait::NO_IMAGE, reason: missing }))
                }
            }
        })?;
        if let Answer::Install(_) = answer {
            self.happens(now, Event::Ordered(name))?;
        }
        Ok(answer)
    }

    /// An adopted machine waits until everything is here that its manifest names.
    fn adopted_hello(&mut self, machine: &MachineConfig, hello: &Hello) -> Result<Answer, CoreError> {
        let name = &machine.name;
        self.store.write(|tx| {
            let row = machine_row(tx, name)?;
            let versions = self.versions(tx, machine, &row)?;
            if let Err(reason) = files(tx, &self.config, machine, hello.inventory.arch, &versions)? {
                return Ok(Answer::Wait(Wait { code: wait::NO_IMAGE, reason }));
            }
            if !row.installed {
                versions::pin_install(tx, &self.config, machine)?;
                let row = machine_row(tx, name)?;
                tx.put(MACHINES, name.as_str(), &MachineRow { installed: true, ..row })?;
            }
            Ok(Answer::Boot)
        })
    }

    /// A key that gets nothing is remembered, so that a person can compare and approve it.
    pub(in crate::core) fn note_pending(
        &mut self,
        now: Now,
        requester: &Requester,
        name: &NodeName,
        (mac, detected): (Mac, Class),
        why: &str,
    ) -> Result<(), CoreError> {
        self.store.write(|tx| {
            let mut row = machine_row(tx, name)?;
            if row.admitted.is_some_and(|known| known.key == requester.key) {
                return Ok(());
            }
            match row.pending.iter_mut().find(|pending| pending.key == requester.key) {
                Some(known) if now.unix_ms.saturating_sub(known.last_unix_ms) < SEEN_EVERY_MS => {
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
                    let what = format!("key {} asks from {mac}: {why}", requester.fingerprint());
                    events::note(tx, now.unix_ms, name.as_str(), what, None)?;
                }
            }
            tx.put(MACHINES, name.as_str(), &row)
        })?;
        Ok(())
    }
}

/// Drops the key that has been silent longest, if it has gone. Tells whether there is room now.
fn make_room(pending: &mut Vec<PendingKey>, unix_ms: u64) -> bool {
    let oldest = (0..pending.len()).min_by_key(|at| pending[*at].last_unix_ms);
    match oldest.filter(|at| unix_ms.saturating_sub(pending[*at].last_unix_ms) > GONE_MS) {
        Some(at) => {
            pending.remove(at);
            true
        }
        None => false,
    }
}

/// The window takes this key.
fn take(tx: &mut Tx, now: Now, requester: &Requester, name: &NodeName) -> Result<(), StoreError> {
    let mut row = machine_row(tx, name)?;
    admit(
        tx,
        name,
        &mut row,
        AdmittedKey { key: requester.key, at_unix_ms: now.unix_ms, how: AdmissionMethod::Window },
    )?;
    tx.put(MACHINES, name.as_str(), &row)?;
    if let Some(mut window) = tx.get(WINDOW, "window")? {
        window.taken.push(name.clone());
        tx.put(WINDOW, "window", &window)?;
    }
    let what = format!("key {} admitted by the open window", requester.fingerprint());
    events::note(tx, now.unix_ms, name.as_str(), what, None)
}

/// Saves what a machine said, if it says anything new.
pub(in crate::core) fn note_seen(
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
    if row.address != before.address {
        roster_changed(tx)?;
    }
    if row != before || now.unix_ms.saturating_sub(row.last_seen_unix_ms) > SEEN_EVERY_MS {
        row.last_seen_unix_ms = now.unix_ms;
        tx.put(MACHINES, name.as_str(), &row)?;
    }
    Ok(())
}
