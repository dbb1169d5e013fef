//! Builds the node's status. Pure.

use crate::net::arp;
use crate::node::boot_info::MachineInfo;
use crate::node::k3s::certificates;
use crate::node::k3s::gate::local::LocalState;
use crate::node::run::problems::Topic;
use crate::node::run::round::{Memory, Seen};
use crate::node::run::sickness::Symptoms;
use muster_protocol::capability::Capabilities;
use muster_protocol::class::fits;
use muster_protocol::condition::ConditionCode;
use muster_protocol::hint::Hinted;
use muster_protocol::manifest::{KataRequire, Manifest};
use muster_protocol::ready::{check_readiness, decide_state};
use muster_protocol::status::{EtcdSeen, Evidence, K3sSeen, KataSeen, State, Status};

fn evidence(local: &LocalState, seen: &Seen, memory: &Memory, now_ms: u64) -> Evidence {
    let manifest = local.manifest.get();
    let k3s = local.saved.started.then(|| K3sSeen {
        version: memory.k3s_version.clone().unwrap_or_else(|| manifest.k3s.version.clone()),
        unit: seen.unit.active.clone(),
        restarts: seen.unit.restarts,
        started_ms: seen.unit.since_ms,
    });
    let etcd = seen.own.as_ref().map(|own| EtcdSeen {
        voter: !own.learner,
        leader: own.leader,
        member_id: own.member_id,
        cluster_id: own.identity.map(|identity| identity.cluster_id),
        ca: own.identity.map(|identity| identity.ca),
        ready: own.ready,
        members: own.members.clone().unwrap_or_default(),
    });
    let kata = seen.kata.clone().filter(|_| manifest.kata.is_some());
    let in_place_ms = memory.timeline.kata_in_place_ms.unwrap_or(0);
    let here = seen.nodes.iter().find(|node| node.name == manifest.node);
    Evidence {
        k3s,
        etcd,
        kata: kata.map(|kata| KataSeen {
            files: memory.has_kata_files && !seen.is_kata_damaged,
            in_place_ms,
            ..kata
        }),
        node: here.or(seen.node_elsewhere.as_ref()).cloned(),
        no_quorum_ms: memory.quorum.missing_ms(now_ms),
        holds_vip: false,
        balancer: seen.balancer,
        settings: None,
        gpu: seen.gpu.clone(),
        health: seen.health.clone(),
        snapshot: None,
    }
}

pub fn status(
    machine: &MachineInfo,
    local: &LocalState,
    seen: &Seen,
    memory: &mut Memory,
    now_ms: u64,
    unix_s: u64,
) -> Status {
    let manifest = local.manifest.get();
    let evidence = evidence(local, seen, memory, now_ms);
    let mut conditions = check_readiness(manifest, &evidence);
    let expiry = seen.certificates_end.and_then(|end| certificates::problem(end, manifest, unix_s));
    conditions.extend(expiry.map(|why| ConditionCode::CertificatesExpire.hinted(why)));
    conditions.extend(seen.data_disks.conditions());
    let symptoms = Symptoms {
        name: &manifest.node,
        was_ready: memory.was_ready,
        disk: seen.system_disk,
        unit: &seen.unit,
        is_gate_closed: matches!(seen.gate, Some(Err(_))),
        crash_cause: seen.crash_cause.as_deref(),
        is_runtime_silent: seen.is_runtime_silent,
        etcd: seen.own.as_ref(),
        etcd_complaint: seen.etcd_complaint.as_deref(),
        node: evidence.node.as_ref(),
        is_node_missing: seen.is_node_missing,
    };
    conditions.extend(memory.sickness.diagnose(&symptoms, now_ms));
    let sickness = conditions.iter().find(|it| it.is_sickness());
    memory.problems.update(Topic::Sickness, sickness.map(|it| it.message.clone()));
    let state = decide_state(&conditions, memory.was_ready);
    conditions.extend(memory.problems.to_conditions(state == State::Ready, local.saved.started));
    let address = manifest.network.address.map(|cidr| cidr.address);
    if let (Some(address), Some(other)) = (address, machine.boot.clash) {
        let boot = &machine.boot;
        let gave_way = boot.firmware_key.is_some() && boot.address != manifest.network.address;
        let why = if boot.has_left_address {
            arp::left_to_successor(address, other)
        } else if gave_way {
            arp::left_to(address, other)
        } else {
            Hinted { message: arp::clash(address, other), hint: None }
        };
        conditions.add(ConditionCode::AddressConflict.hinted(why));
    }
    if let Some((address, rival)) = seen.address.zip(seen.address_rival) {
        conditions.add(ConditionCode::AddressConflict.hinted(arp::describe_rival(address, rival)));
    }
    let fit = fits(manifest.class, manifest.detected.unwrap_or(machine.boot.detected)).ok();
    Status {
        node: Some(manifest.node.clone()),
        key: manifest.key,
        boot: machine.boot.boot,
        sequence: memory.next_sequence(now_ms),
        uptime_ms: now_ms,
        state: state.into(),
        step: None,
        reasons: conditions.to_lines(),
        conditions: Some(conditions),
        arch: machine.arch,
        declared: Some(manifest.class),
        detected: machine.boot.detected,
        fit,
        role: Some(manifest.role),
        address: address.or(seen.address),
        agent_version: env!("CARGO_PKG_VERSION").into(),
        capabilities: Some(Capabilities::current()),
        kernel: machine.boot.kernel_release.clone(),
        image: machine.boot.slot.as_ref().map(|slot| slot.image),
        systems: None,
        needs_restart: false,
        adopted: machine.boot.adopted,
        manifest: Some(manifest.number),
        evidence,
        stand_ins: stand_ins(manifest),
        memory_total: seen.usage.memory_total,
        memory_available: seen.usage.memory_available,
        data_free: seen.usage.data_free,
        data_total: seen.usage.data_total,
        cpu_load: seen.usage.cpu_load,
        volumes: seen.disk_use.volumes.clone(),
        empty_dirs: seen.disk_use.empty_dirs.clone(),
        volumes_age_ms: seen.disk_use.measured_ms.map(|at_ms| now_ms.saturating_sub(at_ms)),
        stages: memory.timeline.stages().to_vec(),
    }
}

/// Everything on this node that is a stand-in.
fn stand_ins(manifest: &Manifest) -> Vec<String> {
    let mut found: Vec<String> = manifest.k3s.stand_in.iter().map(|words| which_part("k3s", words)).collect();
    if let Some(kata) = &manifest.kata {
        found.extend(kata.stand_in.iter().map(|words| which_part("kata", words)));
        match kata.require {
            KataRequire::Files => {
                found.push("kata: files only, no guest is started (kata.require = \"files\")".into())
            }
            KataRequire::Kvm => {}
        }
    }
    found
}

/// Adds the name of the part, unless the description already has it.
fn which_part(part: &str, words: &str) -> String {
    match words.to_ascii_lowercase().contains(part) {
        true => words.into(),
        false => format!("{part}: {words}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock::unix_ms;
    use crate::node::k3s::units::UnitState;
    use crate::node::run::problems::Topic;
    use crate::state::BootRecord;
    use crate::testing::{Cluster, a_boot, a_kata, node};
    use muster_protocol::etcd::NodeSeen;
    use muster_protocol::ids::{Arch, Mac};

    fn ready_worker() -> Seen {
        Seen {
            unit: UnitState { active: "active".into(), since_ms: Some(9), ..UnitState::default() },
            kata: Some(KataSeen { files: false, kvm: false, vsock: None, ..a_kata() }),
            node_elsewhere: Some(NodeSeen {
                kubelet_version: "v1.36.3".into(),
                ..NodeSeen::blank(Cluster::name(4))
            }),
            balancer: Some(true),
            ..Seen::default()
        }
    }

    fn memory(problems: &[(Topic, &str)]) -> Memory {
        let mut memory = Memory { has_kata_files: true, ..Memory::default() };
        problems.iter().for_each(|(about, text)| memory.problems.update(*about, Some((*text).into())));
        memory
    }

    /// The status of a worker that has started k3s before, or not.
    fn run(started: bool, seen: &Seen, mut memory: Memory) -> Status {
        let root = node(&Cluster::new(), 4);
        let mut local = LocalState::read(&root).unwrap();
        local.saved.started = started;
        let machine = MachineInfo { boot: a_boot(), arch: Arch::X86_64 };
        status(&machine, &local, seen, &mut memory, 5, unix_ms() / 1000)
    }

    #[test]
    fn a_ready_node_does_not_show_what_delayed_its_start() {
        let status = run(true, &ready_worker(), memory(&[(Topic::Gate, "there is no token here yet")]));
        assert_eq!((status.state, status.reasons.len()), (State::Ready.into(), 0));
    }

    #[test]
    fn a_ready_node_warns_of_its_keys_clock_and_ports_and_has_nothing_blocking() {
        let problems: Vec<_> = Topic::ALL.iter().map(|topic| (*topic, topic.word())).collect();
        let status = run(true, &ready_worker(), memory(&problems));
        let conditions = status.conditions();
        for code in [ConditionCode::HostFiles, ConditionCode::Clock, ConditionCode::StatusPorts] {
            assert!(conditions.has(code), "{code}: {conditions:?}");
        }
        assert_eq!(status.state, State::Ready);
        assert_eq!(decide_state(&conditions, false), State::Ready);
    }

    #[test]
    fn a_node_whose_certificates_end_soon_is_degraded() {
        let status_with = |days: u64| {
            let certificates_end = Some(unix_ms() / 1000 + days * 86_400);
            run(true, &Seen { certificates_end, ..ready_worker() }, memory(&[]))
        };
        assert_eq!(status_with(100).state, State::Ready);
        let status = status_with(30);
        assert_eq!(status.state, State::Degraded);
        assert!(status.reasons[0].ends_with("(hint: muster node reboot mini-pc-4)"), "{:?}", status.reasons);
    }

    #[test]
    fn a_node_stays_ready_while_it_downloads_another_kata() {
        let mut seen = ready_worker();
        seen.kata.as_mut().unwrap().version = "4.0.0".into();
        let status = run(true, &seen, Memory { was_ready: true, ..memory(&[]) });
        assert_eq!((status.state, status.reasons.len()), (State::Ready.into(), 0));
    }

    #[test]
    fn a_ready_node_tells_what_it_did_not_take() {
        let refused = "the new manifest needs a newer agent";
        let status = run(true, &ready_worker(), memory(&[(Topic::Manifest, refused)]));
        assert!(status.state == State::Ready, "{}", status.state);
        assert_eq!(status.reasons, [refused]);
    }

    #[test]
    fn a_node_with_changed_kata_files_is_degraded_and_kata_s_other_problems_are_shown() {
        let damaged = Seen { is_kata_damaged: true, ..ready_worker() };
        assert_eq!(run(true, &damaged, Memory { was_ready: true, ..memory(&[]) }).state, State::Degraded);
        for topic in [Topic::Files, Topic::Kata, Topic::KataDeploy, Topic::Shm] {
            assert_eq!(run(true, &ready_worker(), memory(&[(topic, "why")])).reasons, ["why"]);
        }
    }

    #[test]
    fn a_node_reports_an_address_conflict_and_whether_it_gave_way() {
        let local = LocalState::read(&node(&Cluster::new(), 1)).unwrap();
        let reason = |firmware_key| {
            let boot = BootRecord { clash: Some(Mac([2, 0, 0, 0, 0, 9])), firmware_key, ..a_boot() };
            let machine = MachineInfo { boot, arch: Arch::X86_64 };
            status(&machine, &local, &Seen::default(), &mut memory(&[]), 5, 0).reasons.remove(0)
        };
        let (kept, left) = (reason(None), reason(Some(local.key.public().fingerprint())));
        assert!(kept.contains("10.99.0.11 was already used by 02:00:00:00:00:09"), "{kept}");
        assert!(left.contains("uses DHCP") && left.contains("restart this one"), "{left}");
    }

    #[test]
    fn troubles_come_before_the_judge_s_reasons() {
        let status = run(false, &ready_worker(), memory(&[(Topic::Gate, "there is no token here yet")]));
        assert_eq!(status.state, State::Installed);
        assert_eq!(status.reasons[0], "there is no token here yet");
        assert_eq!(status.reasons[1], "k3s has not started yet");
    }

    #[test]
    fn an_absent_provisioner_is_told_last_once_k3s_runs_without_it() {
        let away = || memory(&[(Topic::Provisioner, "nobody answers")]);
        let joining = Seen { balancer: Some(false), ..ready_worker() };
        assert_eq!(run(true, &joining, away()).reasons[1..], ["nobody answers"]);
        assert_eq!(run(false, &joining, away()).reasons[0], "nobody answers");
    }

    #[test]
    fn what_was_ready_is_degraded_not_joining() {
        let seen = Seen { balancer: Some(false), ..ready_worker() };
        let was_ready = Memory { was_ready: true, ..memory(&[]) };
        assert_eq!(run(true, &seen, was_ready).state, State::Degraded);
        assert_eq!(run(true, &seen, memory(&[])).state, State::Joining);
    }

    #[test]
    fn a_taint_that_nobody_declared_is_shown_and_no_fault() {
        let mut seen = ready_worker();
        seen.node_elsewhere.as_mut().unwrap().taints = vec!["maintenance=now:NoSchedule".into()];
        for was_ready in [true, false] {
            let status = run(true, &seen, Memory { was_ready, ..memory(&[]) });
            assert_eq!((status.state, status.reasons.len()), (State::Ready.into(), 0));
            assert_eq!(status.evidence.node.unwrap().taints, ["maintenance=now:NoSchedule"]);
        }
    }

    #[test]
    fn a_declared_taint_that_is_missing_or_has_another_value_is_a_fault() {
        let mut manifest = Cluster::new().manifest(4);
        manifest.taints = vec!["nvidia.com/gpu=present:NoSchedule".into()];
        let mut evidence = run(true, &ready_worker(), memory(&[])).evidence;
        for taints in [vec![], vec!["nvidia.com/gpu=absent:NoSchedule".to_owned()]] {
            evidence.node.as_mut().unwrap().taints = taints;
            let failed = check_readiness(&manifest, &evidence);
            assert_eq!(decide_state(&failed, true), State::Degraded);
            assert_eq!(
                failed.to_lines(),
                ["taint nvidia.com/gpu=present:NoSchedule is missing from its Node object"]
            );
        }
    }

    #[test]
    fn a_stand_in_is_told_for_the_part_that_it_is() {
        let mut manifest = Cluster::new().manifest(4);
        manifest.kata.as_mut().unwrap().stand_in = Some("placeholder files".into());
        let told = stand_ins(&manifest);
        assert_eq!(told[0], "kata: placeholder files");
        assert!(told.iter().all(|words| !words.contains("k3s")), "k3s is the real one: {told:?}");
        manifest.k3s.stand_in = Some("K3s v1.36.3: over Debian's etcd".into());
        assert_eq!(stand_ins(&manifest)[0], "K3s v1.36.3: over Debian's etcd");
    }

    #[test]
    fn whatever_is_not_real_is_listed() {
        let stand_ins = run(true, &ready_worker(), memory(&[])).stand_ins;
        assert!(!stand_ins.concat().contains("class"), "an unlisted PC is real: {stand_ins:?}");
        assert!(stand_ins.iter().any(|text| text.contains("kata.require")), "{stand_ins:?}");
    }
}
