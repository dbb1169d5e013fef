//! Fault test `power-cut`: one install with several power cuts, each in another step, and once without a cable. The seed
//! decides which unflushed writes are kept, torn or lost. The machine must continue the install, and its marker must
//! never say `installed` while the root partition differs from the image. The first boot is by PXE, the next ones by UEFI HTTP.
//! The last one is without a serial port.

use super::disk::{ESP, ROOT_A, differs, marker};
use super::machine::{AGENT, LONG, Since, passed};
use super::{Passed, say};
use crate::site::{Site, parts};
use anyhow::{Context, Result, ensure};
use muster_protocol::marker::{LENGTH, MarkerState, OFFSET};
use rig::guest::First;
use rig::guest::disk::Cut;
use serde_json::json;

const MIB: u64 = 1 << 20;

/// When the power is cut.
#[derive(Debug, Clone, Copy)]
enum Place {
    /// When the first header of a partition table is written.
    Table,
    /// When so much of the image was written since the last start.
    Image { mib: u64 },
    /// When so much of the ESP was written.
    Esp { mib: u64 },
    /// When the data partition is made. The boot entry comes next, and that is no write to the disk.
    BootEntry,
    /// When the first copy of the marker that says `installed` is written.
    Mark,
}

/// In the order of the install's steps. `make soak` uses all, other runs only those with `true`.
const PLACES: [(bool, &str, Place); 6] = [
    (false, "partition", Place::Table),
    (false, "write", Place::Image { mib: 24 }),
    (true, "write", Place::Image { mib: 64 }),
    (false, "esp", Place::Esp { mib: 8 }),
    (false, "bootentry", Place::BootEntry),
    (true, "mark", Place::Mark),
];

pub(super) fn run_test(site: &mut Site, is_soak: bool, seed: u64) -> Result<Passed> {
    let places: Vec<_> = PLACES.into_iter().filter(|(always, _, _)| *always || is_soak).collect();
    let mut cuts = Vec::new();
    let began = site.now();
    for (at, (_, step, place)) in places.iter().copied().enumerate() {
        let seed = seed.wrapping_add(at as u64);
        set_trap(site, place)?;
        site.vm_mut().boot_by_http(at > 0);
        let since = site.power_on()?;
        // Later, the disk may have a boot loader already.
        if at <= 1 {
            site.hear(since, site.vm().spec().netboot_words(), LONG)?;
        }
        if matches!(place, Place::Mark) {
            cable_out(site, since)?;
        }
        wait_for_place(site, since, place).with_context(|| format!("power cut {} in `{step}`", at + 1))?;
        let cut = site.vm_mut().power_cut(seed)?.into_iter().next().unwrap_or_default();
        let says =
            look(site).with_context(|| format!("after power cut {} in `{step}`, seed {seed}", at + 1))?;
        say(&format!(
            "power cut {} of {} in `{step}`: {}, the marker says {says}",
            at + 1,
            places.len(),
            words(&cut)
        ));
        cuts.push(json!({
            "step": step, "seed": seed, "marker": says,
            "unflushed": cut.unflushed, "kept": cut.kept, "torn": cut.torn, "lost": cut.lost,
        }));
    }
    // From here on, it starts its own system although it asks the network at every start.
    site.vm_mut().try_first(First::Network);
    site.vm_mut().set_serial_port(false)?;
    let downloads = site.boot_image_downloads()?;
    let last = site.power_on()?;
    let took = site.own_system(last)?;
    // The stages in the status cannot show this. If the last cut kept the marker, the machine is installed, and on a busy
    // host its boot image stops waiting for the provisioner before it has reported any.
    ensure!(site.boot_image_downloads()? > downloads, "it booted from its disk without trying the network");
    ensure!(look(site)? == "installed", "the system is running from a disk that is not marked as installed");
    let number = site.one_install()?;
    let all = (site.now().ms - began.ms) as f64 / 1000.0;
    passed(
        format!(
            "{} cuts and a pulled cable in one install (seeds from {seed} on), then netbooted without a serial port in {took:.0} s; order {number} executed once, root identical to the image",
            places.len()
        ),
        json!({ "cuts": cuts, "own_system_s": took, "seconds": all, "order": number }),
    )
}

/// Pulls the cable while the image is written, until the status says that the machine is silent.
fn cable_out(site: &mut Site, since: Since) -> Result<()> {
    site.hear(since, "step write begins", LONG)?;
    site.vm_mut().cut_link()?;
    say("the cable was pulled while the node image was written");
    let away = site.see("the status of a machine without a cable", AGENT, |answer, seen| {
        answer.source == "provisioner" && seen.state.as_deref() == Some("silent")
    })?;
    let reason = away.reasons.first().cloned().unwrap_or_default();
    ensure!(reason.contains("not seen for"), "the status says: {}", away.reasons.join(", "));
    ensure!(site.orders()?.done == 0, "the install finished before the cable was unplugged");
    site.vm_mut().plug_link()
}

/// Returns what the marker says. Fails if it says `installed` and the root partition differs from the image.
fn look(site: &Site) -> Result<&'static str> {
    let disk = site.disk()?;
    match marker(disk)?.map(|marker| marker.state) {
        None => Ok("nothing"),
        Some(MarkerState::Installing) => Ok("installing"),
        Some(MarkerState::Installed) => match differs(disk, &parts::node_image(site.vm().spec().arch)?)? {
            None => Ok("installed"),
            Some(at) => {
                anyhow::bail!("the marker says installed, but the root differs from the image at byte {at}")
            }
        },
    }
}

fn set_trap(site: &Site, place: Place) -> Result<()> {
    let disk = site.disk()?;
    match place {
        Place::Table => disk.set_trap(0..u64::MAX, "EFI PART", 1),
        Place::Image { mib } => disk.set_trap(ROOT_A, "", mib * MIB),
        Place::Esp { mib } => disk.set_trap(ESP, "", mib * MIB),
        Place::BootEntry => Ok(()),
        Place::Mark => disk.set_trap(OFFSET..OFFSET + LENGTH, r#""state":"installed""#, 1),
    }
}

fn wait_for_place(site: &Site, since: Since, place: Place) -> Result<()> {
    match place {
        Place::BootEntry => site.hear(since, "step seed done", LONG).map(drop),
        Place::Table | Place::Image { .. } | Place::Esp { .. } | Place::Mark => {
            rig::wait::wait_until("the install to get this far", LONG, || site.disk()?.is_trapped())
        }
    }
}

fn words(cut: &Cut) -> String {
    format!("of {} unflushed writes {} kept, {} torn, {} lost", cut.unflushed, cut.kept, cut.torn, cut.lost)
}
