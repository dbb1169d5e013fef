//! What the provisioner has seen of the machines since it started: their boots, hellos and reports.

use super::boot_log::BootLog;
use super::clones::Clones;
use super::live::{LiveStatus, SILENT_MS};
use super::retired::RetiredMachines;
use super::timeline::{self, Traces};
use crate::api::discovery::DiscoveredMachine;
use crate::api::history::{BootLine, UnknownMachines};
use crate::boot::event::{BootEvent, BootEventKind};
use crate::boot::firmware::FirmwareArch;
use crate::boot::seen::{UndeclaredMachine, UndeclaredMachines};
use crate::config::checked::{Config, MachineConfig};
use crate::context::{Now, Requester};
use crate::machines::known::{machine_row, name_of};
use crate::recovery::later_installs::LaterInstalls;
use crate::store::rows::{BootTrace, MachineRow, TIMELINES};
use crate::store::{Read, Store, StoreError, Tx};
use muster_protocol::ids::{Mac, NodeName, Number};
use muster_protocol::keys::Fingerprint;
use muster_protocol::status::Status;
use std::collections::BTreeMap;
use std::time::{Duration, UNIX_EPOCH};

pub const NEWER_AGENT: &str = "its agent is newer than this muster: update muster";
/// Unadmitted keys whose names are remembered; the rest must say hello again.
const NAMED: usize = 4096;
/// How many unknown machines the status names.
const SHOWN_MACS: usize = 3;
/// The same for those that ask for a BIOS boot. The operator has to fix each of them.
const SHOWN_BIOS_MACS: usize = 16;

#[derive(Default)]
pub struct Observed {
    pub clones: Clones,
    pub later_installs: LaterInstalls,
    pub retired: RetiredMachines,
    /// The newest roster that each admitted key has confirmed.
    pub rosters: BTreeMap<Fingerprint, Number>,
    /// Until when a teardown waits for each machine's next message, on the monotonic clock.
    pub teardown_deadlines: BTreeMap<Fingerprint, u64>,
    live: BTreeMap<NodeName, LiveStatus>,
    /// Which machine an unadmitted key said it is; for its reports.
    named: BTreeMap<Fingerprint, NodeName>,
    /// The hardware of the pending keys of each name, and when each was last heard, on the monotonic clock.
    claimants: BTreeMap<NodeName, Vec<(DiscoveredMachine, u64)>>,
    traces: Traces,
    boot_log: BootLog,
    undeclared: UndeclaredMachines,
}

impl Observed {
    /// Only the trace of each machine's last network boot survives a restart.
    pub fn load(view: &impl Read) -> Result<Self, StoreError> {
        Ok(Self { traces: Traces::load(view)?, ..Self::default() })
    }

    pub fn save(&mut self, store: &Store) -> Result<(), StoreError> {
        self.traces.save(store)
    }

    pub fn live(&self, name: &NodeName) -> Option<&LiveStatus> {
        self.live.get(name)
    }

    /// What the machine's agent reported last.
    pub fn status(&self, name: &NodeName) -> Option<&Status> {
        self.live(name)?.status.as_ref()
    }

    /// What the node's service has reported within the last `lifetime_ms`, unless it has rebooted since.
    pub fn recent_status(&self, name: &NodeName, now: Now, lifetime_ms: u64) -> Option<&Status> {
        let live =
            self.live(name).filter(|live| now.mono_ms.saturating_sub(live.heard_mono_ms) <= lifetime_ms)?;
        live.status.as_ref().filter(|status| status.is_of_a_node() && !live.has_rebooted && !live.newer_agent)
    }

    /// Whether the node runs a new OS that it has not confirmed yet.
    pub fn reports_trial(&self, name: &NodeName, now: Now) -> bool {
        let systems = self.recent_status(name, now, SILENT_MS).and_then(|status| status.systems.as_ref());
        systems.is_some_and(|systems| systems.on_trial)
    }

    /// The last network boot from any MAC address by which the machine is declared or was seen.
    pub fn trace(&self, machine: &MachineConfig, row: &MachineRow) -> Option<&BootTrace> {
        let seen = row.inventory.iter().flat_map(|inventory| inventory.nics.iter().map(|nic| nic.mac));
        self.traces.of(&machine.macs.iter().copied().chain(seen).collect::<Vec<_>>())
    }

    /// The last boots, packet by packet.
    pub fn boot_lines(&self) -> Vec<BootLine> {
        self.boot_log.lines()
    }

    /// Machines that netboot here and are not declared, newest first.
    pub fn undeclared(&self, config: &Config) -> Vec<(Mac, UndeclaredMachine)> {
        let mut list = self.undeclared.list();
        list.retain(|(mac, _)| !config.declares(mac));
        list
    }

    /// Those of them that have asked recently, and got no answer.
    pub fn unknown(&self, config: &Config, now: Now) -> UnknownMachines {
        let now = UNIX_EPOCH + Duration::from_millis(now.unix_ms);
        let mut list = self.undeclared(config);
        list.retain(|(_, machine)| machine.is_recent(now) && !machine.is_answered);
        let macs = list.iter().take(SHOWN_MACS).map(|(mac, _)| mac.to_string()).collect();
        let bios = list.iter().filter(|(_, machine)| machine.firmware.arch == FirmwareArch::Bios);
        let bios_macs = bios.clone().take(SHOWN_BIOS_MACS).map(|(mac, _)| mac.to_string()).collect();
        UnknownMachines { count: list.len(), macs, bios_count: bios.count(), bios_macs }
    }

    /// The machine that this key is admitted for, or else the one that it said it is.
    pub fn name(&self, view: &impl Read, requester: &Requester) -> Result<Option<NodeName>, StoreError> {
        Ok(name_of(view, &requester.key)?.or_else(|| self.named.get(&requester.fingerprint()).cloned()))
    }

    pub fn note_name(&mut self, key: Fingerprint, name: &NodeName) {
        if self.named.len() >= NAMED && !self.named.contains_key(&key) {
            self.named.clear();
        }
        self.named.insert(key, name.clone());
    }

    pub fn forget_name(&mut self, key: Fingerprint) {
        self.named.remove(&key);
    }

    /// Keeps the hardware of a machine that asks for this name. `row` limits how many there are.
    pub fn note_claimant(&mut self, now: Now, name: &NodeName, row: &MachineRow, found: DiscoveredMachine) {
        let claimants = self.claimants.entry(name.clone()).or_default();
        claimants.retain(|(other, _)| other.key != found.key);
        claimants.push((found, now.mono_ms));
        claimants.retain(|(claimant, _)| row.pending_key(claimant.key).is_some());
    }

    /// The machines that are asking for this name, and are not admitted.
    pub fn claimants(&self, name: &NodeName, now: Now) -> impl Iterator<Item = &DiscoveredMachine> {
        let all = self.claimants.get(name).into_iter().flatten();
        all.filter(move |(_, heard_ms)| now.mono_ms.saturating_sub(*heard_ms) <= SILENT_MS)
            .map(|(found, _)| found)
    }

    /// Those of them that a hint may offer as the replacement.
    pub fn new_claimants(&self, name: &NodeName, now: Now) -> impl Iterator<Item = &DiscoveredMachine> {
        self.claimants(name, now).filter(|found| !self.retired.contains(found.key))
    }

    /// What DHCP, TFTP or HTTP saw.
    pub fn note_boot(&mut self, config: &Config, event: &BootEvent) {
        self.boot_log.note(event);
        let unix_ms = event.at.duration_since(UNIX_EPOCH).map_or(0, |since| since.as_millis());
        let Some(mac) = event.mac.filter(|mac| !config.declares(mac)) else {
            self.traces.note(u64::try_from(unix_ms).unwrap_or(0), event.mac, event.peer, &event.what);
            return;
        };
        if let BootEventKind::DhcpDiscover { firmware } = event.what
            && self.undeclared.note(event.at, mac, firmware)
        {
            tracing::info!(%mac, %firmware, "an unknown machine is trying to boot (hint: muster node list --seen)");
        }
        if matches!(event.what, BootEventKind::DhcpOffer { .. }) {
            self.undeclared.note_answer(mac);
        }
    }

    /// The agent of the machine with this MAC address runs.
    pub fn note_agent(&mut self, now: Now, requester: &Requester, mac: Mac) {
        self.traces.learn(requester.address, mac);
        self.traces.note_hello(now.unix_ms, mac);
    }

    /// Keeps the status in memory and its stages in the store.
    pub fn note_status(
        &mut self,
        config: &Config,
        tx: &mut Tx,
        now: Now,
        requester: &Requester,
        name: &NodeName,
        status: &Status,
    ) -> Result<(), StoreError> {
        let Some(live) = self.live_mut(config, tx, now, requester, name)? else { return Ok(()) };
        if !live.note_status(requester, now, status) {
            return Ok(());
        }
        let (kernel, hello, boot) = (live.kernel_unix_ms, live.hello.clone(), status.boot.to_string());
        let mut rows = tx.get(TIMELINES, name.as_str())?.unwrap_or_default();
        let mut changed = timeline::add(&mut rows, &boot, kernel, &status.stages);
        if let Some(machine) = config.machine(name).filter(|_| !status.is_of_a_node()) {
            let trace = self.trace(machine, &machine_row(tx, name)?);
            let first = status.stages.iter().map(|stage| stage.started_ms).min();
            changed |= timeline::add_netboot(&mut rows, &boot, kernel, trace, hello.as_ref(), first);
        }
        if changed { tx.put(TIMELINES, name.as_str(), &rows) } else { Ok(()) }
    }

    /// The machine's entry, if this key may change it. Once a key is admitted for the name, no other one may.
    pub fn live_mut(
        &mut self,
        config: &Config,
        view: &impl Read,
        now: Now,
        requester: &Requester,
        name: &NodeName,
    ) -> Result<Option<&mut LiveStatus>, StoreError> {
        let is_other = machine_row(view, name)?.admitted.is_some_and(|known| known.key != requester.key);
        if is_other || config.machine(name).is_none() {
            return Ok(None);
        }
        Ok(Some(self.live.entry(name.clone()).or_insert_with(|| LiveStatus::new(requester, now))))
    }

    pub fn forget(&mut self, name: &NodeName) {
        self.live.remove(name);
        self.claimants.remove(name);
        self.later_installs.identities.remove(name);
    }
}
