//! Starts programs, waits for them and ends them. Each has its own process group, so that Ctrl-C at the terminal
//! reaches only the rig.

use crate::locked;
use crate::wait::wait_until;
use anyhow::{Context, Result};
use netns::stop;
use nix::sys::signal::{Signal, kill};
use nix::sys::wait::{Id, WaitPidFlag, waitid};
use nix::unistd::Pid;
use std::fs::File;
use std::io::{Seek, Write};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{ChildStdout, Command, ExitStatus, Stdio};
use std::sync::{Arc, Condvar, Mutex};
use std::time::{Duration, Instant};

/// A running program. Dropping it ends the program: by SIGTERM, and after a while by SIGKILL.
#[derive(Debug)]
pub struct Child {
    name: String,
    pid: Pid,
    end: Arc<(Mutex<Option<ExitStatus>>, Condvar)>,
    grace: Duration,
}

impl Child {
    /// Starts it with no input and both outputs appended to `log`.
    pub fn start(name: &str, mut command: Command, log: &Path) -> Result<Self> {
        let file = appended(log)?;
        command.stdin(Stdio::null()).stdout(file.try_clone()?).stderr(file);
        Self::spawn(name, command)
    }

    /// Starts it with the input and outputs that the command has.
    pub fn spawn(name: &str, command: Command) -> Result<Self> {
        Self::spawn_piped(name, command).map(|(child, _)| child)
    }

    /// Starts it, and waits until it is `ready`.
    pub fn start_server(name: &str, command: Command, log: &Path, ready: impl Fn() -> bool) -> Result<Self> {
        let child = Self::start(name, command, log)?;
        let started = wait_until(name, Duration::from_secs(60), || {
            anyhow::ensure!(child.ended().is_none(), "{name} exited immediately");
            Ok(ready())
        });
        started.with_context(|| format!("see {}", log.display()))?;
        Ok(child)
    }

    /// Starts it with its stdout as a pipe and its stderr appended to `log`.
    pub fn start_piped(name: &str, mut command: Command, log: &Path) -> Result<(Self, ChildStdout)> {
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(appended(log)?);
        let (child, output) = Self::spawn_piped(name, command)?;
        Ok((child, output.context("no output pipe")?))
    }

    fn spawn_piped(name: &str, mut command: Command) -> Result<(Self, Option<ChildStdout>)> {
        command.process_group(0);
        let mut inner = command
            .spawn()
            .with_context(|| format!("starting {name} ({})", command.get_program().display()))?;
        let output = inner.stdout.take();
        let pid = Pid::from_raw(inner.id() as i32);
        let end = Arc::new((Mutex::new(None), Condvar::new()));
        std::thread::Builder::new().name(format!("wait-{name}")).spawn({
            let end = end.clone();
            move || {
                // Waits without reaping, then reaps under the lock. So no signal can reach another program that has
                // got this process ID since.
                let _ = waitid(Id::Pid(pid), WaitPidFlag::WEXITED | WaitPidFlag::WNOWAIT);
                let mut status = locked(&end.0);
                *status = inner.wait().ok().or_else(|| Some(ExitStatus::default()));
                end.1.notify_all();
            }
        })?;
        Ok((Self { name: name.into(), pid, end, grace: Duration::from_secs(10) }, output))
    }

    pub fn pid(&self) -> Pid {
        self.pid
    }

    /// `None` while it runs.
    pub fn ended(&self) -> Option<ExitStatus> {
        *locked(&self.end.0)
    }

    /// Waits for its end, at most `limit`; also returns early after Ctrl-C.
    pub fn wait(&self, limit: Duration) -> Result<Option<ExitStatus>> {
        let until = Instant::now() + limit;
        loop {
            if let Some(status) = self.wait_a_little(Duration::from_millis(100).min(limit)) {
                return Ok(Some(status));
            }
            if Instant::now() >= until {
                return Ok(None);
            }
            stop::pause(Duration::ZERO)?;
        }
    }

    /// Sends a signal unless it has ended.
    pub fn signal(&self, signal: Signal) {
        let status = locked(&self.end.0);
        if status.is_none() {
            let _ = kill(self.pid, signal);
        }
    }

    /// Sends SIGTERM, and SIGKILL to its whole process group if it does not end in time.
    pub fn stop(&self) -> Option<ExitStatus> {
        self.stop_within(self.grace)
    }

    pub fn stop_within(&self, grace: Duration) -> Option<ExitStatus> {
        self.signal(Signal::SIGTERM);
        if let Some(status) = self.wait_a_little(grace) {
            return Some(status);
        }
        eprintln!("{} (process {}) did not exit within {grace:?}; killing it", self.name, self.pid);
        self.kill()
    }

    /// Sends SIGKILL to its process group.
    pub fn kill(&self) -> Option<ExitStatus> {
        {
            let status = locked(&self.end.0);
            if status.is_none() {
                let _ = kill(Pid::from_raw(-self.pid.as_raw()), Signal::SIGKILL);
                let _ = kill(self.pid, Signal::SIGKILL);
            }
        }
        self.wait_a_little(Duration::from_secs(10))
    }

    /// Ctrl-C does not end this wait, because the cleanup needs it.
    fn wait_a_little(&self, limit: Duration) -> Option<ExitStatus> {
        let status = locked(&self.end.0);
        let (status, _) = self
            .end
            .1
            .wait_timeout_while(status, limit, |status| status.is_none())
            .unwrap_or_else(std::sync::PoisonError::into_inner);
        *status
    }
}

impl Drop for Child {
    fn drop(&mut self) {
        if self.ended().is_none() {
            self.stop();
        }
    }
}

/// This text as a program's stdin.
pub fn input(text: &str) -> File {
    let mut file = tempfile::tempfile().unwrap();
    file.write_all(text.as_bytes()).and_then(|()| file.rewind()).unwrap();
    file
}

/// The end of a log.
pub fn last_lines(log: &Path, count: usize) -> String {
    let text = String::from_utf8_lossy(&std::fs::read(log).unwrap_or_default()).into_owned();
    let lines: Vec<&str> = text.lines().collect();
    lines[lines.len().saturating_sub(count)..].join("\n")
}

fn appended(log: &Path) -> Result<File> {
    File::options().append(true).create(true).open(log).with_context(|| format!("log {}", log.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sh(script: &str) -> Command {
        let mut command = Command::new("sh");
        command.args(["-c", script]);
        command
    }

    #[test]
    fn the_end_of_a_program_is_seen() {
        let child = Child::start("true", sh("exit 3"), Path::new("/dev/null")).unwrap();
        assert_eq!(child.wait(Duration::from_secs(10)).unwrap().and_then(|status| status.code()), Some(3));
    }

    #[test]
    fn a_program_that_ignores_sigterm_is_killed() {
        let (child, mut output) =
            Child::start_piped("deaf", sh("trap '' TERM; echo up; exec sleep 1000"), Path::new("/dev/null"))
                .unwrap();
        std::io::Read::read_exact(&mut output, &mut [0; 3]).unwrap();
        assert!(child.stop_within(Duration::from_millis(50)).is_some());
    }
}
