//! A container machine. Its boot image's half is the agent's own boot in a folder, and it installs onto a disk file under a
//! signed order. Its installed half is the node image from that disk, started by its own systemd in systemd-nspawn.
//!
//! Not real: firmware, kernel and boot loader. After a restart the machine boots again, and after a shutdown it stays off.

use crate::machine::Machine;
use crate::programs::{FOR_PODS, NSPAWN, built};
use std::path::{Path, PathBuf};

/// A machine that boots like a computer.
pub struct Container {
    pub machine: Machine,
    /// Runs in the installed system.
    pub agent: PathBuf,
    /// With the directory of `scripts/kubernetes.sh`, it runs pods.
    pub kubernetes: Option<PathBuf>,
    /// The system that has `systemd-nspawn`, so that the computer does not need it.
    system: PathBuf,
}

impl Container {
    /// It is off, and its disk is empty.
    pub fn new(machine: Machine, system: &Path) -> Self {
        Self { machine, agent: built("muster-agent"), kubernetes: None, system: system.into() }
    }

    pub fn power_on(&self) {
        let mut command = self.machine.command(built("boot-machine"));
        command.arg(&self.machine.folder).arg(&self.agent).arg(NSPAWN).arg(&self.system);
        command.envs(self.kubernetes.iter().map(|directory| (FOR_PODS, directory)));
        self.machine.start(command.stdout(self.machine.open_log()));
    }

    /// A power cut. Its kernel, which is the host's, then answers at none of its addresses.
    pub fn power_off(&self) {
        self.machine.netns.ip(&["address", "flush", "dev", "eth0"]).unwrap();
        self.machine.power_off();
    }
}
