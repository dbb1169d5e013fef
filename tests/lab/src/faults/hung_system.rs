//! Fault test `hung-system`: the kernel of an installed machine stops. The watchdog of the chipset must restart
//! the machine, and it must go into its own system again.

use super::machine::{LONG, SWITCHING, passed};
use super::{Passed, say};
use crate::clock_ms;
use crate::site::Site;
use anyhow::{Context, Result, ensure};
use serde_json::json;
use std::time::Duration;

/// Waits until the watchdog runs: systemd finds the chip some seconds after its start.
const ARMED: &str = "for n in $(seq 60); do \
     grep -qs active /sys/class/watchdog/watchdog0/state && break; sleep 1; \
     done; cat /sys/class/watchdog/watchdog0/{identity,state,timeout}";
/// Makes the watchdog wait for ten seconds instead of a minute.
const SHORTER: &str = "mkdir -p /run/systemd/system.conf.d; \
     printf '[Manager]\\nRuntimeWatchdogSec=10s\\n' >/run/systemd/system.conf.d/zz.conf; systemctl daemon-reexec";
/// Crashes the kernel when the login has ended. With `kernel.panic` 0, the kernel does not restart by itself.
const HANG: &str = "echo 0 >/proc/sys/kernel/panic; \
     (sleep 2; echo c >/proc/sysrq-trigger) >/dev/null 2>&1 </dev/null &";
const STOPPED: &str = "Kernel panic";

pub(super) fn run_test(site: &mut Site, thorough: bool) -> Result<Passed> {
    site.be_installed()?;
    let seen = site.see("its address", LONG, |_, seen| seen.address.is_some())?;
    let address = seen.address.unwrap_or_default();
    let watchdog = site.muster.ssh(&address, ARMED)?;
    let watchdog: Vec<&str> = watchdog.lines().collect();
    ensure!(watchdog.get(1) == Some(&"active"), "systemd has no watchdog: {watchdog:?}");

    site.muster.ssh(&address, SHORTER)?;
    let since = site.now();
    site.muster.ssh(&address, HANG)?;
    let stopped = site.hear(since, STOPPED, Duration::from_secs(60))?;
    say(&format!("its kernel has stopped; its watchdog is {}", watchdog.join(", ")));
    site.hear(since, SWITCHING, LONG).context("the watchdog did not restart a hung machine")?;
    // The rest of this start is the same as in `power-cycles`.
    if thorough {
        site.own_system(since)?;
    }
    let took = (clock_ms() - since.ms) as f64 / 1000.0;
    let hung = (clock_ms() - stopped.at_ms) as f64 / 1000.0;
    passed(
        format!(
            "restarted by its watchdog ({}), it was in its own system {hung:.0} s after the kernel stopped",
            watchdog[0]
        ),
        json!({ "watchdog": watchdog, "seconds_since_the_stop": hung, "seconds": took }),
    )
}
