//! Fault test `rough-boot`: a firewall drops port 4011, and then the cable is pulled while the firmware fetches the boot
//! image. `muster node explain` must name both causes.

use super::machine::{AGENT, LONG, passed};
use super::{Passed, say};
use crate::site::Site;
use anyhow::{Context, Result, ensure};
use rig::wait::poll_every;
use serde_json::json;
use std::time::Duration;

/// The firmware must give up within this time after its first DISCOVER.
const SOON_MS: u64 = 60_000;
/// More than the firmware gets before the boot image.
const SOME_BYTES: u64 = 1 << 20;

pub(super) fn run_test(site: &mut Site, is_soak: bool) -> Result<Passed> {
    let (failed_after_ms, port) = port_4011(site)?;
    let transfer = cable_in_firmware(site, is_soak)?;
    passed(
        format!("port 4011 blocked (explain: {port}), cable unplugged during TFTP (explain: {transfer})"),
        json!({ "firmware_gave_up_after_ms": failed_after_ms, "explain_port": port, "explain_cable": transfer }),
    )
}

/// A firewall drops the port on which PXE firmware asks for its boot file. Returns after how many milliseconds the
/// firmware gave up, and what `muster node explain` says.
fn port_4011(site: &mut Site) -> Result<(u64, String)> {
    site.lan.drop_port(4011, true)?;
    let since = site.power_on()?;
    // The firmware prints this line when it sends its first DISCOVER.
    let asked = site.hear(since, "Start PXE over IPv4", LONG)?;
    let failed = site.hear(since, "PXE-E", LONG).context("the firmware never gave up")?;
    let took = failed.at_ms - asked.at_ms;
    ensure!(took <= SOON_MS, "the boot failed {took} ms after its first DISCOVER, later than {SOON_MS} ms");
    let verdict = verdict(site, "4011")?;
    say(&format!("port 4011 blocked: the firmware gave up after {:.0} s", took as f64 / 1000.0));
    site.lan.drop_port(4011, false)?;
    Ok((took, verdict))
}

/// Pulls the cable while the firmware fetches the boot image. The machine is off afterwards.
fn cable_in_firmware(site: &mut Site, is_soak: bool) -> Result<String> {
    let since = site.power_cycle(1)?;
    let before = site.vm().received()?;
    site.hear(since, "Downloading NBP file", LONG)?;
    poll_every(Duration::from_millis(20), || {
        let has_begun = site.vm().received()? >= before + SOME_BYTES;
        ensure!(has_begun || site.vm().is_on(), "it powered off");
        Ok(has_begun.then_some(()))
    })?;
    site.vm_mut().cut_link()?;
    say("the cable was pulled while the firmware fetched the boot image");
    if is_soak {
        site.hear(since, "PXE-E", LONG).context("the firmware never gave up")?;
    }
    // Waiting firmware keeps a processor busy, and without a cable the provisioner sees no difference.
    site.vm_mut().power_cut(2)?;
    // The TFTP server waits half a minute for a silent client.
    let verdict = verdict(site, "was interrupted")?;
    let disk = site.disk()?.counters()?;
    ensure!(disk.changes == 0, "the disk was written to before any install: {disk:?}");
    site.vm_mut().plug_link()?;
    Ok(verdict)
}

fn verdict(site: &Site, words: &str) -> Result<String> {
    let explained = site.explained(words, AGENT)?;
    Ok(explained.lines().next().unwrap_or_default().to_owned())
}
