//! Fault test `own-system`: an arm64 machine with its own system, a Debian with Docker, is adopted over SSH as the
//! only server. It loses its power, and must become ready again. Then it leaves, and Muster must leave nothing behind.

use super::machine::{AGENT, LONG, passed};
use super::{MACHINES, Passed, say};
use crate::arguments::Inputs;
use crate::site::setup::Setup;
use crate::site::{Site, parts};
use anyhow::{Context, Result, ensure};
use netns::said;
use rig::config::Config;
use rig::guest::{Arch, Direct, Spec, hardware};
use rig::wait::{clock_ms, poll};
use serde_json::json;
use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Instant;

const ARCH: Arch = Arch::Aarch64;
const ADDRESS: &str = "10.77.0.11";
const MACHINE: &str = MACHINES[0];

/// The machine is the only one of its cluster. It needs no boot image and no node image.
pub(super) fn setup(inputs: &Inputs) -> Result<Setup> {
    let mut setup = Setup::of(inputs, &[MACHINE])?;
    for machine in setup.config.machines().iter_mut().filter_map(toml::Value::as_table_mut) {
        machine.remove("install");
        machine.extend([("class".into(), "dgx-spark".into()), ("os".into(), "keep".into())]);
    }
    setup.builds.push(parts::build(ARCH, &parts::downloads(ARCH, &setup.config, None)?));
    Ok(setup)
}

/// Makes the machine a DGX Spark. Its disk has a copy of the system, with the lab's SSH key and this machine's address.
pub(super) fn hardware(spec: &mut Spec, site: &Site) -> Result<()> {
    let folder = &site.dir;
    let root = folder.join("root");
    said(Command::new("cp").arg("-a").arg(parts::own_system(ARCH)?).arg(&root))?;
    fs::create_dir_all(root.join("root/.ssh"))?;
    fs::write(root.join("root/.ssh/authorized_keys"), site.provisioner.public_key()?)?;
    let network = root.join("etc/systemd/network/lan.network");
    fs::write(&network, fs::read_to_string(&network)?.replace("10.77.0.14", ADDRESS))?;
    // The system was made for containers, where udev is switched off. Here it has devices.
    fs::remove_file(root.join("etc/systemd/system/systemd-udevd.service"))?;
    let disk = folder.join(format!("{}.disk0", spec.name));
    fs::File::create_new(&disk)?.set_len(spec.disks.first().context("a machine has a disk")?.size)?;
    said(Command::new("mke2fs").args(["-q", "-F", "-t", "ext4", "-d"]).arg(&root).arg(&disk))?;

    let boot = |name: &str| {
        let found = fs::read_dir(root.join("boot"))?.flatten().map(|entry| entry.path());
        let mut found = found
            .filter(|path| path.file_name().is_some_and(|file| file.to_string_lossy().starts_with(name)));
        found.next().with_context(|| format!("the system has no /boot/{name}*"))
    };
    let (kernel, initrd) = (folder.join("kernel"), folder.join("initrd"));
    fs::copy(boot("vmlinuz-")?, &kernel)?;
    fs::copy(boot("initrd.img-")?, &initrd)?;
    fs::remove_dir_all(&root)?;
    spec.arch = Arch::Aarch64;
    spec.hardware = hardware::DGX_SPARK;
    spec.memory_mib = 2048;
    // This system has no time service that would correct its clock.
    spec.clock_error_s = 0;
    let cmdline = "root=/dev/vda rw console=ttyAMA0 net.ifnames=0".into();
    spec.direct = Some(Direct::Kernel { kernel, initrd, cmdline });
    Ok(())
}

pub(super) fn run_test(site: &mut Site, bin: &Path, seed: u64) -> Result<Passed> {
    let since = site.power_on()?;
    let started = "systemctl is-system-running --wait || true";
    let log_in = || site.check_running().map(|()| site.provisioner.ssh(ADDRESS, started));
    poll(LONG, log_in, Result::is_ok)?.context("its own OS does not respond")?;
    say(&format!("{MACHINE} booted its own OS after {} s", (clock_ms() - since.ms) / 1000));

    let began = Instant::now();
    let (target, bin) = (format!("root@{ADDRESS}"), bin.display().to_string());
    site.provisioner.check(&["adopt", MACHINE, "--ssh", &target, "--yes", "--parts", &bin], LONG)?;
    let took = began.elapsed().as_secs();
    let seen = site.see("it is ready", AGENT, |_, seen| seen.state.as_deref() == Some("ready"))?;
    ensure!(
        seen.class.detected.as_deref() == Some("dgx-spark"),
        "the DGX Spark was detected as {:?}",
        seen.class.detected
    );

    let since = site.power_cycle(seed)?;
    site.see("it is ready after a power cut", LONG, |_, seen| {
        seen.is_ready() && seen.steps_since(since.ms).count() > 0
    })?;
    let config = Config::read(&site.provisioner.config_file())?;
    let cluster = config.text("cluster", "name")?;
    // For a server, `--yes` is not enough.
    let leave = format!("echo {cluster} | /var/lib/muster/bin/muster-agent leave");
    site.provisioner.ssh(ADDRESS, &leave)?;
    let left =
        "ls -d /var/lib/muster /var/lib/rancher /opt/kata /etc/systemd/system/k3s* 2>/dev/null || true";
    let left = site.provisioner.ssh(ADDRESS, left)?;
    ensure!(left.trim().is_empty(), "it left something behind: {left}");
    passed(
        format!(
            "an arm64 machine with its own OS was ready {took} s after `muster adopt`, survived a power cut, and left the cluster cleanly"
        ),
        json!({ "seconds": took }),
    )
}
