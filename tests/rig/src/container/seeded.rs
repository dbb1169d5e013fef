//! A machine that is admitted and installed as by the boot image, but into a directory. `boot-machine --seed` does it.

use super::Container;
use crate::lan::{PROVISIONER, address, set_address};
use crate::programs::built;
use crate::provisioner::Provisioner;
use anyhow::Result;
use muster_protocol::keys::SecretKey;
use std::fs;

/// The file with the number of its install order.
pub const ORDER: &str = "order";

/// The node key of seeded machine `n`.
pub fn key(n: u8) -> SecretKey {
    SecretKey::from_seed([n; 32])
}

impl Container {
    pub(super) fn set_address(&self) -> Result<()> {
        set_address(&self.netns, address(self.n))?;
        self.netns.ip(&["route", "add", "default", "via", &PROVISIONER.to_string()]).map(drop)
    }

    /// Asks the provisioner what to do, as the boot image does, and installs the machine if it gets an order.
    pub fn seed(&self, provisioner: &Provisioner) {
        self.seed_disk(provisioner, &format!("DISK-{}", self.n));
    }

    /// The same after its disk was replaced by an empty one.
    pub fn seed_new_disk(&self, provisioner: &Provisioner) {
        fs::remove_file(self.path(ORDER)).unwrap();
        self.seed_disk(provisioner, &format!("NEW-{}", self.n));
    }

    fn seed_disk(&self, provisioner: &Provisioner, serial: &str) {
        let mut command = self.command(built("boot-machine"));
        command.arg("--seed").args([&self.dir, &provisioner.state("trust")]);
        netns::must(command.args([&self.n.to_string(), serial]));
    }

    /// Restarts it through its boot image. Returns whether that installed it again.
    pub fn restart(&self, provisioner: &Provisioner) -> bool {
        let before = self.order();
        self.power_off();
        self.seed(provisioner);
        self.power_on();
        self.order() != before
    }

    /// The order under which it was installed.
    pub fn order(&self) -> String {
        fs::read_to_string(self.path(ORDER)).unwrap()
    }

    /// Switches a fault of the stand-in for k3s on or off.
    pub fn set_fault(&self, fault: Option<&str>) {
        self.put("var/lib/rancher/k3s/standin-faults", fault.unwrap_or_default().as_bytes());
    }
}
