//! Discovery: inside a window that the operator has opened, an undeclared machine gets the boot image once, and waits to be
//! added or dismissed.
//!
//! Keys and MAC addresses cost nothing, but a download and a hello need a working IP address. So all limits count per
//! address, and a host that invents machines only replaces its own entries.

use super::error::MachineError;
use super::window::{Window, WindowKind};
use crate::api::admission::WindowRow;
use crate::api::discovery::{DiscoveredMachine, DiscoveryPart};
use crate::config::checked::Config;
use crate::context::{Now, OperatorId, Requester};
use crate::store::rows::{VISITS, Visit, Visits};
use crate::store::{Read, Store, StoreError, Tx, events};
use muster_protocol::class::classify;
use muster_protocol::hello::{Hello, Wait, wait};
use muster_protocol::ids::Mac;
use muster_protocol::inventory::{Contents, Disk, DiskId};
use muster_protocol::keys::Fingerprint;
use std::collections::BTreeMap;
use std::net::IpAddr;

/// Waiting machines, and visits. Each takes a few KiB of memory at most.
const MOST: usize = 512;
/// A DHCP server may give one address to several machines in turn.
const VISITS_PER_ADDRESS: usize = 4;
/// NICs and disks of a machine, and things on a disk.
const PARTS: usize = 8;
const CHARACTERS: usize = 80;
/// A machine asks every five seconds.
const GONE_MS: u64 = 60_000;
/// For this long after the window, its machines are told to restart. One that cannot ask restarts by itself sooner.
const REMEMBER_MS: u64 = 600_000;

pub struct Discovery {
    window: Window,
    visits: Visits,
    /// The store lacks some of `visits`.
    is_unsaved: bool,
    /// On the monotonic clock.
    forget_at_ms: u64,
    waiting: BTreeMap<IpAddr, Waiting>,
}

struct Waiting {
    requester: Requester,
    machine: DiscoveredMachine,
    heard_ms: u64,
}

impl Discovery {
    pub fn load(view: &impl Read) -> Result<Self, StoreError> {
        let (window, visits) = (Window::new(WindowKind::Discovery), view.get(VISITS, "visits")?);
        let (visits, waiting) = (visits.unwrap_or_default(), BTreeMap::new());
        Ok(Self { window, visits, is_unsaved: false, forget_at_ms: REMEMBER_MS, waiting })
    }

    /// A new window answers every machine once more. One that is still open only gets a new end.
    pub fn open(
        &mut self,
        store: &Store,
        now: Now,
        by: OperatorId,
        minutes: u64,
    ) -> Result<WindowRow, MachineError> {
        let was_open = self.is_open(&store.view()?, now)?;
        let window = self.window.open(store, now, by, minutes)?;
        if !was_open {
            self.visits.booted.clear();
            self.is_unsaved = true;
        }
        store.write(|tx| self.tick(tx, now))?;
        Ok(window)
    }

    pub fn close(&mut self, store: &Store, now: Now, by: OperatorId) -> Result<(), MachineError> {
        self.window.close(store, now, by)
    }

    pub fn dismiss(
        &mut self,
        store: &Store,
        now: Now,
        by: OperatorId,
        key: Fingerprint,
    ) -> Result<(), MachineError> {
        self.find(key).ok_or(MachineError::NotWaiting(key))?;
        let mut visits = self.visits.clone();
        visits.dismissed.push(key);
        store.write(|tx| {
            tx.put(VISITS, "visits", &visits)?;
            events::note(tx, now.unix_ms, events::CLUSTER, format!("key {key} dismissed"), Some(by.key))
        })?;
        (self.visits, self.forget_at_ms) = (visits, now.mono_ms + REMEMBER_MS);
        self.waiting.retain(|_, waiting| waiting.machine.key != key);
        Ok(())
    }

    /// Saves new visits. That happens only here, once a second, so that a flood cannot wear out the disk.
    pub fn tick(&mut self, tx: &mut Tx, now: Now) -> Result<(), StoreError> {
        self.window.expire(tx, now)?;
        self.waiting.retain(|_, waiting| now.mono_ms.saturating_sub(waiting.heard_ms) < GONE_MS);
        if self.is_open(tx, now)? {
            self.forget_at_ms = now.mono_ms + REMEMBER_MS;
        } else if now.mono_ms >= self.forget_at_ms && !self.window.is_saved(tx)? {
            self.is_unsaved |= std::mem::take(&mut self.visits) != Visits::default();
        }
        if std::mem::take(&mut self.is_unsaved) { tx.put(VISITS, "visits", &self.visits) } else { Ok(()) }
    }

    fn is_open(&self, view: &impl Read, now: Now) -> Result<bool, StoreError> {
        Ok(self.window.current(view, now)?.is_some())
    }

    /// The MAC addresses that have had their boot in this window. `None` if it is not open.
    pub fn answered(&self, view: &impl Read, now: Now) -> Result<Option<Vec<Mac>>, StoreError> {
        let macs = || self.visits.booted.iter().flat_map(|visit| &visit.macs).copied().collect();
        Ok(self.is_open(view, now)?.then(macs))
    }

    /// A machine has downloaded the boot image, or runs it.
    pub fn note_visit(&mut self, view: &impl Read, now: Now, visit: Visit) -> Result<(), StoreError> {
        if !self.is_open(view, now)? || self.visits.booted.contains(&visit) {
            return Ok(());
        }
        let booted = &mut self.visits.booted;
        let own: Vec<usize> = (0..booted.len()).filter(|at| booted[*at].address == visit.address).collect();
        if own.len() >= VISITS_PER_ADDRESS || booted.len() >= MOST {
            booted.remove(own.first().copied().unwrap_or(0));
        }
        booted.push(visit);
        self.is_unsaved = true;
        Ok(())
    }

    /// Whether the boot image that says this hello came from a discovery window.
    pub fn has_booted(&self, hello: &Hello) -> bool {
        self.visits.booted.iter().any(|visit| macs(hello).iter().any(|mac| visit.macs.contains(mac)))
    }

    /// Answers the boot image of an undeclared machine. Without a window, that can only come from a USB stick.
    pub fn hello(
        &mut self,
        config: &Config,
        view: &impl Read,
        now: Now,
        requester: &Requester,
        hello: &Hello,
    ) -> Result<Wait, StoreError> {
        let (key, address) = (requester.fingerprint(), requester.address);
        let first_unix_ms = self.find(key).map_or(now.unix_ms, |(_, machine)| machine.first_unix_ms);
        self.waiting.retain(|at, waiting| *at != address && waiting.machine.key != key);
        let is_open = self.is_open(view, now)?;
        if self.visits.dismissed.contains(&key) || !is_open && self.has_booted(hello) {
            return Ok(dismissal());
        }
        self.note_visit(view, now, Visit { address, macs: macs(hello) })?;
        if self.waiting.len() < MOST {
            let machine = DiscoveredMachine { first_unix_ms, ..describe(config, requester, hello) };
            self.waiting.insert(address, Waiting { requester: *requester, machine, heard_ms: now.mono_ms });
        }
        let then = if is_open { ", and it restarts by itself when the discovery window closes" } else { "" };
        let reason = format!(
            "{} is not declared in cluster.toml. Nothing is written to this machine{then} (hint: muster node add NAME --key {key})",
            hello.mac
        );
        Ok(Wait { code: wait::NOT_DECLARED, reason })
    }

    pub fn find(&self, key: Fingerprint) -> Option<(&Requester, &DiscoveredMachine)> {
        let found = self.waiting.values().find(|waiting| waiting.machine.key == key)?;
        Some((&found.requester, &found.machine))
    }

    /// The machines that wait to be added, in the order in which they came.
    pub fn waiting(&self, config: &Config) -> Vec<&DiscoveredMachine> {
        let is_declared = |mac| config.machines.iter().any(|machine| machine.macs.contains(mac));
        let machines = self.waiting.values().map(|waiting| &waiting.machine);
        let mut machines: Vec<_> = machines.filter(|machine| !machine.macs.iter().any(is_declared)).collect();
        machines.sort_by_key(|machine| machine.first_unix_ms);
        machines
    }

    pub fn part(&self, config: &Config, view: &impl Read, now: Now) -> Result<DiscoveryPart, StoreError> {
        let until_unix_ms = self.window.current(view, now)?.map(|window| window.until_unix_ms);
        Ok(DiscoveryPart { until_unix_ms, waiting: self.waiting(config).len() })
    }
}

/// Tells a machine to restart into its own system.
pub fn dismissal() -> Wait {
    Wait {
        code: wait::DISMISSED,
        reason: "this machine is not to be installed; nothing was written to it".into(),
    }
}

fn macs(hello: &Hello) -> Vec<Mac> {
    let others = hello.inventory.nics.iter().map(|nic| nic.mac).filter(|mac| *mac != hello.mac);
    [hello.mac].into_iter().chain(others).take(PARTS).collect()
}

/// Keeps a limited part of what the machine says.
fn describe(config: &Config, requester: &Requester, hello: &Hello) -> DiscoveredMachine {
    let inventory = &hello.inventory;
    let cut = |text: &String| text.chars().take(CHARACTERS).collect::<String>();
    let disk = |disk: &Disk| Disk {
        name: cut(&disk.name),
        model: disk.model.as_ref().map(cut),
        id: DiskId {
            wwn: disk.id.wwn.as_ref().map(cut),
            serial: disk.id.serial.as_ref().map(cut),
            ..disk.id
        },
        contents: disk.contents.as_ref().map(|contents| Contents {
            found: contents.found.iter().take(PARTS).map(cut).collect(),
            ..*contents
        }),
        ..*disk
    };
    let model: Vec<String> = inventory.dmi.vendor.iter().chain(&inventory.dmi.product).map(cut).collect();
    DiscoveredMachine {
        key: requester.fingerprint(),
        address: requester.address,
        macs: macs(hello),
        arch: inventory.arch,
        class: classify(inventory, &config.hardware),
        model: model.join(" "),
        serial: inventory.dmi.serial.as_ref().map(cut),
        memory_bytes: inventory.memory_bytes,
        disks: inventory.disks.iter().take(PARTS).map(disk).collect(),
        first_unix_ms: 0,
    }
}
