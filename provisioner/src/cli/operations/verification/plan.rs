//! Decides which checks can run on which node. Pure.

use muster_protocol::manifest::GPU_LABEL;
use serde_json::Value;
use std::collections::BTreeMap;

/// The RuntimeClass that Muster makes. Another one for Kata is used if it is missing.
const KATA: &str = "kata-qemu-runtime-rs";

/// The resource that NVIDIA's device plugin offers.
pub(super) const GPU: &str = "nvidia.com/gpu";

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
    #[error("the cluster has no RuntimeClass for Kata")]
    NoClass,
    #[error("the node has no Kata")]
    NoKata,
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
    /// Whether pods can get a GPU here.
    pub(super) has_gpu: bool,
    /// The node has the GPU label, but the device plugin offers nothing there.
    pub(super) lacks_gpu: bool,
}

impl Node {
    /// The name of this node's pod of a kind.
    pub(super) fn pod(&self, app: &str) -> String {
        format!("{app}-{}", self.number)
    }
}

/// The stand-ins on each node, in the words of its agent.
pub(super) type StandIns = BTreeMap<String, Vec<String>>;

/// `nodes` and `classes` are the API's lists of Nodes and RuntimeClasses.
pub(super) fn plan(nodes: &Value, classes: &Value, stand_ins: &StandIns) -> Vec<Node> {
    let mut nodes = items(nodes).to_vec();
    nodes.sort_by_key(name);
    // A node lists its 50 largest images, and busybox is small. k3s's images are the same on all nodes.
    let common = nodes.iter().find_map(busybox);
    let node = |(number, node): (usize, &Value)| {
        let name = name(node);
        let stand_in = |part: &str| {
            let mut all = stand_ins.get(&name).into_iter().flatten();
            all.find(|words| words.to_ascii_lowercase().contains(part)).cloned()
        };
        let image = match busybox(node).or_else(|| common.clone()) {
            _ if !is_ready(node) => Err(Skip::NotReady),
            Some(image) => Ok(image),
            None => Err(stand_in("k3s").map_or(Skip::NoImage, Skip::K3sStandIn)),
        };
        let kata = stand_in("kata").map(Skip::KataStandIn).map_or_else(|| kata_class(node, classes), Err);
        // As text, because it may come with a suffix such as `k`.
        let gpus = text(&node["status"]["allocatable"][GPU]);
        let has_gpu = !matches!(&*gpus, "" | "0");
        // A shared or partitioned GPU has another name, such as `nvidia.com/gpu.shared`.
        let mut offers = node["status"]["allocatable"].as_object().into_iter().flatten();
        let lacks_gpu = node["metadata"]["labels"][GPU_LABEL.0] == GPU_LABEL.1
            && !offers.any(|(resource, count)| resource.starts_with("nvidia.com/") && count != "0");
        Node {
            number,
            kernel: text(&node["status"]["nodeInfo"]["kernelVersion"]),
            name,
            image,
            kata,
            has_gpu,
            lacks_gpu,
        }
    };
    nodes.iter().enumerate().map(node).collect()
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
        Node { number, name, kernel, image, kata, has_gpu: false, lacks_gpu: false }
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
        let planned = plan(&list(&[worker(), server()]), &classes, &StandIns::new());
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
            plan(&list(&[node]), &json!({}), &StandIns::new()).remove(0).has_gpu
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
            assert_eq!(plan(&list(&[node]), &json!({}), &StandIns::new())[0].lacks_gpu, lacks, "{resource}");
        }
    }

    #[test]
    fn a_check_that_cannot_run_says_why() {
        let one = |node: Value, stand_ins: &StandIns| {
            plan(&list(&[node]), &classes(json!({})), stand_ins).remove(0)
        };
        let mut down = worker();
        let ready = down["status"]["conditions"].as_array_mut().unwrap().iter_mut();
        ready.last().unwrap()["status"] = "Unknown".into();
        assert_eq!(one(down.clone(), &StandIns::new()).image, Err(Skip::NotReady));
        let mut planned = plan(&list(&[server(), worker()]), &json!({}), &StandIns::new());
        leave_out(&mut planned, &list(&[server(), down]));
        assert!(planned[0].image.is_ok() && planned[1].image.is_err(), "it was switched off a moment ago");
        let mut bare = worker();
        bare["status"]["images"] = Value::Null;
        assert_eq!(one(bare.clone(), &StandIns::new()).image, Err(Skip::NoImage));
        let told = |words: &str| StandIns::from([("mini-pc-4".to_string(), vec![words.to_string()])]);
        let kata = one(worker(), &told("Kata 4.1: placeholder"));
        assert!(kata.image.is_ok() && matches!(kata.kata, Err(Skip::KataStandIn(_))));
        assert!(matches!(one(bare, &told("k3s: stand-in")).image, Err(Skip::K3sStandIn(_))));
        assert!(one(worker(), &told("class mini-pc: declared, not detected")).kata.is_ok());
        let none = plan(&list(&[worker()]), &json!({"items": []}), &StandIns::new());
        assert_eq!(none[0].kata, Err(Skip::NoClass));
        let elsewhere = plan(&list(&[worker()]), &classes(json!({"x": "y"})), &StandIns::new());
        assert!(elsewhere[0].kata.is_err(), "the class is for other nodes");
    }

    #[test]
    fn a_node_that_lists_other_images_uses_the_common_one() {
        let mut other = server();
        other["status"]["images"] =
            json!([{"names": ["quay.io/not-busybox-at-all:1", "busybox.example/tool:1"]}]);
        let planned = plan(&list(&[other, worker()]), &json!({}), &StandIns::new());
        assert_eq!(planned[0].image, planned[1].image);
    }

    #[test]
    fn nonsense_is_no_node_and_no_panic() {
        for nonsense in [json!(null), json!([]), json!({"items": "x"})] {
            assert!(plan(&nonsense, &nonsense, &StandIns::new()).is_empty());
        }
        let odd = plan(&json!({"items": [null, 3, {"status": 1}]}), &json!({}), &StandIns::new());
        assert!(odd.iter().all(|node| node.image.is_err()));
    }
}
