//! Makes the lab's copy of `cluster.toml`.

use crate::fleet::Declared;
use anyhow::{Context, Result};
use std::path::Path;
use toml::{Table, Value};

/// k3s ends if one of three parts cannot renew its lease within 10 s, as in emulated machines.
const LEASES: &[&str] =
    &["leader-elect-lease-duration=60s", "leader-elect-renew-deadline=50s", "leader-elect-retry-period=5s"];
const SLOW: [(&str, &[&str]); 4] = [
    ("kube-controller-manager-arg", LEASES),
    ("kube-scheduler-arg", LEASES),
    ("kube-cloud-controller-manager-arg", LEASES),
    // Three times k3s's own values: a busy server does not always answer etcd's leader within 5 s.
    ("etcd-arg", &["heartbeat-interval=1500", "election-timeout=15000"]),
];

#[derive(Debug, Clone)]
pub(crate) struct Config(Table);

impl Config {
    pub(crate) fn read(file: &Path) -> Result<Self> {
        let what = || file.display().to_string();
        Ok(Self(std::fs::read_to_string(file).with_context(what)?.parse().with_context(what)?))
    }

    pub(crate) fn write(&self, file: &Path) -> Result<()> {
        let text = format!("# The lab's copy. docs/lab.md lists what it changes.\n{}", self.0);
        std::fs::write(file, text).with_context(|| file.display().to_string())
    }

    /// Keeps only these machines, and leaves out what QEMU cannot do.
    pub(super) fn for_lab(mut self, declared: &[Declared]) -> Result<Self> {
        // Emulated machines have no /dev/kvm.
        self.set("kata", "require", "files")?;
        // The lab's time server has this computer's clock, so that counts as right.
        self.set("provisioner", "clock", "local")?;
        // `ha` needs three servers.
        if declared.iter().filter(|machine| machine.role == "server").count() == 1 {
            self.set("cluster", "topology", "single")?;
        }
        let is_declared = |name: &Value| declared.iter().any(|machine| name.as_str() == Some(&machine.name));
        let machines = self.machines()?;
        machines.retain(|machine| machine.get("name").is_some_and(is_declared));
        // Their disks are empty, so there is no system to keep.
        for machine in machines.iter_mut().filter_map(Value::as_table_mut) {
            machine.extend([("os".into(), "muster".into()), ("install".into(), "auto".into())]);
        }
        Ok(self)
    }

    /// Adds longer leases and time limits to what the operator passes to k3s.
    pub(crate) fn allow_slow_machines(&mut self) -> Result<()> {
        let extra = table(table(&mut self.0, "k3s")?, "extra")?;
        for (key, more) in SLOW {
            let mut arguments = match extra.remove(key) {
                Some(Value::Array(known)) => known,
                other => other.into_iter().collect(),
            };
            arguments.extend(more.iter().copied().map(Value::from));
            extra.insert(key.into(), arguments.into());
        }
        Ok(())
    }

    pub(crate) fn machines(&mut self) -> Result<&mut Vec<Value>> {
        self.0.get_mut("machine").and_then(Value::as_array_mut).context("cluster.toml has no machines")
    }

    pub(crate) fn get(&self, section: &str, key: &str) -> Option<&Value> {
        self.0.get(section)?.get(key)
    }

    pub(crate) fn text(&self, section: &str, key: &str) -> Result<&str> {
        let text = self.get(section, key).and_then(Value::as_str);
        text.with_context(|| format!("cluster.toml: no `{key}` in [{section}]"))
    }

    pub(crate) fn set(&mut self, section: &str, key: &str, value: impl Into<Value>) -> Result<()> {
        table(&mut self.0, section)?.insert(key.into(), value.into());
        Ok(())
    }
}

fn table<'a>(parent: &'a mut Table, name: &str) -> Result<&'a mut Table> {
    let entry = parent.entry(name).or_insert_with(|| Table::new().into());
    entry.as_table_mut().with_context(|| format!("cluster.toml: `{name}` is no table"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_copy_installs_the_chosen_machines_and_one_server_is_a_single_one() {
        let example = Config(include_str!("../../../../examples/cluster.toml").parse().unwrap());
        let chosen = [Declared::new("mini-pc-2", "", "server"), Declared::new("rtx-host", "", "worker")];
        let mut copy = example.for_lab(&chosen).unwrap();
        assert_eq!(copy.text("cluster", "topology").unwrap(), "single");
        let systems: Vec<_> = copy.machines().unwrap().iter().map(|machine| machine["os"].as_str()).collect();
        assert_eq!(systems, [Some("muster"); 2]);
    }

    #[test]
    fn what_the_operator_passes_to_k3s_stays() {
        let mut config = Config("k3s.extra.kube-scheduler-arg = 'v=2'".parse().unwrap());
        config.allow_slow_machines().unwrap();
        assert_eq!(config.0["k3s"]["extra"]["kube-scheduler-arg"], [&["v=2"], LEASES].concat().into());
    }
}
