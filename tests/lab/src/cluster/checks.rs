//! Checks an answer of `muster status` in which all machines should be ready. Pure. Returns a sentence for each fault.

use rig::config::Declared;
use rig::status::{Evidence, Machine, Status};
use std::collections::BTreeSet;

const GPU_TAINT: &str = "nvidia.com/gpu=present:NoSchedule";
/// Some stages of a first boot, in their order.
const STAGES: [&str; 6] = ["dhcp", "boot-file", "kernel", "agent", "claim", "ready"];

pub(crate) fn findings(declared: &[Declared], answer: &Status) -> Vec<String> {
    let mut out = Vec::new();
    for wanted in declared {
        match answer.machine(&wanted.name) {
            None => out.push(format!("{} is missing from the status", wanted.name)),
            Some(machine) => match machine.evidence() {
                None => out.push(format!("{}: its evidence has an unknown format", wanted.name)),
                Some(evidence) => one_machine(wanted, machine, &evidence, &mut out),
            },
        }
    }
    etcd(declared, answer, &mut out);
    out
}

fn one_machine(wanted: &Declared, machine: &Machine, evidence: &Evidence, out: &mut Vec<String>) {
    let mut say = |text: String| out.push(format!("{}: {text}", wanted.name));
    if !machine.is_ready() {
        say(format!("is {}: {}", machine.doing(), machine.reasons.join("; ")));
    }
    if machine.role.as_deref() != Some(&*wanted.role) {
        say(format!("role {} instead of {}", machine.role.as_deref().unwrap_or("none"), wanted.role));
    }
    let first = |step: &&str| machine.stages.iter().position(|stage| stage.step == *step);
    if !STAGES.iter().map(first).is_sorted_by(|one, next| one.is_some() && one < next) {
        say(format!("its stages are not in the order {}", STAGES.join(", ")));
    }
    if evidence.node.as_ref().is_none_or(|node| !node.ready) {
        say("no server reports its Node as Ready".into());
    }
    if evidence.k3s.as_ref().is_none_or(|k3s| k3s.unit != "active") {
        say("k3s's unit is not active".into());
    }
    let tainted =
        evidence.node.as_ref().is_some_and(|node| node.taints.iter().any(|taint| taint == GPU_TAINT));
    let gpu_only = wanted.class == "rtx-host";
    if gpu_only != tainted {
        let what = if gpu_only { "lacks" } else { "has" };
        say(format!("its Node {what} the taint {GPU_TAINT}"));
    }
    let sandbox = wanted.sandbox.unwrap_or(!gpu_only);
    match (&evidence.kata, &evidence.k3s) {
        (Some(kata), Some(k3s)) if sandbox => {
            if !kata.files || !kata.handler {
                say("Kata's files or its containerd drop-in are not in place".into());
            }
            match k3s.started_ms {
                Some(started) if kata.in_place_ms < started => {}
                Some(started) => say(format!(
                    "Kata was installed at {} ms, after k3s started at {started} ms",
                    kata.in_place_ms
                )),
                None => say("the start time of k3s is missing".into()),
            }
        }
        (None, _) if sandbox => say("Kata is missing on this sandbox node".into()),
        (Some(_), _) if !sandbox => say("Kata is installed, but this is not a sandbox node".into()),
        (Some(_) | None, _) => {}
    }
    let voter = evidence.etcd.as_ref().is_some_and(|etcd| etcd.voter);
    if voter != (wanted.role == "server") {
        say(if voter {
            "this worker is an etcd voter".into()
        } else {
            "this server is not an etcd voter".into()
        });
    }
}

/// etcd must have as many voters as servers, one leader and one cluster ID, in the provisioner's summary and in the
/// report of every server.
fn etcd(declared: &[Declared], answer: &Status, out: &mut Vec<String>) {
    let servers: BTreeSet<&str> = declared.iter().filter(|m| m.role == "server").map(|m| &*m.name).collect();
    let Some(summary) = &answer.etcd else {
        out.push("the status says nothing about etcd".into());
        return;
    };
    let voters = summary.members.iter().filter(|member| !member.learner && member.name.is_some()).count();
    if voters != servers.len() || summary.members.len() != servers.len() {
        out.push(format!(
            "etcd has {} members, {voters} of them voters; expected {}",
            summary.members.len(),
            servers.len()
        ));
    }
    if summary.leader.is_none() {
        out.push("etcd has no leader".into());
    }
    let seen: Vec<_> = answer
        .machines
        .iter()
        .filter(|machine| servers.contains(&*machine.name))
        .filter_map(|machine| machine.evidence()?.etcd)
        .collect();
    let leaders: BTreeSet<Option<&str>> = seen.iter().map(|etcd| etcd.leader.as_deref()).collect();
    if leaders.len() != 1 || leaders.contains(&None) {
        out.push(format!("the servers report {} leaders: {leaders:?}", leaders.len()));
    }
    let clusters: BTreeSet<Option<&str>> = seen.iter().map(|etcd| etcd.cluster_id.as_deref()).collect();
    if clusters.len() != 1 || clusters.contains(&None) {
        out.push(format!("the servers are in {} clusters: {clusters:?}", clusters.len()));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn fleet() -> Vec<Declared> {
        vec![
            Declared::new("a", "mini-pc", "server"),
            Declared::new("w", "mini-pc", "worker"),
            Declared::new("g", "rtx-host", "worker"),
        ]
    }

    fn good() -> Value {
        let kata = json!({"version": "4", "files": true, "kvm": false, "in_place_ms": 100, "handler": true});
        let k3s = json!({"version": "v1", "unit": "active", "restarts": 0, "started_ms": 200});
        let node = |taints: Value| json!({"name": "x", "ready": true, "taints": taints, "labels": []});
        let stages = json!(STAGES.map(|step| json!({"step": step})));
        json!({
            "source": "provisioner",
            "machines": [
                {"name": "a", "role": "server", "state": "ready", "stages": stages, "evidence": {"k3s": k3s, "kata": kata, "node": node(json!([])),
                  "etcd": {"voter": true, "leader": "7", "member_id": "7", "cluster_id": "18446744073709551615"}}},
                {"name": "w", "role": "worker", "state": "ready", "stages": stages, "evidence": {"k3s": k3s, "kata": kata, "node": node(json!([]))}},
                {"name": "g", "role": "worker", "state": "ready", "stages": stages, "evidence": {"k3s": k3s, "node": node(json!([GPU_TAINT]))}},
            ],
            "etcd": {"members": [{"name": "a-12345678", "id": "7", "learner": false}], "leader": "a-12345678", "cluster_id": "18446744073709551615"},
        })
    }

    fn found(answer: Value) -> Vec<String> {
        findings(&fleet(), &serde_json::from_value(answer).unwrap())
    }

    #[test]
    fn a_good_cluster_has_no_findings() {
        assert_eq!(found(good()), Vec::<String>::new());
    }

    #[test]
    fn kata_after_k3s_is_found() {
        let mut answer = good();
        answer["machines"][1]["evidence"]["kata"]["in_place_ms"] = json!(300);
        assert_eq!(found(answer), ["w: Kata was installed at 300 ms, after k3s started at 200 ms"]);
    }

    #[test]
    fn stages_in_another_order_are_found() {
        let mut answer = good();
        answer["machines"][1]["stages"].as_array_mut().unwrap().swap(2, 3);
        assert_eq!(found(answer).len(), 1);
    }

    #[test]
    fn a_missing_taint_is_found() {
        let mut answer = good();
        answer["machines"][2]["evidence"]["node"]["taints"] = json!([]);
        assert_eq!(found(answer), [format!("g: its Node lacks the taint {GPU_TAINT}")]);
    }

    #[test]
    fn a_learner_is_no_voter() {
        let mut answer = good();
        answer["etcd"]["members"][0]["learner"] = json!(true);
        answer["machines"][0]["evidence"]["etcd"]["voter"] = json!(false);
        assert_eq!(found(answer).len(), 2);
    }

    #[test]
    fn an_empty_answer_is_all_findings_and_no_panic() {
        assert!(found(json!({})).len() >= 4);
    }
}
