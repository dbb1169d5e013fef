//! Ends a boot that cannot go on: shows the reason, waits so that a person can read it, and reboots.

use crate::console::{self, ConsoleStatus};
use crate::log::Log;
use nix::fcntl::{FcntlArg, OFlag, fcntl};
use nix::poll::PollTimeout;
use nix::sys::reboot::{RebootMode, reboot as reboot_now, set_cad_enabled};
use nix::sys::wait::{WaitPidFlag, WaitStatus, waitpid};
use std::sync::OnceLock;
use std::time::{Duration, Instant};

/// Time to read the console or to take a photo of it.
const READING_TIME: Duration = Duration::from_secs(30);

static LOG: OnceLock<&'static Log> = OnceLock::new();

/// Makes a panic in any thread show its message and reboot, because the end of PID 1 would be a kernel panic. The hook
/// also runs with `panic = "abort"`. Turns off Ctrl-Alt-Del, so that it cannot interrupt an install.
pub(super) fn prepare(log: &'static Log) {
    if LOG.set(log).is_ok() {
        std::panic::set_hook(Box::new(|panic| {
            count_down(&ConsoleStatus::default(), &format!("bug in the agent: {panic}"))
        }));
    }
    // stderr is `/dev/console`. The log uses it if it finds no console in `/sys`.
    let _blocking = fcntl(std::io::stderr(), FcntlArg::F_SETFL(OFlag::O_NONBLOCK));
    if let Err(error) = set_cad_enabled(false) {
        tracing::debug!(%error, "cannot disable Ctrl-Alt-Del");
    }
}

/// Shows `why` on every console, waits and reboots.
pub(super) fn show_and_reboot(status: &ConsoleStatus, why: &str) -> ! {
    tracing::error!("{}", why.replace('\n', "; "));
    count_down(status, why)
}

/// Runs in the panic hook, so neither it nor what it calls may take the log's lock.
pub(super) fn count_down(status: &ConsoleStatus, why: &str) -> ! {
    let reason = Some(why.replace('\n', " - "));
    show(&console::block(&ConsoleStatus { state: "failed".into(), reason, ..status.clone() }));
    show(&format!("muster: rebooting in {} seconds\n", READING_TIME.as_secs()));
    pause(READING_TIME);
    reboot()
}

/// Flushes the disks and reboots.
pub(super) fn reboot() -> ! {
    stop(RebootMode::RB_AUTOBOOT)
}

/// Flushes the disks and switches the machine off.
pub(super) fn power_off() -> ! {
    stop(RebootMode::RB_POWER_OFF)
}

fn stop(mode: RebootMode) -> ! {
    nix::unistd::sync();
    drain_consoles();
    let refused = reboot_now(mode);
    show(&format!("muster: error: the kernel refused {mode:?}: {refused:?}\n"));
    // The end of PID 1 is a kernel panic. `panic=30` on the command line then reboots.
    std::process::exit(1)
}

fn show(text: &str) {
    LOG.get().inspect(|log| log.show_at_once(text));
}

/// Waits for serial ports to send the last lines.
pub(super) fn drain_consoles() {
    LOG.get().inspect(|log| log.drain());
}

/// Sleeps and reaps orphaned processes meanwhile.
pub(super) fn pause(time: Duration) {
    let end = Instant::now() + time;
    loop {
        let left = end.saturating_duration_since(Instant::now());
        if left.is_zero() {
            return;
        }
        let piece = u16::try_from(left.as_millis().min(1000)).unwrap_or(1000);
        // Without file descriptors, poll only waits.
        let _passed = nix::poll::poll(&mut [], PollTimeout::from(piece.max(1)));
        reap();
    }
}

/// Reaps orphaned processes. Must not be called while a child of our own runs, because it would take that
/// child's exit status.
pub(super) fn reap() {
    while let Ok(status) = waitpid(None, Some(WaitPidFlag::WNOHANG)) {
        if status == WaitStatus::StillAlive {
            return;
        }
    }
}
