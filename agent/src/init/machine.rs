//! The state of one boot. The phases fill it in, in the order of their table.

use super::attempts::Attempts;
use super::background::Background;
use super::coldplug::Coldplug;
use super::decide::BootFacts;
use super::earliest_time;
use super::key::{KeyStorage, NodeKey};
use super::network::Net;
use super::own_disk::{self, OwnDisk};
use super::ports::{Port, Setup, port_to};
use super::power_button::PowerButton;
use super::stranger::{Standing, StuckTimer};
use super::timeline::{Timeline, timed};
use crate::clock::uptime_ms;
use crate::console::{ConsoleStatus, block};
use crate::detect::nics;
use crate::detect::status::blank_status;
use crate::efi::bootentry::{self, Outcome};
use crate::efi::efivars::{self, Efivars};
use crate::log::Log;
use crate::state::{BOOT_ENTRY_FAILED, Numbers, Root};
use crate::talk::Provisioner;
use anyhow::Context;
use muster_protocol::beacon::DEFAULT_HTTP_PORT;
use muster_protocol::build_id::{self, BuildId};
use muster_protocol::capability::Capabilities;
use muster_protocol::class::{Class, classify};
use muster_protocol::condition::ConditionCode;
use muster_protocol::hello::Hello;
use muster_protocol::ids::{Digest, InstanceId, Mac, Number};
use muster_protocol::inventory::Inventory;
use muster_protocol::manifest::Manifest;
use muster_protocol::signed::Trust;
use muster_protocol::status::{Progress, State, Status};
use muster_protocol::sync::Report;
use std::net::SocketAddr;
use std::path::Path;
use tokio::sync::watch;

pub(super) struct Machine {
    pub log: &'static Log,
    pub timeline: Timeline,
    /// Taken from the kernel's boot ID, so that the node service after `switch_root` has the same one.
    pub boot: InstanceId,
    pub kernel: String,
    /// Of this boot image.
    pub build_id: Option<Digest>,
    /// This boot is a trial, and its guard runs.
    pub is_guarded: bool,
    pub coldplug: Coldplug,
    pub power_button: PowerButton,
    pub trust: Option<Trust>,
    pub inventory: Option<Inventory>,
    pub own_disk: Option<OwnDisk>,
    /// The install that a removal notice has named. For the rest of this boot, it counts as any other data.
    pub removed_install: Option<Number>,
    pub numbers: Numbers,
    pub manifest: Option<Manifest>,
    pub key: Option<NodeKey>,
    pub background: Option<Background>,
    pub net: Option<Net>,
    /// The current state of the ports.
    pub ports: Option<watch::Receiver<Vec<Port>>>,
    pub provisioner: Option<SocketAddr>,
    /// The provisioner's port for artifacts.
    pub http_port: u16,
    /// The error of the last install. Reported until the next install starts.
    pub failure: Option<String>,
    pub attempts: Attempts,
    pub standing: Standing,
    /// It boots without its declared address, because a newer node uses that.
    pub has_left_address: bool,
    /// Runs while the machine is a stranger.
    pub stuck_timer: Option<StuckTimer>,
    sequence: u64,
    state: State,
    reason: Option<String>,
    shown: Option<ConsoleStatus>,
}

impl Machine {
    pub(super) fn new(log: &'static Log, kernel: String, began_ms: u64) -> Self {
        Self {
            log,
            timeline: Timeline::begin(began_ms),
            boot: InstanceId([0; 8]),
            coldplug: Coldplug::new(&kernel),
            kernel,
            build_id: read_build_id(),
            is_guarded: false,
            power_button: PowerButton::default(),
            trust: None,
            inventory: None,
            own_disk: None,
            removed_install: None,
            numbers: Numbers::default(),
            manifest: None,
            key: None,
            background: None,
            net: None,
            ports: None,
            provisioner: None,
            http_port: DEFAULT_HTTP_PORT,
            failure: None,
            attempts: Attempts::default(),
            standing: Standing::Unknown,
            has_left_address: false,
            stuck_timer: None,
            sequence: 0,
            state: State::Netbooted,
            reason: None,
            shown: None,
        }
    }

    pub(super) fn trust(&self) -> anyhow::Result<&Trust> {
        self.trust.as_ref().context("the trust file was not read")
    }

    pub(super) fn key(&self) -> anyhow::Result<&NodeKey> {
        self.key.as_ref().context("there is no node key")
    }

    pub(super) fn choose_address_setup(&self) -> anyhow::Result<Setup> {
        Ok(Setup::of(self.manifest.as_ref(), self.key()?.other_in_firmware, self.numbers.moved_to))
    }

    /// It may be somebody else's PC that has netbooted in a discovery window.
    pub(super) fn is_stranger(&self) -> bool {
        self.standing != Standing::Declared && self.own_disk.is_none()
    }

    /// Whether it restarts into its own system when nobody answers.
    pub(super) fn leaves(&self) -> anyhow::Result<bool> {
        let disks = self.inventory.as_ref().map_or(&[][..], |inventory| &inventory.disks);
        let has_system = self.removed_install.is_some() || self.standing.leaves(self.key()?.storage, disks);
        Ok(self.own_disk.is_none() && has_system)
    }

    /// Stops being the node of this install, whose name and address may belong to another machine by now.
    pub(super) fn set_install_aside(&mut self, install: Number) -> anyhow::Result<()> {
        tracing::info!(%install, "this node was removed from the cluster; asking again as a machine with data");
        self.removed_install = Some(install);
        self.manifest = None;
        self.own_disk.take().map_or(Ok(()), |mut own_disk| own_disk.release())
    }

    /// Call this after each step. Ends the precautions for a stranger once the machine is known to be none.
    pub(super) fn note_progress(&mut self) {
        if self.is_stranger() && !self.is_guarded {
            self.stuck_timer.iter().for_each(StuckTimer::reset);
        } else {
            self.stuck_timer = None;
            self.coldplug.allow_pstore();
        }
    }

    pub(super) fn inventory(&self) -> anyhow::Result<&Inventory> {
        self.inventory.as_ref().context("the hardware has not been detected")
    }

    /// Forgets what is on the disks, so that they are read again.
    pub(super) fn forget_contents(&mut self) {
        for disk in self.inventory.iter_mut().flat_map(|inventory| &mut inventory.disks) {
            disk.contents = None;
        }
    }

    /// The files of the node on the data partition of the installed disk.
    pub(super) fn data_root() -> Root {
        Root::new(own_disk::DATA_ROOT)
    }

    pub(super) fn class(&self) -> Class {
        self.inventory.as_ref().map_or(Class::Generic, |inventory| classify(inventory, &[]))
    }

    pub(super) fn ports(&self) -> Vec<Port> {
        self.ports.as_ref().map(|ports| ports.borrow().clone()).unwrap_or_default()
    }

    /// Puts the disk first in the firmware's boot order again. If that fails, the machine still boots.
    pub(super) fn repair_boot_entry(&self) {
        let repair = || {
            let own_disk = self.own_disk.as_ref().context("there is no installed disk")?;
            let Inventory { disks, arch, .. } = self.inventory()?;
            let disk =
                disks.iter().find(|disk| disk.name == own_disk.name).context("the disk has disappeared")?;
            // Without variables, the firmware boots from the fallback path.
            let Some(mut variables) = Efivars::at(Path::new("/"), efivars::GLOBAL) else {
                return Ok(Outcome::AlreadyThere);
            };
            bootentry::repair(&mut variables, disk, &own_disk.marker, *arch)
        };
        match timed("bootentry", repair) {
            Ok(Outcome::Written) => tracing::info!("the disk is first in the boot order again"),
            Ok(Outcome::AlreadyThere) => {}
            Err(error) => {
                tracing::warn!("cannot repair the boot entry: {error:#}");
                let _only_a_warning = Root::new("/").write(BOOT_ENTRY_FAILED, b"", 0o644);
            }
        }
    }

    pub(super) fn facts(&self) -> anyhow::Result<BootFacts<'_>> {
        let trust = self.trust()?;
        Ok(BootFacts {
            trust,
            key: self.key()?.secret.public().fingerprint(),
            detected: self.class(),
            marker: self.own_disk.as_ref().map(|own_disk| &own_disk.marker),
            unbootable: self.own_disk.as_ref().and_then(|own_disk| own_disk.unbootable.as_deref()),
            kernel: &self.kernel,
            build_id: self.build_id,
            given_up: self.attempts.given_up(),
            delegation: self.numbers.delegation,
            now: earliest_time::now(trust),
        })
    }

    pub(super) fn hello(&self, mac: Mac) -> anyhow::Result<Hello> {
        Ok(Hello {
            inventory: self.inventory()?.clone(),
            marker: self.own_disk.as_ref().map(|own_disk| own_disk.marker.summary()),
            seen: self.numbers.seen(),
            uptime_ms: uptime_ms(),
            mac,
            nics_without_driver: Some(nics::without_driver(Path::new("/"))),
            adopted: false,
            key_is_unsaved: self.key()?.storage == KeyStorage::Unsaved,
            capabilities: Some(Capabilities::current()),
        })
    }

    /// Sends a report. It contains the log only if an install failed. `installed` is an order that was just completed.
    pub(super) async fn report(
        &mut self,
        provisioner: &mut Provisioner,
        step: Option<Progress>,
        installed: Option<Number>,
    ) -> anyhow::Result<()> {
        self.sequence += 1;
        let ports = self.ports();
        let address = port_to(&ports, Some(provisioner.at().ip())).and_then(|port| port.address.as_ref());
        let marker = self.own_disk.as_ref().map(|own_disk| &own_disk.marker);
        let key = self.key()?.secret.public().fingerprint();
        let failure = self.failure.iter().map(|text| ConditionCode::InstallFailed.because(text));
        let code = match self.state {
            State::Failed => ConditionCode::InstallFailed,
            State::Waiting => ConditionCode::InstallWaits,
            _ => ConditionCode::Starting,
        };
        let reason = self.reason.iter().map(|text| code.because(text));
        let status = Status {
            node: marker.map(|marker| marker.node.clone()),
            sequence: self.sequence,
            state: self.state.into(),
            step,
            address: address.map(|address| address.cidr.address),
            stages: self.timeline.stages().to_vec(),
            ..blank_status(Path::new("/"), key, self.boot, self.inventory()?, &self.kernel)
        }
        .with_conditions(failure.chain(reason).collect());
        let on_disk = marker.filter(|marker| marker.summary().installed).map(|marker| marker.order);
        let log = if self.failure.is_some() { self.log.kept() } else { Vec::new() };
        provisioner.report(&Report { status, installed: installed.or(on_disk), log }).await?;
        Ok(())
    }

    /// Sets the state for the next report and shows it on the console.
    pub(super) fn show(&mut self, state: State, reason: Option<&str>) {
        self.set_state(state, reason);
        self.print();
    }

    /// Sets the state without showing it, for states that may change again in a moment.
    pub(super) fn set_state(&mut self, state: State, reason: Option<&str>) {
        self.state = state;
        self.reason = reason.map(str::to_owned);
    }

    /// Shows the state if it changed. A serial console needs a tenth of a second for it.
    pub(super) fn print(&mut self) {
        let status = self.console_status();
        if self.shown.as_ref() != Some(&status) {
            self.log.show(&block(&status));
            self.shown = Some(status);
        }
    }

    pub(super) fn console_status(&self) -> ConsoleStatus {
        let dmi = self.inventory.as_ref().map(|inventory| &inventory.dmi);
        let vendor = dmi.and_then(|dmi| dmi.vendor.clone()).unwrap_or("unknown vendor".into());
        let product = dmi.and_then(|dmi| dmi.product.clone()).unwrap_or_default();
        let mut ports = Vec::new();
        for port in self.ports().into_iter().filter(|port| port.carrier) {
            let address = port.address.map(|address| address.cidr.address);
            ports.push((port.name, port.mac.to_string(), address));
        }
        ConsoleStatus {
            cluster: self.trust.as_ref().map_or("unknown".into(), |trust| trust.cluster_name.clone()),
            node: self.own_disk.as_ref().map(|own_disk| own_disk.marker.node.to_string()),
            machine: format!("{vendor} {product} ({})", self.class()),
            serial: dmi.and_then(|dmi| dmi.serial.clone()),
            fingerprint: self.key.as_ref().map(|key| key.secret.public().fingerprint()),
            key_kept: self.key.as_ref().is_none_or(|key| key.storage != KeyStorage::Memory),
            ports,
            provisioner: self.provisioner.map(|at| at.to_string()),
            state: self.state.to_string(),
            reason: self.failure.clone().or_else(|| self.reason.clone()),
        }
    }
}

/// The build ID of this boot image.
fn read_build_id() -> Option<Digest> {
    BuildId::find(&std::fs::read(Path::new("/").join(build_id::FILE)).ok()?).map(|build| build.id)
}
