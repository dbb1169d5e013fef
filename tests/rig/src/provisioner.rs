//! Runs `muster` on a host of the LAN, as the service and as its operator.
//!
//! Its directory has `cluster.toml`, `state`, the operator's files in `xdg`, programs in `bin`, and the logs `serve.log`
//! and `muster.log`. Nothing in the user's own home is read or changed.

use crate::child::{Child, last_lines};
use crate::config::Config;
use crate::lan::PROVISIONER;
use crate::status::Status;
use crate::wait::{poll, wait_until};
use crate::{locked, or_panic};
use anyhow::{Context, Result, bail, ensure};
use muster_protocol::signed::Trust;
use muster_protocol::wire;
use netns::Netns;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::Value;
use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::{Seek, Write};
use std::os::unix::fs::{PermissionsExt, symlink};
use std::os::unix::net::UnixDatagram;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Mutex;
use std::time::Duration;

/// How `muster cluster restore` refuses until the servers have been silent for two minutes.
pub const NOT_SILENT_YET: &[&str] = &["may still be alive", "is not lost", "try again in two minutes"];
/// How a node's change is refused until an earlier change has ended.
pub const BUSY: &str = "is busy";

/// The exit code of a command that has given up waiting.
const TIMED_OUT: i32 = 5;
/// A service that recovers its store on a busy host starts slowly.
const START: Duration = Duration::from_secs(120);
/// For a command in a test. With `--wait`, one takes as long as an update of all nodes.
const COMMAND: Duration = Duration::from_secs(1200);

/// Where a provisioner's programs run.
pub trait Host: Clone {
    /// A command on this host. Its `MUSTER_SERVER` says where `muster` finds the service.
    fn prepare(&self, program: &OsStr) -> Command;
}

impl Host for Netns {
    fn prepare(&self, program: &OsStr) -> Command {
        let mut command = self.command(program);
        command.env("MUSTER_SERVER", format!("{PROVISIONER}:7480"));
        command
    }
}

pub struct Provisioner<H: Host = Netns> {
    pub dir: PathBuf,
    pub netns: H,
    service: Mutex<Option<Child>>,
}

/// How a command ended.
#[derive(Debug)]
pub struct Output {
    /// `None` after a signal.
    pub code: Option<i32>,
    pub stdout: String,
    pub stderr: String,
}

impl<H: Host> Provisioner<H> {
    /// `program` becomes its `muster`. Keeps what the directory has.
    pub fn new(dir: PathBuf, netns: &H, program: &Path) -> Result<Self> {
        let new = Self { dir, netns: netns.clone(), service: Mutex::default() };
        fs::create_dir_all(new.programs()).with_context(|| new.dir.display().to_string())?;
        new.use_program(program)?;
        Ok(new)
    }

    /// Writes `cluster.toml`, and runs `muster init` without its search for running nodes.
    pub fn init(&self, config: &Config) -> Result<()> {
        config.write(&self.config_file())?;
        let mut command = self.muster(&["init"]);
        // Earlier releases would refuse the option, but they ignore the variable.
        command.env("MUSTER_NEW_CLUSTER", "1");
        let Output { code, stdout, stderr } = self.finish("muster init", command, START)?;
        ensure!(code == Some(0), "`muster init` failed: {stdout}{stderr}");
        Ok(())
    }

    /// From now on, `muster` is this program.
    pub fn use_program(&self, program: &Path) -> Result<()> {
        let link = self.programs().join("muster");
        let _none_yet = fs::remove_file(&link);
        symlink(program, link).context("linking `muster`")
    }

    /// The first directory in the `PATH` of its commands.
    pub fn programs(&self) -> PathBuf {
        self.dir.join("bin")
    }

    pub fn config_file(&self) -> PathBuf {
        self.dir.join("cluster.toml")
    }

    /// A file in the state directory, such as `store.redb`.
    pub fn state(&self, path: &str) -> PathBuf {
        self.dir.join("state").join(path)
    }

    pub fn serve_log(&self) -> PathBuf {
        self.dir.join("serve.log")
    }

    /// It has the stderr of all commands.
    pub fn command_log(&self) -> PathBuf {
        self.dir.join("muster.log")
    }

    /// Any program, on its host and with the operator's environment.
    pub fn command(&self, program: impl AsRef<OsStr>) -> Command {
        let mut path = self.programs().into_os_string();
        path.push(":");
        path.push(std::env::var_os("PATH").unwrap_or_default());
        let mut command = self.netns.prepare(program.as_ref());
        command
            .stdin(Stdio::null())
            .env("MUSTER_STATE", self.dir.join("state"))
            .env("MUSTER_CONFIG", self.config_file())
            .env("XDG_STATE_HOME", self.dir.join("xdg"))
            .env("XDG_CONFIG_HOME", self.dir.join("xdg/config"))
            .env("KUBECONFIG", self.dir.join("xdg/kubeconfig"))
            .env("KUBECACHEDIR", self.dir.join("xdg/kubectl-cache"))
            .env("NO_COLOR", "1")
            .env("PATH", path);
        command
    }

    pub fn muster<S: AsRef<OsStr>>(&self, args: &[S]) -> Command {
        let mut command = self.command(self.programs().join("muster"));
        command.args(args);
        command
    }

    /// Runs a command to its end. After `limit` it is killed, which is an error.
    pub fn finish(&self, what: &str, mut command: Command, limit: Duration) -> Result<Output> {
        let (stdout, stderr) = (tempfile::tempfile()?, tempfile::tempfile()?);
        command.stdout(stdout.try_clone()?).stderr(stderr.try_clone()?);
        let child = Child::spawn(what, command)?;
        let ended = child.wait(limit)?;
        child.kill();
        let (stdout, stderr) = (read_back(stdout)?, read_back(stderr)?);
        File::options().create(true).append(true).open(self.command_log())?.write_all(stderr.as_bytes())?;
        let ended =
            ended.with_context(|| format!("`{what}` did not finish within {limit:?}: {stdout}{stderr}"))?;
        Ok(Output { code: ended.code(), stdout, stderr })
    }

    /// Runs `muster ARGS`, which may fail.
    pub fn run<S: AsRef<OsStr>>(&self, args: &[S], limit: Duration) -> Result<Output> {
        self.finish(&command_line(args), self.muster(args), limit)
    }

    /// Runs `muster ARGS`. It is an error if that fails.
    pub fn check<S: AsRef<OsStr>>(&self, args: &[S], limit: Duration) -> Result<Output> {
        let output = self.run(args, limit)?;
        let Output { code, stdout, stderr } = &output;
        let end = code.map_or("a signal".into(), |code| format!("code {code}"));
        ensure!(*code == Some(0), "`{}` exited with {end}: {stdout}{stderr}", command_line(args));
        Ok(output)
    }

    /// Repeats a command while it is refused with one of these texts, which tell an operator to try again later. Any other
    /// failure is an error.
    pub fn check_after_refusals(&self, args: &[&str], refusals: &[&str], limit: Duration) -> Result<Output> {
        let is_final = |output: &Output| {
            output.code == Some(0) || !refusals.iter().any(|text| output.stderr.contains(text))
        };
        let output = poll(limit, || self.run(args, limit), is_final)?;
        ensure!(output.code == Some(0), "`{}` failed: {}", command_line(args), output.stderr);
        Ok(output)
    }

    /// Runs `muster kubeconfig`, and again if no API server answers. It gives them only seconds, which a busy host may miss.
    pub fn kubeconfig(&self, options: &[&str]) -> Result<Output> {
        let args = [&["kubeconfig"], options].concat();
        let output = poll(START, || self.run(&args, START), |output| output.code != Some(TIMED_OUT))?;
        ensure!(output.code == Some(0), "`{}` failed: {}", command_line(&args), output.stderr);
        Ok(output)
    }

    /// It ignores the exit code, which also says whether all machines are ready.
    pub fn try_status(&self) -> Result<Status> {
        let Output { stdout, stderr, .. } = self.run(&["status", "-o", "json"], START)?;
        serde_json::from_str(&stdout).with_context(|| format!("`muster status` said: {stdout:.200}{stderr}"))
    }

    /// Starts `muster serve` unless it runs. Returns when it has told systemd that it is ready.
    pub fn try_serve(&self) -> Result<()> {
        self.try_serve_with(self.command(self.programs().join("muster")))
    }

    /// The same with a command that runs `muster` in another way. It gets the argument `serve`.
    pub fn try_serve_with(&self, mut command: Command) -> Result<()> {
        if locked(&self.service).as_ref().is_some_and(|service| service.ended().is_none()) {
            return Ok(());
        }
        // Not in its own directory: the path of a socket has at most 107 bytes.
        let dir = tempfile::tempdir()?;
        let path = dir.path().join("notify");
        let socket = UnixDatagram::bind(&path)?;
        socket.set_nonblocking(true)?;
        // The service writes to it after it has become another user.
        fs::set_permissions(&dir, PermissionsExt::from_mode(0o755))?;
        fs::set_permissions(&path, PermissionsExt::from_mode(0o777))?;
        command.arg("serve").env("NOTIFY_SOCKET", &path);
        *locked(&self.service) = Some(Child::start("muster serve", command, &self.serve_log())?);
        let mut message = [0; 512];
        wait_until("`muster serve` is ready", START, || {
            self.check_running()?;
            Ok(socket.recv(&mut message).is_ok() && message.starts_with(b"READY=1"))
        })
    }

    /// Fails if `muster serve` has ended by itself.
    pub fn check_running(&self) -> Result<()> {
        match locked(&self.service).as_ref().and_then(Child::ended) {
            Some(end) => bail!("`muster serve` exited unexpectedly with {end}\n{}", self.log()),
            None => Ok(()),
        }
    }

    /// Sends SIGTERM, as systemd does. The service must end with success.
    pub fn try_stop(&self) -> Result<()> {
        let Some(service) = locked(&self.service).take() else { return Ok(()) };
        let end = service.stop_within(START).context("`muster serve` did not exit")?;
        ensure!(end.success(), "`muster serve` exited with {end} on SIGTERM\n{}", self.log());
        Ok(())
    }

    /// Sends SIGKILL. Returns when the service has ended.
    pub fn kill(&self) {
        if let Some(service) = locked(&self.service).take() {
            service.kill();
        }
    }

    /// The end of the service's log.
    pub fn log(&self) -> String {
        format!("--- muster serve\n{}\n", last_lines(&self.serve_log(), 40))
    }
}

/// For tests. These panic on failure.
impl<H: Host> Provisioner<H> {
    #[track_caller]
    pub fn serve(&self) {
        or_panic(self.try_serve());
    }

    #[track_caller]
    pub fn stop(&self) {
        or_panic(self.try_stop());
    }

    /// While the service runs, the answer is its own. After 3 s without one, `muster status` asks the nodes instead, which
    /// know neither the lock nor the changes.
    #[track_caller]
    pub fn status(&self) -> Status {
        self.ask_service(|| self.try_status(), |status| status.source == "provisioner")
    }

    /// The same for `muster status --verbose`, with its wrapped lines joined.
    #[track_caller]
    pub fn status_text(&self) -> String {
        let ask =
            || self.check(&["status", "--verbose"], START).map(|output| output.stdout.replace("\n    ", " "));
        self.ask_service(ask, |text| !text.contains("asked on the LAN"))
    }

    #[track_caller]
    fn ask_service<T>(&self, ask: impl Fn() -> Result<T>, is_own: impl Fn(&T) -> bool) -> T {
        let is_final =
            |answer: &Result<T>| locked(&self.service).is_none() || answer.as_ref().is_ok_and(&is_own);
        let answer = or_panic(poll(START, || self.check_running().map(|()| ask()), is_final));
        assert!(is_final(&answer), "`muster serve` has not answered for {START:?}");
        or_panic(answer)
    }

    /// The process ID of `muster serve`.
    pub fn pid(&self) -> Pid {
        locked(&self.service).as_ref().expect("the service was started").pid()
    }

    /// Runs a command that must succeed. Returns its stdout.
    #[track_caller]
    pub fn must(&self, args: &[&str]) -> String {
        or_panic(self.check(args, COMMAND)).stdout
    }

    #[track_caller]
    pub fn json(&self, args: &[&str]) -> Value {
        serde_json::from_str(&self.must(args)).unwrap()
    }

    /// Runs a command that must fail. Returns its stderr.
    #[track_caller]
    pub fn refused(&self, args: &[&str]) -> String {
        let output = or_panic(self.run(args, COMMAND));
        assert_ne!(output.code, Some(0), "`{}` succeeded: {}", command_line(args), output.stdout);
        output.stderr
    }

    #[track_caller]
    pub fn succeeds(&self, args: &[&str]) -> bool {
        or_panic(self.run(args, COMMAND)).code == Some(0)
    }

    /// Edits `cluster.toml`, but does not apply it.
    pub fn edit(&self, change: impl FnOnce(&mut Config)) {
        let mut config = or_panic(Config::read(&self.config_file()));
        change(&mut config);
        or_panic(config.write(&self.config_file()));
    }

    /// The cluster's events, oldest first.
    pub fn events(&self) -> Vec<String> {
        self.events_since(0)
    }

    pub fn events_since(&self, unix_ms: u64) -> Vec<String> {
        let status = self.json(&["cluster", "status", "-o", "json"]);
        let events = status["events"].as_array().unwrap();
        let newer = events.iter().filter(|event| event["at_unix_ms"].as_u64().unwrap() >= unix_ms);
        newer.map(|event| event["what"].as_str().unwrap().to_owned()).collect()
    }

    /// The server that holds the lock on etcd's membership.
    pub fn lock(&self) -> Option<String> {
        self.status().cluster.lock
    }

    pub fn trust(&self) -> Trust {
        wire::decode(&fs::read(self.state("trust")).unwrap()).unwrap()
    }

    /// Deletes its state, its configuration and the operator's files, as if its disk had failed.
    pub fn lose_everything(&self) {
        self.kill();
        ["state", "xdg"].iter().for_each(|dir| fs::remove_dir_all(self.dir.join(dir)).unwrap());
        fs::remove_file(self.config_file()).unwrap();
    }
}

impl Provisioner {
    /// Ends the service that `muster up` has started in the background, if it runs.
    pub fn end_background_service(&self, signal: Signal) {
        let is_service = |pid: &i32| {
            fs::read(format!("/proc/{pid}/cmdline"))
                .is_ok_and(|line| line.windows(7).any(|word| word == b"\0serve\0"))
        };
        for pid in self.netns.pids().unwrap().into_iter().filter(is_service) {
            kill(Pid::from_raw(pid), signal).unwrap();
            // Its last thread releases the store.
            let has_ended = || {
                !is_service(&pid) && fs::read_dir(format!("/proc/{pid}/task")).map_or(0, Iterator::count) <= 1
            };
            or_panic(wait_until("the service has ended", START, || Ok(has_ended())));
        }
    }
}

impl<H: Host> Drop for Provisioner<H> {
    fn drop(&mut self) {
        self.kill();
    }
}

fn read_back(mut file: File) -> Result<String> {
    let mut bytes = Vec::new();
    file.rewind()?;
    std::io::copy(&mut file, &mut bytes)?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

fn command_line<S: AsRef<OsStr>>(args: &[S]) -> String {
    args.iter().fold("muster".into(), |line, arg| format!("{line} {}", arg.as_ref().display()))
}
