//! Starts and watches k3s's unit with `systemctl`. The lab's tests have a stand-in for `systemctl`.

use crate::state::Root;
use std::io;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;
use tokio::process::Command;

/// The time limit for `systemctl`. No call here waits for a unit to start.
const LIMIT: Duration = Duration::from_secs(10);
/// systemd kills a unit that has not stopped after 90 s.
const STOP: Duration = Duration::from_secs(100);

#[derive(Debug, thiserror::Error)]
pub enum UnitError {
    #[error("cannot run systemctl")]
    Run(#[from] io::Error),
    #[error("`systemctl {what}` did not end within {} s", limit.as_secs())]
    TimedOut { what: String, limit: Duration },
    #[error("`systemctl {what}` failed: {said}")]
    Failed { what: String, said: String },
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct UnitState {
    /// systemd's ActiveState. k3s is `active` only after it has reported READY=1. Empty if unknown.
    pub active: String,
    /// It failed, and systemd will restart it.
    pub will_restart: bool,
    pub restarts: u32,
    /// When it last became active, in milliseconds since the kernel started.
    pub since_ms: Option<u64>,
    /// Its main process while it is active.
    pub process: Option<u32>,
}

impl UnitState {
    /// Neither running nor starting. False if the state is unknown.
    pub fn is_down(&self) -> bool {
        matches!(self.active.as_str(), "inactive" | "failed")
    }

    /// Whether nothing has changed because its main process still runs. Asking systemd in each round would be more work
    /// than the rest of the round.
    pub fn still_holds(&self) -> bool {
        self.process.is_some_and(|process| Path::new(&format!("/proc/{process}")).exists())
    }
}

pub async fn state(unit: &str) -> Result<UnitState, UnitError> {
    let properties = "--property=ActiveState,SubState,NRestarts,ActiveEnterTimestampMonotonic,MainPID";
    systemctl(&["show", properties, unit]).await.map(|said| parse(&said))
}

/// Starts a unit. Without `--no-block`, systemctl would wait until k3s is ready, which can take very long.
pub async fn start(unit: &str) -> Result<(), UnitError> {
    systemctl(&["start", "--no-block", unit]).await.map(drop)
}

/// Restarts a unit, so that k3s passes the gate again.
pub async fn restart(unit: &str) -> Result<(), UnitError> {
    systemctl(&["restart", "--no-block", unit]).await.map(drop)
}

/// Stops a unit and waits until it is down. k3s leaves its pods running.
pub async fn stop(unit: &str) -> Result<(), UnitError> {
    run(Path::new("systemctl"), &["stop", unit], STOP).await.map(drop)
}

/// Restarts this machine. Below another root, only that root's own `systemctl` is called, so that no test can restart
/// the machine that it runs on.
pub async fn reboot(root: &Root) -> Result<(), UnitError> {
    let program = if root.is_system() { PathBuf::from("systemctl") } else { root.path("/bin/systemctl") };
    run(&program, &["reboot", "--no-block"], LIMIT).await.map(drop)
}

fn parse(text: &str) -> UnitState {
    let mut state = UnitState::default();
    let (mut entered_us, mut process) = (0_u64, 0_u32);
    for line in text.lines() {
        match line.split_once('=') {
            Some(("ActiveState", value)) => state.active = value.into(),
            Some(("SubState", value)) => state.will_restart = value == "auto-restart",
            Some(("NRestarts", value)) => state.restarts = value.parse().unwrap_or(0),
            Some(("ActiveEnterTimestampMonotonic", value)) => entered_us = value.parse().unwrap_or(0),
            Some(("MainPID", value)) => process = value.parse().unwrap_or(0),
            Some(_) | None => {}
        }
    }
    let is_active = state.active == "active";
    state.since_ms = (entered_us > 0 && is_active).then_some(entered_us / 1000);
    state.process = (process > 0 && is_active).then_some(process);
    state
}

async fn systemctl(arguments: &[&str]) -> Result<String, UnitError> {
    run(Path::new("systemctl"), arguments, LIMIT).await
}

async fn run(program: &Path, arguments: &[&str], limit: Duration) -> Result<String, UnitError> {
    let what = || arguments.join(" ");
    let mut command = Command::new(program);
    command.args(arguments).stdin(Stdio::null()).kill_on_drop(true);
    let done = tokio::time::timeout(limit, command.output())
        .await
        .map_err(|_| UnitError::TimedOut { what: what(), limit })??;
    if !done.status.success() {
        let said = String::from_utf8_lossy(&done.stderr).trim().to_owned();
        return Err(UnitError::Failed { what: what(), said });
    }
    Ok(String::from_utf8_lossy(&done.stdout).into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn systemd_s_answer_is_read_in_any_order() {
        let active =
            parse("ActiveEnterTimestampMonotonic=61500000\nMainPID=7\nActiveState=active\nNRestarts=2\n");
        let same =
            UnitState { active: "active".into(), restarts: 2, since_ms: Some(61500), ..UnitState::default() };
        assert_eq!(active, UnitState { process: Some(7), ..same });
        let stopped = parse("NRestarts=0\nActiveState=inactive\nActiveEnterTimestampMonotonic=5\n");
        assert!(stopped.is_down() && stopped.since_ms.is_none());
    }

    #[test]
    fn the_state_holds_while_the_main_process_of_an_active_unit_runs() {
        let of = |state: &str, process: u32| parse(&format!("ActiveState={state}\nMainPID={process}\n"));
        assert!(of("active", std::process::id()).still_holds());
        assert!(!of("deactivating", std::process::id()).still_holds());
        assert!(!of("active", 0).still_holds());
        assert!(!of("active", u32::MAX).still_holds());
    }

    #[test]
    fn what_starts_or_is_unknown_is_not_down() {
        assert!(!parse("ActiveState=activating\n").is_down());
        assert!(parse("ActiveState=activating\nSubState=auto-restart\n").will_restart);
        assert!(!parse("").is_down());
        assert!(parse("ActiveState=failed\n").is_down());
    }
}
