//! Tests `muster apply --system` through the whole core: the plan, and which files a node is served.

use super::cluster::Servers;
use super::replace::ask;
use super::sim::Sim;
use crate::api::artifacts::{ArtifactKind, ArtifactRow};
use crate::api::node::NodeAction;
use crate::api::os_update::{ApplySystem, SystemPlan, SystemStep};
use crate::boot::table::{BootFile, System};
use crate::cluster::reasons::Refusal;
use crate::core::operator::OperatorError;
use crate::machines::boot_table::uki_name;
use muster_protocol::ids::{Arch, Digest};
use muster_protocol::image::ImageIndex;
use muster_protocol::system::{OtherState, OtherSystem, SystemId, SystemSeen, SystemsSeen};
use muster_protocol::wire;

/// The kernel that simulated machines report.
pub(super) const KERNEL: &str = "6.12";

pub(super) fn running(id: SystemId) -> SystemsSeen {
    let running = SystemSeen { id, version: None, built_at: None };
    SystemsSeen { running, on_trial: false, other: None, keeps_boot_image: None }
}

/// The other slot has this system, which ran before.
pub(super) fn previous(id: SystemId) -> Option<OtherSystem> {
    Some(OtherSystem { system: running(id).running, state: OtherState::Previous, failure: None })
}

impl Servers {
    pub(super) fn build_system(&mut self, version: &str, kernel: &str) -> SystemId {
        let add = |kind, name: &str| {
            let row = self.world.artifact(kind, version, name, format!("{name} {version}").as_bytes());
            self.world.add(&ArtifactRow { kernel_release: Some(kernel.into()), ..row })
        };
        SystemId { image: add(ArtifactKind::NodeImage, "index"), uki: add(ArtifactKind::Uki, "boot.efi") }
    }

    pub(super) fn worker_has(&mut self, worker: &Sim, systems: Option<SystemsSeen>) {
        let mut request = worker.request("w", self.world.now.mono_ms);
        request.status.systems = systems;
        self.world.sync(worker, &request);
    }

    pub(super) fn apply_system(&mut self, ask: &ApplySystem) -> Result<SystemPlan, OperatorError> {
        self.world.core.apply_system(self.world.now, self.world.person(), ask)
    }

    fn step_of_worker(&mut self) -> SystemStep {
        let plan = self.apply_system(&ApplySystem { dry_run: true, ..ApplySystem::default() });
        plan.unwrap().nodes.pop().unwrap().step
    }
}

#[test]
fn the_plan_says_what_each_node_can_take() {
    let mut servers = Servers::new();
    let worker = servers.world.installed(4);
    let old = servers.build_system("1", KERNEL);
    servers.worker_has(&worker, Some(running(old)));
    assert_eq!(servers.step_of_worker(), SystemStep::Current);
    let new = servers.build_system("2", KERNEL);
    assert_eq!(servers.step_of_worker(), SystemStep::Restart);
    servers.worker_has(&worker, None);
    assert_eq!(servers.step_of_worker(), SystemStep::OldAgent);

    let why = "its EFI variables cannot be written".to_owned();
    servers.worker_has(&worker, Some(SystemsSeen { keeps_boot_image: Some(why.clone()), ..running(old) }));
    assert_eq!(servers.step_of_worker(), SystemStep::NodeImageOnly { why: why.clone() });
    assert!(servers.world.core.cluster.record().rollout.queue.is_empty(), "it was only asked");
    let shown_before = ApplySystem { images: Some(vec![old.image]), ..ApplySystem::default() };
    assert!(matches!(servers.apply_system(&shown_before), Err(OperatorError::Cluster(Refusal::OtherImage))));
    servers.apply_system(&ApplySystem::default()).unwrap();
    let queue = &servers.world.core.cluster.record().rollout.queue;
    assert_eq!(queue.iter().map(|next| next.to.id).collect::<Vec<_>>(), [SystemId { uki: old.uki, ..new }]);
    servers.build_system("3", "another kernel");
    assert_eq!(servers.step_of_worker(), SystemStep::Impossible { why });

    servers.order("w", &ask(NodeAction::Cancel)).unwrap();
    assert!(servers.world.core.cluster.record().rollout.queue.is_empty());
}

#[test]
fn a_machine_is_served_a_boot_image_only_after_it_was_ready_with_it() {
    let mut servers = Servers::new();
    let worker = servers.world.installed(4);
    let is_served = |servers: &Servers, uki: &Digest| {
        servers.world.system_of_worker() == System::Muster { image: BootFile::new(&uki_name(uki)).ok() }
    };
    let old = servers.build_system("1", "6.12");
    servers.worker_has(&worker, Some(running(old)));
    let new = servers.build_system("2", "6.13");
    servers.apply_system(&ApplySystem::default()).unwrap();
    for version in ["3", "4", "5"] {
        servers.build_system(version, "6.14");
    }
    let files = servers.world.core.served().unwrap();
    for digest in [old.uki, new.uki, new.image] {
        assert!(files.iter().any(|file| file.digest == digest), "what the rollout needs is kept");
    }
    servers.worker_has(&worker, Some(SystemsSeen { on_trial: true, other: previous(old), ..running(new) }));
    assert!(is_served(&servers, &old.uki));
    let refused = servers.order("w", &ask(NodeAction::Rollback));
    assert!(matches!(refused, Err(OperatorError::Cluster(Refusal::NoPreviousSystem(_)))), "{refused:?}");
    servers.worker_has(&worker, Some(SystemsSeen { other: previous(old), ..running(new) }));
    assert!(is_served(&servers, &new.uki));
    servers.order("w", &ask(NodeAction::Rollback)).unwrap();
    assert_eq!(servers.world.core.cluster.record().rollout.queue[0].to.id, old);
}

#[test]
fn an_older_image_needs_an_option_also_for_a_node_that_is_off() {
    let mut servers = Servers::new();
    let worker = servers.world.installed(4);
    let build = |servers: &Servers, built_at| {
        let (arch, version, kernel_release) = (Arch::X86_64, "d".to_owned(), "6.12".to_owned());
        let (blob, frames) = (Digest([0; 32]), Vec::new());
        let index =
            ImageIndex { arch, version, built_at, kernel_release, raw_bytes: 0, blob, blob_bytes: 0, frames };
        let row = servers.world.artifact(ArtifactKind::NodeImage, "d", "index", &wire::encode(&index));
        SystemId { image: servers.world.add(&row), uki: Digest::of(b"boot.efi") }
    };
    let own = build(&servers, Some(200));
    servers.worker_has(&worker, Some(running(own)));
    servers.world = servers.world.restart();
    for (built_at, is_refused) in [(Some(300), false), (None, false), (Some(100), true)] {
        build(&servers, built_at);
        let plan = servers.apply_system(&ApplySystem { dry_run: true, ..ApplySystem::default() });
        let node = plan.unwrap().nodes.pop().unwrap();
        assert_eq!((node.from_built_at, node.to_built_at), (Some(200), built_at));
        let applied = servers.apply_system(&ApplySystem::default());
        assert_eq!(matches!(applied, Err(OperatorError::Cluster(Refusal::OlderImage(_)))), is_refused);
    }
    servers.apply_system(&ApplySystem { allow_older: true, ..ApplySystem::default() }).unwrap();
}
