//! Adds the node's OS slots to the status, and ends the trial boot of an OS update: confirms it, or rolls back.

use crate::clock::uptime_ms;
use crate::console;
use crate::node::k3s::units;
use crate::node::probe::Prober;
use crate::node::report::system_disk::DiskFault;
use crate::node::run::node_state::NodeState;
use crate::node::run::problems::Topic;
use crate::node::run::slot;
use crate::tasks::Task;
use crate::update::guard::{self, Heartbeat};
use crate::update::systems::Systems;
use crate::update::verdict::{Look, Others, Steady, Verdict, is_ready, judge_other_servers};
use crate::update::{trial_log, working_gpus};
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
pub(super) struct OsUpdateWatch {
    systems: Option<Systems>,
    /// Confirms the trial, or completes what an earlier boot has left.
    task: Task<anyhow::Result<()>>,
    is_settled: bool,
    steady: Steady,
    gpus: working_gpus::WorkingGpus,
    is_going_back: bool,
}

impl OsUpdateWatch {
    pub(super) fn new(systems: Option<Systems>) -> Self {
        Self { systems, ..Self::default() }
    }

    /// Call this in every round, with the status of that round.
    pub(super) async fn watch(
        &mut self,
        node: &mut NodeState,
        prober: &Prober,
        provisioner_answers: bool,
        status: &mut Status,
    ) {
        status.needs_restart = node.machine.boot.adopted && node.root.exists(REBOOT_REQUIRED);
        let Some(systems) = self.systems.clone() else { return };
        if let Some(done) = self.task.try_join().await {
            let done = done.unwrap_or_else(|panic| Err(panic.into()));
            self.is_settled = node.memory.problems.check(Topic::Slot, done).is_some();
            self.task.delay_until(uptime_ms() + RETRY_MS);
        }
        status.systems = systems.summarize();
        status.step = status.step.take().or(systems.step());
        // Without a heartbeat, the guard ends a trial whose disk or restart hangs.
        if self.task.is_busy() || self.is_going_back {
            return;
        }
        if let Some(trial) = systems.trial() {
            let look = observe_trial(node, prober, provisioner_answers, status).await;
            return self.watch_trial(node, systems, &trial, look, status).await;
        }
        let gpus_saved = self.gpus.save(&node.root, node.seen.gpu.as_ref(), uptime_ms());
        node.memory.problems.check(Topic::Trial, node.seen.data_disks.save(&node.root).and(gpus_saved));
        if status.systems.is_some() && Heartbeat::load(&node.root).is_some() {
            guard::release(&node.root);
            console::say(node.root.as_path(), "the OS update is confirmed");
        }
        if !self.is_settled && self.task.is_due(uptime_ms()) {
            let (cluster, booted) = (node.local.trust.cluster, node.machine.boot.slot.clone());
            self.task = Task::start(async move {
                crate::tasks::blocking(move || booted.map_or(Ok(()), |it| slot::mark_good(cluster, &it)))
                    .await?;
                systems.with(|disk| disk.settle()).await
            });
        }
    }

    async fn watch_trial(
        &mut self,
        node: &mut NodeState,
        systems: Systems,
        trial: &Trial,
        look: Look,
        status: &Status,
    ) {
        let mut heartbeat = Heartbeat::load(&node.root).unwrap_or(Heartbeat::first(trial.ready_within_s));
        let verdict = self.steady.next(&mut heartbeat, look, uptime_ms());
        let saved = heartbeat.save(&node.root).map_err(anyhow::Error::from);
        let saved = saved.and_then(|()| Ok(trial_log::record_start(&node.root, trial)?));
        node.memory.problems.check(Topic::Trial, saved);
        match verdict {
            Verdict::Confirm if self.task.is_due(uptime_ms()) => {
                self.task = Task::start(async move { systems.with(|disk| disk.confirm()).await });
            }
            Verdict::Confirm | Verdict::Wait => {}
            Verdict::RollBack => {
                let Ok(clearance) = node.seen.may_stop_for_change(&node.local) else { return };
                self.is_going_back = true;
                let (limit, why) = (trial.ready_within_s, status.reasons.join("; "));
                let line = format!("the OS update is not ready after {limit} s; rolling back");
                let cause = match why.as_str() {
                    "" if working_gpus::has_lost_one(&node.root, node.seen.gpu.as_ref()) => {
                        "a GPU that worked before is missing or unusable"
                    }
                    "" => "its Node was not Ready",
                    reasons => reasons,
                };
                tracing::error!(why = cause, ?clearance, "{line}");
                trial_log::record_rollback(&node.root, trial, format!("not ready after {limit} s: {cause}"));
                console::say(node.root.as_path(), &line);
                node.memory.problems.check(Topic::Trial, units::reboot(&node.root).await);
            }
        }
    }
}

/// Gathers the facts by which a trial boot is judged, among them this node's Node object.
async fn observe_trial(
    node: &NodeState,
    prober: &Prober,
    provisioner_answers: bool,
    status: &Status,
) -> Look {
    let manifest = node.local.manifest.get();
    let (object, others) = match manifest.role {
        Role::Server => {
            let own = prober.node(Ipv4Addr::LOCALHOST, manifest).await;
            let is_alone = node.local.saved.peers.is_empty();
            (own.ok(), if is_alone { Others::Work } else { judge_other_servers(&node.seen.outside) })
        }
        Role::Worker => {
            let (mut object, mut others) = (None, Others::Silent);
            for (_, server) in &manifest.k3s.servers {
                match prober.node(*server, manifest).await {
                    // A refusal, too, comes from an API that works.
                    Ok(answer) if answer.status < 500 => {
                        (object, others) = (Some(answer), Others::Work);
                        break;
                    }
                    Ok(_) => others = Others::Struggle,
                    Err(_) => {}
                }
            }
            (object, others)
        }
    };
    let boot_id = node.root.read(BOOT_ID).ok().flatten().unwrap_or_default();
    let boot_id = String::from_utf8_lossy(&boot_id);
    Look {
        is_ready: !node.seen.data_disks.has_lost_one(&node.root)
            && !working_gpus::has_lost_one(&node.root, node.seen.gpu.as_ref())
            && object
                .is_some_and(|object| is_ready(manifest, &status.evidence, &object.body, boot_id.trim())),
        restarts: node.seen.unit.restarts,
        others,
        is_etcd_down: manifest.role == Role::Server
            && node.seen.own.is_none()
            && node.seen.may_stop_for_change(&node.local).is_ok(),
        provisioner_answers,
        lacks_space: matches!(node.seen.system_disk.fault, Some(DiskFault::NoSpace | DiskFault::NoInodes))
            || node.seen.own.as_ref().is_some_and(|own| own.is_full),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::run::prepare::Meter;
    use crate::state::{BOOT, Root};
    use crate::testing::{Cluster, Scratch, a_boot, a_marker, node};
    use muster_protocol::marker::TrialState;
    use muster_protocol::slot::SlotId;
    use serde_json::json;

    async fn status(root: &Root, boot: &serde_json::Value) -> Status {
        root.publish(BOOT, boot.to_string().as_bytes()).unwrap();
        let mut node = NodeState::start(root.clone(), &root.path(BOOT)).await.unwrap();
        let mut watch = OsUpdateWatch::new(Systems::read(
            root,
            &node.machine.boot,
            node.machine.arch,
            node.local.trust.cluster,
        ));
        let mut status = node.build_status(&Meter::default());
        watch.watch(&mut node, &Prober::new(root.clone()).unwrap(), false, &mut status).await;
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

    /// A node in its trial boot, with its boot record.
    async fn on_trial(n: u8) -> (Scratch, serde_json::Value, NodeState, Systems) {
        let (root, mut marker) = (node(&Cluster::new(), n), a_marker());
        let (slot, mut boot) = (marker.default_slot().unwrap().clone(), json!(a_boot()));
        let (image, trial_boot) = (slot.image, Some(a_boot().boot));
        marker.trial = Some(Trial {
            slot_id: SlotId::B,
            slot,
            state: TrialState::Started,
            boot: trial_boot,
            ready_within_s: 600,
        });
        let mut disk = vec![0; 4 << 20];
        disk[marker.offset() as usize..][..4096].copy_from_slice(&marker.to_copy().unwrap());
        root.publish("/disk", &disk).unwrap();
        boot["slot"] = json!({ "disk": root.path("/disk"), "index": 1, "image": image });
        root.publish(BOOT, boot.to_string().as_bytes()).unwrap();
        let node = NodeState::start(root.clone(), &root.path(BOOT)).await.unwrap();
        let systems =
            Systems::read(&root, &node.machine.boot, node.machine.arch, node.local.trust.cluster).unwrap();
        (root, boot, node, systems)
    }

    #[tokio::test]
    async fn one_failed_probe_rolls_back_no_server() {
        let (root, _, mut node, systems) = on_trial(1).await;
        Heartbeat { used_ms: 600_000, ..Heartbeat::first(600) }.save(&root).unwrap();
        let look = Look {
            is_ready: false,
            restarts: 0,
            others: Others::Struggle,
            is_etcd_down: true,
            provisioner_answers: true,
            lacks_space: false,
        };
        let (trial, status) = (systems.trial().unwrap(), node.build_status(&Meter::default()));
        let mut watch = OsUpdateWatch::default();
        for (now_ms, rolls_back) in [(0, false), (30_000, true)] {
            node.seen.follow_vote(now_ms);
            watch.watch_trial(&mut node, systems.clone(), &trial, look, &status).await;
            assert_eq!(watch.is_going_back, rolls_back);
        }
    }

    #[tokio::test]
    async fn the_old_system_reports_that_a_trial_was_interrupted() {
        let (root, mut boot, mut node, systems) = on_trial(4).await;
        let look = Look {
            is_ready: false,
            restarts: 0,
            others: Others::Silent,
            is_etcd_down: false,
            provisioner_answers: true,
            lacks_space: false,
        };
        let (trial, on_trial) = (systems.trial().unwrap(), node.build_status(&Meter::default()));
        OsUpdateWatch::default().watch_trial(&mut node, systems, &trial, look, &on_trial).await;

        boot["slot"]["index"] = 0.into();
        let other = status(&root, &boot).await.systems.unwrap().other.unwrap();
        assert!(other.failure.unwrap().interrupted);
    }
}
