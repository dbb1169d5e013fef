//! Fault test `ordinary-pc`: a PC with a display, an Intel NIC, a SATA disk and no serial port goes from its first power-on
//! over PXE to a Ready Node. The test sees only what an owner sees: the screen and `muster status`.

use super::machine::{AGENT, LONG, passed};
use super::{MACHINES, Passed, joins, say};
use crate::site::Site;
use anyhow::{Context, Result, ensure};
use rig::wait::clock_ms;
use serde_json::json;
use std::time::Duration;

const MINUTE: Duration = Duration::from_secs(60);

pub(super) fn run_test(site: &mut Site) -> Result<Passed> {
    button_while_it_waits(site)?;
    site.admit()?;
    let since = site.power_on()?;
    site.own_system(since)?;
    let joined = joins::run_test(site)?;
    let took = (clock_ms() - since.ms) as f64 / 1000.0;
    site.one_install()?;
    emergency(site)?;
    passed(
        format!("ready {took:.0} s after power-on without a serial port; {}", joined.line),
        json!({ "ready_s": took }),
    )
}

/// A machine that is not admitted says so on its screen, and its power button switches it off.
fn button_while_it_waits(site: &mut Site) -> Result<()> {
    // The server must be admitted first.
    site.watch(AGENT, |answer| Ok(answer.is_ready(MACHINES[0])))?;
    site.provisioner.check(&["admission", "close"], MINUTE)?;
    site.power_on()?;
    site.vm().wait_screen("WAITING", LONG)?;
    site.vm_mut().shut_down(MINUTE)?;
    ensure!(site.disk()?.counters()?.changes == 0, "the disk was written to before the admission");
    say("it waited for admission, and the power button shut it down");
    Ok(())
}

/// A system that cannot start says so on the screen, and restarts.
fn emergency(site: &mut Site) -> Result<()> {
    let address = super::new_system::address(site)?;
    site.vm().let_restart_switch_off()?;
    site.provisioner.ssh(&address, "systemctl start --no-block emergency.service")?;
    site.vm().wait_screen("this system did not start", 2 * MINUTE)?;
    site.vm().wait_off(AGENT).context("the emergency unit did not restart it")
}
