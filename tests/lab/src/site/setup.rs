//! What a site is made from: its machines, the lab's copy of `cluster.toml`, and the images to register.

use super::parts::{self, Build};
use crate::arguments::Inputs;
use crate::fleet;
use anyhow::{Context, Result};
use rig::config::{Config, Declared};
use std::path::PathBuf;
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

/// It is collected before anything starts, so that a missing part is named at once.
pub(crate) struct Setup {
    pub(crate) declared: Vec<Declared>,
    pub(crate) config: Config,
    pub(crate) builds: Vec<Build>,
    pub(crate) capture: bool,
    pub(super) muster: PathBuf,
}

impl Setup {
    /// Without images.
    pub(crate) fn new(inputs: &Inputs, declared: Vec<Declared>) -> Result<Self> {
        let config = install_only(Config::read(&inputs.config)?, &declared);
        let muster = parts::muster(&inputs.bin)?;
        Ok(Self { declared, config, builds: Vec::new(), capture: true, muster })
    }

    /// The same for the machines with these names.
    pub(crate) fn of(inputs: &Inputs, names: &[&str]) -> Result<Self> {
        let names: Vec<String> = names.iter().copied().map(String::from).collect();
        Self::new(inputs, fleet::pick(fleet::read(&inputs.config)?, &names)?)
    }
}

/// Keeps only these machines. Their disks are empty, so there is no system to keep.
fn install_only(mut config: Config, declared: &[Declared]) -> Config {
    config.adapt(|name| declared.iter().any(|machine| machine.name == name));
    for machine in config.machines().iter_mut().filter_map(Value::as_table_mut) {
        machine.extend([("os".into(), "muster".into()), ("install".into(), "auto".into())]);
    }
    config
}

/// Adds longer leases and time limits to what the operator passes to k3s.
pub(crate) fn allow_slow_machines(config: &mut Config) -> Result<()> {
    let extra = config.get("k3s", "extra").map_or(Some(Table::new()), |extra| extra.as_table().cloned());
    let mut extra = extra.context("cluster.toml: `extra` is not a table")?;
    for (key, more) in SLOW {
        let mut arguments = match extra.remove(key) {
            Some(Value::Array(known)) => known,
            other => other.into_iter().collect(),
        };
        arguments.extend(more.iter().copied().map(Value::from));
        extra.insert(key.into(), arguments.into());
    }
    config.set("k3s", "extra", extra);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_copy_installs_the_chosen_machines_and_one_server_is_a_single_one() {
        let chosen = [Declared::new("mini-pc-2", "", "server"), Declared::new("rtx-host", "", "worker")];
        let mut copy = install_only(Config::example(|_| true), &chosen);
        assert_eq!(copy.text("cluster", "topology").unwrap(), "single");
        let systems: Vec<_> = copy.machines().iter().map(|machine| machine["os"].as_str()).collect();
        assert_eq!(systems, [Some("muster"); 2]);
    }

    #[test]
    fn what_the_operator_passes_to_k3s_stays() {
        let mut config = Config::new(1, 0);
        config.set("k3s", "extra", toml::toml! { kube-scheduler-arg = "v=2" });
        allow_slow_machines(&mut config).unwrap();
        let extra = config.get("k3s", "extra").unwrap();
        assert_eq!(extra["kube-scheduler-arg"], [&["v=2"], LEASES].concat().into());
    }
}
