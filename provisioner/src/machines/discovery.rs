//! Discovery: inside a window that the operator has opened, an undeclared machine gets the boot image once, and waits to be
//! added or dismissed.
//!
//! Keys and MAC addresses cost nothing, but a download and a hello need a working IP address. So all limits count per
//! address, and a host that invents machines only replaces its own entries. If it has hundreds of addresses, machines
//! that have downloaded the boot image come first.

use super::error::MachineError;
use super::window::Window;
use crate::api::admission::WindowRow;
use crate::api::discovery::{DiscoveredMachine, DiscoveryPart, NetworkPorts};
use crate::config::checked::Config;
use crate::context::{Now, OperatorId, Requester};
use crate::store::rows::{VISITS, Visit};
use crate::store::{Read, Store, StoreError, Tx, events};
use muster_protocol::class::classify;
use muster_protocol::hello::{Hello, Wait, wait};
use muster_protocol::ids::Mac;
use muster_protocol::inventory::{Contents, Disk, DiskId, Nic, PciDevice};
use muster_protocol::keys::Fingerprint;
use std::collections::{BTreeMap, BTreeSet};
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
/// A flood causes one write in this time, besides that of each tick.
const SAVE_MS: u64 = 1000;
/// How long an agent may take from the download to its hello. Spanning tree alone can block its port for 30 seconds.
const START_TIMEOUT_MS: u64 = 60_000;
/// How many machines that did not start the status names.
const SHOWN_NOT_STARTED: usize = 16;

pub struct Discovery {
    window: Window,
    visits: Vec<Visit>,
    /// The store lacks some of `visits`.
    is_unsaved: bool,
    /// These three are on the monotonic clock.
    next_save_ms: u64,
    last_open_ms: Option<u64>,
    forget_at_ms: u64,
    waiting: BTreeMap<IpAddr, Waiting>,
}

struct Waiting {
    requester: Requester,
    machine: DiscoveredMachine,
    heard_ms: u64,
    has_downloaded: bool,
}

impl Discovery {
    pub fn load(view: &impl Read) -> Result<Self, StoreError> {
        let window = Window::discovery();
        let visits = view.get(VISITS, "visits")?.unwrap_or_default();
        Ok(Self {
            forget_at_ms: if window.is_saved(view)? || !visits.is_empty() { REMEMBER_MS } else { 0 },
            window,
            visits,
            is_unsaved: false,
            next_save_ms: 0,
            last_open_ms: None,
            waiting: BTreeMap::new(),
        })
    }

    /// A new window answers every machine once more. One that is still open only gets a new end.
    pub fn open(
        &mut self,
        store: &Store,
        now: Now,
        by: OperatorId,
        minutes: u64,
    ) -> Result<WindowRow, MachineError> {
        store.write(|tx| self.tick(tx, now))?;
        let is_new = !self.window.is_saved(&store.view()?)?;
        let window = self.window.open(store, now, by, minutes)?;
        if is_new {
            self.allow_another_boot();
            self.visits.retain(|visit| !visit.is_dismissed);
        }
        store.write(|tx| self.tick(tx, now))?;
        Ok(window)
    }

    /// Answers every machine once more, unless it was dismissed. The window stays open, so waiting machines stay.
    pub fn retry(&mut self, store: &Store) -> Result<(), StoreError> {
        self.allow_another_boot();
        store.write(|tx| self.save(tx))
    }

    /// Keeps the visits of machines that may still run the boot image, because they must be dismissed later.
    fn allow_another_boot(&mut self) {
        self.is_unsaved |= !self.visits.is_empty();
        for visit in self.visits.iter_mut().filter(|visit| !visit.is_dismissed) {
            visit.may_boot_again = true;
            visit.silent_since_unix_ms = None;
        }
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
        let (_, machine) = self.find(key).ok_or(MachineError::NotWaiting(key))?;
        let (address, macs) = (machine.address, machine.macs.clone());
        self.visits.retain(|visit| visit.key != Some(key));
        self.add(Visit {
            address,
            macs,
            key: Some(key),
            is_dismissed: true,
            silent_since_unix_ms: None,
            may_boot_again: false,
        });
        self.waiting.remove(&address);
        self.forget_at_ms = now.mono_ms + REMEMBER_MS;
        Ok(store.write(|tx| {
            self.save(tx)?;
            events::note(tx, now.unix_ms, events::CLUSTER, format!("key {key} dismissed"), Some(by.key))
        })?)
    }

    pub fn tick(&mut self, tx: &mut Tx, now: Now) -> Result<(), StoreError> {
        self.window.expire(tx, now)?;
        self.waiting.retain(|_, waiting| now.mono_ms.saturating_sub(waiting.heard_ms) < GONE_MS);
        if self.is_open(tx, now)? {
            (self.last_open_ms, self.forget_at_ms) = (Some(now.mono_ms), now.mono_ms + REMEMBER_MS);
        } else if !self.is_recent(now) && !self.window.is_saved(tx)? {
            self.forget_visits();
        }
        self.save(tx)
    }

    /// Visits are worth no new backup, so they keep the store's revision.
    fn save(&mut self, tx: &mut Tx) -> Result<(), StoreError> {
        match std::mem::take(&mut self.is_unsaved) {
            true => tx.put_timestamp(VISITS, "visits", &self.visits),
            false => Ok(()),
        }
    }

    fn forget_visits(&mut self) {
        self.is_unsaved |= !std::mem::take(&mut self.visits).is_empty();
    }

    fn is_open(&self, view: &impl Read, now: Now) -> Result<bool, StoreError> {
        Ok(self.window.current(view, now)?.is_some())
    }

    /// Whether a window is open, or machines of the last one may still be booting.
    pub fn is_recent(&self, now: Now) -> bool {
        now.mono_ms < self.forget_at_ms
    }

    /// The MAC addresses that have had their boot in this window. `None` if it is not open.
    pub fn answered(&self, view: &impl Read, now: Now) -> Result<Option<BTreeSet<Mac>>, StoreError> {
        let answered = self.visits.iter().filter(|visit| !visit.may_boot_again);
        let macs = || answered.flat_map(|visit| &visit.macs).copied().collect();
        Ok(self.is_open(view, now)?.then(macs))
    }

    /// An undeclared machine has downloaded the boot image. That counts as its boot, because it may never say hello.
    pub fn note_download(
        &mut self,
        store: &Store,
        now: Now,
        (address, mac): (IpAddr, Mac),
    ) -> Result<(), StoreError> {
        let is_counted = |visit: &Visit| !visit.may_boot_again && visit.macs.contains(&mac);
        if !self.is_recent(now) || self.visits.iter().any(is_counted) {
            return Ok(());
        }
        self.visits.retain(|visit| !visit.macs.contains(&mac));
        self.add(Visit {
            address,
            macs: vec![mac],
            key: None,
            is_dismissed: false,
            silent_since_unix_ms: Some(now.unix_ms),
            may_boot_again: false,
        });
        if now.mono_ms < self.next_save_ms {
            return Ok(());
        }
        self.next_save_ms = now.mono_ms + SAVE_MS;
        store.write(|tx| self.save(tx))
    }

    /// If there is no room, the address with the most visits loses its oldest.
    fn add(&mut self, visit: Visit) {
        self.visits.push(visit);
        let mut counts = BTreeMap::<IpAddr, usize>::new();
        self.visits.iter().for_each(|visit| *counts.entry(visit.address).or_default() += 1);
        let most = counts.values().copied().max().unwrap_or(0);
        if (most > VISITS_PER_ADDRESS || self.visits.len() > MOST)
            && let Some(at) = self.visits.iter().position(|visit| counts.get(&visit.address) == Some(&most))
        {
            self.visits.remove(at);
        }
        self.is_unsaved = true;
    }

    /// The boot image runs on this machine, whatever the answer to its hello is.
    pub fn note_started(&mut self, hello: &Hello) {
        let macs = macs(hello);
        for visit in self.visits.iter_mut().filter(|visit| macs.iter().any(|mac| visit.macs.contains(mac))) {
            self.is_unsaved |= visit.silent_since_unix_ms.take().is_some();
        }
    }

    /// The undeclared machines that have downloaded the boot image, and whose agent is overdue.
    fn not_started(&self, config: &Config, now: Now) -> Vec<String> {
        let is_overdue = |since| now.unix_ms.saturating_sub(since) >= START_TIMEOUT_MS;
        let overdue = self.visits.iter().filter(|visit| visit.silent_since_unix_ms.is_some_and(is_overdue));
        let macs = overdue.flat_map(|visit| &visit.macs).filter(|mac| !config.declares(mac));
        macs.take(SHOWN_NOT_STARTED).map(ToString::to_string).collect()
    }

    /// Whether the boot image that says this hello came from a discovery window.
    pub fn has_booted(&self, hello: &Hello) -> bool {
        let macs = macs(hello);
        self.visits.iter().any(|visit| macs.iter().any(|mac| visit.macs.contains(mac)))
    }

    /// Whether a window is open, and this machine was not dismissed from it.
    pub fn invites(&self, view: &impl Read, now: Now, hello: &Hello) -> Result<bool, StoreError> {
        let macs = macs(hello);
        let mut dismissed =
            self.visits.iter().filter(|visit| visit.is_dismissed).flat_map(|visit| &visit.macs);
        Ok(self.is_open(view, now)? && !dismissed.any(|mac| macs.contains(mac)))
    }

    /// Answers the boot image of an undeclared machine. Without a window, that can only come from a USB stick.
    pub fn hello(
        &mut self,
        config: &Config,
        tx: &mut Tx,
        now: Now,
        requester: &Requester,
        hello: &Hello,
    ) -> Result<Wait, StoreError> {
        let (key, address) = (requester.fingerprint(), requester.address);
        let known = self.waiting.values().find(|waiting| waiting.machine.key == key);
        let first_unix_ms = known.map_or(now.unix_ms, |known| known.machine.first_unix_ms);
        let had_downloaded = known.is_some_and(|known| known.has_downloaded);
        self.waiting.retain(|at, waiting| *at != address && waiting.machine.key != key);

        self.window.expire(tx, now)?;
        // After a restart, the end of the window is unknown until the clock is synchronised.
        let is_open = self.is_open(tx, now)? || self.window.is_saved(tx)? && self.is_recent(now);
        let started_ms = now.mono_ms.saturating_sub(hello.uptime_ms);
        let ran_in_window = self.is_recent(now) && self.last_open_ms.is_some_and(|at| started_ms <= at);
        let visit = self.visit_of(key, hello);
        let has_downloaded = had_downloaded || visit.is_some();
        if visit.is_some_and(|visit| visit.is_dismissed)
            || !is_open && (ran_in_window || self.has_booted(hello))
        {
            return Ok(dismissal());
        }

        if self.waiting.len() >= MOST
            && has_downloaded
            && let Some((&other, _)) = self.waiting.iter().find(|(_, other)| !other.has_downloaded)
        {
            self.waiting.remove(&other);
        }
        if self.waiting.len() < MOST {
            let machine = DiscoveredMachine { first_unix_ms, ..describe(config, requester, hello) };
            let waiting = Waiting { requester: *requester, machine, heard_ms: now.mono_ms, has_downloaded };
            self.waiting.insert(address, waiting);
        }
        let then =
            if is_open { ", and it restarts automatically when the discovery window closes" } else { "" };
        let reason = format!(
            "{} is not declared in cluster.toml. Nothing is written to this machine{then} (hint: muster node add NAME --key {key})",
            hello.mac
        );
        Ok(Wait { code: wait::NOT_DECLARED, reason })
    }

    /// A download belongs to the first key that names its MAC address. Then the machine's other ports get no answer either.
    fn visit_of(&mut self, key: Fingerprint, hello: &Hello) -> Option<&Visit> {
        if let Some(at) = self.visits.iter().position(|visit| visit.key == Some(key)) {
            return self.visits.get(at);
        }
        let macs = macs(hello);
        let is_its = |visit: &Visit| visit.key.is_none() && visit.macs.iter().all(|mac| macs.contains(mac));
        let visit = self.visits.iter_mut().find(|visit| is_its(visit))?;
        (visit.key, visit.macs, self.is_unsaved) = (Some(key), macs, true);
        Some(visit)
    }

    pub fn find(&self, key: Fingerprint) -> Option<(&Requester, &DiscoveredMachine)> {
        let found = self.waiting.values().find(|waiting| waiting.machine.key == key)?;
        Some((&found.requester, &found.machine))
    }

    /// The machines that wait to be added, in the order in which they came.
    pub fn waiting(&self, config: &Config) -> Vec<&DiscoveredMachine> {
        let machines = self.waiting.values().map(|waiting| &waiting.machine);
        let mut machines: Vec<_> =
            machines.filter(|machine| !machine.macs.iter().any(|mac| config.declares(mac))).collect();
        machines.sort_by_key(|machine| machine.first_unix_ms);
        machines
    }

    /// `refused` are the undeclared MAC addresses whose last request to boot got no answer.
    pub fn part(
        &self,
        config: &Config,
        view: &impl Read,
        now: Now,
        refused: &BTreeSet<Mac>,
    ) -> Result<DiscoveryPart, StoreError> {
        let until_unix_ms = self.window.current(view, now)?.map(|window| window.until_unix_ms);
        let is_spent = |it: &&Visit| {
            until_unix_ms.is_some()
                && !it.is_dismissed
                && !it.may_boot_again
                && it.key.is_none_or(|key| self.find(key).is_none())
        };
        let again =
            self.visits.iter().filter(is_spent).flat_map(|it| &it.macs).filter(|mac| refused.contains(mac));
        Ok(DiscoveryPart {
            asking_again: again.take(SHOWN_NOT_STARTED).map(ToString::to_string).collect(),
            until_unix_ms,
            waiting: self.waiting(config).len(),
            not_started: self.not_started(config, now),
        })
    }
}

/// Tells a machine to restart into its own system.
pub fn dismissal() -> Wait {
    Wait {
        code: wait::DISMISSED,
        reason: "this machine is not marked for install; nothing was written to it".into(),
    }
}

fn macs(hello: &Hello) -> Vec<Mac> {
    let others = hello.inventory.nics.iter().map(|nic| nic.mac).filter(|mac| *mac != hello.mac);
    [hello.mac].into_iter().chain(others).take(PARTS).collect()
}

/// An older agent does not say it, but shows more controllers than ports.
fn list_nics_without_driver(hello: &Hello) -> Vec<String> {
    hello.nics_without_driver.clone().unwrap_or_else(|| {
        let all = Vec::from_iter(hello.inventory.pci.iter().filter(|it| it.is_ethernet()).map(PciDevice::id));
        if all.len() > hello.inventory.nics.len() { all } else { Vec::new() }
    })
}

/// Keeps a limited part of what the machine says.
pub fn describe(config: &Config, requester: &Requester, hello: &Hello) -> DiscoveredMachine {
    let inventory = &hello.inventory;
    let cut = |text: &String| text.chars().take(CHARACTERS).collect::<String>();
    let disk = |disk: &Disk| Disk {
        name: cut(&disk.name),
        model: disk.model.as_ref().map(cut),
        id: DiskId {
            wwn: disk.id.wwn.as_ref().map(cut),
            serial: disk.id.serial.as_ref().map(cut),
            path: disk.id.path.as_ref().map(cut),
            ..disk.id
        },
        contents: disk.contents.as_ref().map(|contents| Contents {
            found: (contents.found.iter().take(PARTS).map(cut))
                .chain((contents.found.len() > PARTS).then(|| "and more".into()))
                .collect(),
            ..*contents
        }),
        changed_partitions: disk.changed_partitions.iter().take(PARTS).map(cut).collect(),
        ..*disk
    };
    let nic = |nic: &Nic| Nic { name: cut(&nic.name), driver: nic.driver.as_ref().map(cut), ..*nic };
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
        supports_kvm: inventory.supports_kvm(),
        disks: inventory.disks.iter().take(PARTS).map(disk).collect(),
        ports: NetworkPorts {
            nics: inventory.nics.iter().take(PARTS).map(nic).collect(),
            without_driver: list_nics_without_driver(hello).iter().take(PARTS).map(cut).collect(),
        },
        first_unix_ms: 0,
    }
}
