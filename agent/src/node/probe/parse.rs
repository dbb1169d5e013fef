//! Parses the answers of k3s and etcd. Pure. The tests use recorded answers of a real k3s.
//!
//! Member IDs are u64 and may be above 2^53, so they must never become floats. They are numbers in
//! `/db/info`, strings in the gateway, and hexadecimal in the metrics.

use anyhow::{anyhow, ensure};
use muster_protocol::etcd::{EtcdMember, NodeSeen};
use muster_protocol::k3s::taints::is_kubernetes_own;
use serde::{Deserialize, Deserializer, de};
use std::collections::BTreeMap;
use std::net::Ipv4Addr;

/// Each of these gives a Node a taint. Other programs add conditions that keep no pod away.
const PRESSURES: [&str; 4] = ["DiskPressure", "MemoryPressure", "PIDPressure", "NetworkUnavailable"];
const MAX_MESSAGE_CHARS: usize = 200;

/// The member list from `GET /db/info`, or etcd's error message.
pub fn db_info(status: u16, body: &[u8]) -> anyhow::Result<Vec<EtcdMember>> {
    #[derive(Deserialize)]
    struct Info {
        members: Vec<Member>,
    }
    #[derive(Deserialize)]
    #[serde(rename_all = "camelCase")]
    struct Member {
        #[serde(rename = "ID", alias = "id")]
        id: Id,
        name: Option<String>,
        #[serde(default, rename = "peerURLs")]
        peer_urls: Vec<String>,
        #[serde(default)]
        is_learner: bool,
    }
    ensure!(status == 200, refusal(status, body));
    let info: Info =
        serde_json::from_slice(body).map_err(|error| anyhow!("cannot parse the member list: {error}"))?;
    let member = |member: Member| EtcdMember {
        id: member.id.0,
        name: member.name.filter(|name| !name.is_empty()),
        peer: member.peer_urls.first().and_then(|url| url_address(url)),
        learner: member.is_learner,
    };
    Ok(info.members.into_iter().map(member).collect())
}

/// The `message` of a Kubernetes `Status`, or the HTTP status.
pub fn refusal(status: u16, body: &[u8]) -> String {
    #[derive(Deserialize)]
    struct Status {
        message: String,
    }
    match serde_json::from_slice::<Status>(body) {
        Ok(said) => said.message.trim_start_matches("Internal error occurred: ").to_owned(),
        Err(_) => format!("HTTP {status}"),
    }
}

/// The address in `https://10.77.0.11:2380`.
fn url_address(url: &str) -> Option<Ipv4Addr> {
    let host = url.split_once("://")?.1;
    host.split(['/', ':']).next()?.parse().ok()
}

/// The answer of `POST /v3/maintenance/status` at the JSON gateway.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EtcdStatus {
    pub cluster_id: u64,
    pub member_id: u64,
    /// `None` without a leader.
    pub leader: Option<u64>,
    pub learner: bool,
    /// Any member has raised the alarm NOSPACE.
    pub is_full: bool,
}

pub fn etcd_status(body: &[u8]) -> Option<EtcdStatus> {
    #[derive(Deserialize)]
    struct StatusBody {
        header: Header,
        leader: Option<Id>,
        #[serde(rename = "isLearner", default)]
        learner: bool,
        #[serde(default)]
        errors: Vec<String>,
    }
    #[derive(Deserialize)]
    struct Header {
        cluster_id: Id,
        member_id: Id,
    }
    let answer: StatusBody = serde_json::from_slice(body).ok()?;
    Some(EtcdStatus {
        cluster_id: answer.header.cluster_id.0,
        member_id: answer.header.member_id.0,
        leader: answer.leader.map(|id| id.0).filter(|id| *id != 0),
        learner: answer.learner,
        is_full: answer.errors.iter().any(|error| error.contains("NOSPACE")),
    })
}

/// Parses `{"health":"true","reason":""}` from port 2381.
pub fn healthy(body: &[u8]) -> bool {
    #[derive(Deserialize)]
    struct Health {
        health: String,
    }
    serde_json::from_slice::<Health>(body).is_ok_and(|answer| answer.health == "true")
}

/// The reason in a failed answer of that kind, such as `ALARM CORRUPT`.
pub fn health_complaint(body: &[u8]) -> Option<String> {
    let answer: serde_json::Value = serde_json::from_slice(body).ok()?;
    answer["reason"].as_str().filter(|reason| !reason.is_empty()).map(shorten)
}

fn shorten(message: &str) -> String {
    message.chars().take(MAX_MESSAGE_CHARS).collect()
}

/// The members with at least one active connection, from etcd's metrics on port 2381.
pub fn active_peers(text: &str) -> Vec<u64> {
    let remote = |line: &str| {
        let (labels, value) = line.strip_prefix("etcd_network_active_peers{")?.rsplit_once("} ")?;
        // The values are floats (`1`, `1e+00`).
        value.parse::<f64>().ok().filter(|value| *value > 0.0)?;
        hex_label(labels, "Remote")
    };
    let mut found: Vec<u64> = text.lines().filter_map(remote).collect();
    found.sort_unstable();
    found.dedup();
    found
}

fn hex_label(labels: &str, name: &str) -> Option<u64> {
    let value =
        labels.split(',').find_map(|label| label.trim_start().strip_prefix(name)?.strip_prefix("=\""))?;
    u64::from_str_radix(value.split('"').next()?, 16).ok()
}

/// Parses a NodeList or a single Node.
pub fn nodes(body: &[u8]) -> Option<Vec<NodeSeen>> {
    #[derive(Deserialize)]
    struct List {
        items: Vec<Node>,
    }
    if let Ok(list) = serde_json::from_slice::<List>(body) {
        return Some(list.items.into_iter().filter_map(Node::seen).collect());
    }
    let node: Node = serde_json::from_slice(body).ok()?;
    Some(node.seen().into_iter().collect())
}

/// The names in a list of Kubernetes objects.
pub fn names(body: &[u8]) -> Option<Vec<String>> {
    #[derive(Deserialize)]
    struct List {
        /// Go may write `null` for an empty list.
        items: Option<Vec<Item>>,
    }
    #[derive(Deserialize)]
    struct Item {
        metadata: Metadata,
    }
    let list: List = serde_json::from_slice(body).ok()?;
    Some(list.items.into_iter().flatten().map(|item| item.metadata.name).collect())
}

#[derive(Deserialize)]
struct Node {
    metadata: Metadata,
    #[serde(default)]
    spec: Spec,
    #[serde(default)]
    status: NodeStatus,
}

#[derive(Deserialize)]
struct Metadata {
    name: String,
    #[serde(default)]
    labels: BTreeMap<String, String>,
}

#[derive(Default, Deserialize)]
struct Spec {
    #[serde(default)]
    taints: Vec<Taint>,
    #[serde(default)]
    unschedulable: bool,
}

#[derive(Deserialize)]
struct Taint {
    key: String,
    #[serde(default)]
    value: String,
    effect: String,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct NodeStatus {
    conditions: Vec<Condition>,
    node_info: NodeInfo,
    runtime_handlers: Vec<Handler>,
}

#[derive(Deserialize)]
struct Condition {
    r#type: String,
    status: String,
    message: Option<String>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase")]
struct NodeInfo {
    #[serde(default)]
    kubelet_version: String,
}

#[derive(Deserialize)]
struct Handler {
    #[serde(default)]
    name: String,
}

impl Node {
    /// `None` if the name is not a valid name of a Muster node.
    fn seen(self) -> Option<NodeSeen> {
        let taint = |taint: &Taint| match taint.value.as_str() {
            "" => format!("{}:{}", taint.key, taint.effect),
            value => format!("{}={value}:{}", taint.key, taint.effect),
        };
        let find = |kind: &str| self.status.conditions.iter().find(|it| it.r#type == kind);
        let is_true = |kind: &str| find(kind).is_some_and(|it| it.status == "True");
        let named = |handler: Handler| Some(handler.name).filter(|name| !name.is_empty());
        Some(NodeSeen {
            name: self.metadata.name.parse().ok()?,
            ready: is_true("Ready"),
            pressures: PRESSURES.into_iter().filter(|kind| is_true(kind)).map(String::from).collect(),
            not_ready_reason: find("Ready")
                .filter(|it| it.status != "True")
                .and_then(|it| it.message.as_deref().map(shorten)),
            taints: self.spec.taints.iter().filter(|t| !is_kubernetes_own(&t.key)).map(taint).collect(),
            labels: self.metadata.labels.into_iter().collect(),
            kubelet_version: self.status.node_info.kubelet_version,
            runtime_handlers: self.status.runtime_handlers.into_iter().filter_map(named).collect(),
            cordoned: Some(self.spec.unschedulable),
        })
    }
}

/// The version in the first line of `k3s --version`: `k3s version v1.36.3+k3s1 (…)`.
pub fn k3s_version(text: &str) -> Option<String> {
    let rest = text.lines().next()?.strip_prefix("k3s version ")?;
    rest.split_whitespace().next().map(str::to_owned)
}

/// A u64 that is a JSON number or a string.
struct Id(u64);

impl<'de> Deserialize<'de> for Id {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        #[derive(Deserialize)]
        #[serde(untagged)]
        enum Either {
            Number(u64),
            Text(String),
        }
        match Either::deserialize(deserializer)? {
            Either::Number(id) => Ok(Self(id)),
            Either::Text(id) => id.parse().map(Self).map_err(de::Error::custom),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::Cluster;

    fn fixture(name: &str) -> Vec<u8> {
        std::fs::read(format!("{}/tests/fixtures/k3s/{name}", env!("CARGO_MANIFEST_DIR"))).unwrap()
    }

    #[test]
    fn a_list_of_three_voters_keeps_every_digit() {
        let members = db_info(200, &fixture("db-info/200-three-voters.json")).unwrap();
        let ids: Vec<u64> = members.iter().map(|member| member.id).collect();
        assert_eq!(ids, [3_764_895_192_841_986_418, 5_947_895_447_388_489_993, 10_322_934_327_229_565_649]);
        assert!(members.iter().all(|member| !member.learner));
        assert_eq!(members[0].node(), Some("mini-pc-2"));
        assert_eq!(members[0].peer, Some(Cluster::address(2)));
    }

    #[test]
    fn learners_and_unstarted_members_are_told_apart() {
        let learner = db_info(200, &fixture("db-info/200-learner.json")).unwrap();
        assert_eq!((learner[0].learner, learner[1].learner), (false, true));
        let unstarted = db_info(200, &fixture("db-info/200-unstarted.json")).unwrap();
        assert_eq!((unstarted[1].name.as_deref(), unstarted[1].learner), (None, true));
        assert_eq!(unstarted[1].peer, Some(Cluster::address(2)));
        assert_eq!(db_info(200, &fixture("db-info/200-one.json")).unwrap().len(), 1);
    }

    #[test]
    fn a_refused_list_carries_etcd_s_own_words() {
        for (file, words) in [
            ("500-etcd-not-started", "failed to get etcd MemberList: etcd not started"),
            (
                "500-learner-refuses",
                "failed to get etcd MemberList: etcdserver: rpc not supported for learner",
            ),
            ("500-no-answer-from-etcd", "failed to get etcd MemberList: context deadline exceeded"),
        ] {
            assert_eq!(
                db_info(500, &fixture(&format!("db-info/{file}.json"))).unwrap_err().to_string(),
                words
            );
        }
        let http = fixture("db-info/400-sqlite.http");
        let body = &http[http.iter().position(|c| *c == b'{').unwrap()..];
        assert_eq!(db_info(400, body).unwrap_err().to_string(), "etcd datastore disabled");
        assert_eq!(db_info(403, b"<html>").unwrap_err().to_string(), "HTTP 403");
    }

    #[test]
    fn the_gateway_s_status_names_cluster_member_and_leader() {
        let lines = fixture("gateway/status-three-voters.ndjson");
        let statuses: Vec<_> = lines
            .split(|c| *c == b'\n')
            .filter(|line| !line.is_empty())
            .map(|line| etcd_status(line).unwrap())
            .collect();
        assert_eq!(statuses.len(), 3);
        for status in &statuses {
            assert_eq!(status.cluster_id, 14_582_655_591_186_328_306);
            assert_eq!(status.leader, Some(3_764_895_192_841_986_418));
        }
        assert_eq!(statuses[0].member_id, 10_322_934_327_229_565_649);
        assert_eq!(etcd_status(&fixture("gateway/status-no-leader.json")).unwrap().leader, None);
        assert_eq!(etcd_status(&fixture("gateway/member-add-unhealthy.json")), None);
    }

    #[test]
    fn health_is_true_only_when_etcd_says_so() {
        assert!(healthy(&fixture("health-2381.json")));
        assert!(!healthy(&fixture("health-2381-no-leader.json")));
        assert!(!healthy(b""));
    }

    #[test]
    fn metrics_name_the_connected_peers() {
        let text = String::from_utf8(fixture("metrics-2381-voter.prom")).unwrap();
        assert_eq!(active_peers(&text), [0x528b_2b65_66c1_0909, 0x8f42_6e13_ce34_4ad1]);
        let gone = text.replace("Remote=\"528b2b6566c10909\"} 1", "Remote=\"528b2b6566c10909\"} 0");
        assert_eq!(active_peers(&gone), [0x8f42_6e13_ce34_4ad1]);
        assert!(active_peers("etcd_network_active_peers{\nrubbish\n{} x").is_empty());
    }

    #[test]
    fn a_node_object_is_reduced_to_what_is_judged() {
        let server = nodes(&fixture("objects/node-server.json")).unwrap().remove(0);
        assert!(server.ready && server.taints.is_empty());
        assert!(server.kubelet_version.starts_with("v1.36.3"), "{}", server.kubelet_version);
        let worker = nodes(&fixture("objects/node-worker-tainted-kata-files-absent.json")).unwrap().remove(0);
        assert_eq!(worker.taints, ["nvidia.com/gpu=present:NoSchedule"]);
        assert!(worker.runtime_handlers.iter().any(|name| name.starts_with("kata")), "{worker:?}");
        assert!(worker.labels.contains(&("muster.dev/class".into(), "rtx-host".into())));
    }

    #[test]
    fn kubernetes_own_taints_are_left_out_and_bad_names_skipped() {
        let body = br#"{"items":[
            {"metadata":{"name":"a"},"spec":{"taints":[
                {"key":"node.kubernetes.io/not-ready","effect":"NoExecute"},{"key":"x","effect":"NoSchedule"},
                {"key":"node.kubernetes.io/out-of-service","value":"nodeshutdown","effect":"NoExecute"}]}},
            {"metadata":{"name":"Bad_Name"}}]}"#;
        let found = nodes(body).unwrap();
        assert_eq!(found.len(), 1);
        let declared = "node.kubernetes.io/out-of-service=nodeshutdown:NoExecute";
        assert_eq!(found[0].taints, ["x:NoSchedule", declared]);
        assert!(!found[0].ready);
        assert_eq!(nodes(b"[]"), None);
    }

    #[test]
    fn an_empty_list_is_known_to_be_empty_and_rubbish_is_not_known() {
        let list = br#"{"kind":"RuntimeClassList","apiVersion":"node.k8s.io/v1","items":[
            {"metadata":{"name":"nvidia","uid":"x"},"handler":"nvidia"},{"metadata":{"name":"kata-qemu-runtime-rs"}}]}"#;
        assert_eq!(names(list).unwrap(), ["nvidia", "kata-qemu-runtime-rs"]);
        assert_eq!(names(br#"{"items":[]}"#), Some(vec![]));
        assert_eq!(names(br#"{"items":null}"#), Some(vec![]));
        assert_eq!(names(b"<html>"), None);
    }

    #[test]
    fn a_version_line_is_read() {
        assert_eq!(k3s_version("k3s version v1.36.3+k3s1 (stand-in)\ngo"), Some("v1.36.3+k3s1".into()));
        assert_eq!(k3s_version("sh: not found"), None);
    }
}
