//! Fault test `first-release`: provisioner, agent and images of commit `e636d78` make a cluster of one server. Then Muster is
//! upgraded as docs/upgrade.md says. The server gets today's system with another kernel, goes back by hand, and keeps its data.

use super::machine::{LONG, passed};
use super::new_system::{address, running_kernel, settle, start, wait_until_idle};
use super::{MACHINES, Passed, say};
use crate::arguments::Inputs;
use crate::site::Site;
use crate::site::parts::{self, System};
use crate::site::setup::Setup;
use anyhow::{Context, Result, ensure};
use muster_protocol::system::OtherState;
use rig::config::K3S;
use rig::guest::Arch;
use serde_json::json;
use std::path::Path;

const ARCH: Arch = Arch::X86_64;

pub(super) fn setup_release(release: &str) -> Result<Setup> {
    let old = rig::programs::old_release(release)?;
    let inputs = Inputs { config: old.join("cluster.toml"), bin: old.clone() };
    let mut setup = Setup::of(&inputs, &MACHINES[..1])?;
    // The stand-in is built only for the version in the current example.
    setup.config.set("k3s", "version", K3S);
    let options =
        [System::of_release(&old)?.options(&old, ARCH)?, parts::downloads(ARCH, &setup.config, None)?];
    setup.builds.push(parts::build(ARCH, &options.concat()));
    Ok(setup)
}

pub(super) fn run_test(site: &mut Site, bin: &Path, seed: u64) -> Result<Passed> {
    let since = start(site)?;
    let since = wait_until_idle(site, since)?;
    site.provisioner.ssh(&address(site)?, "echo kept >/var/lib/volume && sync")?;
    let old_kernel = running_kernel(site)?;
    check(site, "ext4", &old_kernel).context("before the update")?;
    say(&format!("installed by commit e636d78, with kernel {old_kernel}"));

    site.provisioner.try_stop()?;
    site.provisioner.use_program(&parts::muster(bin)?)?;
    site.provisioner.try_serve()?;
    let today = System::find(ARCH, Some(&old_kernel))?;
    site.provisioner.check(&parts::build(ARCH, &today.options(bin, ARCH)?), LONG)?;
    site.see("its report to the new provisioner", LONG, |_, seen| seen.is_ready())?;
    let plan = site.provisioner.run(&["apply", "--system", "--plan"], LONG)?.stdout;
    ensure!(plan.contains("its agent is too old for OS updates"), "this is not the first release: {plan}");
    let bin = std::path::absolute(bin)?.display().to_string();
    site.provisioner.check(&["apply", "--system", "--ssh", "--parts", &bin, "--yes"], LONG)?;
    site.vm().wait_off(LONG).context("it did not reboot")?;
    let (updated, _) = settle(site, since)?;
    say(&format!("ready with the current OS and kernel {}", today.kernel));
    ensure!(updated.other.as_ref().is_some_and(|other| other.state == OtherState::Previous), "{updated:?}");

    site.vm_mut().power_cut(seed)?;
    let since = start(site)?;
    ensure!(settle(site, since)?.0 == updated, "the OS update did not survive the power cut");
    check(site, "erofs", &today.kernel).context("after the update")?;

    site.provisioner.check(&["node", "rollback", MACHINES[0], "--yes"], LONG)?;
    site.vm().wait_off(LONG).context("it did not reboot")?;
    wait_until_idle(site, since)?;
    check(site, "ext4", &old_kernel).context("after the rollback")?;
    site.one_install()?;
    passed(
        "updated over SSH, survived a power cut, and rolled back; its data was preserved".into(),
        json!({}),
    )
}

fn check(site: &Site, root: &str, kernel: &str) -> Result<()> {
    let said =
        site.provisioner.ssh(&address(site)?, "findmnt -no FSTYPE /; uname -r; cat /var/lib/volume")?;
    ensure!(said == format!("{root}\n{kernel}\nkept\n"), "its root, kernel and data are: {said}");
    Ok(())
}
