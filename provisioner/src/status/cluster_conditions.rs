//! Derives the conditions of the cluster from its status, whether the provisioner or the LAN is the source. Pure.

use super::machine_conditions::hint_for_silence;
use crate::api::history::UnknownMachines;
use crate::api::spelling::{counted, date};
use crate::api::status::{ClusterPart, ClusterStatus, MachinePart, MachineState, StatusSource};
use crate::boot::seen;
use crate::cluster::reasons::Wait;
use crate::config::checked::Topology;
use muster_protocol::capability::Capability;
use muster_protocol::condition::{Condition, ConditionCode, Conditions, Severity};
use muster_protocol::hint::Hinted;
use muster_protocol::ids::Role;
use muster_protocol::status::State;

pub fn derive_cluster_conditions(status: &ClusterStatus) -> Conditions {
    let mut found = check_provisioner(&status.cluster);
    if is_created(status) {
        found.extend(check_redundancy(status));
        found.extend(check_vip(status));
    }
    found.extend(status.machines.iter().filter_map(check_os_trial));
    found.extend(check_windows(status));
    found.extend(check_unknown_machines(&status.unknown_machines));
    found
}

/// The cluster's state and conditions in a few words, for a heading.
pub fn summarize_health(status: &ClusterStatus) -> String {
    let cluster = &status.cluster;
    let has = |severity| cluster.conditions.iter().any(|condition| condition.severity == severity);
    let state: String = match cluster.state.as_str() {
        "none" => return "not created yet".into(),
        _ if cluster.conditions.has(ConditionCode::ClusterStopped) => return "stopped".into(),
        _ if has(Severity::Blocking) => "needs attention".into(),
        state if has(Severity::Warning) => format!("{state}, with warnings"),
        state => state.into(),
    };
    state + &count_unhealthy_nodes(status)
}

/// The end of a heading. It is empty if all nodes are ready, or on their way.
fn count_unhealthy_nodes(status: &ClusterStatus) -> String {
    let nodes = || status.machines.iter().filter(|machine| !machine.is_removed());
    let is_unhealthy = |node: &&MachinePart| {
        matches!(
            node.shown_state(),
            MachineState::Reported(State::Degraded | State::Failed) | MachineState::Silent
        ) || node.conditions.iter().any(Condition::is_sickness)
    };
    match nodes().filter(is_unhealthy).count() {
        0 => String::new(),
        count => format!("; {count} of {} not ready", counted(nodes().count(), "node")),
    }
}

/// The servers that report the API's virtual IP.
pub fn find_vip_holders(status: &ClusterStatus) -> Vec<&str> {
    let holders = servers_of(status).filter(|server| server.evidence.holds_vip && is_reporting(server));
    holders.map(|server| server.name.as_str()).collect()
}

fn is_created(status: &ClusterStatus) -> bool {
    match status.source {
        StatusSource::Lan => servers_of(status).any(|server| server.evidence.k3s.is_some()),
        StatusSource::Provisioner | StatusSource::Other(_) => status.cluster.is_up(),
    }
}

fn servers_of(status: &ClusterStatus) -> impl Iterator<Item = &MachinePart> {
    status.machines.iter().filter(|machine| machine.has_role(Role::Server))
}

/// The evidence of any other machine is outdated.
fn is_reporting(machine: &MachinePart) -> bool {
    matches!(machine.state, MachineState::Reported(_)) && !machine.is_removed()
}

/// A server that is degraded for another reason, such as a data disk, still counts for the quorum.
pub fn is_healthy_voter(server: &MachinePart) -> bool {
    let votes = server.evidence.etcd.as_ref().is_some_and(|etcd| etcd.voter && etcd.leader.is_some());
    is_reporting(server) && (votes || server.state == MachineState::Reported(State::Ready))
}

fn check_redundancy(status: &ClusterStatus) -> Option<Condition> {
    let (healthy, missing): (Vec<_>, Vec<_>) =
        servers_of(status).partition(|server| is_healthy_voter(server));
    let healthy = healthy.len();
    let known = healthy + missing.len();
    // The LAN does not list a removed server.
    let wanted = known.max(Topology::Ha.fewest_servers());
    if healthy >= wanted || (known == 1 && status.cluster.topology != Topology::Ha.word()) {
        return None;
    }
    let voters = status.etcd.members.iter().filter(|member| !member.learner).count();
    let quorum = if voters == 0 { wanted } else { voters } / 2 + 1;
    let count = format!("{healthy} of {wanted} servers {} healthy", if healthy == 1 { "is" } else { "are" });
    if healthy < quorum {
        let condition = ConditionCode::QuorumUnknown.because(format!(
            "etcd's quorum is not confirmed: a healthy member is reported by {healthy} of {wanted} servers"
        ));
        return Some(condition.with_hint("power on any servers that are off, and wait a minute"));
    }
    if missing.iter().any(|server| server.conditions.has(ConditionCode::OtherKey)) {
        let message = format!("this host can confirm only that {count}");
        return Some(ConditionCode::RedundancyLost.because(message));
    }
    let risk = if healthy == quorum { "; another failure stops the cluster" } else { "" };
    // A server in any other state is on its way, or has a hint of its own.
    let silent = missing.iter().find(|server| server.is_silent() && server.activity.is_none());
    let hint = silent.map(|server| {
        // Only the provisioner knows whether a replacement is waiting.
        let own =
            server.conditions.find(ConditionCode::Silent).filter(|_| status.source != StatusSource::Lan);
        let hint = own.and_then(|silence| silence.hint.clone());
        format!(
            "for {}, {}",
            server.name,
            hint.unwrap_or_else(|| hint_for_silence(&server.name, server.keeps_system))
        )
    });
    Some(Condition { hint, ..ConditionCode::RedundancyLost.because(format!("{count}{risk}")) })
}

fn check_vip(status: &ClusterStatus) -> Option<Condition> {
    let vip = status.cluster.vip.as_ref()?;
    match &*find_vip_holders(status) {
        [_] => None,
        [] => {
            // Keepalived is configured by the agent, and those without OS updates do not know it.
            let is_too_old = servers_of(status).any(|server| server.agent_lacks(Capability::OsUpdate));
            let hint = match is_too_old {
                true => "servers of Muster 0.1.0 need muster apply --system --ssh",
                false => "only a ready server takes it; muster kubeconfig selects a server that answers",
            };
            Some(
                ConditionCode::VipUnheld
                    .because(format!("no server has the API address {vip}"))
                    .with_hint(hint),
            )
        }
        holders => {
            let message = format!("{} have the API address {vip}", holders.join(" and "));
            let hint = "if this persists, allow VRRP, IP protocol 112, between them";
            Some(ConditionCode::VipConflict.because(message).with_hint(hint))
        }
    }
}

/// A node finishes its trial even if the update is cancelled. Otherwise, its activity shows the trial.
fn check_os_trial(node: &MachinePart) -> Option<Condition> {
    let system =
        node.system.as_ref().filter(|it| it.on_trial && is_reporting(node) && node.change.is_none())?;
    let message = format!("the OS image {} is on trial on {}", system.version, node.name);
    Some(ConditionCode::OsUpdatePending.because(message))
}

/// What only the provisioner knows: its configuration, backups and rollouts.
fn check_provisioner(cluster: &ClusterPart) -> Conditions {
    use ConditionCode::*;
    let mut found = Conditions::default();
    if cluster.missing_servers > 0 {
        found.add(MissingServers.hinted(Wait::MissingServers(cluster.missing_servers).to_hinted()));
    }
    if let Some(why) = &cluster.frozen {
        found.add(Frozen.because(format!("frozen, installs and joins are blocked: {why}")));
    }
    found.extend(cluster.unusable.iter().map(|text| UnusableSetting.because(text)));
    found.extend(cluster.snapshot.iter().flat_map(|it| &it.warning).map(|text| SnapshotStale.because(text)));
    found.extend(cluster.backup.iter().flat_map(|it| &it.warning).map(|text| BackupFailed.because(text)));
    for registry in cluster.registries.iter().filter(|registry| registry.login_unix_ms.is_none()) {
        let condition = RegistryPassword.because(format!("no password for {}", registry.host));
        found.add(condition.with_hint(format!("muster registry login {}", registry.host)));
    }
    let rollout = &cluster.rollout;
    if !rollout.left.is_empty() {
        found.add(OsUpdatePending.because(format!("OS update pending for {}", rollout.left.join(", "))));
    }
    if let Some(why) = &rollout.stopped {
        found.add(OsUpdateFailed.because(format!("the rollout has stopped: {why}")));
    }
    found.extend(rollout.failed.iter().map(|failed| OsUpdateFailed.because(failed.describe())));
    found.extend(rollout.behind.iter().map(|text| ImageMismatch.because(text)));
    found
}

fn check_windows(ClusterStatus { admission, discovery, .. }: &ClusterStatus) -> Conditions {
    use ConditionCode::*;
    let mut found = Conditions::default();
    if let Some(until) = discovery.until_unix_ms {
        found.add(DiscoveryOpen.because(format!("discovery window open until {} UTC", date(until))));
    }
    if let Some(until) = admission.until_unix_ms.filter(|_| admission.open) {
        found.add(AdmissionOpen.because(format!("admission window open until {} UTC", date(until))));
    }
    if discovery.waiting > 0 {
        let message = format!("machines waiting to be added: {}", discovery.waiting);
        found.add(MachinesDiscovered.because(message).with_hint("muster discovery list"));
    }
    if !discovery.not_started.is_empty() {
        let macs = discovery.not_started.join(", ");
        let message = format!("machines that downloaded the boot image but have not started it: {macs}");
        let hint = "turn Secure Boot off; then muster discovery close, and open";
        found.add(UnknownBootFailed.because(message).with_hint(hint));
    }
    found
}

/// One condition for the machines that `muster up` can add, and one for those that ask for a BIOS boot.
fn check_unknown_machines(
    UnknownMachines { count, macs, bios_count, bios_macs }: &UnknownMachines,
) -> Conditions {
    let at_least = if *count >= seen::MOST { "at least " } else { "" };
    let line = |count: usize, mut macs: Vec<String>, request: &str, hint: fn(&str) -> String| {
        let (machines, them) = if count == 1 { ("machine", "it") } else { ("machines", "them") };
        macs.extend((count > macs.len()).then(|| "...".into()));
        let macs = macs.join(", ");
        (count > 0).then(|| {
            Hinted::new(format!("{at_least}{count} unknown {machines} asked {request}: {macs}"), hint(them))
        })
    };
    let other_macs = macs.iter().filter(|mac| !bios_macs.contains(mac)).cloned().collect();
    let others = line(count.saturating_sub(*bios_count), other_macs, "to boot", |them| {
        format!("muster up adds {them}; muster node list --seen lists {them}")
    });
    let bios = line(*bios_count, bios_macs.clone(), "for a BIOS boot", |them| {
        format!("Muster needs UEFI; set {them} to UEFI in the firmware, or to OVMF in the hypervisor")
    });
    let others = others.map(|why| ConditionCode::UnknownMachines.hinted(why));
    others.into_iter().chain(bios.map(|why| ConditionCode::UnknownBootFailed.hinted(why))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::status::EtcdMemberPart;

    /// A running cluster with a server in each of these states, and `voters` members of etcd.
    fn cluster_of(states: &str, voters: usize) -> ClusterStatus {
        let mut status = ClusterStatus::default();
        status.cluster.state = "up".into();
        status.cluster.topology = "ha".into();
        status.etcd.members =
            vec![EtcdMemberPart { name: "m".into(), id: "1".into(), learner: false }; voters];
        for (at, state) in states.split(' ').enumerate() {
            let role = Some(Role::Server.into());
            status.machines.push(MachinePart {
                name: format!("s{at}"),
                role,
                state: state.into(),
                ..MachinePart::default()
            });
        }
        status
    }

    #[test]
    fn lost_redundancy_says_what_the_next_failure_does() {
        for (states, voters, message) in [
            ("ready ready ready", 3, ""),
            ("ready ready silent", 3, "2 of 3 servers are healthy; another failure stops the cluster"),
            ("ready", 1, "1 of 3 servers is healthy; another failure stops the cluster"),
            ("ready ready ready ready silent", 5, "4 of 5 servers are healthy"),
            (
                "degraded silent silent",
                0,
                "etcd's quorum is not confirmed: a healthy member is reported by 0 of 3 servers",
            ),
        ] {
            let found = derive_cluster_conditions(&cluster_of(states, voters));
            assert_eq!(found.most_relevant().map_or("", |it| &it.message), message);
        }
        let mut single = cluster_of("ready", 1);
        single.cluster.topology = "single".into();
        assert!(derive_cluster_conditions(&single).is_empty());
    }

    #[test]
    fn the_heading_counts_the_nodes_that_run_no_pods() {
        assert_eq!(summarize_health(&cluster_of("ready ready joining", 3)), "up");
        assert_eq!(summarize_health(&cluster_of("ready degraded silent", 3)), "up; 2 of 3 nodes not ready");
    }

    #[test]
    fn exactly_one_reporting_server_must_hold_the_virtual_ip() {
        let mut status = cluster_of("silent ready ready", 3);
        status.cluster.vip = Some("10.77.0.10".into());
        let codes = [0, 1, 2].map(|holder| {
            status.machines[holder].evidence.holds_vip = true;
            check_vip(&status).map(|condition| condition.known_code())
        });
        assert_eq!(codes, [Some(ConditionCode::VipUnheld), None, Some(ConditionCode::VipConflict)]);
    }

    #[test]
    fn only_servers_of_the_first_release_are_told_to_update_for_the_virtual_ip() {
        let mut status = cluster_of("degraded", 0);
        status.cluster.vip = Some("10.77.0.10".into());
        for (version, is_told) in [("0.1.0", true), ("0.2.0", false)] {
            status.machines[0].versions.agent = Some(version.into());
            assert_eq!(check_vip(&status).unwrap().hint.unwrap().contains("apply --system"), is_told);
        }
    }

    fn unknown(machines: &UnknownMachines) -> Vec<String> {
        check_unknown_machines(machines).to_lines()
    }

    #[test]
    fn unknown_machines_get_one_line() {
        for (count, start) in [
            (0, ""),
            (1, "1 unknown machine asked to boot: MAC (hint: muster up adds it;"),
            (2, "2 unknown machines asked to boot: MAC, ... (hint: muster up adds them;"),
            (1024, "at least 1024 unknown machines"),
        ] {
            let line =
                unknown(&UnknownMachines { count, macs: vec!["MAC".into()], ..UnknownMachines::default() })
                    .concat();
            assert!(line.starts_with(start) && line.is_empty() == start.is_empty(), "{line}");
        }
    }

    #[test]
    fn muster_up_is_not_advised_for_a_bios_machine() {
        let mut machines =
            UnknownMachines { count: 1, macs: vec!["A".into()], bios_count: 1, bios_macs: vec!["A".into()] };
        let bios = unknown(&machines).concat();
        assert!(
            bios.contains("BIOS boot: A (hint: Muster needs UEFI") && !bios.contains("muster up"),
            "{bios}"
        );
        machines.count = 2;
        machines.macs.push("B".into());
        let lines = unknown(&machines);
        assert!(
            lines[0].starts_with("1 unknown machine asked to boot: B (") && lines[1] == bios,
            "{lines:?}"
        );
    }
}
