//! Follows `muster status`, and prints a line when a machine's state changes.

use rig::cluster::Cluster;
use rig::status::Status;
use std::collections::BTreeMap;
use std::time::Instant;

pub(crate) struct Screen {
    began: Instant,
    /// What was printed last about each machine.
    shown: BTreeMap<String, String>,
}

impl Screen {
    /// Prints only what changes from now on, with the seconds since now.
    pub(crate) fn new(status: &Status) -> Self {
        let states = status.machines.iter().map(|it| (it.name.clone(), it.state.clone().unwrap_or_default()));
        Self { began: Instant::now(), shown: states.collect() }
    }

    pub(crate) fn until(&mut self, cluster: &Cluster, what: &str, is_so: impl Fn(&Status) -> bool) {
        rig::wait::wait(what, || {
            for machine in &cluster.containers {
                assert!(!machine.went_off(), "{} powered off unexpectedly", machine.name);
            }
            let status = cluster.provisioner.status();
            // If the provisioner is slow, the nodes answer, and they know nothing about changes.
            if status.source != "provisioner" {
                return false;
            }
            self.show(&status);
            is_so(&status)
        });
    }

    fn show(&mut self, status: &Status) {
        for machine in &status.machines {
            let doing = match (machine.state.as_deref().unwrap_or_default(), &machine.change) {
                // The demo itself does what a hint says.
                ("waiting", Some(change)) => {
                    let why = change.why.split(" (hint").next().unwrap_or_default();
                    if why.starts_with("waiting ") { why.to_owned() } else { format!("waiting: {why}") }
                }
                (state, _) => state.to_owned(),
            };
            let before = self.shown.insert(machine.name.clone(), doing.clone());
            if before.is_none_or(|before| before != doing) && doing != "unseen" {
                println!("{:>5.0} s  {:12} {doing}", self.began.elapsed().as_secs_f64(), machine.name);
            }
        }
    }
}
