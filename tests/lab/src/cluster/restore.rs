//! `--restore`: all servers lose their disks, and the cluster comes back from a worker's snapshot (docs/disaster-recovery.md).

use super::{Run, checks, unless_stopped};
use crate::say;
use anyhow::Result;
use rig::config::Config;
use rig::provisioner::NOT_SILENT_YET;
use rig::status::Status;
use rig::wait::wait_until;
use std::time::{Duration, Instant};

const INSTALL: Duration = Duration::from_mins(20);
/// For a snapshot to reach a node, and for the provisioner to miss the servers.
const STEP: Duration = Duration::from_mins(5);
const COMMAND: Duration = Duration::from_mins(2);
const SAVE_EVERY: Duration = Duration::from_secs(30);
const COPY_TIME: &str = "muster_snapshot_copy_timestamp_seconds";

impl Run<'_> {
    pub(super) fn restore(&mut self) -> Result<Vec<String>> {
        self.site.watch(self.patience(INSTALL), |answer| Ok(is_at_rest(answer)))?;
        println!("\n--- wiping all servers ---");
        let (servers, workers) = (self.named_by_role("server"), self.named_by_role("worker"));
        // Its kubeconfig is from the old cluster, so reading its write later also proves that the CA was kept.
        let (writer, addresses) = self.start_writer(&servers)?;
        let writer = writer.stop();
        let written = self.latest_clock(&servers)?;
        self.save_snapshot(&servers[0], &workers, written)?;
        let before = self.site.last.clone();

        for name in &servers {
            self.site.guest(name)?.power_cut(0x6c6f_7374)?;
        }
        for name in &servers {
            self.site.guest(name)?.replace_disk(0)?;
        }
        self.reinstalled.retain(|name| !servers.contains(name));
        let began = Instant::now();
        self.order_restore()?;
        for name in &servers {
            self.site.guest(name)?.power_on()?;
        }
        let declared = self.site.declared.clone();
        self.site.watch(self.patience(INSTALL), |answer| {
            let is_new = cluster_id(answer) != cluster_id(&before);
            Ok(is_new && is_at_rest(answer) && checks::findings(&declared, answer).is_empty())
        })?;
        say(&format!("the cluster is back after {:.0} s", began.elapsed().as_secs_f64()));

        let mut complaints = unless_stopped(writer.verify(&addresses).map(|_| Vec::new()))?;
        if complaints.is_empty() {
            say("every server has the data that was written before the snapshot");
        }
        let order = |answer: &Status, name| answer.machine(name).and_then(|machine| machine.order.clone());
        for name in workers.iter().filter(|name| order(&before, name) != order(&self.site.last, name)) {
            complaints.push(format!("{name} was reinstalled by the restore"));
        }
        Ok(complaints)
    }

    pub(super) fn named_by_role(&self, role: &str) -> Vec<String> {
        let machines = self.site.declared.iter().filter(|machine| machine.role == role);
        machines.map(|machine| machine.name.clone()).collect()
    }

    pub(super) fn run_on(&self, name: &str, command: &str) -> Result<String> {
        self.site.provisioner.ssh(self.host(name)?, command)
    }

    /// A snapshot has the time of the server that took it, and their clocks differ.
    fn latest_clock(&self, servers: &[String]) -> Result<f64> {
        let read = |name| anyhow::Ok(self.run_on(name, "date +%s")?.trim().parse::<f64>()?);
        servers.iter().try_fold(0.0, |latest, name| Ok(read(name)?.max(latest)))
    }

    /// Saves snapshots on `server` until the workers have one from after `written`.
    fn save_snapshot(&self, server: &str, workers: &[String], written: f64) -> Result<()> {
        let mut saved: Option<Instant> = None;
        wait_until("a new snapshot on the workers", self.patience(STEP), || {
            if saved.is_none_or(|saved| saved.elapsed() > SAVE_EVERY) {
                // k3s refuses while it takes another one.
                if let Err(error) = self.run_on(server, "k3s etcd-snapshot save") {
                    say(&format!("{error:#}"));
                }
                saved = Some(Instant::now());
            }
            workers.iter().try_fold(true, |all, name| {
                let metrics = self.site.provisioner.run(&["node", "metrics", name], COMMAND)?.stdout;
                Ok(all && copy_time(&metrics).is_some_and(|taken| taken > written))
            })
        })?;
        say("the workers have a new snapshot");
        Ok(())
    }

    /// It is refused until the provisioner has heard no server for a while.
    fn order_restore(&self) -> Result<()> {
        let provisioner = &self.site.provisioner;
        let (config, key) =
            (Config::read(&provisioner.config_file())?, provisioner.state("keys/recovery.key"));
        let (key, cluster) = (key.to_string_lossy(), config.text("cluster", "name")?);
        let arguments = ["cluster", "restore", "--recovery-key", &key, "--confirm", cluster];
        say("muster cluster restore");
        provisioner.check_after_refusals(&arguments, NOT_SILENT_YET, STEP).map(drop)
    }
}

fn is_at_rest(answer: &Status) -> bool {
    answer.machines.iter().all(|machine| machine.change.is_none())
}

fn cluster_id(answer: &Status) -> Option<&str> {
    answer.etcd.as_ref()?.cluster_id.as_deref()
}

fn copy_time(metrics: &str) -> Option<f64> {
    metrics.lines().find(|line| line.starts_with(COPY_TIME))?.rsplit(' ').next()?.parse().ok()
}
