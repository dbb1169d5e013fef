//! Tests three servers and a worker. Ports and files must be as recorded from a real k3s.

use crate::lab::{Lab, name};
use crate::{first, joins};
use k3s_model::texts;
use rig::{lan::address, wait::wait};
use serde_json::Value;

#[test]
#[ignore = "soak: it tests only the rig"]
fn three_servers_and_a_worker_behave_as_recorded() {
    let mut lab = Lab::new(4);
    first(&mut lab);
    for n in [2, 3] {
        joins(&mut lab, n);
        lab.wait_ready(n);
    }
    for n in [1, 2, 3] {
        lab.wait_members(n, &["mini-pc-1", "mini-pc-2", "mini-pc-3"]);
        assert_eq!(lab.identity(n), lab.identity(1));
    }

    the_ports_answer_as_recorded(&lab);
    a_worker_joins_with_the_agent_token_alone(&mut lab);
    snapshots_are_saved_and_pruned(&lab);

    // server 3 fails, its Node is deleted, then it starts again with its old data
    lab.power_off(3);
    assert_eq!(lab.said(1, "delete node mini-pc-3 --timeout=120s"), "node \"mini-pc-3\" deleted");
    let missing = lab.k3s(1, "kubectl delete node mini-pc-3");
    let recorded = include_str!("../../fixtures/timelines/delete-node-misses.txt");
    assert!(!missing.status.success() && recorded.contains(String::from_utf8_lossy(&missing.stderr).trim()));
    for n in [1, 2] {
        lab.wait_members(n, &["mini-pc-1", "mini-pc-2"]);
    }
    let starts = lab.starts(3);
    lab.start(3, "server");
    lab.wait_log(3, texts::DATA_DIR_MUST_GO);
    assert!(!lab.data(3).join("server/db/etcd/tombstone").exists());
    wait("the removed member's health", || {
        lab.curl(3, &["http://127.0.0.1:2381/health"]).1.trim()
            == include_str!("../../fixtures/health-2381-no-leader.json").trim()
    });
    let no_list = format!("Internal error occurred: {}: {}", texts::MEMBER_LIST_FAILED, texts::DEADLINE);
    assert_eq!(lab.db_info(3), Err((500, no_list)));
    assert_eq!(lab.starts(3), starts + 1, "the process stays");
}

fn the_ports_answer_as_recorded(lab: &Lab) {
    let remote = |path: &str| format!("https://{}:6443{path}", address(1));
    let recorded =
        include_str!("../../fixtures/db-info/403-remote-without-credentials.http").replace('\r', "");
    let body = recorded.split_once("\n\n").unwrap().1.trim();
    assert_eq!(lab.curl(2, &[&remote("/db/info")]), (403, body.to_owned()));
    let token = k3s_model::token::Token::parse(&lab.token(1, "token")).unwrap();
    let credentials = format!("server:{}", token.password);
    assert_eq!(lab.curl(2, &["-u", &credentials, &remote("/db/info")]).0, 200);
    assert_eq!(lab.curl(2, &["-u", "server:wrong", &remote("/v1-k3s/server-bootstrap")]).0, 403);
    assert_eq!(lab.curl(2, &[&remote("/ping")]), (200, "pong".to_owned()));
    assert_eq!(lab.curl(2, &[&remote("/readyz")]).0, 401);
    let (_, ca) = lab.curl(2, &[&remote("/cacerts")]);
    let hash = k3s_standin::base::pki::ca_hash(ca.as_bytes());
    assert_eq!(token.ca, Some(k3s_model::ids::CaHash(hash)));

    let recorded: Value =
        serde_json::from_str(include_str!("../../fixtures/gateway/member-list.json")).unwrap();
    let (_, list) = lab.gateway(1, "/v3/cluster/member/list", "{}");
    assert_eq!(keys(&list["members"][0]), keys(&recorded["members"][0]));
    // the status of etcd 3.5 has these three fields less than that of 3.6
    let recorded = include_str!("../../fixtures/gateway/status-three-voters.ndjson").lines().next().unwrap();
    let recorded: Value = serde_json::from_str(recorded).unwrap();
    let (_, status) = lab.gateway(1, "/v3/maintenance/status", "{}");
    let missing: Vec<&String> =
        keys(&recorded).into_iter().filter(|k| status[k.as_str()].is_null()).collect();
    assert_eq!(missing, ["dbSizeQuota", "downgradeInfo", "storageVersion"]);
    let recorded: Value =
        serde_json::from_str(include_str!("../../fixtures/gateway/alarm-none.json")).unwrap();
    assert_eq!(keys(&lab.gateway(1, "/v3/maintenance/alarm", "{\"action\":\"GET\"}").1), keys(&recorded));
    // move the leadership there and back; each time the leader itself is asked
    let id = |n| {
        lab.gateway(n, "/v3/maintenance/status", "{}").1["header"]["member_id"].as_str().unwrap().to_owned()
    };
    let leader = |n| lab.gateway(n, "/v3/maintenance/status", "{}").1["leader"].as_str().map(str::to_owned);
    assert_eq!(leader(1), Some(id(1)));
    for (from, to) in [(1, 2), (2, 1)] {
        let body = format!("{{\"targetID\":\"{}\"}}", id(to));
        assert_eq!(lab.gateway(from, "/v3/maintenance/transfer-leadership", &body).0, 200);
        wait("the new leader", || leader(from) == Some(id(to)));
    }
    let (status, missing) = lab.gateway(1, "/v3/cluster/member/remove", "{\"ID\":\"1\"}");
    let recorded: Value =
        serde_json::from_str(include_str!("../../fixtures/gateway/member-remove-not-found.json")).unwrap();
    assert_eq!((status, missing), (404, recorded));
    assert_eq!(
        lab.curl(1, &["http://127.0.0.1:2381/health"]).1.trim(),
        include_str!("../../fixtures/health-2381.json").trim()
    );
    let (_, metrics) = lab.curl(1, &["http://127.0.0.1:2381/metrics"]);
    for line in ["etcd_server_has_leader 1", "etcd_server_is_learner 0", "etcd_network_active_peers{Local="] {
        assert!(metrics.contains(line), "{line}");
    }
    assert_eq!(lab.get_as_admin(1, "/readyz"), (200, "ok".to_owned()));
}

fn keys(value: &Value) -> Vec<&String> {
    value.as_object().unwrap().keys().collect()
}

fn a_worker_joins_with_the_agent_token_alone(lab: &mut Lab) {
    let token = lab.token(1, "agent-token");
    let config = |label: &str, password: &str| {
        format!(
            "server: https://{}:6443\ntoken: {}\nnode-label: [muster.dev/class=mini-pc{label}]\nnode-taint: [nvidia.com/gpu=present:NoSchedule]\n",
            address(1),
            token.replace("agentonly", password)
        )
    };
    let kata = lab.data(4).join("agent/etc/containerd/config-v3.toml.d/kata.toml");
    std::fs::create_dir_all(kata.parent().unwrap()).unwrap();
    let drop_in = "[plugins.'io.containerd.cri.v1.runtime'.containerd.runtimes.kata-qemu]\nruntime_type = \"io.containerd.kata-qemu.v2\"\n";
    std::fs::write(&kata, format!("{drop_in}{drop_in}")).unwrap();
    lab.config(4, &config("", "agentonly"));
    lab.start(4, "agent");
    lab.wait_log(4, texts::CONTAINERD_EXITED);
    std::fs::write(&kata, drop_in).unwrap();
    lab.wait_ready(4);
    let node: Value = serde_json::from_str(&lab.said(2, "get node mini-pc-4 -o json")).unwrap();
    let handlers = node["status"]["runtimeHandlers"].as_array().unwrap();
    assert!(handlers.iter().any(|h| h["name"] == "kata-qemu"));
    assert_eq!(node["spec"]["taints"][0]["key"], "nvidia.com/gpu");
    assert!(node["metadata"]["labels"]["node-role.kubernetes.io/etcd"].is_null());
    let state = lab.data(4).join("agent/etc/k3s-agent-load-balancer.json");
    wait("three servers in the balancer's list", || {
        let state: Value = std::fs::read_to_string(&state)
            .ok()
            .and_then(|t| serde_json::from_str(&t).ok())
            .unwrap_or_default();
        state["ServerAddresses"].as_array().is_some_and(|a| a.len() == 3)
    });
    // installed again with another node password: it is refused for ever, and the process stays
    lab.power_off(4);
    std::fs::remove_dir_all(lab.data(4)).unwrap();
    let password = lab.root(4).join("etc/rancher/node/password");
    let kept = std::fs::read_to_string(&password).unwrap();
    std::fs::write(&password, "0".repeat(32)).unwrap();
    lab.start(4, "agent");
    lab.wait_log(4, texts::NODE_PASSWORD_REJECTED);
    // with the old password it works again, and keeps its Node
    std::fs::write(&password, kept).unwrap();
    lab.kill(4);
    lab.wait_ready(4);
}

fn snapshots_are_saved_and_pruned(lab: &Lab) {
    let saved = lab.k3s(1, "etcd-snapshot save --name before-change");
    assert!(saved.status.success(), "{}", String::from_utf8_lossy(&saved.stderr));
    let files = || std::fs::read_dir(lab.data(1).join("server/db/snapshots")).unwrap().flatten();
    let file = files().next().unwrap();
    assert!(file.file_name().to_str().unwrap().starts_with(&format!("before-change-{}-", name(1))));
    assert!(file.metadata().unwrap().len() > 16_384);
    assert!(lab.k3s(1, "etcd-snapshot save --name before-lunch").status.success());
    for (prefix, left) in [("other-", 2), ("before-", 1)] {
        let prune = format!("etcd-snapshot prune --name {prefix} --etcd-snapshot-retention 1");
        assert!(lab.k3s(1, &prune).status.success());
        assert_eq!(files().count(), left);
    }
}
