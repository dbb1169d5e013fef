//! Builds, reads and changes a `cluster.toml`.

use crate::lan::{address, mac};
use anyhow::{Context, Result};
use serde::Deserialize;
use std::path::Path;
use toml::{Table, Value, toml};

/// The name of the cluster in [`Config::new`].
pub const CLUSTER: &str = "lab";
/// The version of k3s in [`Config::new`] and in the example.
pub const K3S: &str = "v1.36.6+k3s1";

/// The name of machine `n`.
pub fn name(n: u8) -> String {
    format!("mini-pc-{n}")
}

#[derive(Debug, Clone)]
pub struct Config(Table);

/// What the rig reads of a machine. It ignores all other keys.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
pub struct Declared {
    pub name: String,
    pub class: String,
    pub role: String,
    pub mac: Vec<String>,
    pub serial: Option<String>,
    pub sandbox: Option<bool>,
    pub os: Option<String>,
}

impl Declared {
    /// Without a NIC.
    pub fn new(name: &str, class: &str, role: &str) -> Self {
        Self { name: name.into(), class: class.into(), role: role.into(), ..Self::default() }
    }
}

impl Config {
    /// Mini PCs with static addresses, which are installed at admission. The servers are machines 1 to 3, and the workers
    /// begin with machine 4.
    pub fn new(servers: u8, workers: u8) -> Self {
        let topology = if servers < 3 { "single" } else { "ha" };
        let mut config = Self(toml! {
            cluster = { name = CLUSTER, topology = topology }
            provisioner = { interface = "eth0", clock = "local" }
            k3s = { version = K3S }
            machine = []
        });
        (1..=servers).chain(4..4 + workers).for_each(|n| config.add_machine(n));
        config
    }

    /// `examples/cluster.toml`, with only the machines that `keep` accepts by their name.
    pub fn example(keep: impl Fn(&str) -> bool) -> Self {
        let mut config = Self(include_str!("../../../examples/cluster.toml").parse().unwrap());
        config.adapt(keep);
        config
    }

    pub fn read(file: &Path) -> Result<Self> {
        let what = || file.display().to_string();
        let config = Self(std::fs::read_to_string(file).with_context(what)?.parse().with_context(what)?);
        config.parse_machines().with_context(what)?;
        Ok(config)
    }

    pub fn write(&self, file: &Path) -> Result<()> {
        std::fs::write(file, self.0.to_string()).with_context(|| file.display().to_string())
    }

    /// Keeps only some machines, and leaves out what the rig cannot do.
    pub fn adapt(&mut self, keep: impl Fn(&str) -> bool) {
        // No machine has /dev/kvm, and no time server has a better clock than the host.
        self.set("kata", "require", "files");
        self.set("provisioner", "clock", "local");
        self.machines().retain(|machine| machine["name"].as_str().is_some_and(&keep));
        // `ha` needs three servers.
        if self.declared().iter().filter(|machine| machine.role == "server").count() == 1 {
            self.set("cluster", "topology", "single");
        }
    }

    /// All machines run sandboxes.
    #[must_use]
    pub fn with_kata(mut self) -> Self {
        self.set("kata", "version", "4.1.0");
        self.set("kata", "require", "files");
        for machine in self.declared() {
            self.machine(&machine.name).insert("sandbox".into(), true.into());
        }
        self
    }

    pub fn add_machine(&mut self, n: u8) {
        let (name, mac, address) = (name(n), mac(n).to_string(), format!("{}/24", address(n)));
        let (role, sandbox) = (if n <= 3 { "server" } else { "worker" }, self.0.contains_key("kata"));
        let machine = toml! {
            name = name
            class = "mini-pc"
            role = role
            mac = [mac]
            address = address
            install = "auto"
            sandbox = sandbox
        };
        self.machines().push(machine.into());
    }

    pub fn declared(&self) -> Vec<Declared> {
        self.parse_machines().expect("`read` has checked them")
    }

    /// The keys of a machine that is declared.
    pub fn machine(&mut self, name: &str) -> &mut Table {
        let machine = self.machines().iter_mut().find(|machine| machine["name"].as_str() == Some(name));
        machine.and_then(Value::as_table_mut).unwrap_or_else(|| panic!("{name} is not declared"))
    }

    pub fn machines(&mut self) -> &mut Vec<Value> {
        self.0.get_mut("machine").and_then(Value::as_array_mut).expect("`read` has checked them")
    }

    pub fn get(&self, section: &str, key: &str) -> Option<&Value> {
        self.0.get(section)?.get(key)
    }

    pub fn text(&self, section: &str, key: &str) -> Result<&str> {
        let text = self.get(section, key).and_then(Value::as_str);
        text.with_context(|| format!("cluster.toml: no `{key}` in [{section}]"))
    }

    /// Adds the section if it is missing. `muster` refuses a section that is no table, so such a one stays as it is.
    pub fn set(&mut self, section: &str, key: &str, value: impl Into<Value>) {
        if let Value::Table(section) = self.0.entry(section).or_insert_with(|| Table::new().into()) {
            section.insert(key.into(), value.into());
        }
    }

    fn parse_machines(&self) -> Result<Vec<Declared>> {
        Ok(self.0.get("machine").context("no machine is declared")?.clone().try_into()?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_part_of_the_example_with_one_server_is_a_single_one() {
        let part = Config::example(|name| ["mini-pc-2", "rtx-host"].contains(&name));
        assert_eq!(part.text("cluster", "topology").unwrap(), "single");
        assert_eq!(part.declared().len(), 2);
        assert_eq!(part.text("k3s", "version").unwrap(), K3S);
    }
}
