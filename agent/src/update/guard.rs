//! Restarts a trial boot whose node service does not run, for example because systemd hangs.
//!
//! PID 1 starts the guard as a process of its own, which stays when the root changes. It needs nothing of the new system.
//! The node service writes the [`Heartbeat`] in every round, and removes it when the trial is confirmed.

use crate::clock::uptime_ms;
use crate::state::Root;
use anyhow::Context;
use serde::{Deserialize, Serialize};
use std::io::{self, Write};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::time::Duration;

/// The name under which the agent is the guard. At shutdown, systemd does not kill a process whose name begins with `@`.
pub const NAME: &str = "@muster-guard";
const FILE: &str = "/run/muster/trial";
/// The guard waits as long as the trial may take, but within these limits.
const SHORTEST_S: u32 = 30;
pub(crate) const LONGEST_S: u32 = 300;

/// It is in tmpfs, so that the time of a trial goes on if the node service restarts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Heartbeat {
    /// When it was written, in milliseconds since the kernel started.
    pub at_ms: u64,
    pub ready_within_s: u32,
    /// How much of that time is used up.
    pub used_ms: u64,
}

impl Heartbeat {
    pub(crate) fn first(ready_within_s: u32) -> Self {
        Self { at_ms: uptime_ms(), ready_within_s, used_ms: 0 }
    }

    /// `None`: there is no trial.
    pub fn load(root: &Root) -> Option<Self> {
        Self::read(&root.path(FILE))
    }

    pub(crate) fn save(&self, root: &Root) -> io::Result<()> {
        root.publish(FILE, &serde_json::to_vec(self)?)
    }

    /// Whether the machine must restart.
    pub fn is_overdue(&self, now_ms: u64) -> bool {
        now_ms.saturating_sub(self.at_ms) > u64::from(self.ready_within_s.clamp(SHORTEST_S, LONGEST_S)) * 1000
    }

    fn read(path: &Path) -> Option<Self> {
        match std::fs::read(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            // A file that cannot be read is no sign of life.
            read => {
                let found = read.ok().and_then(|bytes| serde_json::from_slice(&bytes).ok());
                Some(found.unwrap_or(Self { at_ms: 0, ready_within_s: LONGEST_S, used_ms: 0 }))
            }
        }
    }
}

/// Ends the guard.
pub(crate) fn release(root: &Root) {
    if let Err(error) = root.remove(FILE) {
        tracing::error!(%error, "cannot stop the trial boot's watchdog, so it will reboot this machine");
    }
}

/// Starts the guard, after the first heartbeat was saved. Does nothing unless this is PID 1.
#[expect(clippy::disallowed_types, reason = "the guard outlives this program, and nobody waits for it")]
pub(crate) fn start() -> anyhow::Result<()> {
    if std::process::id() == 1 {
        // The working directory stays the same file system when PID 1 moves it to the new root.
        let mut guard = std::process::Command::new("/proc/self/exe");
        guard.arg0(NAME).current_dir("/run").spawn().context("starting the trial boot's watchdog")?;
    }
    Ok(())
}

/// The guard's process. Returns when the trial is over.
pub fn run() {
    // Its own `/dev` is gone later.
    let log = std::fs::File::options().write(true).open("/dev/kmsg");
    while let Some(heartbeat) = Heartbeat::read(Path::new(FILE.trim_start_matches("/run/"))) {
        if heartbeat.is_overdue(uptime_ms()) {
            if let Ok(mut log) = log.as_ref() {
                let _lost =
                    log.write_all(b"<2>muster: the agent is not running after the OS update; rolling back\n");
            }
            restart();
        }
        let _passed = nix::poll::poll(&mut [], 1000_u16);
    }
}

/// Flushes the disks, unless that hangs, too.
fn restart() {
    let (done, flushed) = std::sync::mpsc::channel();
    let _flushing = std::thread::Builder::new().spawn(move || {
        nix::unistd::sync();
        done.send(())
    });
    let _late = flushed.recv_timeout(Duration::from_secs(20));
    let _refused = nix::sys::reboot::reboot(nix::sys::reboot::RebootMode::RB_AUTOBOOT);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::scratch;

    #[test]
    fn the_guard_waits_between_half_a_minute_and_five_minutes() {
        for (ready_within_s, waits_ms) in [(0, 30_000), (90, 90_000), (u32::MAX, 300_000)] {
            let heartbeat = Heartbeat { at_ms: 5, ready_within_s, used_ms: 0 };
            assert!(!heartbeat.is_overdue(5 + waits_ms) && heartbeat.is_overdue(6 + waits_ms));
        }
    }

    #[test]
    fn only_a_removed_file_ends_the_guard() {
        let root = scratch();
        let heartbeat = Heartbeat::first(60);
        heartbeat.save(&root).unwrap();
        assert_eq!(Heartbeat::load(&root), Some(heartbeat));
        root.publish(FILE, b"{").unwrap();
        assert!(Heartbeat::load(&root).unwrap().is_overdue(300_001));
        release(&root);
        assert_eq!(Heartbeat::load(&root), None);
    }
}
