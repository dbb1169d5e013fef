//! Runs `muster` at the provisioner's place in the LAN, with the run's own state and configuration.

use super::status::Answer;
use crate::child::Child;
use anyhow::{Context, Result, bail};
use netns::Netns;
use std::ffi::{OsStr, OsString};
use std::io::Read;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

#[derive(Debug, Clone)]
pub(crate) struct Muster {
    pub(super) netns: Netns,
    /// It has the state, the configuration and the logs.
    pub(crate) folder: PathBuf,
}

impl Muster {
    pub(crate) fn config(&self) -> PathBuf {
        self.folder.join("cluster.toml")
    }

    /// Puts `muster` on the path of all commands at the provisioner.
    pub(super) fn install(netns: &Netns, binary: &Path, folder: PathBuf) -> Result<Self> {
        let new = Self { netns: netns.clone(), folder };
        std::fs::create_dir_all(new.programs())?;
        new.use_program(binary)?;
        Ok(new)
    }

    /// From now on, `muster` is this program.
    pub(crate) fn use_program(&self, binary: &Path) -> Result<()> {
        let _none_yet = std::fs::remove_file(self.binary());
        std::os::unix::fs::symlink(binary, self.binary()).context("linking `muster`")
    }

    fn binary(&self) -> PathBuf {
        self.programs().join("muster")
    }

    /// The first folder of the path.
    pub(crate) fn programs(&self) -> PathBuf {
        self.folder.join("bin")
    }

    /// Runs `muster`, which must succeed. Its stderr goes to `muster.log`.
    pub(crate) fn run<S: AsRef<OsStr>>(&self, args: &[S], limit: Duration) -> Result<()> {
        let (code, output) = self.ask(args, limit)?;
        if code == Some(0) {
            return Ok(());
        }
        let end = code.map_or("a signal".into(), |code| format!("code {code}"));
        bail!("`muster {}` ended with {end}: {}{}", words(args), output.trim(), tail(&self.log(), 8))
    }

    /// Runs `muster`. Returns its exit code and stdout.
    pub(crate) fn ask<S: AsRef<OsStr>>(&self, args: &[S], limit: Duration) -> Result<(Option<i32>, String)> {
        let mut command = self.command(self.binary());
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
        let mut command = self.command(self.binary());
        command.arg("serve");
        Child::start("muster serve", command, &self.serve_log())
    }

    pub(crate) fn serve_log(&self) -> PathBuf {
        self.folder.join("serve.log")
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
        let mut command = self.netns.command(program);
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
    system_tests::provisioner::last_lines(file, lines).lines().map(|line| format!("\n  {line}")).collect()
}

fn words<S: AsRef<OsStr>>(args: &[S]) -> String {
    args.iter().map(|arg| arg.as_ref().to_string_lossy()).collect::<Vec<_>>().join(" ")
}
