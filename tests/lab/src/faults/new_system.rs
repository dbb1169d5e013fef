//! Fault test `new-system`: the only server of a cluster gets new systems, all but the first with another kernel.
//! Its power is cut in each step, and some of the systems never start their agent. It must always end ready in one of its two
//! systems, and the network may only bring it boot images with which it was ready.

use super::disk::{ESP, marker, partition};
use super::machine::{LONG, SWITCHING, Since, passed};
use super::{Passed, say};
use crate::site::Site;
use crate::site::parts::{self, System};
use anyhow::{Context, Result, ensure};
use muster_protocol::ids::Digest;
use muster_protocol::marker::{LENGTH, OFFSET};
use muster_protocol::status::Status;
use muster_protocol::system::{OtherState, SystemsSeen};
use rig::guest::First;
use rig::wait::{clock_ms, poll, wait_until};
use serde_json::json;
use std::path::Path;

const MIB: u64 = 1 << 20;
const COMMAND_LINE: &str = "console=ttyS0,115200 console=tty0 panic=5 loglevel=4";
const TRYING: &str = "starting a trial boot of the OS update";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fault {
    /// Nothing goes wrong.
    None,
    /// The power is cut while the root partition is written.
    CutInRoot,
    /// The power is cut while the boot image is written.
    CutInEsp,
    /// The power is cut while the marker arms the trial.
    CutAtSwitch,
    /// The power is cut when the new system has begun to start.
    CutOnTrial,
    /// The power is cut while the ESP gets its new usual boot image.
    CutAtConfirm,
    /// PID 1 is not the agent and ends, so the kernel panics.
    Panic,
    /// systemd runs, but never starts the agent.
    NoAgent,
}

/// `make soak` uses all, other runs only those with `true`.
const CASES: [(bool, First, Fault); 16] = [
    (true, First::Disk, Fault::CutInRoot),
    (true, First::Network, Fault::NoAgent),
    (true, First::Network, Fault::CutAtConfirm),
    (false, First::Disk, Fault::Panic),
    (false, First::Network, Fault::CutAtSwitch),
    (false, First::Disk, Fault::CutOnTrial),
    (false, First::Network, Fault::CutInEsp),
    (false, First::Disk, Fault::CutAtConfirm),
    (false, First::Network, Fault::CutOnTrial),
    (false, First::Disk, Fault::CutAtSwitch),
    (false, First::Network, Fault::Panic),
    (false, First::Disk, Fault::NoAgent),
    (false, First::Network, Fault::CutInRoot),
    (false, First::Disk, Fault::CutInEsp),
    (false, First::Network, Fault::None),
    (false, First::Disk, Fault::None),
];

pub(super) fn run_test(site: &mut Site, bin: &Path, is_soak: bool, seed: u64) -> Result<Passed> {
    let since = start(site)?;
    let (installed, _) = settle(site, since)?;
    site.provisioner.ssh(&address(site)?, "echo kept >/var/lib/volume && sync")?;
    let mut usual = root_only(site, &installed, seed).context("root-only update")?;
    let (mut figures, mut kernel) = (Vec::new(), running_kernel(site)?);
    for (n, (_, first, fault)) in (1..).zip(CASES).filter(|(_, (always, ..))| *always || is_soak) {
        let (began, logged) = (clock_ms(), served(site)?.len());
        site.vm_mut().try_first(first);
        let system =
            System::find(site.vm().spec().arch, Some(&kernel))?.marked(&site.dir.join("system"), n)?;
        register(site, bin, &system, n, fault)?;
        let since = go_through(site, fault, seed.wrapping_add(n))
            .with_context(|| format!("{fault:?}, {first:?} first"))?;
        let (now, command_line) =
            settle(site, since).with_context(|| format!("after {fault:?}, {first:?} first"))?;
        let is_new = command_line.contains(&format!(" muster.lab={n} "));
        check(fault, is_new, &usual, &now).with_context(|| format!("{fault:?}, {first:?} first: {now:?}"))?;
        let (wanted, running) = (if is_new { system.kernel } else { kernel }, running_kernel(site)?);
        ensure!(running == wanted, "{fault:?}, {first:?} first: it runs kernel {running}, not {wanted}");
        kernel = running;

        // Each network boot of this case was before the new system was ready, except in these two cases.
        let was_confirmed = matches!(fault, Fault::CutAtConfirm | Fault::None);
        let ready = [Some(usual.running.id.uki), was_confirmed.then_some(now.running.id.uki)];
        let served = served(site)?.split_off(logged);
        let was_ready =
            |name: &String| ready.iter().flatten().any(|uki: &Digest| uki.to_string().starts_with(name));
        ensure!(served.iter().all(was_ready), "it was served {served:?}, but was ready with {ready:?}");
        ensure!(served.is_empty() == (first == First::Disk), "{first:?} first, and it was served {served:?}");

        let (seconds, end) = ((clock_ms() - began) / 1000, if is_new { "new" } else { "old" });
        say(&format!("{fault:?}, {first:?} first: ready with the {end} OS ({kernel}) after {seconds} s"));
        figures.push(json!({ "fault": format!("{fault:?}"), "first": format!("{first:?}"), "end": end, "kernel": kernel, "seconds": seconds }));
        usual = now;
    }
    ensure!(
        site.provisioner.ssh(&address(site)?, "cat /var/lib/volume")? == "kept\n",
        "a file in /var has changed"
    );
    site.one_install()?;
    let line =
        format!("{} cases (seeds from {seed} on); each ended ready in one of the two slots", figures.len());
    passed(line, json!({ "cases": figures }))
}

/// An update that keeps the boot image writes nothing to the ESP, and lasts over a power cut.
fn root_only(site: &mut Site, before: &SystemsSeen, seed: u64) -> Result<SystemsSeen> {
    const VERSION: &str = "root-only";
    let (arch, writes) = (site.vm().spec().arch, site.disk()?.changes_in(ESP)?);
    site.provisioner.check(&parts::build(arch, &System::find(arch, None)?.node_options(VERSION)), LONG)?;
    let since = go_through(site, Fault::None, seed)?;
    let (now, _) = settle(site, since)?;
    let is_new = now.running.version.as_deref() == Some(VERSION);
    check(Fault::None, is_new, before, &now).with_context(|| format!("{now:?}"))?;
    ensure!(now.running.id.uki == before.running.id.uki, "it has another boot image");
    ensure!(site.disk()?.changes_in(ESP)? == writes, "it has written to the ESP");
    say("root-only update: ready with the new OS");
    Ok(now)
}

/// `is_new` is what the kernel's command line says.
fn check(fault: Fault, is_new: bool, before: &SystemsSeen, now: &SystemsSeen) -> Result<()> {
    let may_end_new = match fault {
        Fault::None | Fault::CutInRoot | Fault::CutInEsp => Some(true),
        Fault::CutOnTrial | Fault::Panic | Fault::NoAgent => Some(false),
        // That depends on whether the last write has survived.
        Fault::CutAtSwitch | Fault::CutAtConfirm => None,
    };
    ensure!(may_end_new.is_none_or(|wanted| wanted == is_new), "it booted the wrong slot");
    ensure!(
        is_new == (now.running.id != before.running.id),
        "its status does not match the slot that booted"
    );
    let other = now.other.as_ref().context("its inactive slot is empty")?;
    let state =
        if is_new || fault == Fault::CutAtConfirm { OtherState::Previous } else { OtherState::Failed };
    ensure!(
        other.state == state && is_new == (other.system.id == before.running.id),
        "its inactive slot is reported incorrectly"
    );
    Ok(())
}

/// Makes it the newest system. The kernel's command line has the number `n`, and breaks the system if the case needs that.
fn register(site: &Site, bin: &Path, system: &System, n: u64, fault: Fault) -> Result<()> {
    let option = match fault {
        Fault::Panic => "rdinit=/bin/mke2fs",
        Fault::NoAgent => "systemd.unit=basic.target",
        _ => "",
    };
    let arch = site.vm().spec().arch;
    let command_line = ["--cmdline".into(), format!("{COMMAND_LINE} muster.lab={n} {option}")];
    site.provisioner
        .check(&parts::build(arch, &[system.options(bin, arch)?, command_line.into()].concat()), LONG)?;
    Ok(())
}

/// Begins the update, and brings the fault about. Returns when the machine was switched on after it.
fn go_through(site: &mut Site, fault: Fault, seed: u64) -> Result<Since> {
    let (disk, ready_within) = (site.disk()?, if fault == Fault::NoAgent { "60" } else { "600" });
    match fault {
        // Either root partition may be the free one.
        Fault::CutInRoot => {
            disk.set_trap(partition(disk, 2)?.start..partition(disk, 3)?.end, "", 24 * MIB)?
        }
        Fault::CutInEsp => disk.set_trap(ESP, "", 8 * MIB)?,
        Fault::CutAtSwitch => disk.set_trap(OFFSET..OFFSET + LENGTH, r#""state":"armed""#, 1)?,
        Fault::None | Fault::CutOnTrial | Fault::CutAtConfirm | Fault::Panic | Fault::NoAgent => {}
    }
    site.provisioner.check(&["apply", "--system", "--yes", "--ready-within", ready_within], LONG)?;
    let trapped = |site: &Site| wait_until("the update to get this far", LONG, || site.disk()?.is_trapped());
    if matches!(fault, Fault::CutInRoot | Fault::CutInEsp | Fault::CutAtSwitch) {
        trapped(site)?;
    } else if fault == Fault::None {
        // The power cut below shows that the new system has become the usual one.
        site.vm().wait_off(LONG).context("it did not reboot")?;
        let since = start(site)?;
        wait_until_idle(site, since)?;
    } else {
        site.vm().wait_off(LONG).context("it did not reboot")?;
        site.disk()?.set_trap(ESP, "", 1)?;
        let since = start(site)?;
        site.hear(since, if fault == Fault::Panic { "Kernel panic" } else { TRYING }, LONG)?;
        match fault {
            Fault::CutAtConfirm => trapped(site)?,
            Fault::CutOnTrial => drop(site.hear(since, SWITCHING, LONG)?),
            _ => site.vm().wait_off(LONG).context("it did not roll back automatically")?,
        }
        let usual = marker(site.disk()?)?.context("the marker is gone")?.trial.is_none();
        ensure!(usual == (fault == Fault::CutAtConfirm), "the marker is wrong about the trial");
    }
    site.vm_mut().power_cut(seed)?;
    let since = start(site)?;
    site.hear(since, SWITCHING, LONG)?;
    ensure!(site.vm().console().said_after(since.mark, TRYING).is_none(), "it started a second trial boot");
    Ok(since)
}

/// Switches it on. When it restarts, QEMU ends, because it boots several times faster in a new one.
pub(super) fn start(site: &mut Site) -> Result<Since> {
    let since = site.power_on()?;
    site.vm().let_restart_switch_off()?;
    Ok(since)
}

/// Waits until it is ready, and the provisioner wants nothing of it. Returns when it was last switched on.
pub(super) fn wait_until_idle(site: &mut Site, mut since: Since) -> Result<Since> {
    let name = site.vm().name().to_owned();
    let look = || {
        if site.vm().went_off() {
            since = start(site)?;
        }
        site.last = site.provisioner.try_status().unwrap_or_default();
        let seen = site.last.machine(&name).cloned().unwrap_or_default();
        Ok(seen.is_ready() && seen.change.is_none() && seen.steps_since(since.ms).any(|step| step == "ready"))
    };
    ensure!(poll(LONG * 2, look, |is_over| *is_over)?, "it is not ready: {:?}", site.last.machine(&name));
    Ok(since)
}

/// Waits until it is idle. Returns its systems and its kernel's command line.
pub(super) fn settle(site: &mut Site, since: Since) -> Result<(SystemsSeen, String)> {
    wait_until_idle(site, since)?;
    let said = site.provisioner.ssh(&address(site)?, "cat /proc/cmdline /run/muster/status")?;
    let (command_line, status) = said.split_once('\n').context("it has no status")?;
    let systems = serde_json::from_str::<Status>(status)?.systems.context("it reports no systems")?;
    ensure!(!systems.on_trial, "the provisioner did not wait for the end of the trial");
    Ok((systems, format!("{command_line} ")))
}

/// The kernel's release. Fails unless the root has modules that this kernel can load.
pub(super) fn running_kernel(site: &Site) -> Result<String> {
    Ok(site.provisioner.ssh(&address(site)?, "modprobe wireguard && uname -r")?.trim().to_owned())
}

pub(super) fn address(site: &Site) -> Result<String> {
    site.last.machine(site.vm().name()).and_then(|seen| seen.address.clone()).context("it has no address")
}

/// The starts of the digests of all boot images that the provisioner's log names.
fn served(site: &Site) -> Result<Vec<String>> {
    let log = std::fs::read_to_string(site.provisioner.serve_log())?;
    Ok(log.split("uki-").skip(1).filter_map(|rest| Some(rest.split_once(".efi")?.0.to_owned())).collect())
}
