//! The boot as a table: the order of the phases, and what happens when one fails.

use super::background::Background;
use super::machine::Machine;
use super::network::Net;
use super::own_disk::{OwnDisk, is_settled, markers};
use super::power_button::PowerButton;
use super::timeline::timed;
use super::{coldplug, decide, earliest_time, end, inventory, key, loader, mounts, trial};
use crate::clock::uptime_ms;
use crate::efi::bootentry::Variables;
use crate::efi::efivars::Efivars;
use crate::state::boot_id;
use OnFailure::{Continue, Reboot};
use anyhow::Context;
use muster_protocol::inventory::Inventory;
use muster_protocol::marker::MarkerState;
use muster_protocol::wire;
use std::path::Path;
use std::time::Duration;

/// What to do when a phase fails.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum OnFailure {
    /// Show the error and reboot.
    Reboot,
    /// Log a warning and go on.
    Continue,
}

pub(super) struct Phase {
    name: &'static str,
    run: fn(&mut Machine) -> anyhow::Result<()>,
    on_failure: OnFailure,
    /// Runs again when a disk appeared late or an install failed.
    pub on_restart: bool,
    /// Changes the running kernel (mounts, drivers, clock), so tests skip it.
    pub kernel: bool,
}

/// The phases in their order. `ask::ask` follows.
pub(super) const PHASES: &[Phase] = &[
    Phase {
        name: "mounts",
        run: |_| mounts::mount_all(),
        on_failure: Reboot,
        on_restart: false,
        kernel: true,
    },
    Phase { name: "console", run: console, on_failure: Continue, on_restart: false, kernel: false },
    Phase {
        name: "efivars",
        run: trial::mount_variables,
        on_failure: Continue,
        on_restart: false,
        kernel: true,
    },
    Phase { name: "trial", run: trial::ask_firmware, on_failure: Continue, on_restart: false, kernel: false },
    Phase { name: "modules", run: modules, on_failure: Continue, on_restart: false, kernel: true },
    Phase { name: "links", run: links, on_failure: Reboot, on_restart: false, kernel: false },
    Phase { name: "loader", run: |_| loader::log(), on_failure: Continue, on_restart: false, kernel: false },
    Phase { name: "trust", run: trust, on_failure: Reboot, on_restart: false, kernel: false },
    Phase { name: "clock", run: earliest_time, on_failure: Continue, on_restart: false, kernel: true },
    Phase { name: "disks", run: disks, on_failure: Continue, on_restart: true, kernel: false },
    Phase { name: "last-time", run: earliest_time, on_failure: Continue, on_restart: true, kernel: true },
    Phase { name: "key", run: node_key, on_failure: Reboot, on_restart: true, kernel: false },
    Phase { name: "network", run: network, on_failure: Reboot, on_restart: true, kernel: false },
    Phase { name: "detect", run: detect, on_failure: Continue, on_restart: true, kernel: false },
];

pub(super) fn run<'a>(
    machine: &mut Machine,
    phases: impl IntoIterator<Item = &'a Phase>,
) -> anyhow::Result<()> {
    for phase in phases {
        let done = timed(phase.name, || (phase.run)(machine));
        machine.note_progress();
        match (done, phase.on_failure) {
            (Ok(()), _) => {}
            (Err(error), Reboot) => {
                return Err(error.context(format!("step `{}` failed", phase.name)));
            }
            (Err(error), Continue) => tracing::warn!("step {} failed: {error:#}", phase.name),
        }
    }
    Ok(())
}

/// Opens the consoles and reads the ID of this boot.
fn console(machine: &mut Machine) -> anyhow::Result<()> {
    machine.log.attach(Path::new("/"));
    machine.boot = boot_id().context("reading the boot ID")?;
    Ok(())
}

fn modules(machine: &mut Machine) -> anyhow::Result<()> {
    if !machine.coldplug.has_modules() {
        tracing::warn!(
            kernel = machine.kernel,
            "this image has no modules for the kernel; only built-in drivers will work"
        );
    }
    coldplug::install_modprobe().context("installing the kernel's modprobe")?;
    let mut loaded = load_drivers(machine, 0);
    let has_late_nics = machine.coldplug.has_late_nics();
    if has_late_nics {
        loaded += load_drivers(machine, ENUMERATION_MS);
    }
    machine.coldplug.add_late_nics();
    if has_late_nics {
        loaded += load_drivers(machine, ENUMERATION_MS);
    }
    machine.coldplug.load(coldplug::PSTORE);
    tracing::info!(loaded, "drivers");
    machine.power_button = PowerButton::open(Path::new("/"));
    Ok(())
}

/// How long a device behind USB or Thunderbolt may take to appear.
const ENUMERATION_MS: u64 = 2_000;

/// Ends when no driver has loaded for `quiet_ms`. One pass loads the drivers of buses, the next those of their devices.
fn load_drivers(machine: &mut Machine, quiet_ms: u64) -> usize {
    let (mut loaded, mut changed_ms) = (0, uptime_ms());
    loop {
        match machine.coldplug.pass() {
            0 if uptime_ms() >= changed_ms + quiet_ms => return loaded,
            0 => end::pause(Duration::from_millis(100)),
            new => (loaded, changed_ms) = (loaded + new, uptime_ms()),
        }
    }
}

/// `muster image build` puts the cluster's trust file here.
const TRUST: &str = "/etc/muster/trust";

fn trust(machine: &mut Machine) -> anyhow::Result<()> {
    let bytes = std::fs::read(TRUST).with_context(|| {
        format!(
            "reading {TRUST}\nhint: this boot image does not belong to a cluster; build one with `muster image build`"
        )
    })?;
    let trust = wire::decode(&bytes).with_context(|| format!("reading {TRUST}"))?;
    machine.trust = Some(trust);
    Ok(())
}

/// Waits for the disks to appear, finds the one that this cluster installed, and mounts its data partition. If that
/// fails, it tries this machine's other disks.
fn disks(machine: &mut Machine) -> anyhow::Result<()> {
    const LOOK_MS: u64 = 50;
    let cluster = machine.trust()?.cluster;
    let (started, mut changed, mut known) = (uptime_ms(), uptime_ms(), None);
    let ranked = loop {
        if machine.coldplug.pass() > 0 {
            changed = uptime_ms();
        }
        let names: Vec<String> =
            crate::detect::disks::read(Path::new("/")).into_iter().map(|disk| disk.name).collect();
        let any = !names.is_empty();
        let mut found = None;
        if known.as_ref() != Some(&names) {
            (known, changed) = (Some(names), uptime_ms());
            found = Some(markers(Path::new("/")));
        }
        let certain = found.as_ref().is_some_and(|found| found.is_certain(cluster));
        let now = uptime_ms();
        if is_settled(certain, any, now.saturating_sub(changed), now.saturating_sub(started)) {
            // The markers were not read in this round if the list of disks stayed the same.
            break found
                .unwrap_or_else(|| markers(Path::new("/")))
                .after_removal_of(machine.removed_install)
                .ranked(cluster);
        }
        end::pause(Duration::from_millis(LOOK_MS));
    };
    tracing::info!(disks = known.unwrap_or_default().join(","), "disks");
    let already = machine.own_disk.take().filter(|own_disk| own_disk.mounted);
    let mut ranked = ranked.into_iter();
    machine.own_disk = ranked.next();
    // The check of its data partition may take long.
    machine.note_progress();
    let Some(own_disk) = &mut machine.own_disk else { return Ok(()) };
    let marker = &own_disk.marker;
    tracing::info!(disk = own_disk.name, node = %marker.node, order = %marker.order, state = ?marker.state, "marker");
    if let Some(mut already) = already {
        if already.name == own_disk.name {
            own_disk.mounted = true;
            return Ok(());
        }
        already.release()?;
    }
    if own_disk.marker.state == MarkerState::Installed {
        own_disk.mount_data(&mut machine.coldplug);
    }
    if let Some(why) = own_disk.unbootable.clone() {
        let is_mine = |other: &OwnDisk| {
            other.marker.key == own_disk.marker.key && other.marker.state == MarkerState::Installed
        };
        let other = ranked.filter(is_mine).find_map(|mut other| {
            other.mount_data(&mut machine.coldplug);
            other.mounted.then_some(other)
        });
        if let Some(other) = other {
            tracing::error!(disk = own_disk.name, why, "cannot boot this disk; using {} instead", other.name);
            *own_disk = other;
        }
    }
    if own_disk.mounted {
        machine.numbers = Machine::data_root().numbers().context("reading the accepted sequence numbers")?;
    }
    Ok(())
}

fn detect(machine: &mut Machine) -> anyhow::Result<()> {
    inventory::refresh(machine, Path::new("/"));
    inventory::note_markers(machine, Path::new("/"));
    let class = machine.class();
    let Inventory { arch, dmi, cpu, memory_bytes, disks, nics, pci, firmware, kvm: _ } =
        machine.inventory()?;
    let or_none = |text: &Option<String>| text.clone().unwrap_or("none".into());
    tracing::info!(
        %class, %arch, vendor = or_none(&dmi.vendor), product = or_none(&dmi.product), serial = or_none(&dmi.serial),
        cpu = cpu.model, threads = cpu.threads, memory_mib = memory_bytes >> 20, disks = disks.len(),
        nics = nics.len(), pci = pci.len(), uefi = firmware.uefi, "machine"
    );
    if let Some(own_disk) = machine.own_disk.as_mut().filter(|own_disk| own_disk.mounted) {
        if !decide::slots(&own_disk.marker, &machine.kernel, machine.build_id).is_empty() {
            return Ok(());
        }
        // No slot can boot, so only a new install order helps.
        // The operator who gives it needs to see what is on it.
        own_disk.release()?;
    }
    inventory::look(machine, Path::new("/"));
    Ok(())
}

/// Runs twice: files get their time stamps from the clock, and the node's own disk may know a later time than the image.
fn earliest_time(machine: &mut Machine) -> anyhow::Result<()> {
    earliest_time::floor(machine.trust()?, &Machine::data_root())
}

pub(super) fn node_key(machine: &mut Machine) -> anyhow::Result<()> {
    let mounted = machine.own_disk.as_ref().is_some_and(|own_disk| own_disk.mounted);
    let on_disk = if mounted { Machine::data_root().key() } else { Ok(None) };
    let on_disk = on_disk.unwrap_or_else(|error| {
        tracing::error!("{:#}", anyhow::Error::new(error));
        None
    });
    let mut variables = Efivars::at(Path::new("/"), key::VENDOR);
    let firmware = variables.as_mut().map(|variables| variables as &mut dyn Variables);
    let had = machine.key.take().map(|key| key.secret);
    let key = key::find(on_disk, firmware, had, !machine.is_stranger(), || {
        let mut seed = [0; 32];
        getrandom::fill(&mut seed).context("getting random bytes")?;
        Ok(seed)
    })?;
    if let Some(error) = variables.and_then(|variables| variables.hide(key::NAME).err()) {
        tracing::warn!(%error, "the node key in the firmware may be readable by users other than root");
    }
    let public = key.secret.public();
    tracing::info!(fingerprint = %public.fingerprint(), storage = ?key.storage, "node key");
    machine.key = Some(key);
    if mounted {
        let manifest = Machine::data_root().manifest(machine.trust()?, &public);
        match manifest {
            Ok(manifest) => machine.manifest = manifest.map(|manifest| manifest.get().clone()),
            // The machine still boots, with an address from DHCP.
            Err(error) => tracing::error!("{:#}", anyhow::Error::new(error)),
        }
    }
    Ok(())
}

/// Starts the network's thread, so that links come up while PID 1 looks at the disks.
fn links(machine: &mut Machine) -> anyhow::Result<()> {
    let background = Background::start()?;
    // The boot ID is random enough for jitter. getrandom blocks until the kernel has gathered entropy, which
    // took 1.6 s on an arm64 machine.
    let [a, b, c, d, ..] = machine.boot.0;
    let net = background.run(async { Net::start(u32::from_le_bytes([a, b, c, d])) })?;
    machine.ports = Some(net.ports.clone());
    machine.net = Some(net);
    machine.background = Some(background);
    Ok(())
}

/// Starts configuring addresses: the manifest on the disk, if any, has been read by now.
fn network(machine: &mut Machine) -> anyhow::Result<()> {
    let net = machine.net.as_ref().context("the network was not started")?;
    net.setup.send_replace(machine.choose_address_setup()?.giving_way());
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_phase_has_its_own_name_and_the_key_comes_before_the_network() {
        let names: Vec<&str> = PHASES.iter().map(|phase| phase.name).collect();
        let mut unique = names.clone();
        unique.sort_unstable();
        unique.dedup();
        assert_eq!(unique.len(), names.len());
        let at = |name| names.iter().position(|known| *known == name);
        assert!(at("disks") < at("key") && at("key") < at("network"));
    }
}
