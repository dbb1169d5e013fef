//! Reports the node's systems, and ends a trial boot: confirms it, or restarts into the old system.

use super::Service;
use crate::clock::uptime_ms;
use crate::console;
use crate::node::k3s::units;
use crate::node::run::problems::Topic;
use crate::node::run::slot;
use crate::tasks::Task;
use crate::update::guard::{self, Heartbeat};
use crate::update::systems::Systems;
use crate::update::verdict::{Look, Others, Steady, Verdict, is_ready, judge_other_servers};
use muster_protocol::ids::Role;
use muster_protocol::marker::Trial;
use muster_protocol::status::Status;
use std::net::Ipv4Addr;

/// Debian and Ubuntu make this file when an update needs a restart.
const REBOOT_REQUIRED: &str = "/run/reboot-required";
/// The kubelet reports the same ID.
const BOOT_ID: &str = "/proc/sys/kernel/random/boot_id";
/// The pause after the disk could not be changed.
const RETRY_MS: u64 = 20_000;

/// What the service remembers about this between rounds.
#[derive(Debug, Default)]
pub(super) struct SystemWatch {
    pub(super) systems: Option<Systems>,
    /// Confirms the trial, or completes what an earlier boot has left.
    task: Task<anyhow::Result<()>>,
    is_settled: bool,
    steady: Steady,
    is_going_back: bool,
}

impl SystemWatch {
    pub(super) fn new(systems: Option<Systems>) -> Self {
        Self { systems, ..Self::default() }
    }
}

impl Service {
    pub(super) async fn watch_system(&mut self, status: &mut Status) {
        status.needs_restart = self.machine.boot.adopted && self.root.exists(REBOOT_REQUIRED);
        let Some(systems) = self.system.systems.clone() else { return };
        if let Some(done) = self.system.task.try_join().await {
            let done = done.unwrap_or_else(|panic| Err(panic.into()));
            self.system.is_settled = self.memory.problems.check(Topic::Slot, done).is_some();
            self.system.task.delay_until(uptime_ms() + RETRY_MS);
        }
        status.systems = systems.summarize();
        status.step = status.step.take().or(systems.step());
        // Without a heartbeat, the guard ends a trial whose disk or restart hangs.
        if self.system.task.is_busy() || self.system.is_going_back {
            return;
        }
        if let Some(trial) = systems.trial() {
            return self.watch_trial(systems, &trial, status).await;
        }
        if status.systems.is_some() && Heartbeat::load(&self.root).is_some() {
            guard::release(&self.root);
            console::say(self.root.as_path(), "the new system is confirmed");
        }
        if !self.system.is_settled && self.system.task.is_due(uptime_ms()) {
            let (cluster, booted) = (self.local.trust.cluster, self.machine.boot.slot.clone());
            self.system.task = Task::start(async move {
                crate::tasks::blocking(move || booted.map_or(Ok(()), |it| slot::mark_good(cluster, &it)))
                    .await?;
                systems.with(|disk| disk.settle()).await
            });
        }
    }

    async fn watch_trial(&mut self, systems: Systems, trial: &Trial, status: &Status) {
        let look = self.look(status).await;
        let mut heartbeat = Heartbeat::load(&self.root).unwrap_or(Heartbeat::first(trial.ready_within_s));
        let verdict = self.system.steady.next(&mut heartbeat, look, uptime_ms());
        self.memory.problems.check(Topic::Trial, heartbeat.save(&self.root));
        match verdict {
            Verdict::Confirm if self.system.task.is_due(uptime_ms()) => {
                self.system.task = Task::start(async move { systems.with(|disk| disk.confirm()).await });
            }
            Verdict::Confirm | Verdict::Wait => {}
            Verdict::RollBack => {
                self.system.is_going_back = true;
                let (limit, why) = (trial.ready_within_s, status.reasons.join("; "));
                let line = format!("the new system is not ready after {limit} s; going back");
                tracing::error!(why, "{line}");
                console::say(self.root.as_path(), &line);
                self.memory.problems.check(Topic::Trial, units::reboot(&self.root).await);
            }
        }
    }

    async fn look(&self, status: &Status) -> Look {
        let manifest = self.local.manifest.get();
        let (node, others) = match manifest.role {
            Role::Server => {
                let own = self.prober.node(Ipv4Addr::LOCALHOST, manifest).await;
                let is_alone = self.local.saved.peers.is_empty();
                (own.ok(), if is_alone { Others::Work } else { judge_other_servers(&self.seen.outside) })
            }
            Role::Worker => {
                let (mut node, mut others) = (None, Others::Silent);
                for (_, server) in &manifest.k3s.servers {
                    match self.prober.node(*server, manifest).await {
                        // A refusal, too, comes from an API that works.
                        Ok(answer) if answer.status < 500 => {
                            (node, others) = (Some(answer), Others::Work);
                            break;
                        }
                        Ok(_) => others = Others::Struggle,
                        Err(_) => {}
                    }
                }
                (node, others)
            }
        };
        let boot_id = self.root.read(BOOT_ID).ok().flatten().unwrap_or_default();
        let boot_id = String::from_utf8_lossy(&boot_id);
        Look {
            is_ready: node
                .is_some_and(|node| is_ready(manifest, &status.evidence, &node.body, boot_id.trim())),
            restarts: self.seen.unit.restarts,
            others,
            provisioner_answers: self.uplink.artifacts().is_some() && self.uplink.failures == 0,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::run::service::{ServiceOptions, start};
    use crate::state::{BOOT, Root};
    use crate::testing::{Cluster, a_boot, a_marker, node};
    use serde_json::json;

    async fn status(root: &Root, boot: &serde_json::Value) -> Status {
        root.publish(BOOT, boot.to_string().as_bytes()).unwrap();
        let options = ServiceOptions { root: root.clone(), boot: None, provisioner: None };
        let mut service = start(&options).await.unwrap().0;
        let mut status = service.status();
        service.watch_system(&mut status).await;
        status
    }

    #[tokio::test]
    async fn only_an_adopted_machine_waits_for_a_restart() {
        let (root, mut boot) = (node(&Cluster::new(), 4), json!(a_boot()));
        boot["adopted"] = true.into();
        assert!(!status(&root, &boot).await.needs_restart);
        root.publish(REBOOT_REQUIRED, b"").unwrap();
        let adopted = status(&root, &boot).await;
        assert_eq!((adopted.needs_restart, adopted.systems), (true, None));
        assert!(!status(&root, &json!(a_boot())).await.needs_restart);
    }

    #[tokio::test]
    async fn the_first_status_has_the_system_that_a_pid_1_of_the_first_release_has_started() {
        let (root, marker) = (node(&Cluster::new(), 4), a_marker());
        let mut disk = vec![0; 4 << 20];
        disk[marker.offset() as usize..][..4096].copy_from_slice(&marker.to_copy().unwrap());
        root.publish("/disk", &disk).unwrap();
        let mut boot = json!(a_boot());
        boot.as_object_mut().unwrap().remove("firmware_key");
        boot["slot"] = json!({ "disk": root.path("/disk"), "index": 0, "image": marker.summary().image });
        let systems = status(&root, &boot).await.systems.unwrap();
        assert_eq!((systems.running.id.uki, systems.on_trial), (marker.summary().uki, false));
        assert_eq!(systems.keeps_boot_image.as_deref(), Some("its EFI variables cannot be written"));
    }
}
