//! Gives the rig's provisioner a temporary directory, and isolates it from the caller's environment.

use super::api::{LIMIT, ONE, Served, cluster_toml, hello, order_in, register_all};
use super::lan::{Folder, HostExt};
use super::{block_on, text};
use muster::store::{Store, keys, state_dir::StateDir};
use muster_identity::http::Client;
use muster_identity::{Expect, Identity, client_config};
use muster_protocol::keys::SecretKey;
use muster_protocol::order::Order;
use muster_protocol::signed::Trust;
use muster_protocol::wire::{self, Wire};
use netns::{Netns, must};
use rig::lan::PROVISIONER;
use rig::provisioner::{Host, Output, Provisioner};
use rig::{or_panic, wait};
use std::ffi::OsStr;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

pub(crate) const BINARY: &str = env!("CARGO_BIN_EXE_muster");
pub(crate) const EXAMPLE: &str = include_str!("../../../../examples/cluster.toml");

pub(crate) fn config(cluster: &str) -> String {
    cluster_toml(cluster, "eth0") + ONE
}

/// A host of the LAN, or the test's own host, which needs no root. Programs inherit only `PATH`.
#[derive(Clone)]
pub(crate) struct Isolated {
    dir: PathBuf,
    netns: Option<Netns>,
}

impl Host for Isolated {
    fn prepare(&self, program: &OsStr) -> Command {
        let (mut command, server) = match &self.netns {
            Some(netns) => (netns.command(program), "127.0.0.1:7480"),
            // A port on which nobody listens, so that nothing outside the test answers.
            None => (Command::new(program), "127.0.0.1:1"),
        };
        command.current_dir(&self.dir).env_clear().env("MUSTER_SERVER", server);
        if self.netns.is_none() {
            // Otherwise `muster init` would look for nodes on this host's real LAN.
            command.env("MUSTER_NEW_CLUSTER", "1");
        }
        command
    }
}

fn install(dir: PathBuf, netns: Option<Netns>) -> Provisioner<Isolated> {
    or_panic(Provisioner::new(dir.clone(), &Isolated { dir, netns }, Path::new(BINARY)))
}

/// One installation of muster: state, configuration, credential.
pub(crate) struct Home {
    /// On the test's own host.
    pub(crate) local: Provisioner<Isolated>,
    folder: Folder,
}

impl Home {
    fn empty() -> Self {
        let folder = Folder::new();
        Self { local: install(folder.path(""), None), folder }
    }

    pub(crate) fn before_init(config: &str) -> Self {
        let home = Self::empty();
        std::fs::write(home.path("cluster.toml"), config).unwrap();
        home
    }

    pub(crate) fn new(config: &str) -> Self {
        let home = Self::before_init(config);
        home.must(&["init"]);
        home
    }

    /// The computer of this provisioner's operator.
    pub(crate) fn of_operator(served: &Served) -> Self {
        let home = Self::before_init(&config("lab"));
        let folder = home.path("xdg/muster/lab");
        std::fs::create_dir_all(&folder).unwrap();
        keys::write_key(&folder.join("operator.key"), &served.operator).unwrap();
        keys::write_private(&folder.join("trust"), &wire::encode(&served.trust)).unwrap();
        home
    }

    /// Copies everything, as somebody would do for a second provisioner.
    pub(crate) fn copy_of(folder: &Path) -> Self {
        let home = Self::empty();
        must(Command::new("cp").arg("-rT").arg(folder).arg(home.path("")));
        must(Command::new("chmod").args(["-R", "go="]).arg(home.path("")));
        home
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.folder.path(name)
    }

    pub(crate) fn state(&self) -> StateDir {
        StateDir::new(self.path("state"))
    }

    /// Registers an artifact of every kind, so that orders can be made.
    pub(crate) fn register_images(&self, boot_file: &[u8]) {
        let store = Store::open(&self.state().store()).unwrap();
        register_all(&store, &self.state(), boot_file);
    }

    /// Returns the exit code, stdout and stderr.
    pub(crate) fn run(&self, args: &[&str]) -> (i32, String, String) {
        let Output { code, stdout, stderr } = or_panic(self.local.run(args, wait::LIMIT));
        (code.unwrap(), stdout, stderr)
    }

    /// Runs a command that must succeed, and returns its stderr.
    pub(crate) fn must(&self, args: &[&str]) -> String {
        or_panic(self.local.check(args, wait::LIMIT)).stderr
    }

    /// The same installation on a host of the LAN. Its commands talk to that host's provisioner.
    pub(crate) fn at(&self, host: &Netns) -> Provisioner<Isolated> {
        // On a host with a user `muster`, the service becomes that user.
        std::fs::set_permissions(self.path(""), PermissionsExt::from_mode(0o755)).unwrap();
        install(self.path(""), Some(host.clone()))
    }

    /// Runs a command there.
    pub(crate) fn on(&self, host: &Netns, args: &[&str]) -> Output {
        or_panic(self.at(host).run(args, wait::LIMIT))
    }

    pub(crate) fn status(&self, host: &Netns) -> serde_json::Value {
        self.at(host).json(&["status", "-o", "json"])
    }

    /// Starts the service there. It gets SIGKILL when the result is dropped.
    pub(crate) fn serve(&self, host: &Netns) -> Provisioner<Isolated> {
        self.serve_with(host, BINARY, &[])
    }

    /// The same through this program and its first arguments.
    pub(crate) fn serve_with(&self, host: &Netns, program: &str, args: &[&str]) -> Provisioner<Isolated> {
        let service = self.at(host);
        let mut command = service.command(program);
        command.args(args);
        or_panic(service.try_serve_with(command));
        service
    }
}

/// A client for the provisioner of the LAN.
pub(crate) fn agent(trust: &Trust, key: &SecretKey) -> Client {
    let identity = Identity::agent(trust.cluster, key).unwrap();
    Client::new((PROVISIONER, 7480).into(), client_config(&identity, trust, Expect::Provisioner(0)).unwrap())
}

/// Says hello as the machine `one`, which must get an order.
pub(crate) fn order(from: &Netns, trust: &Trust) -> Order {
    order_in(ask(from, trust, "/agent/hello", &hello(1, 1)), trust)
}

/// Sends a request as an agent, from another host of the LAN.
pub(crate) fn ask<Q: Wire, A: Wire>(from: &Netns, trust: &Trust, path: &'static str, question: &Q) -> A {
    let (body, mut client) = (wire::encode(question), agent(trust, &SecretKey::from_seed([1; 32])));
    let response =
        from.call(move || block_on(client.post(path, "application/octet-stream", body, LIMIT)).unwrap());
    assert_eq!(response.status, 200, "{}", text(&response.body));
    wire::decode(&response.body).unwrap()
}
