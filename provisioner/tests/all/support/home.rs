//! Runs `muster` with a folder of its own, and `muster serve` on a host of the LAN.
#![allow(dead_code, reason = "each test file uses its own part")]

use crate::api_support::{LIMIT, ONE, cluster_toml};
use crate::support::{self, Folder, Host};
use muster_identity::http::Client;
use muster_identity::{Expect, Identity, client_config};
use muster_protocol::keys::SecretKey;
use muster_protocol::signed::Trust;
use muster_protocol::wire::{self, Wire};
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixDatagram;
use std::path::PathBuf;
use std::process::{Child, Command, Output, Stdio};
use std::time::{Duration, Instant};

pub(crate) fn config(cluster: &str) -> String {
    cluster_toml(cluster, "eth0") + ONE
}

/// One installation of muster: state, configuration, credential.
pub(crate) struct Home {
    pub(crate) root: PathBuf,
}

impl Home {
    pub(crate) fn new(folder: &Folder, name: &str, config: &str) -> Self {
        let home = Self { root: folder.path(name) };
        std::fs::create_dir_all(&home.root).unwrap();
        std::fs::write(home.root.join("cluster.toml"), config).unwrap();
        let made = home.command(Command::new(BINARY)).arg("init").output().unwrap();
        assert!(made.status.success(), "{}", text(&made.stderr));
        home
    }

    /// Copies everything, as somebody would do for a second provisioner.
    pub(crate) fn copy(&self, folder: &Folder, name: &str) -> Self {
        let root = folder.path(name);
        support::must(Command::new("cp").arg("-a").arg(&self.root).arg(&root));
        Self { root }
    }

    pub(crate) fn command(&self, mut command: Command) -> Command {
        command
            .env("MUSTER_STATE", self.root.join("state"))
            .env("MUSTER_CONFIG", self.root.join("cluster.toml"))
            .env("XDG_STATE_HOME", self.root.join("xdg"))
            .env("MUSTER_SERVER", "127.0.0.1:7480")
            .stdin(Stdio::null());
        command
    }

    pub(crate) fn on(&self, host: &Host, args: &[&str]) -> Output {
        self.command(host.command(BINARY)).args(args).output().unwrap()
    }

    pub(crate) fn status(&self, host: &Host) -> serde_json::Value {
        let output = self.on(host, &["status", "-o", "json"]);
        assert!(output.status.success(), "{}", text(&output.stderr));
        serde_json::from_slice(&output.stdout).unwrap()
    }

    pub(crate) fn serve(&self, host: &Host) -> Service {
        self.serve_with(host.command(BINARY))
    }

    /// Runs `muster serve` through this command, which can prepare its environment.
    pub(crate) fn serve_with(&self, muster: Command) -> Service {
        let at = self.root.join("notify");
        let _old = std::fs::remove_file(&at);
        let socket = UnixDatagram::bind(&at).unwrap();
        // systemd's socket is open to all users, too. The service must be able to write to it after it
        // has become another user.
        std::fs::set_permissions(&at, std::fs::Permissions::from_mode(0o777)).unwrap();
        socket.set_read_timeout(Some(Duration::from_secs(120))).unwrap();
        let mut command = self.command(muster);
        let log = std::fs::OpenOptions::new().create(true).append(true).open(self.root.join("log")).unwrap();
        let child =
            command.arg("serve").env("NOTIFY_SOCKET", &at).stdout(Stdio::null()).stderr(log).spawn().unwrap();
        let service = Service { child };
        let mut buffer = [0; 512];
        let heard = socket.recv(&mut buffer).map(|length| text(&buffer[..length]));
        let log = std::fs::read_to_string(self.root.join("log")).unwrap();
        assert!(heard.as_ref().is_ok_and(|heard| heard.starts_with("READY=1")), "{heard:?}: {log}");
        service
    }

    pub(crate) fn trust(&self) -> Trust {
        wire::decode(&std::fs::read(self.root.join("state/trust")).unwrap()).unwrap()
    }
}

pub(crate) const BINARY: &str = env!("CARGO_BIN_EXE_muster");

pub(crate) fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

/// A running `muster serve`. `ip netns exec` does not fork, so this is its process ID.
pub(crate) struct Service {
    pub(crate) child: Child,
}

impl Service {
    pub(crate) fn kill_9(mut self) {
        self.child.kill().unwrap();
        self.child.wait().unwrap();
    }

    pub(crate) fn terminate(mut self) -> (Option<i32>, Duration) {
        let started = Instant::now();
        let pid = nix::unistd::Pid::from_raw(i32::try_from(self.child.id()).unwrap());
        nix::sys::signal::kill(pid, nix::sys::signal::Signal::SIGTERM).unwrap();
        let status = self.child.wait().unwrap();
        (status.code(), started.elapsed())
    }

    pub(crate) fn proc_status(&self, key: &str) -> String {
        let text = std::fs::read_to_string(format!("/proc/{}/status", self.child.id())).unwrap();
        let line = text.lines().find(|line| line.starts_with(key)).unwrap();
        line.split_once(':').unwrap().1.trim().to_string()
    }
}

impl Drop for Service {
    fn drop(&mut self) {
        let _gone = self.child.kill();
        let _gone = self.child.wait();
    }
}

/// Sends a request as an agent, from another host of the LAN.
pub(crate) fn ask<Q: Wire, A: Wire + Send + 'static>(
    from: &Host,
    trust: &Trust,
    path: &'static str,
    question: &Q,
) -> A {
    let (body, trust) = (wire::encode(question), trust.clone());
    let answered = from.run(move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let identity = Identity::agent(trust.cluster, &SecretKey::from_seed([1; 32])).unwrap();
        let to = SocketAddr::from(([10, 77, 0, 1], 7480));
        let mut client = Client::new(to, client_config(&identity, &trust, Expect::Provisioner(0)).unwrap());
        let response = runtime.block_on(client.post(path, "application/octet-stream", body, LIMIT)).unwrap();
        assert_eq!(response.status, 200, "{}", text(&response.body));
        response.body
    });
    wire::decode(&answered.join().unwrap()).unwrap()
}
