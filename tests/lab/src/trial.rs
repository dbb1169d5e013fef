//! `lab boot`: boots one machine and prints its console, to try a UKI.

use crate::arguments::Boot;
use crate::fleet::spec;
use anyhow::{Context, Result, bail};
use netns::stop;
use rig::child::Child;
use rig::config::Declared;
use rig::guest::{Arch, Bus, Direct, Echo, First, Guest, Mark, Spec};
use rig::lan::{Lan, dhcp};
use rig::wait::clock_ms;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

/// Succeeds when the console has shown the wanted text. Without one, it succeeds when the time is over.
pub fn run(asked: &Boot) -> Result<()> {
    let folder = std::path::absolute(&asked.folder)?;
    let dhcp = [dhcp::servers(), pxe(asked)?].concat();
    let mut lan = Lan::new(&folder)?;
    lan.start_capture()?;
    lan.start_dhcp(&dhcp)?;
    let provisioner = asked.provisioner.as_ref().map(|command| shell(&lan, command, &folder)).transpose()?;
    let limit = Duration::from_secs(asked.seconds);
    let mut machine = Guest::new(&lan, &folder, machine(asked)?)?;
    let started = clock_ms();
    machine.echo(Echo(Arc::new(move |line| {
        println!("{:8.3} {}", line.at_ms.saturating_sub(started) as f64 / 1000.0, line.text);
    })));
    machine.power_on()?;
    match &asked.until {
        Some(words) => {
            let line = machine.wait_console_after(Mark::default(), words, limit)?;
            eprintln!("lab: `{words}` after {:.1} s", line.at_ms.saturating_sub(started) as f64 / 1000.0);
        }
        None => {
            machine.wait_off(limit).or_else(|error| {
                // The end of the time is no error here, but Ctrl-C is.
                if stop::requested() { Err(error) } else { Ok(()) }
            })?;
        }
    }
    if let Ok(disk) = machine.disk(0) {
        eprintln!("lab: disk: {:?}", disk.counters()?);
    }
    eprintln!("lab: console, capture and disks are in {}", folder.display());
    drop(machine);
    drop(provisioner);
    Ok(())
}

/// Starts a shell command at the provisioner's place in the LAN. Its output goes to `provisioner.log`.
pub(crate) fn shell(lan: &Lan, command: &str, folder: &Path) -> Result<Child> {
    let mut shell = lan.provisioner().command("sh");
    shell.args(["-c", command]);
    Child::start("provisioner", shell, &folder.join("provisioner.log"))
}

/// The lines of dnsmasq's configuration that offer the UKI, if the machine gets it over the network.
fn pxe(asked: &Boot) -> Result<Vec<String>> {
    let (Some(file), false) = (&asked.uki, asked.direct) else { return Ok(Vec::new()) };
    let file = std::path::absolute(file)?;
    let (Some(folder), Some(name)) = (file.parent(), file.file_name().and_then(|name| name.to_str())) else {
        bail!("{} is not a file", file.display())
    };
    file.metadata().with_context(|| format!("UKI {}", file.display()))?;
    let architectures: &[u16] = match asked.arch {
        Arch::X86_64 => &[7, 9],
        Arch::Aarch64 => &[11],
    };
    Ok(dhcp::pxe(folder, name, architectures))
}

fn machine(asked: &Boot) -> Result<Spec> {
    let default = match asked.arch {
        Arch::X86_64 => "mini-pc",
        Arch::Aarch64 => "dgx-spark",
    };
    let class = asked.class.as_deref().unwrap_or(default);
    let declared = Declared { mac: vec![asked.mac.clone()], ..Declared::new("trial", class, "worker") };
    let mut spec = spec(&declared, 0)?;
    spec.arch = asked.arch;
    spec.memory_mib = asked.memory_mib;
    spec.cpus = asked.cpus;
    spec.first = if asked.network_first { First::Network } else { First::Disk };
    spec.disks.retain(|_| asked.disk_gib > 0);
    for disk in &mut spec.disks {
        disk.size = asked.disk_gib << 30;
        disk.bus = if asked.nvme { Bus::Nvme } else { Bus::Virtio };
    }
    let cmdline = asked.append.clone().unwrap_or_default();
    spec.direct = match asked.kernel.clone().zip(asked.initrd.clone()) {
        Some((kernel, initrd)) => Some(Direct::Kernel { kernel, initrd, cmdline }),
        None => asked.uki.clone().filter(|_| asked.direct).map(Direct::Efi),
    };
    Ok(spec)
}
