//! Starts and watches k3s's unit with `systemctl`. The lab's tests have a stand-in for `systemctl`.

use crate::program::{Program, RunError};
use crate::state::Root;
use anyhow::{Context, anyhow, ensure};
use muster_protocol::ids::Role;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use std::path::{Path, PathBuf};
use std::process::Output;
use std::time::Duration;

/// The time limit for `systemctl`. No call here waits for a unit to start.
const SYSTEMCTL_TIMEOUT: Duration = Duration::from_secs(10);
/// systemd kills a unit that has not stopped after 90 s.
const STOP_TIMEOUT: Duration = Duration::from_secs(100);
/// A restart may take systemd's 90 s twice, and may have to wait for other jobs.
const JOB_TIMEOUT: Duration = Duration::from_secs(300);

/// k3s's systemd unit.
pub(crate) fn unit(role: Role) -> &'static str {
    match role {
        Role::Server => "k3s.service",
        Role::Worker => "k3s-agent.service",
    }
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
    pub(crate) fn is_unchanged(&self) -> bool {
        self.process.is_some_and(|process| Path::new(&format!("/proc/{process}")).exists())
    }
}

pub(crate) async fn state(unit: &str) -> anyhow::Result<UnitState> {
    let properties = "--property=ActiveState,SubState,NRestarts,ActiveEnterTimestampMonotonic,MainPID";
    systemctl(&["show", properties, unit]).await.map(|said| parse(&said))
}

/// Starts a unit. Without `--no-block`, systemctl would wait until k3s is ready, which can take very long.
pub(crate) async fn start(unit: &str) -> anyhow::Result<()> {
    systemctl(&["start", "--no-block", unit]).await.map(drop)
}

/// Restarts k3s, so that it passes the gate again.
pub(crate) async fn restart_k3s(root: &Root, unit: &str) -> anyhow::Result<()> {
    run(&own_systemctl(root), &["restart", "--no-block", unit], SYSTEMCTL_TIMEOUT).await.map(drop)
}

/// Restarts a unit other than k3s.
pub(crate) async fn restart(unit: &str) -> anyhow::Result<()> {
    systemctl(&["restart", "--no-block", unit]).await.map(drop)
}

/// Reloads a unit. It starts one that is down, and restarts one that cannot reload, as in an older OS.
pub(crate) async fn reload(root: &Root, unit: &str) -> anyhow::Result<()> {
    queue_job(root, "reload-or-restart", unit).await
}

/// Gives systemd a job such as `stop` for a unit other than k3s, and does not wait for it.
pub(crate) async fn queue_job(root: &Root, verb: &str, unit: &str) -> anyhow::Result<()> {
    run(&own_systemctl(root), &[verb, "--no-block", unit], SYSTEMCTL_TIMEOUT).await.map(drop)
}

/// Stops a unit and waits until it is down. k3s leaves its pods running.
pub(crate) async fn stop(unit: &str) -> anyhow::Result<()> {
    run(Path::new("systemctl"), &["stop", unit], STOP_TIMEOUT).await.map(drop)
}

pub(crate) async fn reboot(root: &Root) -> anyhow::Result<()> {
    let asked = run(&own_systemctl(root), &["reboot", "--no-block"], SYSTEMCTL_TIMEOUT).await;
    match asked {
        // A failing disk may not deliver the program. To systemd, this signal is Ctrl-Alt-Del.
        Err(error) if is_service_of_systemd(root) && error.is::<RunError>() => {
            tracing::warn!("{error:#}; signalling systemd instead");
            kill(Pid::from_raw(1), Signal::SIGINT).context("cannot signal systemd")
        }
        asked => asked.map(drop),
    }
}

fn is_service_of_systemd(root: &Root) -> bool {
    root.is_system() && root.exists("/run/systemd/system") && Pid::parent().as_raw() == 1
}

pub(crate) async fn power_off(root: &Root) -> anyhow::Result<()> {
    run(&own_systemctl(root), &["poweroff", "--no-block"], SYSTEMCTL_TIMEOUT).await.map(drop)
}

/// Calls `systemctl` while a machine is adopted or leaves, and waits until its job is done.
pub(crate) fn systemctl_blocking(root: &Root, arguments: &[&str]) -> anyhow::Result<()> {
    let ended = Program::new(own_systemctl(root), JOB_TIMEOUT).args(arguments).run_blocking();
    expect_success(ended, arguments)
        .map(drop)
        .map_err(|error| anyhow!("{error:#}\nhint: see journalctl -u muster-agent"))
}

/// Below another root, only that root's own `systemctl` is called, so that no test can change or restart the machine
/// that it runs on.
fn own_systemctl(root: &Root) -> PathBuf {
    if root.is_system() { PathBuf::from("systemctl") } else { root.path("/bin/systemctl") }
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

async fn systemctl(arguments: &[&str]) -> anyhow::Result<String> {
    run(Path::new("systemctl"), arguments, SYSTEMCTL_TIMEOUT).await
}

async fn run(program: &Path, arguments: &[&str], limit: Duration) -> anyhow::Result<String> {
    expect_success(Program::new(program, limit).args(arguments).run().await, arguments)
}

fn expect_success(ended: Result<Output, RunError>, arguments: &[&str]) -> anyhow::Result<String> {
    let done = ended.with_context(|| format!("cannot run systemctl {}", arguments.join(" ")))?;
    let said = String::from_utf8_lossy(&done.stderr);
    ensure!(done.status.success(), "`systemctl {}` failed: {}", arguments.join(" "), said.trim());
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
        assert!(of("active", std::process::id()).is_unchanged());
        assert!(!of("deactivating", std::process::id()).is_unchanged());
        assert!(!of("active", 0).is_unchanged());
        assert!(!of("active", u32::MAX).is_unchanged());
    }

    #[test]
    fn what_starts_or_is_unknown_is_not_down() {
        assert!(!parse("ActiveState=activating\n").is_down());
        assert!(parse("ActiveState=activating\nSubState=auto-restart\n").will_restart);
        assert!(!parse("").is_down());
        assert!(parse("ActiveState=failed\n").is_down());
    }
}
