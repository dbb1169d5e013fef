//! Makes the cluster's status from the answers of the agents.

use super::{Briefs, FullAnswers};
use crate::api::status::{
    API_VERSION, ClusterPart, ClusterStatus, EtcdPart, MachinePart, MachineState, StatusSource, Versions,
    stand_ins,
};
use crate::cli::clients::credential::Credential;
use crate::cli::clock::now_unix_ms;
use crate::cli::terminal::print;
use crate::cluster::reasons::Wait;
use crate::status::machine_conditions::merge_conditions;
use muster_protocol::condition::{Condition, ConditionCode, Conditions};
use muster_protocol::ids::Role;
use muster_protocol::lan::BriefStatus;
use muster_protocol::quorum::LOST_MS;
use muster_protocol::roster::Roster;
use muster_protocol::status::{Progress, State, Status};
use std::collections::BTreeMap;
use std::net::SocketAddr;

pub(super) fn assemble(
    credential: &Credential,
    roster: &Roster,
    briefs: &Briefs,
    FullAnswers { statuses, other_keys }: &FullAnswers,
) -> ClusterStatus {
    let mut machines = Vec::new();
    let quorum_is_lost = quorum_is_lost(roster, statuses);
    for member in &roster.nodes {
        let name = member.name.to_string();
        let mut part = match (statuses.get(&name), briefs.get(&name)) {
            (Some(status), _) => {
                let mut part = MachinePart::default();
                part.add_status(status, now_unix_ms());
                part.class.declared = status.declared.map(|class| class.to_string());
                part.taints =
                    status.evidence.node.as_ref().map(|node| node.taints.clone()).unwrap_or_default();
                part.last_seen_unix_ms = Some(now_unix_ms());
                part
            }
            (None, Some((brief, from))) => from_brief(brief, *from),
            (None, None) => MachinePart {
                state: MachineState::Silent,
                address: member.address.map(|address| address.to_string()),
                ..MachinePart::default()
            },
        };
        let mut observed = Conditions::default();
        if part.is_silent() && other_keys.contains(&name) {
            let message =
                "its address answers with another key, so this host's list of nodes may be outdated";
            let hint = "muster status --server ADDRESS gets the current list from the provisioner";
            observed.add(ConditionCode::OtherKey.because(message).with_hint(hint));
        } else if part.is_silent() {
            let condition = ConditionCode::Silent.because("did not answer on the LAN");
            observed.add(condition.with_hint("check its power and cable"));
        }
        if quorum_is_lost && part.evidence.no_quorum_ms.is_some() {
            observed.add(ConditionCode::QuorumLost.hinted(Wait::QuorumLost.to_hinted()));
        }
        part.role = Some(member.role.into());
        part.key = Some(member.key.fingerprint().to_string());
        part.name = name;
        merge_conditions(&mut part, observed);
        machines.push(part);
    }
    machines.sort_by_cached_key(|machine| print::name_order(&machine.name));
    let etcd = statuses
        .values()
        .filter_map(|status| status.evidence.etcd.as_ref())
        .max_by_key(|etcd| (etcd.voter, etcd.members.len()));
    ClusterStatus {
        api_version: API_VERSION.into(),
        source: StatusSource::Lan,
        cluster: ClusterPart {
            name: credential.trust.cluster_name.clone(),
            id: credential.trust.cluster.to_string(),
            vip: roster.vip.map(|vip| vip.to_string()),
            ..ClusterPart::default()
        },
        etcd: etcd.map(|etcd| EtcdPart::of(&etcd.members, etcd.leader, etcd.cluster_id)).unwrap_or_default(),
        stand_ins: stand_ins(&machines),
        machines,
        ..ClusterStatus::default()
    }
}

/// Whether each server that answered has seen no quorum for five minutes. This question alone shows one moment only, so an
/// older agent, which does not say for how long, counts as a server that sees one.
fn quorum_is_lost(roster: &Roster, statuses: &BTreeMap<String, Status>) -> bool {
    let servers = || roster.nodes.iter().filter(|member| member.role == Role::Server);
    let evidence = servers().filter_map(|member| Some(&statuses.get(member.name.as_str())?.evidence));
    // Where k3s never ran, there is no etcd to tell.
    let mut members = evidence.filter(|evidence| evidence.k3s.is_some()).peekable();
    servers().count() > 1
        && members.peek().is_some()
        && members.all(|evidence| evidence.no_quorum_ms.is_some_and(|ms| ms >= LOST_MS))
}

fn from_brief(brief: &BriefStatus, from: SocketAddr) -> MachinePart {
    MachinePart {
        address: Some(brief.address.map_or_else(|| from.ip().to_string(), |address| address.to_string())),
        state: brief.state.as_str().into(),
        step: brief.step.clone().map(|step| Progress { step, done: 0, total: 0 }),
        conditions: brief
            .reason
            .iter()
            .map(|text| Condition::from_untyped(text, brief.state != State::Ready))
            .collect(),
        taints: brief.taints.clone(),
        stand_ins: brief.stand_ins.clone(),
        versions: Versions {
            k3s: brief.k3s_version.clone(),
            kata: brief.kata.clone(),
            ..Versions::default()
        },
        last_seen_unix_ms: Some(now_unix_ms()),
        ..MachinePart::default()
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::{NONCE, answer, key, world};
    use super::super::{members, verify_answer};
    use super::*;
    use muster_protocol::lan::PORT;

    #[test]
    fn a_node_that_did_not_answer_is_shown_as_silent() {
        let (credential, mut roster) = world();
        roster.nodes.reverse();
        let brief =
            verify_answer(&credential, &members(&roster), &[NONCE], &answer("one", &key(1), NONCE)).unwrap();
        let from = SocketAddr::from(([10, 77, 0, 11], PORT));
        let briefs = Briefs::from([("one".to_string(), (brief, from))]);
        let status = assemble(&credential, &roster, &briefs, &FullAnswers::default());
        let states: Vec<_> = status.machines.iter().map(|machine| machine.state.to_string()).collect();
        assert_eq!(states, ["ready", "silent"], "sorted by name");
        assert_eq!(status.source, StatusSource::Lan);
    }

    #[test]
    fn a_node_that_answers_with_another_key_is_not_called_dead() {
        let (credential, roster) = world();
        let answers = FullAnswers { other_keys: ["one".into()].into(), ..FullAnswers::default() };
        let machines = assemble(&credential, &roster, &Briefs::new(), &answers).machines;
        let codes = machines.iter().flat_map(|it| it.conditions.iter()).map(Condition::known_code);
        assert_eq!(Vec::from_iter(codes), [ConditionCode::OtherKey, ConditionCode::Silent]);
    }

    #[test]
    fn a_recovery_is_advised_only_if_the_servers_know_that_the_quorum_is_gone_for_long() {
        // An agent of the first release does not say how long there has been no quorum.
        const STATUS: &str = include_str!("../../../../../protocol/tests/golden/0.1.0/status.json");
        let older: serde_json::Value = serde_json::from_str(STATUS).unwrap();
        let (credential, mut roster) = world();
        roster.nodes.iter_mut().for_each(|member| member.role = Role::Server);
        let reasons = |answers: &[(&str, Option<u64>)]| {
            let status = |(name, no_quorum_ms): &(&str, Option<u64>)| {
                let mut status: Status = serde_json::from_value(older["value"].clone()).unwrap();
                status.evidence.etcd = None;
                status.evidence.no_quorum_ms = *no_quorum_ms;
                (name.to_string(), status)
            };
            let answers =
                FullAnswers { statuses: answers.iter().map(status).collect(), ..FullAnswers::default() };
            let status = assemble(&credential, &roster, &Briefs::new(), &answers);
            status.machines.into_iter().flat_map(|machine| machine.reasons).collect::<Vec<_>>().join("\n")
        };
        assert!(reasons(&[("one", Some(300_000))]).contains("run muster-agent recover"));
        for answers in [
            &[("one", None)][..],
            &[("one", Some(299_999))],
            &[("one", Some(300_000)), ("two", Some(5_000))],
            &[("one", Some(300_000)), ("two", None)],
        ] {
            let reasons = reasons(answers);
            assert!(!reasons.contains("recover"), "{answers:?}: {reasons}");
        }
    }

    #[test]
    fn stand_ins_are_shown_in_the_words_of_the_nodes() {
        let (credential, roster) = world();
        let briefs = [("one", 1), ("two", 2)].map(|(name, seed)| {
            let bytes = answer(name, &key(seed), NONCE);
            let brief = verify_answer(&credential, &members(&roster), &[NONCE], &bytes).unwrap();
            (name.to_string(), (brief, SocketAddr::from(([10, 77, 0, 11], PORT))))
        });
        let status = assemble(&credential, &roster, &Briefs::from(briefs), &FullAnswers::default());
        assert_eq!(status.stand_ins, ["kata: stand-in"], "the same text of two nodes is one line");
        assert!(status.machines.iter().all(|machine| machine.stand_ins == ["kata: stand-in"]));
    }
}
