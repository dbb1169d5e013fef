//! Runs `muster` at the provisioner's place in the LAN, with the run's own state and configuration.

use crate::child::Child;
use crate::demo::status::Answer;
use crate::lan::{Lan, Place};
use crate::stop;
use anyhow::{Context, Result, bail, ensure};
use std::ffi::{OsStr, OsString};
use std::io::Read;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

#[derive(Debug, Clone)]
pub(crate) struct Muster<'a> {
    pub(crate) lan: &'a Lan,
    pub(crate) binary: PathBuf,
    /// It has the state, the configuration and the logs.
    pub(crate) folder: PathBuf,
}

impl Muster<'_> {
    pub(crate) fn config(&self) -> PathBuf {
        self.folder.join("cluster.toml")
    }

    /// Makes `muster` available to the commands of `shell`.
    pub(crate) fn install(&self) -> Result<()> {
        let place = self.programs();
        std::fs::create_dir_all(&place).with_context(|| place.display().to_string())?;
        std::os::unix::fs::symlink(&self.binary, place.join("muster")).context("linking `muster`")
    }

    /// The first folder of the path.
    pub(crate) fn programs(&self) -> PathBuf {
        self.folder.join("bin")
    }

    /// Runs it to its end; its output goes to `muster.log`.
    pub(crate) fn run<S: AsRef<OsStr>>(&self, args: &[S], limit: Duration) -> Result<()> {
        let mut command = self.command(&self.binary);
        command.args(args);
        self.to_success(&format!("muster {}", words(args)), command, limit)
    }

    /// Runs a shell command at the provisioner. It must succeed.
    pub(crate) fn type_in(&self, line: &str, limit: Duration) -> Result<()> {
        self.to_success(line, self.shell(line), limit)
    }

    fn to_success(&self, what: &str, command: Command, limit: Duration) -> Result<()> {
        let (code, output) = self.to_end(what, command, limit)?;
        if code == Some(0) {
            return Ok(());
        }
        let log = tail(&self.log(), 8);
        bail!(
            "`{what}` ended with {}: {}{log}",
            code.map_or("a signal".into(), |c| format!("code {c}")),
            output.trim()
        )
    }

    /// Runs `muster`. Returns its exit code and stdout.
    pub(crate) fn ask<S: AsRef<OsStr>>(&self, args: &[S], limit: Duration) -> Result<(Option<i32>, String)> {
        let mut command = self.command(&self.binary);
        command.args(args);
        self.to_end(&format!("muster {}", words(args)), command, limit)
    }

    /// Runs a command to its end. Returns its exit code and stdout.
    pub(crate) fn to_end(
        &self,
        what: &str,
        command: Command,
        limit: Duration,
    ) -> Result<(Option<i32>, String)> {
        let (child, mut output) = Child::start_piped(what, command, &self.log())?;
        let reader = std::thread::Builder::new().name("muster-output".into()).spawn(move || {
            let mut text = Vec::new();
            let _ = output.read_to_end(&mut text);
            String::from_utf8_lossy(&text).into_owned()
        })?;
        let Some(status) = child.wait(limit)? else {
            child.kill();
            bail!("`{what}` gave no answer in {limit:?}");
        };
        Ok((status.code(), reader.join().unwrap_or_default()))
    }

    /// Runs `muster`, and keeps its stdout and exit code in a file below `answers`. `from` says who answers, and begins
    /// the file's name. Returns the exit code.
    pub(crate) fn keep_answer<S: AsRef<OsStr>>(&self, from: &str, args: &[S]) -> Result<Option<i32>> {
        let answers = self.folder.join("answers");
        std::fs::create_dir_all(&answers).with_context(|| answers.display().to_string())?;
        let (code, text) = self.ask(args, Duration::from_secs(60))?;
        let file = answers.join(format!("{from} {}", words(args)).replace(' ', "_"));
        let kept = format!("{text}\nexit code {code:?}\n");
        std::fs::write(&file, kept).with_context(|| file.display().to_string())?;
        Ok(code)
    }

    /// Makes a support bundle and unpacks it, because the search for secrets cannot read compressed files.
    pub(crate) fn keep_bundle(&self) -> Result<()> {
        let (packed, unpacked) = (self.folder.join("support.tar.zst"), self.folder.join("support.tar"));
        let args = ["support-bundle".as_ref(), "--output".as_ref(), packed.as_os_str()];
        self.run(&args, Duration::from_secs(180))?;
        let mut zstd = Command::new("zstd");
        netns::said(zstd.args(["-dqf", "--rm"]).arg(&packed).arg("-o").arg(&unpacked)).map(drop)
    }

    /// Asks for every machine's state. It ignores the exit code, which also says whether all machines are ready.
    pub(crate) fn status(&self) -> Result<Answer> {
        let (_, text) = self.ask(&["status", "-o", "json"], Duration::from_secs(20))?;
        serde_json::from_str(&text).with_context(|| {
            format!("`muster status -o json` said `{}`", text.chars().take(200).collect::<String>())
        })
    }

    pub(crate) fn serve(&self) -> Result<Child> {
        let mut command = self.command(&self.binary);
        command.arg("serve");
        Child::start("muster serve", command, &self.folder.join("serve.log"))
    }

    /// Waits until the provisioner itself answers.
    pub(crate) fn wait_for_answer(&self, serve: &Child, limit: Duration) -> Result<()> {
        let started = Instant::now();
        loop {
            let error = match self.status() {
                Ok(answer) if answer.source == "provisioner" => return Ok(()),
                Ok(answer) => anyhow::anyhow!("answered by `{}`", answer.source),
                Err(error) => error,
            };
            ensure!(
                serve.ended().is_none() && started.elapsed() < limit,
                "`muster serve` does not answer: {error:#}{}",
                tail(&self.folder.join("serve.log"), 8)
            );
            stop::pause(Duration::from_millis(300))?;
        }
    }

    pub(crate) fn log(&self) -> PathBuf {
        self.folder.join("muster.log")
    }

    /// A shell command at the provisioner.
    pub(crate) fn shell(&self, line: &str) -> Command {
        let mut shell = self.command("sh");
        shell.args(["-c", line]);
        shell
    }

    /// A program at the provisioner, with this run's own folders.
    pub(crate) fn command(&self, program: impl AsRef<OsStr>) -> Command {
        let mut command = self.lan.exec_in(Place::Provisioner, program);
        command.envs(self.environment());
        command
    }

    pub(crate) fn environment(&self) -> [(&'static str, OsString); 7] {
        let mut path = self.programs().into_os_string();
        path.push(":");
        path.push(std::env::var_os("PATH").unwrap_or_default());
        let operator = self.folder.join("operator");
        [
            ("MUSTER_STATE", self.folder.join("provisioner").into()),
            ("MUSTER_CONFIG", self.config().into()),
            ("XDG_STATE_HOME", operator.clone().into()),
            ("KUBECONFIG", operator.join("kubeconfig").into()),
            ("KUBECACHEDIR", operator.join("kubectl-cache").into()),
            ("NO_COLOR", "1".into()),
            ("PATH", path),
        ]
    }
}

/// The last lines of a log, indented, for an error message.
pub(crate) fn tail(file: &Path, lines: usize) -> String {
    let text = std::fs::read_to_string(file).unwrap_or_default();
    let all: Vec<&str> = text.lines().collect();
    let last = &all[all.len().saturating_sub(lines)..];
    last.iter().map(|line| format!("\n  {line}")).collect()
}

fn words<S: AsRef<OsStr>>(args: &[S]) -> String {
    args.iter().map(|arg| arg.as_ref().to_string_lossy()).collect::<Vec<_>>().join(" ")
}
