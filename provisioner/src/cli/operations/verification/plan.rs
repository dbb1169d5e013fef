//! Decides which checks can run on which node. Pure.

use crate::api::status::MachinePart;
use muster_protocol::gpu::GpuSeen;
use muster_protocol::manifest::{GPU_LABEL, KataRequire, SANDBOX_LABEL};
use serde_json::Value;
use std::collections::BTreeMap;

/// The RuntimeClass that Muster makes. Another one for Kata is used if it is missing.
const KATA: &str = "kata-qemu-runtime-rs";

/// The resource that NVIDIA's device plugin offers.
pub(super) const GPU: &str = "nvidia.com/gpu";

/// With the name of a check after it, the annotation by which a test's Node declares a stand-in for that part.
const STAND_IN_ANNOTATION: &str = "stand-in.muster.dev/";

/// Why a check cannot run on a node.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(super) enum Skip {
    #[error("the node is not Ready")]
    NotReady,
    #[error("a stand-in runs no pods ({0})")]
    K3sStandIn(String),
    #[error("no node has a busybox image; k3s's airgap images contain one")]
    NoImage,
    #[error("a stand-in starts no guest ({0})")]
    KataStandIn(String),
    #[error("a stand-in is offered, which no pod can open ({0})")]
    GpuStandIn(String),
    #[error("the cluster has no RuntimeClass for Kata")]
    NoClass,
    #[error("the node has no Kata")]
    NoKata,
    /// Muster adds both only after the node is ready. The check fails if they never come.
    #[error("the node has Kata, but its label or the RuntimeClass is missing")]
    KataPending,
}

/// How far a node's GPU is on its way to the pods.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum GpuState {
    /// There is none, or the owner keeps the device plugin away, or shares it under another name.
    NotExpected,
    /// The agent reports a usable one, and Muster has not labelled the Node yet.
    AwaitsLabel,
    /// The Node has the label, but the device plugin offers nothing there.
    AwaitsPlugin,
    Offered,
    /// It is offered, but declared as a stand-in that no pod can open.
    StandIn(String),
}

/// What the checks need to know about a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Node {
    /// Its position among all nodes. Its pods are named after it.
    pub(super) number: usize,
    pub(super) name: String,
    pub(super) kernel: String,
    /// An image with busybox, or why no pod can run here.
    pub(super) image: Result<String, Skip>,
    /// The RuntimeClass for Kata, or why there is none for this node.
    pub(super) kata: Result<String, Skip>,
    pub(super) gpu: GpuState,
}

impl Node {
    /// The name of this node's pod of a kind.
    pub(super) fn pod(&self, app: &str) -> String {
        format!("{app}-{}", self.number)
    }

    /// Whether a check still waits for a label or an add-on.
    pub(super) fn awaits_addon(&self) -> bool {
        self.kata == Err(Skip::KataPending)
            || matches!(self.gpu, GpuState::AwaitsLabel | GpuState::AwaitsPlugin)
    }
}

/// What a node's agent reports. It knows of Kata and GPUs before Kubernetes does.
#[derive(Debug, Clone, Default)]
pub(super) struct AgentFacts {
    pub(super) stand_ins: Vec<String>,
    pub(super) has_kata: bool,
    pub(super) has_gpu: bool,
}

impl AgentFacts {
    pub(super) fn of(machine: &MachinePart) -> Self {
        let kata = machine.evidence.kata.as_ref().filter(|kata| kata.files && kata.handler);
        // The report may be older than k3s's first start, which adds the handler.
        let will_be_usable =
            |gpu: GpuSeen| GpuSeen { handler: gpu.handler.or(Some(true)), ..gpu }.is_usable();
        Self {
            stand_ins: machine.stand_ins.clone(),
            has_kata: kata.is_some_and(|kata| kata.missing_device(KataRequire::Kvm).is_none()),
            has_gpu: machine.evidence.gpu.clone().is_some_and(will_be_usable),
        }
    }
}

/// By the name of the node.
pub(super) type Agents = BTreeMap<String, AgentFacts>;

/// `nodes` and `classes` are the API's lists of Nodes and RuntimeClasses.
pub(super) fn plan(nodes: &Value, classes: &Value, agents: &Agents) -> Vec<Node> {
    let mut nodes = items(nodes).to_vec();
    nodes.sort_by_key(name);
    // A node lists its 50 largest images, and busybox is small. k3s's images are the same on all nodes.
    let common = nodes.iter().find_map(busybox);
    let node = |(number, node): (usize, &Value)| {
        let name = name(node);
        let agent = agents.get(&name).cloned().unwrap_or_default();
        let image = match declared_stand_in(node, "pod") {
            Some(words) => Err(Skip::K3sStandIn(words)),
            None if !is_ready(node) => Err(Skip::NotReady),
            None => busybox(node).or_else(|| common.clone()).ok_or(Skip::NoImage),
        };
        Node {
            number,
            kernel: text(&node["status"]["nodeInfo"]["kernelVersion"]),
            name,
            image,
            kata: plan_kata(node, classes, &agent),
            gpu: plan_gpu(node, &agent),
        }
    };
    nodes.iter().enumerate().map(node).collect()
}

fn declared_stand_in(node: &Value, check: &str) -> Option<String> {
    node["metadata"]["annotations"][format!("{STAND_IN_ANNOTATION}{check}")].as_str().map(Into::into)
}

fn plan_kata(node: &Value, classes: &Value, agent: &AgentFacts) -> Result<String, Skip> {
    if let Some(words) = agent.stand_ins.iter().find(|words| words.to_ascii_lowercase().contains("kata")) {
        return Err(Skip::KataStandIn(words.clone()));
    }
    // The owner keeps Kata pods away by giving the label another value.
    let label = node["metadata"]["labels"][SANDBOX_LABEL.0].as_str();
    let is_expected = agent.has_kata && label.is_none_or(|value| value == SANDBOX_LABEL.1);
    match (kata_class(node, classes), declared_stand_in(node, "kata")) {
        (Err(why), _) if !is_expected => Err(why),
        (_, Some(words)) => Err(Skip::KataStandIn(words)),
        (class, None) => class.or(Err(Skip::KataPending)),
    }
}

fn plan_gpu(node: &Value, agent: &AgentFacts) -> GpuState {
    let allocatable = &node["status"]["allocatable"];
    // As text, because it may come with a suffix such as `k`.
    if !matches!(&*text(&allocatable[GPU]), "" | "0") {
        return declared_stand_in(node, "gpu").map_or(GpuState::Offered, GpuState::StandIn);
    }
    // A shared or partitioned GPU has another name, such as `nvidia.com/gpu.shared`.
    let mut offers = allocatable.as_object().into_iter().flatten();
    if offers.any(|(resource, count)| resource.starts_with("nvidia.com/") && count != "0") {
        return GpuState::NotExpected;
    }
    match node["metadata"]["labels"][GPU_LABEL.0].as_str() {
        Some(value) if value == GPU_LABEL.1 => GpuState::AwaitsPlugin,
        None if agent.has_gpu => GpuState::AwaitsLabel,
        Some(_) | None => GpuState::NotExpected,
    }
}

/// Takes what has arrived from a `newer` plan. Each node keeps its number, because its pods are named after it.
pub(super) fn note_arrivals(nodes: &mut [Node], newer: &[Node]) {
    for node in nodes.iter_mut().filter(|node| node.awaits_addon()) {
        if let Some(newer) = newer.iter().find(|newer| newer.name == node.name) {
            node.kata.clone_from(&newer.kata);
            node.gpu.clone_from(&newer.gpu);
        }
    }
}

/// Leaves out the nodes that are not Ready any more. A node that was switched off stays Ready for 40 s.
pub(super) fn leave_out(nodes: &mut [Node], now: &Value) {
    let lost: Vec<String> = items(now).iter().filter(|node| !is_ready(node)).map(name).collect();
    for node in nodes.iter_mut().filter(|node| node.image.is_ok() && lost.contains(&node.name)) {
        node.image = Err(Skip::NotReady);
    }
}

pub(super) fn items(list: &Value) -> &[Value] {
    list["items"].as_array().map(Vec::as_slice).unwrap_or_default()
}

pub(super) fn text(value: &Value) -> String {
    value.as_str().unwrap_or_default().into()
}

pub(super) fn name(object: &Value) -> String {
    text(&object["metadata"]["name"])
}

pub(super) fn has_condition(object: &Value, kind: &str, status: &str) -> bool {
    let conditions = object["status"]["conditions"].as_array();
    conditions.into_iter().flatten().any(|one| one["type"] == kind && one["status"] == status)
}

/// Works for nodes and pods.
pub(super) fn is_ready(object: &Value) -> bool {
    has_condition(object, "Ready", "True")
}

/// The name of a busybox image on this node. A tag is preferred: it is the same on all architectures.
fn busybox(node: &Value) -> Option<String> {
    let images = node["status"]["images"].as_array().into_iter().flatten();
    let names = images.flat_map(|image| image["names"].as_array().into_iter().flatten());
    let is_busybox = |name: &&str| {
        let repository = name.split('@').next().unwrap_or_default().rsplit('/').next().unwrap_or_default();
        let repository = repository.split(':').next().unwrap_or_default();
        repository == "busybox" || repository.ends_with("-busybox")
    };
    names.filter_map(Value::as_str).filter(is_busybox).min_by_key(|name| name.contains('@')).map(Into::into)
}

fn kata_class(node: &Value, classes: &Value) -> Result<String, Skip> {
    let is_kata = |class: &&Value| class["handler"].as_str().is_some_and(|handler| handler.contains("kata"));
    let mut classes: Vec<&Value> = items(classes).iter().filter(is_kata).collect();
    if classes.is_empty() {
        return Err(Skip::NoClass);
    }
    classes.sort_by_key(|class| class["metadata"]["name"] != KATA);
    let labels = &node["metadata"]["labels"];
    let handlers = node["status"]["runtimeHandlers"].as_array();
    let fits = |class: &&Value| {
        let mut selector = class["scheduling"]["nodeSelector"].as_object().into_iter().flatten();
        // Kubernetes before 1.30 does not list handlers.
        selector.all(|(key, value)| labels[key] == *value)
            && handlers.is_none_or(|all| all.iter().any(|handler| handler["name"] == class["handler"]))
    };
    classes.into_iter().find(fits).map(name).ok_or(Skip::NoKata)
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use serde_json::json;

    /// It has busybox and Kata, and no GPU.
    pub(in crate::cli::operations::verification) fn node(number: usize) -> Node {
        let (name, kernel) = (["a", "b", "c"][number].into(), "6.18.0".into());
        let (image, kata) = (Ok("busybox:1".into()), Ok("kata".into()));
        Node { number, name, kernel, image, kata, gpu: GpuState::NotExpected }
    }

    /// Recorded from a real k3s, with the images of its airgap archive.
    fn recorded(text: &str) -> Value {
        let mut node: Value = serde_json::from_str(text).unwrap();
        node["status"]["images"] = json!([
            {"names": null},
            {"names": ["docker.io/rancher/mirrored-pause:3.10.2"], "sizeBytes": 300000},
            {"names": ["docker.io/rancher/mirrored-library-busybox@sha256:00", "docker.io/rancher/mirrored-library-busybox:1.37.0"]},
        ]);
        node
    }

    pub(crate) fn server() -> Value {
        recorded(include_str!("../../../../tests/fixtures/k3s/node-server.json"))
    }

    pub(crate) fn worker() -> Value {
        recorded(include_str!("../../../../tests/fixtures/k3s/node-worker.json"))
    }

    pub(in crate::cli::operations::verification) fn worker_reports(facts: AgentFacts) -> Agents {
        Agents::from([("mini-pc-4".into(), facts)])
    }

    fn classes(selector: Value) -> Value {
        let class = |name: &str, handler: &str| json!({"metadata": {"name": name}, "handler": handler, "scheduling": {"nodeSelector": selector}});
        json!({"items": [{"metadata": {"name": "nvidia"}, "handler": "nvidia"}, class("a-kata", "kata-clh"), class("kata", "kata-qemu")]})
    }

    fn list(nodes: &[Value]) -> Value {
        json!({"items": nodes})
    }

    #[test]
    fn a_recorded_node_is_understood() {
        let classes = classes(json!({"kubernetes.io/os": "linux"}));
        let planned = plan(&list(&[worker(), server()]), &classes, &Agents::new());
        assert_eq!([&planned[0].name, &planned[1].name], ["mini-pc-1", "mini-pc-4"]);
        assert_eq!(planned[0].kernel, "6.18.0");
        assert_eq!(planned[0].image.as_deref(), Ok("docker.io/rancher/mirrored-library-busybox:1.37.0"));
        assert_eq!(planned[0].kata, Err(Skip::NoKata), "containerd has no handler for it");
        assert_eq!(planned[1].kata.as_deref(), Ok("kata"), "the class whose handler the node has");
    }

    #[test]
    fn a_gpu_is_there_if_the_node_offers_one() {
        let offers = |gpus: Value| {
            let mut node = worker();
            node["status"]["allocatable"][GPU] = gpus;
            plan(&list(&[node]), &json!({}), &Agents::new()).remove(0).gpu == GpuState::Offered
        };
        assert_eq!([json!("1"), json!("0"), Value::Null].map(offers), [true, false, false]);
    }

    #[test]
    fn a_labelled_node_must_offer_a_gpu() {
        for (label, resource, count, lacks) in [
            ("true", GPU, "0", true),
            ("true", "cpu", "4", true),
            ("true", GPU, "1", false),
            ("true", "nvidia.com/gpu.shared", "4", false),
            ("false", GPU, "0", false),
        ] {
            let mut node = worker();
            node["metadata"]["labels"][GPU_LABEL.0] = label.into();
            node["status"]["allocatable"][resource] = count.into();
            assert_eq!(
                plan(&list(&[node]), &json!({}), &Agents::new())[0].awaits_addon(),
                lacks,
                "{resource}"
            );
        }
    }

    #[test]
    fn what_the_agent_reports_is_awaited_unless_the_owner_has_turned_it_off() {
        let agents = worker_reports(AgentFacts { has_kata: true, has_gpu: true, stand_ins: vec![] });
        let plan_one = |node: Value| plan(&list(&[node]), &json!({}), &agents).remove(0);
        let early = plan_one(worker());
        assert_eq!((early.kata, early.gpu), (Err(Skip::KataPending), GpuState::AwaitsLabel));
        let mut node = worker();
        node["metadata"]["labels"] = json!({GPU_LABEL.0: "false", SANDBOX_LABEL.0: "false"});
        assert!(!plan_one(node).awaits_addon());
    }

    #[test]
    fn a_declared_stand_in_for_a_gpu_must_still_be_offered() {
        let agents = worker_reports(AgentFacts { has_kata: true, has_gpu: true, stand_ins: vec![] });
        let plan_one = |node: Value| plan(&list(&[node]), &json!({}), &agents).remove(0);
        let mut node = worker();
        node["metadata"]["annotations"] =
            json!({"stand-in.muster.dev/gpu": "a file", "stand-in.muster.dev/kata": "a script"});
        assert_eq!(plan_one(node.clone()).gpu, GpuState::AwaitsLabel);
        node["status"]["allocatable"][GPU] = "1".into();
        let planned = plan_one(node);
        assert_eq!(planned.gpu, GpuState::StandIn("a file".into()));
        assert_eq!(planned.kata, Err(Skip::KataStandIn("a script".into())));
    }

    #[test]
    fn a_check_that_cannot_run_says_why() {
        let one = |node: Value, agents: &Agents| plan(&list(&[node]), &classes(json!({})), agents).remove(0);
        let mut down = worker();
        let ready = down["status"]["conditions"].as_array_mut().unwrap().iter_mut();
        ready.last().unwrap()["status"] = "Unknown".into();
        assert_eq!(one(down.clone(), &Agents::new()).image, Err(Skip::NotReady));
        let mut planned = plan(&list(&[server(), worker()]), &json!({}), &Agents::new());
        leave_out(&mut planned, &list(&[server(), down]));
        assert!(planned[0].image.is_ok() && planned[1].image.is_err(), "it was switched off a moment ago");
        let mut bare = worker();
        bare["status"]["images"] = Value::Null;
        assert_eq!(one(bare.clone(), &Agents::new()).image, Err(Skip::NoImage));
        let told = |words: &str| {
            worker_reports(AgentFacts { stand_ins: vec![words.into()], ..AgentFacts::default() })
        };
        let kata = one(worker(), &told("Kata 4.1: placeholder"));
        assert!(kata.image.is_ok() && matches!(kata.kata, Err(Skip::KataStandIn(_))));
        assert_eq!(one(bare, &told("k3s: stand-in")).image, Err(Skip::NoImage), "a stand-in may run pods");
        assert!(one(worker(), &told("class mini-pc: declared, not detected")).kata.is_ok());
        let none = plan(&list(&[worker()]), &json!({"items": []}), &Agents::new());
        assert_eq!(none[0].kata, Err(Skip::NoClass));
        let elsewhere = plan(&list(&[worker()]), &classes(json!({"x": "y"})), &Agents::new());
        assert!(elsewhere[0].kata.is_err(), "the class is for other nodes");
    }

    #[test]
    fn a_node_that_lists_other_images_uses_the_common_one() {
        let mut other = server();
        other["status"]["images"] =
            json!([{"names": ["quay.io/not-busybox-at-all:1", "busybox.example/tool:1"]}]);
        let planned = plan(&list(&[other, worker()]), &json!({}), &Agents::new());
        assert_eq!(planned[0].image, planned[1].image);
    }

    #[test]
    fn nonsense_is_no_node_and_no_panic() {
        for nonsense in [json!(null), json!([]), json!({"items": "x"})] {
            assert!(plan(&nonsense, &nonsense, &Agents::new()).is_empty());
        }
        let odd = plan(&json!({"items": [null, 3, {"status": 1}]}), &json!({}), &Agents::new());
        assert!(odd.iter().all(|node| node.image.is_err()));
    }
}
