//! Fault test `power-button`: a press shuts the installed system down, and leaves its file system clean.

use super::Passed;
use super::disk::is_data_clean;
use super::machine::{AGENT, LONG, passed};
use crate::site::Site;
use anyhow::{Context, Result, ensure};
use rig::wait::{clock_ms, poll};
use serde_json::json;
use std::time::Duration;

/// systemd gives a service 90 s to end, and ends several in turn. The emulated processor may share a busy host.
const SHUTDOWN: Duration = Duration::from_secs(450);

pub(super) fn run_test(site: &mut Site) -> Result<Passed> {
    site.be_installed()?;
    let address =
        site.see("its address", AGENT, |_, seen| seen.address.is_some())?.address.unwrap_or_default();
    // Like any PC, it ignores the button while systemd starts. This question does not start logind.
    // `hung-system` ends when systemd begins, so this waits for a whole boot.
    let listens = || site.check_running().map(|()| site.provisioner.ssh(&address, LISTENS));
    poll(LONG, listens, Result::is_ok)?.context("nothing listens to the power button")?;
    ensure!(
        !is_data_clean(site.disk()?)?,
        "a mounted file system looks clean, so the check below is useless"
    );
    let pressed = clock_ms();
    site.vm_mut().shut_down(SHUTDOWN)?;
    let took = (clock_ms() - pressed) as f64 / 1000.0;
    ensure!(is_data_clean(site.disk()?)?, "it powered off without unmounting its data partition");
    passed(
        format!("it powered off {took:.0} s after the button press, with a clean file system"),
        json!({ "seconds": took }),
    )
}

/// Succeeds if a program has an input device open.
const LISTENS: &str = "find /proc/[0-9]*/fd -lname '/dev/input/event*' 2>/dev/null | grep -q .";
