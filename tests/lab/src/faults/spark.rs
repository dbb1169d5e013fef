//! Fault test `spark`: an arm64 machine that identifies as a DGX Spark is installed by PXE with the images of `[image] spark`.
//! Then it gets an OS update, a rollback, and a reinstall on a new disk. It has no GPU.

use super::custom_image::register_parts;
use super::machine::{LONG, passed};
use super::new_system::{address, running_kernel, settle, start};
use super::{MACHINES, Passed, say};
use crate::arguments::Inputs;
use crate::site::setup::Setup;
use crate::site::{Site, parts};
use anyhow::{Context, Result, ensure};
use muster_protocol::system::SystemsSeen;
use rig::first_install::ADD_GPU;
use rig::guest::Arch;
use rig::wait::wait_until;
use serde_json::json;
use std::path::Path;

const SPARK: &str = "dgx-spark-1";
const ARCH: Arch = Arch::Aarch64;
const UPDATE_ARGUMENT: &str = "muster.lab=update";
/// Without a GPU, the driver is there but has not started.
const CHECK_NODE: &str = "set -ex; systemctl is-system-running --wait || { systemctl --failed >&2; false; }; \
    modinfo -F version nvidia-uvm | grep '^580[.]'; ldconfig -p | grep libcuda.so.1; \
    for s in cdi-refresh persistenced; do systemctl show -p Result nvidia-$s | grep exec-condition; done";
/// The real module refuses to load only after the kernel has resolved all its symbols.
const LOAD_DRIVER: &str = "modprobe nvidia; dmesg | grep 'NVRM: No NVIDIA GPU found'";

/// The server is a container.
pub(super) fn setup(inputs: &Inputs) -> Result<Setup> {
    let mut setup = Setup::of(inputs, &[MACHINES[0], SPARK])?;
    setup.config.set("image", "spark", "580");
    setup.builds.push(parts::build(ARCH, &parts::downloads(ARCH, &setup.config, None)?));
    Ok(setup)
}

pub(super) fn run_test(site: &mut Site, bin: &Path, seed: u64) -> Result<Passed> {
    let stand_in = std::fs::read_to_string(bin.join("spark/STAND-IN")).ok();
    let packages = stand_in.as_deref().map_or("the packages are from MUSTER_SPARK_REPOSITORIES", str::trim);
    say(packages);
    register_parts(site, bin, "spark")?;
    let (installed, command_line) = boot(site)?;
    ensure!(command_line.contains(" kho=off "), "its command line is {command_line}");
    let class = site.last.machine(SPARK).and_then(|seen| seen.class.detected.as_deref());
    ensure!(class == Some("dgx-spark"), "it was detected as {class:?}");
    site.provisioner.ssh(&address(site)?, CHECK_NODE)?;
    site.provisioner.ssh(&address(site)?, "touch /var/lib/volume && sync")?;
    let kernel = running_kernel(site)?;
    say(&format!("{SPARK} is ready with kernel {kernel}"));

    register_update(site, bin)?;
    let (updated, command_line) = reboot_by(site, &["apply", "--system", "--yes", "--ready-within", "1800"])?;
    let is_new =
        updated.running.id.image != installed.running.id.image && command_line.contains(UPDATE_ARGUMENT);
    ensure!(is_new, "after the update, it runs {updated:?}");
    say("it is ready after an OS update");

    let (now, command_line) = reboot_by(site, &["node", "rollback", SPARK, "--yes"])?;
    let is_old = now.running.id == installed.running.id && !command_line.contains(UPDATE_ARGUMENT);
    ensure!(is_old, "after the rollback, it runs {now:?}");
    site.provisioner.ssh(&address(site)?, "test -e /var/lib/volume")?;
    site.one_install()?;
    say("it is ready after a rollback");

    reinstall_on_new_disk(site, seed)?;
    say("it is ready after a reinstall on a new disk");
    if stand_in.is_none() {
        site.provisioner.ssh(&address(site)?, LOAD_DRIVER)?;
    }
    check_cuda(site, stand_in.is_some())?;
    passed(
        format!(
            "install, update, rollback, reinstall and CUDA check with kernel {kernel} (no GPU; {packages})"
        ),
        json!({ "kernel": kernel, "stand_in": stand_in }),
    )
}

fn boot(site: &mut Site) -> Result<(SystemsSeen, String)> {
    let since = start(site)?;
    settle(site, since)
}

fn reboot_by(site: &mut Site, command: &[&str]) -> Result<(SystemsSeen, String)> {
    site.provisioner.check(command, LONG)?;
    site.vm().wait_off(LONG).context("it did not reboot")?;
    boot(site)
}

/// The same parts with another version and command line, so that both images are new, and the server's are not.
fn register_update(site: &Site, bin: &Path) -> Result<()> {
    let parts = std::path::absolute(bin.join("spark"))?.display().to_string();
    let command_line = site.provisioner.ssh(&address(site)?, "cat /proc/cmdline")?;
    let options = [
        format!("--netboot={parts}/netboot-{ARCH}"),
        format!("--agent={parts}/muster-agent-{ARCH}"),
        format!("--cmdline={} {UPDATE_ARGUMENT}", command_line.trim()),
        format!("--node-image={parts}/node-{ARCH}/root.erofs.zst"),
        "--image-version=update".into(),
    ];
    site.provisioner.check(&parts::build(ARCH, &options), LONG).map(drop)
}

fn reinstall_on_new_disk(site: &mut Site, seed: u64) -> Result<()> {
    site.vm_mut().power_cut(seed)?;
    site.vm_mut().replace_disk(0)?;
    let since = start(site)?;
    site.see("it waits with its new disk", LONG, |_, seen| seen.state.as_deref() == Some("waiting"))?;
    let said = site.provisioner.check(&["node", "reinstall", SPARK, "--yes"], LONG)?.stderr;
    ensure!(!said.contains("no NVIDIA driver"), "{said}");
    settle(site, since)?;
    site.provisioner.ssh(&address(site)?, &format!("{CHECK_NODE}; test ! -e /var/lib/volume")).map(drop)
}

/// The static agent must load the image's libcuda. Files simulate a GPU, with which only the stand-in's `cuInit` succeeds.
fn check_cuda(site: &Site, is_stand_in: bool) -> Result<()> {
    let run = |script: &str| site.provisioner.ssh(&address(site)?, script);
    let expect = |words: &str| {
        let said = site.provisioner.run(&["verify", "-o", "json"], LONG)?;
        ensure!(said.stdout.contains(words), "{}{}", said.stdout, said.stderr);
        say(&format!("muster verify: {words}"));
        Ok(())
    };
    run(&format!("{ADD_GPU}; systemctl restart muster-agent"))?;
    wait_until("the agent to report a GPU", LONG, || {
        Ok(site.provisioner.try_status()?.machine(SPARK).is_some_and(|it| it.evidence["gpu"].is_object()))
    })?;
    if is_stand_in {
        expect("cuInit found 1 GPU")?;
        run("touch /run/cuda-fails")?;
    }
    expect("cuInit failed with error")
}
