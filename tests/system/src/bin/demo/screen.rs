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
    pub(crate) fn new() -> Self {
        Self { began: Instant::now(), shown: BTreeMap::new() }
    }

    /// The time since power-on.
    pub(crate) fn seconds(&self) -> f64 {
        self.began.elapsed().as_secs_f64()
    }

    pub(crate) fn until(&mut self, cluster: &Cluster, what: &str, is_so: impl Fn(&Status) -> bool) {
        rig::wait::wait(what, || {
            for machine in &cluster.containers {
                assert!(!machine.went_off(), "{} powered off unexpectedly", machine.name);
            }
            let status = cluster.provisioner.status();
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
                println!("{:>5.0} s  {:12} {doing}", self.seconds(), machine.name);
            }
        }
    }
}
