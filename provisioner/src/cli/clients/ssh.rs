//! Runs scripts on another machine with the system's `ssh`, the operator's keys and settings. All calls share one
//! connection, so that a password is typed only once.
//!
//! The machine's login shell may be any, and may print a greeting.

use super::sudo::find_sudo_user;
use crate::cli::terminal::prompt_time::wait_for_operator;
use anyhow::{Context, bail, ensure};
use muster_protocol::text::AsText;
use nix::unistd::{Uid, User};
use std::ffi::OsString;
use std::fs::{self, DirBuilder};
use std::io::{IsTerminal, Write};
use std::os::unix::fs::DirBuilderExt;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Command, Stdio};

pub(crate) struct Remote {
    program: OsString,
    target: String,
    port: Option<u16>,
    /// Only this user can read it, because everybody who reaches the socket in it can use the connection.
    folder: PathBuf,
    /// 16 random hexadecimal digits.
    id: String,
    /// Who runs `ssh`, if not this process's user.
    user: Option<User>,
}

impl Remote {
    pub(crate) fn new(target: &str, port: Option<u16>) -> anyhow::Result<Self> {
        let own = Self::with("ssh".into(), target, port)?;
        // Under `sudo`, the keys and known hosts are usually those of the calling user. Root's go first if they work.
        let Some(user) = find_sudo_user().filter(|_| !own.connects_silently()) else { return Ok(own) };
        let mut callers = Self::with("ssh".into(), target, port)?;
        std::os::unix::fs::lchown(&callers.folder, Some(user.uid.as_raw()), None)
            .with_context(|| format!("setting the owner of {}", callers.folder.display()))?;
        callers.user = Some(user);
        Ok(if has_root_ssh_setup() && !callers.connects_silently() { own } else { callers })
    }

    /// Whether a login needs no password, passphrase or new host key.
    fn connects_silently(&self) -> bool {
        let mut login = self.command(&["-T", "-o", "BatchMode=yes", "-o", "ConnectTimeout=10"]);
        login.arg("true").stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        login.status().is_ok_and(|status| status.success())
    }

    pub(crate) fn with(program: OsString, target: &str, port: Option<u16>) -> anyhow::Result<Self> {
        let id = crate::store::founding::random::<8>()?.to_text();
        let folder = std::env::temp_dir().join(format!("muster-ssh-{id}"));
        DirBuilder::new()
            .mode(0o700)
            .create(&folder)
            .with_context(|| format!("creating {}", folder.display()))?;
        Ok(Self { program, target: normalise_login(target), port, folder, id, user: None })
    }

    pub(crate) fn target(&self) -> &str {
        &self.target
    }

    /// For the names of files on the machine.
    pub(crate) fn id(&self) -> &str {
        &self.id
    }

    fn command(&self, options: &[&str]) -> Command {
        let mut command = Command::new(&self.program);
        if let Some(user) = &self.user {
            command.uid(user.uid.as_raw()).gid(user.gid.as_raw()).env("HOME", &user.dir);
        }
        // The path of a socket has 108 bytes at most.
        let socket = format!("ControlPath=\"{}/s\"", self.folder.display());
        // The operator's own settings may name a command for each login.
        for option in ["RemoteCommand=none", "ControlMaster=auto", "ControlPersist=600", &socket] {
            command.args(["-o", option]);
        }
        command.args(options);
        if let Some(port) = self.port {
            command.args(["-p", &port.to_string()]);
        }
        // After `--`, the target cannot be taken for an option.
        command.args(["--", &self.target]);
        command
    }

    /// Runs a script of `sh` on the machine, and returns what it prints.
    pub(crate) fn output(&self, script: &str) -> anyhow::Result<String> {
        self.send(script, b"")
    }

    /// The same, with input.
    pub(crate) fn send(&self, script: &str, input: &[u8]) -> anyhow::Result<String> {
        let mut command = self.command(&["-T"]);
        // The login shell may print something before or after it.
        let mark = format!("muster:{}", self.id);
        let script = format!("echo {mark}; ( {script} ); code=$?; echo {mark}; exit $code");
        command.arg(line("sh", &script)).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut child = command.spawn().context(
            "running ssh\nhint: install OpenSSH's client, the package `openssh-client` on Debian and Ubuntu",
        )?;
        // If ssh ends early, its exit code says more than the broken pipe.
        let _broken = child.stdin.take().map(|mut stdin| stdin.write_all(input));
        let done = child.wait_with_output().context("running ssh")?;
        let said = String::from_utf8_lossy(&done.stdout);
        let mut parts = said.split(&mark);
        match (done.status.code(), parts.next(), parts.next(), parts.next()) {
            (Some(0), _, Some(printed), Some(_)) => Ok(printed.trim_start_matches('\n').into()),
            (Some(255), _, None, _) => bail!(
                "cannot reach {} over SSH\nhint: `ssh {}` must work from this host; for another port, write USER@HOST:PORT",
                self.target,
                self.target
            ),
            (_, Some(said), None, _) => bail!(
                "{} does not run commands over SSH ({}): {}\nhint: `ssh {} true` must work from this host",
                self.target,
                done.status,
                said.trim(),
                self.target
            ),
            _ => bail!("a command on {} failed ({})", self.target, done.status),
        }
    }

    /// Runs a script with `shell`, which is `sh` or `sudo sh`. Both can ask the person here.
    pub(crate) fn talk(&self, shell: &str, script: &str) -> anyhow::Result<()> {
        let run =
            |terminal| self.command(&[terminal]).arg(line(shell, script)).status().context("running ssh");
        let done = if std::io::stdin().is_terminal() { wait_for_operator(|| run("-t"))? } else { run("-T")? };
        ensure!(
            done.success(),
            "{} was not adopted\nhint: the reason is above; run the same command to retry",
            self.target
        );
        Ok(())
    }
}

/// Turns `USER@HOST:PORT` and a pasted `ssh -p PORT USER@HOST` into a destination of `ssh`.
fn normalise_login(typed: &str) -> String {
    let login = typed.strip_prefix("ssh ").unwrap_or(typed).trim();
    let parts = match login.split_whitespace().collect::<Vec<_>>()[..] {
        ["-p", port, host] | [host, "-p", port] => Some((host, port)),
        [option, host] | [host, option] if option.starts_with("-p") => Some((host, &option[2..])),
        // Other colons belong to a URL or an IPv6 address.
        [_] if !login.contains("://") => {
            login.rsplit_once(':').filter(|(host, _)| !host.contains(':') || host.ends_with(']'))
        }
        _ => None,
    };
    match parts {
        Some((host, port)) if port.parse::<u16>().is_ok() => format!("ssh://{host}:{port}"),
        _ => login.into(),
    }
}

/// Whether root has SSH keys or settings of its own.
fn has_root_ssh_setup() -> bool {
    let Ok(Some(root)) = User::from_uid(Uid::from_raw(0)) else { return false };
    let mut names =
        root.dir.join(".ssh").read_dir().into_iter().flatten().flatten().map(|entry| entry.file_name());
    names.any(|name| name == "config" || name.to_string_lossy().starts_with("id_"))
}

/// A command that all login shells understand alike, also fish and csh: they change nothing between these quotes except
/// what the scripts here do without.
fn line(shell: &str, script: &str) -> String {
    debug_assert!(!script.contains(['\'', '\\', '!', '\n']), "{script}");
    format!("exec {shell} -c '{script}'")
}

impl Drop for Remote {
    fn drop(&mut self) {
        let mut end = self.command(&["-O", "exit"]);
        // There is no connection to close if the first call failed.
        let _none = end.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).status();
        let _gone = fs::remove_dir_all(&self.folder);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_usual_spellings_of_a_port_become_the_one_that_ssh_knows() {
        let target = |typed| Remote::with("true".into(), typed, None).unwrap().target().to_owned();
        for typed in ["me@pc:2222", "me@pc -p 2222", "ssh -p2222 me@pc", "-p 2222 me@pc", "ssh://me@pc:2222"]
        {
            assert_eq!(target(typed), "ssh://me@pc:2222");
        }
        assert_eq!(target("ssh me@pc"), "me@pc");
        assert_eq!(target("me@[fd00::1]:22"), "ssh://me@[fd00::1]:22");
        for unchanged in ["spark", "ssh", "me@fd00::1", "me@pc:port"] {
            assert_eq!(target(unchanged), unchanged);
        }
    }
}
