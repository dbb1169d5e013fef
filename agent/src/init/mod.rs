//! PID 1 of the boot image.
//! It runs a fixed table of phases, then asks the provisioner what to do and does it.
//!
//! It never exits. After an error it cannot recover from, it shows the error on the console and reboots.

/// The boot as a table of phases.
mod phases;

/// The state of one boot.
mod machine;
/// Connects Thunderbolt devices.
mod thunderbolt;
/// When each stage began and how long it took.
pub mod timeline;

/// The thread that runs tokio.
mod background;
/// Loads the drivers of all devices.
pub mod coldplug;
/// The clock is never earlier than the build time of the image.
pub mod earliest_time;
/// Detects the hardware and what is on the disks.
mod inventory;
/// The node key.
mod key;
/// Which boot loader started this kernel.
mod loader;
/// Which kernel module a device needs.
mod modules;
/// Mounts `/proc`, `/sys`, `/dev` and the like.
mod mounts;
/// Gives every port with a link an address.
mod network;
/// Finds the disk that this cluster installed.
mod own_disk;
/// Decides which port gets which address (pure).
mod ports;

/// Finds the provisioner and asks it what to do.
mod ask;
/// Decides what to do after an answer, or without one (pure).
pub mod decide;
/// Protects a machine that is not known to be declared.
mod stranger;

/// Counts failed attempts to install.
mod attempts;
/// Switches into the installed system.
mod boot;
/// Takes or leaves a declared address that another machine uses.
mod contested_address;
/// Erases a removed node.
mod erase;
/// Files for systemd and the node service.
mod handover;
/// Runs the installer and reports its progress.
mod install;
/// Fills an empty data partition with the image's `/var`.
mod skeleton;
/// The one boot of a new system.
mod trial;

/// Reboots, and reaps orphaned processes.
mod end;
/// Notices a press of the power button.
mod power_button;

pub use decide::slots;

use crate::clock::uptime_ms;
use crate::detect::kernel_release;
use crate::log::Log;
use anyhow::Context;
use ask::Decision;
use boot::BootFailure;
use machine::Machine;
use muster_protocol::slot::SlotId;
use std::time::Duration;

/// The pause after a failed install, so that a person can read the console before the machine asks again.
const AFTER_FAILURE: Duration = Duration::from_secs(10);

/// Boots this machine. Called when the agent is PID 1.
pub fn run() -> ! {
    let began_ms = uptime_ms();
    let log = Log::of_pid_1().install();
    end::prepare(log);
    let kernel = kernel_release();
    // The first line: its time stamp shows when PID 1 started.
    tracing::info!("muster-agent {} as PID 1, kernel {kernel}", env!("CARGO_PKG_VERSION"));
    let mut machine = Machine::new(log, kernel, began_ms);
    match stranger::StuckTimer::start() {
        Ok(timer) => machine.stuck_timer = Some(timer),
        Err(error) => tracing::warn!(%error, "cannot start the timer that restarts a stuck boot"),
    }
    let failed = run_until_error(&mut machine);
    end::show_and_reboot(&machine.console_status(), &format!("{failed:#}"))
}

/// Returns only after an error that it cannot recover from.
fn run_until_error(machine: &mut Machine) -> anyhow::Error {
    if let Err(error) = phases::run(machine, phases::PHASES) {
        return error;
    }
    loop {
        let done = ask_and_act(machine).and_then(|end| end.map_or(Ok(()), |end| end_boot(machine, end)));
        if let Err(error) = done {
            return error;
        }
        end::reap();
    }
}

/// How a boot of the boot image ends.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum BootOutcome {
    /// Reboot from the disk: the install is complete, or the machine is not to be installed.
    Restart,
    /// The machine is erased.
    PowerOff,
    /// Switch into the first of these slots that can be mounted.
    Boot { slots: Vec<SlotId> },
}

/// A whole boot for tests, on a running kernel. It mounts only the data partition, loads no drivers, does not
/// set the clock, and returns instead of rebooting or switching root. `tests/system` runs it in a namespace
/// with its own `/`.
///
/// With `prepare`, it also mounts the installed system and writes the files for it, so that a container can start it.
/// `kernel` is the release of the boot image's kernel, if another one runs.
pub fn rehearse(log: &'static Log, kernel: Option<String>, prepare: bool) -> anyhow::Result<BootOutcome> {
    let mut machine = Machine::new(log, kernel.unwrap_or_else(kernel_release), uptime_ms());
    machine.timeline = timeline::Timeline::without_kernel(uptime_ms());
    phases::run(&mut machine, phases::PHASES.iter().filter(|phase| !phase.kernel))?;
    loop {
        if let Some(end) = ask_and_act(&mut machine)? {
            if prepare && matches!(end, BootOutcome::Boot { .. }) {
                boot::prepare(&mut machine).map_err(BootFailure::into_error)?;
            }
            return Ok(end);
        }
        end::reap();
    }
}

/// Asks once and acts on the answer. `None` means: ask again.
fn ask_and_act(machine: &mut Machine) -> anyhow::Result<Option<BootOutcome>> {
    match timeline::timed("ask", || in_background(machine))? {
        Decision::StartOver => start_over(machine),
        Decision::Leave => Ok(Some(BootOutcome::Restart)),
        Decision::Install { order, provisioner, found } => {
            trial::give_up(machine);
            match install::install(machine, &order, provisioner, found) {
                Ok(()) => Ok(Some(BootOutcome::Restart)),
                Err(error) => start_over_after(machine, &error),
            }
        }
        Decision::Erase { order, mut provisioner } => {
            trial::give_up(machine);
            match erase::erase_machine(machine, &order, &mut provisioner) {
                Ok(()) => Ok(Some(BootOutcome::PowerOff)),
                Err(error) => start_over_after(machine, &error),
            }
        }
        Decision::SetAside(install) => {
            trial::give_up(machine);
            machine.set_install_aside(install)?;
            start_over(machine)
        }
        Decision::Boot { slots } => Ok(Some(BootOutcome::Boot { slots })),
    }
}

fn start_over_after(machine: &mut Machine, error: &anyhow::Error) -> anyhow::Result<Option<BootOutcome>> {
    tracing::error!("{error:#}");
    end::pause(AFTER_FAILURE);
    start_over(machine)
}

fn start_over(machine: &mut Machine) -> anyhow::Result<Option<BootOutcome>> {
    phases::run(machine, phases::PHASES.iter().filter(|phase| phase.on_restart)).map(|()| None)
}

/// Returns only if no slot could be mounted. Then the machine asks again.
fn end_boot(machine: &mut Machine, end: BootOutcome) -> anyhow::Result<()> {
    if machine.power_button.was_pressed() {
        power_off(machine);
    }
    match end {
        BootOutcome::Restart => end::reboot(),
        BootOutcome::PowerOff => end::power_off(),
        BootOutcome::Boot { .. } => match boot::boot(machine) {
            BootFailure::Broken(error) => Err(error.context("the installed system cannot be started")),
            BootFailure::NoSlot(why) => {
                if let Some(own_disk) = &mut machine.own_disk {
                    own_disk.unbootable = Some(why);
                    // Only a new install order helps now.
                    // The operator who gives it needs to see what is on the disk.
                    own_disk.release()?;
                }
                inventory::look(machine, std::path::Path::new("/"));
                Ok(())
            }
        },
    }
}

fn in_background(machine: &mut Machine) -> anyhow::Result<Decision> {
    let background = machine.background.take().context("the network was not started")?;
    let mut net = machine.net.take().context("the network was not started")?;
    let button = std::mem::take(&mut machine.power_button);
    let decision = background.run(async {
        tokio::select! {
            biased;
            () = button.pressed() => None,
            decision = ask::ask(machine, &mut net) => Some(decision),
        }
    });
    let Some(decision) = decision else { power_off(machine) };
    machine.power_button = button;
    machine.net = Some(net);
    machine.background = Some(background);
    decision
}

fn power_off(machine: &mut Machine) -> ! {
    tracing::info!("power button pressed; powering off");
    if let Some(Err(error)) = machine.own_disk.as_mut().map(own_disk::OwnDisk::release) {
        tracing::warn!("{error:#}");
    }
    end::power_off()
}

/// Random bits for jitter of the retries.
fn random_u16() -> anyhow::Result<u16> {
    let mut bytes = [0; 2];
    getrandom::fill(&mut bytes).context("getting random bytes")?;
    Ok(u16::from_le_bytes(bytes))
}
