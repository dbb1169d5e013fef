//! Reads pods and PersistentVolumes from Kubernetes, and keeps what decides whether a change harms them.

use crate::cli::clients::kubernetes::Api;
use anyhow::Context;
use muster_protocol::ids::NodeName;
use serde_json::Value;

#[derive(Debug, Default)]
pub(super) struct Objects {
    pub(super) pods: Vec<Pod>,
    pub(super) volumes: Vec<Volume>,
}

#[derive(Debug)]
pub(super) struct Pod {
    /// `namespace/name`, as are the claims.
    pub(super) name: String,
    /// Empty if it is not scheduled.
    pub(super) node: String,
    /// A drain leaves the pods of DaemonSets and static pods.
    pub(super) is_drained: bool,
    pub(super) claims: Vec<String>,
    pub(super) host_paths: Vec<String>,
    tolerations: Vec<Value>,
}

#[derive(Debug)]
pub(super) struct Volume {
    pub(super) name: String,
    /// `namespace/name`, if it is bound.
    pub(super) claim: Option<String>,
    /// Of a `local` or `hostPath` volume.
    pub(super) path: Option<String>,
    pub(super) is_local: bool,
    /// The nodes that its affinity names by host name.
    hosts: Vec<String>,
    /// The same by any label, because CSI drivers have their own.
    values: Vec<String>,
}

impl Objects {
    pub(super) async fn ask(api: &mut Api, nodes: &[NodeName]) -> anyhow::Result<Self> {
        let volumes = list(api, "persistentvolumes?", Volume::read).await?;
        let mut pods = Vec::new();
        // After a drain, the pod of a local volume waits without a node.
        for node in nodes.iter().map(NodeName::as_str).chain([""]) {
            pods.extend(list(api, &format!("pods?fieldSelector=spec.nodeName%3D{node}&"), Pod::read).await?);
        }
        Ok(Self { pods, volumes })
    }

    /// The volumes that may be on this node.
    pub(super) fn volumes_of(&self, node: &NodeName) -> impl Iterator<Item = &Volume> {
        self.volumes
            .iter()
            .filter(move |it| it.hosts.is_empty() || it.hosts.iter().any(|it| it == node.as_str()))
    }
}

/// Reads in pages, because an answer has a maximum size.
async fn list<T>(api: &mut Api, query: &str, read: fn(&Value) -> T) -> anyhow::Result<Vec<T>> {
    let (mut all, mut next) = (Vec::new(), String::new());
    loop {
        let page = api.get(&format!("/api/v1/{query}limit=100&continue={next}")).await?;
        all.extend(page["items"].as_array().context("the API's answer is not a list")?.iter().map(read));
        next = text(&page["metadata"]["continue"]).into();
        if next.is_empty() {
            return Ok(all);
        }
    }
}

impl Pod {
    pub(super) fn read(pod: &Value) -> Self {
        let (metadata, spec) = (&pod["metadata"], &pod["spec"]);
        let namespace = text(&metadata["namespace"]);
        let stays = |owner: &Value| {
            owner["controller"] == true && ["DaemonSet", "Node"].contains(&text(&owner["kind"]))
        };
        let of_volumes =
            |pointer| items(&spec["volumes"]).filter_map(move |it| it.pointer(pointer)?.as_str());
        Self {
            name: format!("{namespace}/{}", text(&metadata["name"])),
            node: text(&spec["nodeName"]).into(),
            is_drained: !items(&metadata["ownerReferences"]).any(stays),
            claims: of_volumes("/persistentVolumeClaim/claimName")
                .map(|it| format!("{namespace}/{it}"))
                .collect(),
            host_paths: of_volumes("/hostPath/path").map(Into::into).collect(),
            tolerations: items(&spec["tolerations"]).cloned().collect(),
        }
    }

    /// Whether it can stay for ever on a node with this taint, `KEY[=VALUE]:NoExecute`. The first matching toleration
    /// decides, as in Kubernetes.
    pub(super) fn tolerates(&self, taint: &str) -> bool {
        let taint = taint.trim_end_matches(":NoExecute");
        let (key, value) = taint.split_once('=').unwrap_or((taint, ""));
        let is_match = |it: &&Value| {
            ["", "NoExecute"].contains(&text(&it["effect"]))
                && ["", key].contains(&text(&it["key"]))
                && (it["operator"] == "Exists" || text(&it["value"]) == value)
        };
        self.tolerations.iter().find(is_match).is_some_and(|it| it["tolerationSeconds"].is_null())
    }
}

impl Volume {
    pub(super) fn read(volume: &Value) -> Self {
        let spec = &volume["spec"];
        let named = |is_key: fn(&str) -> bool| -> Vec<String> {
            let terms = items(&spec["nodeAffinity"]["required"]["nodeSelectorTerms"]);
            let rules =
                terms.flat_map(|term| items(&term["matchExpressions"]).chain(items(&term["matchFields"])));
            let rules = rules.filter(|rule| rule["operator"] == "In" && is_key(text(&rule["key"])));
            rules.flat_map(|rule| items(&rule["values"])).map(|it| text(it).into()).collect()
        };
        let claim = format!("{}/{}", text(&spec["claimRef"]["namespace"]), text(&spec["claimRef"]["name"]));
        Self {
            name: text(&volume["metadata"]["name"]).into(),
            // A released volume names its former claim, and a new one may have that name.
            claim: (volume["status"]["phase"] == "Bound").then_some(claim),
            path: spec["local"]["path"].as_str().or(spec["hostPath"]["path"].as_str()).map(Into::into),
            is_local: spec["local"].is_object(),
            hosts: named(|key| ["kubernetes.io/hostname", "metadata.name"].contains(&key)),
            values: named(|_| true),
        }
    }

    /// Whether pods can use it only on this node. `is_there`: its path exists on the node.
    pub(super) fn is_tied_to(&self, node: &NodeName, is_there: bool) -> bool {
        match self.hosts.is_empty() {
            true => self.values.iter().any(|it| it == node.as_str()) || (self.is_local && is_there),
            false => self.hosts.iter().all(|it| it == node.as_str()),
        }
    }
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

fn items(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}
