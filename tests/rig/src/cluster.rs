//! A LAN with a provisioner and the machines of a `cluster.toml`. A machine is a container or a QEMU guest.
//!
//! Each cluster has its own network namespaces and directory, so tests can run side by side. If a test panics, the
//! cluster prints the ends of all logs and keeps its directory.

use crate::config::{Config, Declared, K3S, name};
use crate::container::{Container, Disk};
use crate::guest::{Guest, Spec};
use crate::lan::{Lan, address};
use crate::provisioner::Provisioner;
use crate::status::Machine;
use crate::{downloads, images, or_panic, programs, wait};
use anyhow::{Context, Result};
use netns::{must, stop};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};
use tempfile::TempDir;

/// How much of its containers is real. Each mode takes longer than the one before.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mode {
    /// Only the installer runs. The images are small, and cannot boot.
    Installer,
    /// The machines are installed already, and their data partitions are directories that a test can change.
    Seeded,
    /// They install themselves onto empty disks. Kubernetes is the stand-in's small API server, without pods.
    Light,
    /// The same with real Kubernetes and pods, in this version of k3s.
    Full(&'static str),
}

/// The fields are dropped from top to bottom: the machines first, the LAN last.
pub struct Cluster {
    pub guests: Vec<Guest>,
    pub containers: Vec<Container>,
    pub provisioner: Provisioner,
    pub lan: Lan,
    /// Machines and logs are here.
    pub dir: PathBuf,
    temporary: Option<TempDir>,
    began: Instant,
}

impl Cluster {
    /// A cluster in which all machines are ready. Panics if this host cannot run it.
    pub fn start(mode: Mode, config: Config) -> Self {
        let cluster = Self::new(mode, config);
        cluster.bring_up(mode);
        cluster
    }

    /// Switches all machines on, adopts those that keep their system, and waits until all are ready.
    pub fn bring_up(&self, mode: Mode) {
        self.kept().for_each(Container::disable_firewall);
        self.power_on();
        self.wait_for(&name(1), "the first server is ready", Machine::is_ready);
        self.kept().for_each(|machine| self.adopt(machine));
        self.settle();
        if matches!(mode, Mode::Full(_)) {
            or_panic(self.provisioner.kubeconfig(&[]));
        }
    }

    /// The provisioner runs and admits machines, which are still off.
    pub fn new(mode: Mode, config: Config) -> Self {
        let cluster = Self::build(mode, config);
        cluster.provisioner.serve();
        or_panic(cluster.admit());
        for machine in cluster.containers.iter().filter(|machine| machine.disk == Disk::Seeded) {
            machine.seed(&cluster.provisioner);
        }
        cluster
    }

    /// The provisioner has its keys and images. It does not run yet, and neither do the machines.
    pub fn build(mode: Mode, mut config: Config) -> Self {
        let kubernetes = or_panic(mode.requirements());
        let mut cluster = Self::temporary();
        if let Mode::Full(k3s) = mode {
            config.set("k3s", "version", k3s);
        }
        or_panic(cluster.provisioner.allow_login(&mut config));
        or_panic(cluster.provisioner.init(&config));
        cluster.register(mode);
        cluster.add_containers(mode, kubernetes);
        cluster
    }

    /// A copy of a cluster that was only built, on another LAN. That is faster than registering the images again.
    pub fn copy(&self, mode: Mode) -> Self {
        let mut copy = Self::temporary();
        must(Command::new("cp").arg("-aT").args([&self.provisioner.dir, &copy.provisioner.dir]));
        copy.add_containers(mode, None);
        copy
    }

    /// Only the LAN and a provisioner without state, in a directory that stays.
    pub fn open(dir: &Path, muster: &Path) -> Result<Self> {
        let lan = Lan::new(dir)?;
        let provisioner = Provisioner::new(dir.join("provisioner"), lan.provisioner(), muster)?;
        let (guests, containers, began) = (Vec::new(), Vec::new(), Instant::now());
        Ok(Self { guests, containers, provisioner, lan, dir: dir.into(), temporary: None, began })
    }

    /// Only the LAN and a provisioner without state.
    pub fn temporary() -> Self {
        let dir = programs::temporary_dir();
        let mut cluster = or_panic(Self::open(dir.path(), &programs::built("muster")));
        cluster.temporary = Some(dir);
        cluster
    }

    /// Registers the images, k3s and Kata: what `muster fetch` and `muster image build` do for a real cluster.
    pub fn register(&self, mode: Mode) {
        match mode {
            Mode::Installer | Mode::Seeded => images::register_small(&self.provisioner, &self.dir),
            Mode::Light | Mode::Full(_) => self.register_image(&programs::node_image().unwrap(), &[]),
        }
        self.register_downloads(mode);
    }

    /// Registers k3s and Kata.
    pub fn register_downloads(&self, mode: Mode) {
        self.register_k3s(mode, if let Mode::Full(k3s) = mode { k3s } else { K3S });
        if or_panic(Config::read(&self.provisioner.config_file())).get("kata", "version").is_some() {
            downloads::register_kata(&self.provisioner, &self.dir);
        }
    }

    /// Registers a node image, with more options of `muster image build`.
    pub fn register_image(&self, image: &Path, options: &[&str]) {
        images::register(&self.provisioner, &self.dir, image, options);
    }

    /// Registers the stand-in as this version of k3s.
    pub fn register_k3s(&self, mode: Mode, version: &str) {
        let (provisioner, dir) = (&self.provisioner, &self.dir.join(version));
        match mode {
            Mode::Installer => downloads::register_empty_k3s(provisioner, dir),
            Mode::Seeded | Mode::Light => downloads::register_k3s(provisioner, dir, version, ""),
            Mode::Full(_) => downloads::register_k3s(provisioner, dir, version, " with upstream Kubernetes"),
        }
    }

    /// Adds the machines of `cluster.toml`, switched off, and starts the DHCP server.
    pub fn add_containers(&mut self, mode: Mode, kubernetes: Option<PathBuf>) {
        or_panic(self.lan.start_dhcp(&[]));
        for declared in or_panic(Config::read(&self.provisioner.config_file())).declared() {
            let disk = match (declared.os.as_deref(), mode) {
                (Some("keep"), _) => Disk::Kept,
                (_, Mode::Seeded) => Disk::Seeded,
                (_, Mode::Installer | Mode::Light | Mode::Full(_)) => Disk::Blank,
            };
            or_panic(self.add_container(&declared, disk)).kubernetes.clone_from(&kubernetes);
        }
        self.containers.iter().for_each(|machine| machine.trust(&self.provisioner));
    }

    /// Adds a container that is off.
    pub fn add_container(&mut self, declared: &Declared, disk: Disk) -> Result<&mut Container> {
        let named = declared.name.strip_prefix("mini-pc-").and_then(|n| n.parse().ok());
        let n = named.unwrap_or(u8::try_from(self.containers.len() + 1)?);
        self.containers.push(Container::new(&self.lan, &self.dir, declared, n, disk)?);
        self.containers.last_mut().context("it was just added")
    }

    /// Adds a QEMU guest that is off.
    pub fn add_guest(&mut self, spec: Spec) -> Result<()> {
        self.guests.push(Guest::new(&self.lan, &self.dir, spec)?);
        Ok(())
    }

    /// The container `mini-pc-N`.
    pub fn machine(&self, n: u8) -> &Container {
        self.container(&name(n))
    }

    pub fn container(&self, name: &str) -> &Container {
        let found = self.containers.iter().find(|machine| machine.name == name);
        found.unwrap_or_else(|| panic!("there is no container {name}"))
    }

    pub fn guest(&mut self, name: &str) -> Result<&mut Guest> {
        Guest::find(&mut self.guests, name)
    }

    /// The machines that keep their own system.
    pub fn kept(&self) -> impl Iterator<Item = &Container> {
        self.containers.iter().filter(|machine| machine.disk == Disk::Kept)
    }

    /// Opens the admission window.
    pub fn admit(&self) -> Result<()> {
        self.provisioner.check(&["admission", "open", "--for", "60m"], wait::LIMIT).map(drop)
    }

    /// Switches all containers on.
    pub fn power_on(&self) {
        self.containers.iter().for_each(Container::power_on);
    }

    /// Waits until a machine that keeps its own system has booted far enough to be adopted.
    pub fn wait_for_ssh(&self, machine: &Container) {
        let login = format!("admin@{}", address(machine.n));
        wait::wait("its SSH server runs", || self.provisioner.ssh(&login, "true").is_ok());
    }

    /// Runs `muster adopt`, which returns when the machine is ready.
    pub fn adopt(&self, machine: &Container) {
        self.wait_for_ssh(machine);
        let (target, parts) =
            (format!("admin@{}", address(machine.n)), self.dir.join("parts").join(&machine.name));
        fs::create_dir_all(&parts).unwrap();
        programs::strip_file(&machine.agent, &parts.join(format!("muster-agent-{}", std::env::consts::ARCH)));
        self.provisioner.must(&[
            "adopt",
            &machine.name,
            "--ssh",
            &target,
            "--yes",
            "--parts",
            parts.to_str().unwrap(),
        ]);
    }

    /// Prints the progress. A test shows it when it fails, or with `--nocapture`.
    pub fn note(&self, what: &str) {
        println!("{:>5.1} s  {what}", self.elapsed().as_secs_f32());
    }

    /// The time since the LAN was built.
    pub fn elapsed(&self) -> Duration {
        self.began.elapsed()
    }

    #[track_caller]
    pub fn wait(&self, what: &str, is_so: impl FnMut() -> bool) {
        wait::wait(what, is_so);
        self.note(what);
    }

    /// Waits for something in a machine's part of `muster status`.
    #[track_caller]
    pub fn wait_for(&self, name: &str, what: &str, is_so: impl Fn(&Machine) -> bool) {
        self.wait(what, || self.provisioner.status().machine(name).is_some_and(&is_so));
    }

    /// Waits until all machines are ready, and no change is under way.
    #[track_caller]
    pub fn settle(&self) {
        self.wait("all are ready, and no change is under way", || self.provisioner.status().is_settled());
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if !std::thread::panicking() || stop::requested() {
            return;
        }
        self.containers.iter().for_each(|machine| eprint!("{}", machine.logs()));
        eprint!("{}", self.provisioner.log());
        if let Ok(status) = self.provisioner.run(&["status", "--verbose"], Duration::from_secs(20)) {
            eprint!("--- muster status\n{}", status.stdout);
        }
        self.temporary.iter_mut().for_each(|dir| dir.disable_cleanup(true));
        eprintln!("All logs are in {} until the next run", self.dir.display());
    }
}

impl Mode {
    /// Checks that this host has what the mode needs. Returns the directory with Kubernetes.
    pub fn requirements(self) -> Result<Option<PathBuf>> {
        let tools = [
            "atftp",
            "busybox",
            "dnsmasq",
            "e2fsck",
            "ethtool",
            "losetup",
            "mke2fs",
            "mknod",
            "nft",
            "ssh",
            "ssh-keygen",
            "strip",
        ];
        netns::check_host(&tools)?;
        if self != Self::Installer {
            let _found = (programs::etcd()?, programs::debian_machine()?, programs::node_image()?);
        }
        match self {
            Self::Installer | Self::Seeded | Self::Light => Ok(None),
            Self::Full(_) => programs::required_kubernetes().map(Some),
        }
    }
}
