//! Fault test `hung-system`: the kernel of an installed machine stops. The watchdog of the chipset must fire,
//! and the machine must go into its own system again.

use super::machine::{LONG, SWITCHING, passed};
use super::{Passed, say};
use crate::site::Site;
use anyhow::{Context, Result, ensure};
use rig::wait::{clock_ms, poll};
use serde_json::json;
use std::time::Duration;

/// Makes the watchdog wait for ten seconds instead of a minute. On a busy host, a reload of systemd can take longer.
const SHORTER: &str = "busctl set-property org.freedesktop.systemd1 /org/freedesktop/systemd1 \
     org.freedesktop.systemd1.Manager RuntimeWatchdogUSec t 10000000";
/// Crashes the kernel when the login has ended. With `kernel.panic` 0, the kernel does not restart by itself.
const HANG: &str = "echo 0 >/proc/sys/kernel/panic; \
     (while kill -0 $PPID; do sleep 1; done; sleep 2; echo c >/proc/sysrq-trigger) >/dev/null 2>&1 </dev/null &";
const STOPPED: &str = "Kernel panic";

pub(super) fn run_test(site: &mut Site, is_soak: bool) -> Result<Passed> {
    site.be_installed()?;
    if !site.vm().spec().serial_port {
        let since = site.power_cycle(0)?;
        site.own_system(since)?;
    }
    let seen = site.see("its address", LONG, |_, seen| seen.address.is_some())?;
    let address = seen.address.unwrap_or_default();
    // While k3s starts on a busy host, the SSH server can take too long to greet.
    let watchdog = poll(LONG, || Ok(site.provisioner.ssh(&address, &armed(60))), Result::is_ok)??;
    let watchdog: Vec<&str> = watchdog.lines().collect();
    ensure!(watchdog.get(1) == Some(&"active"), "systemd has no watchdog: {watchdog:?}");

    site.provisioner.ssh(&address, SHORTER)?;
    let shorter = site.provisioner.ssh(&address, &armed(10))?;
    ensure!(shorter.ends_with("\nactive\n10\n"), "the watchdog was not rearmed: {shorter:?}");
    site.vm().let_watchdog_switch_off()?;
    let since = site.now();
    site.provisioner.ssh(&address, HANG)?;
    let stopped = site.hear(since, STOPPED, Duration::from_secs(60))?;
    say(&format!("the kernel has hung; watchdog: {}", watchdog.join(", ")));
    site.vm().wait_off(Duration::from_secs(120)).context("the watchdog did not fire")?;
    site.power_on()?;
    site.hear(since, SWITCHING, LONG).context("it did not boot the installed system")?;
    // The rest of this start is the same as in `power-cycles`.
    if is_soak {
        site.own_system(since)?;
    }
    let took = (clock_ms() - since.ms) as f64 / 1000.0;
    let hung = (clock_ms() - stopped.at_ms) as f64 / 1000.0;
    passed(
        format!(
            "its watchdog ({}) fired, and the installed system booted {hung:.0} s after the hang",
            watchdog[0]
        ),
        json!({ "watchdog": watchdog, "seconds_since_the_stop": hung, "seconds": took }),
    )
}

/// A command that waits until the watchdog runs with this time-out. systemd finds the chip some seconds after its start.
fn armed(seconds: u32) -> String {
    format!(
        "chip=/sys/class/watchdog/watchdog0; for n in $(seq 60); do \
         grep -qsx {seconds} $chip/timeout && grep -qsx active $chip/state && break; sleep 1; \
         done; cat $chip/identity $chip/state $chip/timeout"
    )
}
