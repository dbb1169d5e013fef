//! Runs the real `muster` as provisioner and as operator, with its state and configuration.

/// What it answers.
mod status;

use crate::lan::PROVISIONER;
use crate::programs::built;
use muster::store::keys;
use muster::store::state_dir::StateDir;
use muster_protocol::keys::SecretKey;
use muster_protocol::signed::{OnlineKey, Trust};
use netns::{Netns, must};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::Value;
use std::fs::{self, File};
use std::io::{ErrorKind, Write};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixDatagram;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::sync::Mutex;
use std::time::Duration;

/// The name of the cluster in each configuration.
pub const CLUSTER: &str = "lab";

/// A service that recovers its store on a busy computer starts slowly.
const START: Duration = Duration::from_secs(120);

pub struct Provisioner {
    root: PathBuf,
    netns: Netns,
    service: Mutex<Option<Child>>,
}

impl Provisioner {
    /// Runs `muster init` in an empty folder.
    pub fn init(root: PathBuf, netns: &Netns, config: &str) -> Self {
        fs::create_dir_all(&root).unwrap();
        fs::write(root.join("cluster.toml"), config).unwrap();
        let new = Self { root, netns: netns.clone(), service: Mutex::default() };
        new.must(&["init"]);
        new
    }

    /// Edits `cluster.toml`.
    pub fn edit(&self, old: &str, new: &str) {
        let file = self.root.join("cluster.toml");
        let text = fs::read_to_string(&file).unwrap();
        assert!(text.contains(old), "{text}");
        fs::write(file, text.replace(old, new)).unwrap();
    }

    /// A copy of all its files, on another LAN.
    pub fn copy(&self, root: PathBuf, netns: &Netns) -> Self {
        must(Command::new("cp").arg("-a").arg(&self.root).arg(&root));
        Self { root, netns: netns.clone(), service: Mutex::default() }
    }

    pub fn state(&self) -> StateDir {
        StateDir::new(self.root.join("state"))
    }

    pub fn trust(&self) -> Trust {
        keys::read_trust(&self.state().trust()).unwrap()
    }

    pub fn online_key(&self) -> OnlineKey {
        keys::read_online(&self.state(), &self.trust()).unwrap()
    }

    pub fn operator_key(&self) -> SecretKey {
        keys::read_key(&self.root.join("xdg/muster").join(CLUSTER).join("operator.key")).unwrap()
    }

    /// A command of the operator. It changes nothing in the user's own home.
    pub fn command(&self, program: impl AsRef<Path>) -> Command {
        let mut command = self.netns.command(program.as_ref());
        command
            .stdin(Stdio::null())
            .env("MUSTER_STATE", self.root.join("state"))
            .env("MUSTER_CONFIG", self.root.join("cluster.toml"))
            .env("XDG_STATE_HOME", self.root.join("xdg"))
            .env("KUBECONFIG", self.root.join("kubeconfig"))
            .env("KUBECACHEDIR", self.root.join("kubecache"))
            .env("XDG_CONFIG_HOME", self.root.join("xdg-config"))
            .env("MUSTER_SERVER", format!("{PROVISIONER}:7480"));
        command
    }

    /// Runs `muster ARGS` as the operator; returns what it prints.
    pub fn must(&self, args: &[&str]) -> String {
        let done = self.command(built("muster")).args(args).output().unwrap();
        let Output { status, stdout, stderr } = &done;
        assert!(status.success(), "muster {}: {}{}", args.join(" "), text(stderr), self.log());
        text(stdout)
    }

    /// Runs `muster ARGS` as the operator, who types `typed`.
    pub fn type_in(&self, args: &[&str], typed: &str) {
        let mut command = self.command(built("muster"));
        let mut asked = command.args(args).stdin(Stdio::piped()).spawn().unwrap();
        asked.stdin.take().unwrap().write_all(typed.as_bytes()).unwrap();
        assert!(asked.wait().unwrap().success(), "muster {}{}", args.join(" "), self.log());
    }

    /// The same as `must`, but programs in this folder are found first, such as an `ssh` with the test's keys.
    pub fn must_with(&self, programs: &Path, args: &[&str]) -> String {
        let done = self.killed_after("600", programs, args);
        let Output { status, stdout, stderr } = &done;
        assert!(status.success(), "muster {}: {}{}", args.join(" "), text(stderr), self.log());
        text(stdout) + &text(stderr)
    }

    /// The same, but `muster` is killed after so many seconds. It may fail.
    pub fn killed_after(&self, seconds: &str, programs: &Path, args: &[&str]) -> Output {
        let path = std::env::var("PATH").unwrap_or_default();
        let mut command = self.command("timeout");
        command.args(["-s", "KILL", seconds]).arg(built("muster")).args(args);
        command.env("PATH", format!("{}:{path}", programs.display())).output().unwrap()
    }

    /// Starts `muster ARGS` as the operator, and does not wait.
    pub fn spawn(&self, args: &[&str]) -> Child {
        self.command(built("muster")).args(args).spawn().unwrap()
    }

    /// Whether `muster ARGS` succeeds.
    pub fn try_run(&self, args: &[&str]) -> bool {
        self.command(built("muster")).args(args).output().unwrap().status.success()
    }

    pub fn json(&self, args: &[&str]) -> Value {
        serde_json::from_str(&self.must(args)).unwrap()
    }

    /// Runs a command that must fail; returns its message. After some minutes it is stopped, because `serve` would go on.
    pub fn refused(&self, args: &[&str]) -> String {
        let done = self.command("timeout").arg("300").arg(built("muster")).args(args).output().unwrap();
        assert!(!done.status.success(), "muster {} succeeded: {}", args.join(" "), text(&done.stdout));
        text(&done.stderr)
    }

    /// Starts `muster serve`; returns when it is ready.
    pub fn serve(&self) {
        assert!(self.service.lock().unwrap().is_none(), "it already runs");
        let at = self.root.join("notify");
        let _old = fs::remove_file(&at);
        let socket = UnixDatagram::bind(&at).unwrap();
        fs::set_permissions(&at, PermissionsExt::from_mode(0o777)).unwrap();
        socket.set_read_timeout(Some(START)).unwrap();
        let log = File::options().create(true).append(true).open(self.root.join("log")).unwrap();
        let mut command = self.command(built("muster"));
        command.arg("serve").env("NOTIFY_SOCKET", &at).stdout(log.try_clone().unwrap()).stderr(log);
        *self.service.lock().unwrap() = Some(command.spawn().unwrap());
        let mut buffer = [0; 512];
        let received = loop {
            match socket.recv(&mut buffer) {
                // A call with a time limit ends like this when the process was stopped and continued (`man 7 signal`).
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                received => break received.map(|length| text(&buffer[..length])),
            }
        };
        let ready = received.as_ref().is_ok_and(|message| message.starts_with("READY=1"));
        assert!(ready, "{received:?}{}", self.log());
    }

    /// Sends SIGKILL; returns when the process has ended.
    pub fn kill(&self) {
        if let Some(mut service) = self.service.lock().unwrap().take() {
            service.kill().unwrap();
            service.wait().unwrap();
        }
    }

    /// Deletes all its files, as if its disk had failed.
    pub fn lose_everything(&self) {
        self.kill();
        fs::remove_dir_all(&self.root).unwrap();
    }

    pub fn configure(&self, config: &str) {
        fs::write(self.root.join("cluster.toml"), config).unwrap();
    }

    /// Stops it as systemd does.
    pub fn stop(&self) {
        let mut service = self.service.lock().unwrap().take().unwrap();
        kill(Pid::from_raw(i32::try_from(service.id()).unwrap()), Signal::SIGTERM).unwrap();
        let ended = service.wait().unwrap();
        assert!(ended.success(), "{ended}{}", self.log());
    }

    /// The end of its log.
    pub fn log(&self) -> String {
        format!("\n--- muster\n{}\n", last_lines(&self.root.join("log"), 40))
    }
}

impl Drop for Provisioner {
    fn drop(&mut self) {
        self.kill();
    }
}

pub fn last_lines(file: &Path, count: usize) -> String {
    let text = fs::read_to_string(file).unwrap_or_default();
    let lines: Vec<&str> = text.lines().collect();
    lines[lines.len().saturating_sub(count)..].join("\n")
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}
