//! A machine in a container: a directory is its hardware and its disk, and a network namespace its NIC. Its installed
//! system is started by its own systemd in systemd-nspawn. Firmware, kernel and boot loader are not real.

/// A machine with an empty disk.
pub mod blank;
/// Looks into a running machine.
mod inside;
/// A machine that keeps its own system.
mod kept;
/// A machine that is installed into a directory.
pub mod seeded;

pub use inside::find_init;

use crate::child::last_lines;
use crate::config::Declared;
use crate::lan::Lan;
use crate::locked;
use crate::programs::{self, NSPAWN, built};
use crate::provisioner::Provisioner;
use anyhow::{Context, Result};
use netns::{Netns, must};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use std::ffi::OsStr;
use std::fs::{self, File};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdout, Command, Stdio};
use std::sync::Mutex;

/// What a container has before its first start.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Disk {
    /// An empty disk file. The boot image's agent installs it under a signed order, and starts the node image from it.
    /// After a restart the machine boots again, and after a shutdown it stays off.
    Blank,
    /// Only the files that the installer puts on the data partition, in a directory. A restart ends the container.
    Seeded,
    /// Debian 13 with Docker, a firewall and its own network configuration.
    Kept,
}

pub struct Container {
    pub name: String,
    /// Its number, for [`crate::lan::address`].
    pub n: u8,
    pub disk: Disk,
    pub netns: Netns,
    pub dir: PathBuf,
    /// `boot-machine`, which has the installer and the rest of PID 1.
    pub boot: PathBuf,
    /// Runs in the installed system.
    pub agent: PathBuf,
    /// With the directory of `scripts/kubernetes.sh`, it runs pods.
    pub kubernetes: Option<PathBuf>,
    processes: Mutex<Vec<Child>>,
}

impl Container {
    /// Plugs it in, switched off. Its directory is below `parent`.
    pub fn new(lan: &Lan, parent: &Path, declared: &Declared, n: u8, disk: Disk) -> Result<Self> {
        let (name, mac) = (declared.name.clone(), declared.mac.first().context("a machine has a NIC")?);
        let (netns, dir) = (lan.plug(&name, mac)?, parent.join(&name));
        let (boot, agent) = (built("boot-machine"), programs::node_agent());
        fs::create_dir_all(&dir)?;
        let new =
            Self { name, n, disk, netns, dir, boot, agent, kubernetes: None, processes: Mutex::default() };
        match disk {
            Disk::Blank => new.add_hardware(mac, declared.serial.as_deref()),
            Disk::Seeded => new.set_address()?,
            Disk::Kept => new.copy_debian(),
        }
        Ok(new)
    }

    /// Gives it what it needs to accept this provisioner: a boot image's trust file, or the operator's SSH key.
    pub fn trust(&self, provisioner: &Provisioner) {
        match self.disk {
            Disk::Blank => self.put(blank::TRUST, &fs::read(provisioner.state("trust")).unwrap()),
            Disk::Seeded => {}
            Disk::Kept => self.authorize(&provisioner.public_key().unwrap()),
        }
    }

    pub fn power_on(&self) {
        assert!(!self.is_on(), "{} is on", self.name);
        // It has systemd-nspawn, so that the host does not need it.
        let debian = programs::debian_machine().expect("tests/system/machine.sh builds it");
        let mut command;
        if self.disk == Disk::Kept {
            command = self.command(NSPAWN);
            command.args([&debian, &self.dir]).arg(format!("--machine={}", self.name));
        } else {
            command = self.command(&self.boot);
            command.args([&self.dir, &self.agent]).arg(NSPAWN).arg(debian);
        }
        if self.disk == Disk::Seeded {
            // At once, so that nobody reads the status of the boot before.
            let _absent = fs::remove_dir_all(self.path("run"));
            command.arg(programs::node_image().expect("images/node/build.sh builds it"));
        }
        command.envs(self.kubernetes.iter().map(|dir| ("NSPAWN_KUBERNETES", dir)));
        self.start(command.stdout(self.open_log()));
    }

    /// Cuts the power: kills everything that runs on it.
    pub fn power_off(&self) {
        if self.disk == Disk::Blank {
            // Its kernel is the host's, which would still answer at these addresses.
            let _unplugged = self.netns.ip(&["address", "flush", "dev", "eth0"]);
        }
        self.netns.kill_all().unwrap();
        for mut process in locked(&self.processes).drain(..) {
            process.wait().unwrap();
        }
        must(self.netns.command(NSPAWN).arg("--clean"));
    }

    /// Stops all its processes where they are, so that several machines can lose their power at the same moment.
    pub fn freeze(&self) {
        for pid in self.netns.pids().unwrap() {
            let _ended = kill(Pid::from_raw(pid), Signal::SIGSTOP);
        }
    }

    pub fn is_on(&self) -> bool {
        !locked(&self.processes).is_empty()
    }

    /// Whether it has ended by itself: after a shutdown, and if it is seeded, also for a restart.
    pub fn went_off(&self) -> bool {
        locked(&self.processes).iter_mut().any(|process| !matches!(process.try_wait(), Ok(None)))
    }

    /// A command of the host in the machine's network.
    pub fn command(&self, program: impl AsRef<OsStr>) -> Command {
        let mut command = self.netns.command(program);
        command.stdin(Stdio::null());
        command
    }

    /// Starts a program that runs until it ends or the power is cut. Returns its stdout if that is piped.
    pub fn start(&self, command: &mut Command) -> Option<ChildStdout> {
        let mut process = command.stderr(self.open_log()).spawn().unwrap();
        let stdout = process.stdout.take();
        locked(&self.processes).push(process);
        stdout
    }

    pub fn path(&self, path: &str) -> PathBuf {
        self.dir.join(path.trim_start_matches('/'))
    }

    /// Writes a file, and creates its directory.
    pub fn put(&self, path: &str, bytes: &[u8]) {
        let path = self.path(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        // A large file of a kept system is a hard link into the cache.
        if path.metadata().is_ok_and(|file| file.nlink() > 1) {
            fs::remove_file(&path).unwrap();
        }
        fs::write(path, bytes).unwrap();
    }

    pub fn rename(&self, from: &str, to: &str) {
        fs::rename(self.path(from), self.path(to)).unwrap();
    }

    /// How often a file, such as `agent.log`, contains this.
    pub fn count(&self, file: &str, what: &str) -> usize {
        fs::read_to_string(self.path(file)).unwrap_or_default().matches(what).count()
    }

    /// The ends of its logs.
    pub fn logs(&self) -> String {
        let (agent, k3s) = match self.disk {
            Disk::Kept => (last_lines(&self.log_file(), 10), self.journal()),
            Disk::Blank | Disk::Seeded => {
                (last_lines(&self.log_file(), 40), last_lines(&self.path("k3s.log"), 25))
            }
        };
        format!("--- {}\n{agent}\n---\n{k3s}\n", self.name)
    }

    fn log_file(&self) -> PathBuf {
        // The directory of a kept system is its root, in which nothing of the rig may appear.
        if self.disk == Disk::Kept { self.dir.with_extension("console") } else { self.path("agent.log") }
    }

    fn open_log(&self) -> File {
        File::options().create(true).append(true).open(self.log_file()).unwrap()
    }
}

impl Drop for Container {
    fn drop(&mut self) {
        self.power_off();
    }
}
