//! Decides from the states of the pods which checks have passed. Pure.

use super::plan::{GPU, GpuState, Node, Skip, is_ready, items, name, text};
use super::pods::KERNEL_CODE;
use crate::api::spelling::counted;
use Check::{Cuda, Dns, Gpu, Kata, Network, Pod, Service};
use Outcome::{Failed, Passed, Skipped};
use Progress::Ended;
use muster_protocol::manifest::KataRequire;
use muster_protocol::status::KataSeen;
use muster_protocol::words;
use serde::Serialize;
use serde_json::Value;
use std::collections::BTreeMap;
use std::net::IpAddr;

words!(
    Check {
        Pod = "pod",
        Dns = "dns",
        Network = "network",
        Service = "service",
        Kata = "kata",
        /// Only on nodes with a GPU for pods, or with its label.
        Gpu = "gpu",
        /// Only on nodes with a GPU. The agent answers it.
        Cuda = "cuda",
    }
);

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Outcome {
    Skipped,
    Passed,
    Failed,
}

/// One check on one node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub(super) struct CheckResult {
    pub(super) node: String,
    pub(super) check: Check,
    pub(super) result: Outcome,
    /// Why it failed or could not run, or what it found.
    pub(super) detail: String,
    /// Why the plan had no pod for this check.
    #[serde(skip)]
    pub(super) skip: Option<Skip>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Progress {
    Waiting(String),
    /// The image is not on the node, and the pod may not pull it. k3s may still be importing it.
    NoImage,
    Runs(IpAddr),
    Ended {
        code: i64,
        message: String,
    },
}

impl Progress {
    /// The scheduler names the missing resource only in its message.
    pub(super) fn waits_for_gpu(&self) -> bool {
        matches!(self, Self::Waiting(why) if why.contains(&format!("Insufficient {GPU}")))
    }
}

pub(super) type Pods = BTreeMap<String, Progress>;

pub(super) fn pods(list: &Value) -> Pods {
    items(list).iter().map(|pod| (name(pod), progress(pod))).collect()
}

fn progress(pod: &Value) -> Progress {
    let status = &pod["status"];
    let state = &status["containerStatuses"][0]["state"];
    let ended = &state["terminated"];
    if ended.is_object() {
        let message =
            [&ended["message"], &ended["reason"]].map(text).into_iter().find(|text| !text.is_empty());
        return Ended {
            code: ended["exitCode"].as_i64().unwrap_or(-1),
            message: message.unwrap_or_default().trim().into(),
        };
    }
    // The kubelet refused it, or its time was over, before there was a container.
    if status["phase"] == "Failed" {
        return Ended { code: -1, message: sentence(status) };
    }
    let address = status["podIP"].as_str().and_then(|address| address.parse().ok());
    if let (true, Some(address)) = (state["running"].is_object(), address) {
        return Progress::Runs(address);
    }
    let waiting = &state["waiting"];
    if waiting["reason"] == "ErrImageNeverPull" {
        return Progress::NoImage;
    }
    if waiting.is_object() {
        return Progress::Waiting(sentence(waiting));
    }
    let conditions = status["conditions"].as_array().into_iter().flatten();
    let unmet = conditions.filter(|one| one["status"] == "False").map(sentence).find(|text| !text.is_empty());
    Progress::Waiting(unmet.unwrap_or_else(|| "Pending".into()))
}

/// `Reason: message`, or only one of them.
fn sentence(part: &Value) -> String {
    let words = [&part["reason"], &part["message"]].map(text);
    words.into_iter().filter(|word| !word.is_empty()).collect::<Vec<_>>().join(": ")
}

/// The last warning about each pod. The pod's state does not say why its sandbox cannot start.
pub(super) fn warnings(events: &Value) -> BTreeMap<String, String> {
    let mut warnings: Vec<&Value> = items(events).iter().filter(|event| event["type"] == "Warning").collect();
    warnings.sort_by_key(|event| text(&event["lastTimestamp"]));
    warnings.into_iter().map(|event| (text(&event["involvedObject"]["name"]), sentence(event))).collect()
}

/// Why no DNS server can answer. `list` has their pods.
pub(super) fn no_dns(list: &Value) -> Option<String> {
    let pods = items(list);
    if pods.iter().any(is_ready) {
        return None;
    }
    let nodes: Vec<&str> = pods.iter().filter_map(|pod| pod["spec"]["nodeName"].as_str()).collect();
    Some(match nodes.is_empty() {
        true => "no DNS server is running".into(),
        false => format!(
            "the DNS server on {} is not ready. If that node is off, Kubernetes starts another one after 5 minutes",
            nodes.join(", ")
        ),
    })
}

/// What the device plugin's pod does on each node. `list` has these pods.
pub(super) fn describe_plugins(list: &Value) -> BTreeMap<String, String> {
    let describe = |pod: &Value| match progress(pod) {
        Progress::Waiting(why) => format!("waits with {why}"),
        Progress::NoImage => "has no image".into(),
        Progress::Runs(_) => "runs".into(),
        Ended { code, message } => format!("exited with code {code}: {message}"),
    };
    items(list).iter().map(|pod| (text(&pod["spec"]["nodeName"]), describe(pod))).collect()
}

/// What a run has seen of its pods.
#[derive(Default)]
pub(super) struct Seen {
    /// The web pods at the time when the other pods were started.
    pub(super) web: Pods,
    pub(super) pods: Pods,
    pub(super) warnings: BTreeMap<String, String>,
    /// The Kata pods that have used up their time to start.
    pub(super) hanging: Vec<String>,
    pub(super) no_dns: Option<String>,
    /// See [`describe_plugins`].
    pub(super) plugins: BTreeMap<String, String>,
}

impl Seen {
    /// The nodes whose web pod runs, with its address.
    pub(super) fn webs<'a>(&self, nodes: &'a [Node]) -> Vec<(&'a Node, IpAddr)> {
        let runs = |node: &'a Node| match self.web.get(&node.pod("web")) {
            Some(Progress::Runs(address)) if node.image.is_ok() => Some((node, *address)),
            _ => None,
        };
        nodes.iter().filter_map(runs).collect()
    }

    /// Why a node does not offer the GPU that it should.
    pub(super) fn explain_missing_gpu(&self, node: &Node) -> Option<String> {
        match node.gpu {
            GpuState::AwaitsLabel => {
                Some("the node has a GPU, but the provisioner has not labelled it".into())
            }
            GpuState::AwaitsPlugin => {
                let plugin = self.plugins.get(&node.name).map_or("has no pod there", String::as_str);
                Some(format!("the node offers no GPU; the device plugin {plugin}"))
            }
            GpuState::NotExpected | GpuState::Offered | GpuState::StandIn(_) => None,
        }
    }

    /// Why a pod has no result.
    fn why(&self, pods: &Pods, name: &str) -> (Outcome, String) {
        match pods.get(name) {
            Some(Progress::NoImage) => {
                (Failed, "the node has no busybox image; k3s's airgap images contain one".into())
            }
            Some(Ended { code: -1, message }) => (Failed, format!("the pod failed: {message}")),
            Some(Ended { code, message }) => (Failed, format!("the pod exited with code {code}: {message}")),
            Some(Progress::Runs(_)) => (Failed, "the pod did not finish in time".into()),
            Some(Progress::Waiting(reason)) => {
                let reason = self.warnings.get(name).unwrap_or(reason);
                (Failed, format!("the pod did not start in time: {reason}"))
            }
            None => (Failed, "the pod was not created in time".into()),
        }
    }
}

const ADDON_HINT: &str = "the provisioner must run, and finishes other changes first; see muster status";
const KATA_HINT: &str = "likely causes are a setting in [kata] that QEMU rejects, such as a typo in `cpu_features` or `machine_accelerators`, too little free memory, or slow nested virtualisation; see \"A Kata pod does not start\" in docs/workloads.md";
const PLUGIN_HINT: &str = "kubectl describe pods -n kube-system -l app.kubernetes.io/name=nvidia-device-plugin, or kubectl logs with the same options";

/// The checks that pods answer, and the kind of each pod.
const CHECKS: [(Check, &str); 6] =
    [(Pod, "web"), (Dns, "ask"), (Network, "ask"), (Service, "ask"), (Kata, "kata"), (Gpu, "gpu")];

pub(super) fn judge(nodes: &[Node], seen: &Seen) -> Vec<CheckResult> {
    let webs: Vec<&Node> = seen.webs(nodes).into_iter().map(|(node, _)| node).collect();
    let mut findings = Vec::new();
    for node in nodes {
        let has_gpu = node.gpu != GpuState::NotExpected && node.image.is_ok();
        for (check, app) in CHECKS.into_iter().filter(|(check, _)| *check != Gpu || has_gpu) {
            let (result, detail) = verdict(check, node, &node.pod(app), &webs, seen);
            let skip = find_skip(check, node);
            findings.push(CheckResult { node: node.name.clone(), check, result, detail, skip });
        }
    }
    findings
}

fn find_skip(check: Check, node: &Node) -> Option<Skip> {
    match (check, &node.image, &node.kata, &node.gpu) {
        (_, Err(why), _, _) | (Kata, _, Err(why), _) => Some(why.clone()),
        (Gpu, _, _, GpuState::StandIn(words)) => Some(Skip::GpuStandIn(words.clone())),
        _ => None,
    }
}

/// The rules of all checks. The first one that fits decides.
fn verdict(check: Check, node: &Node, name: &str, webs: &[&Node], seen: &Seen) -> (Outcome, String) {
    let image = match (&node.image, &node.kata, check) {
        (Ok(_), Err(why @ Skip::KataPending), Kata) => {
            return (Failed, format!("{why} (hint: {ADDON_HINT})"));
        }
        (Err(why), _, _) | (_, Err(why), Kata) => return (Skipped, why.to_string()),
        (Ok(image), _, _) => image,
    };
    if let Some(why) = find_skip(check, node) {
        return (Skipped, why.to_string());
    }
    if let (Gpu, Some(why)) = (check, seen.explain_missing_gpu(node)) {
        let hint = if seen.plugins.contains_key(&node.name) { PLUGIN_HINT } else { ADDON_HINT };
        return (Failed, format!("{why} (hint: {hint})"));
    }
    let pod = seen.pods.get(name);
    let (code, said) = match pod {
        Some(Ended { code, message }) => (Some(*code), message.as_str()),
        _ => (None, ""),
    };
    let says = |word: &str| said.lines().any(|line| line == word);
    let missed = webs.iter().filter(|peer| **peer != node && !says(&format!("peer {}", peer.number)));
    let missed: Vec<&str> = missed.map(|peer| peer.name.as_str()).collect();
    let no_dns = seen.no_dns.as_deref().unwrap_or("the pod cannot resolve `kubernetes.default`");
    match check {
        Pod if webs.contains(&node) => (Passed, image.clone()),
        Pod => seen.why(&seen.web, name),

        Dns | Network | Service if !webs.contains(&node) => (Skipped, "no pod runs on this node".into()),
        Network if webs.len() == 1 => (Skipped, "there is no pod on another node".into()),
        Dns | Network | Service if code != Some(0) || !says("end") => seen.why(&seen.pods, name),
        Dns | Service if says(check.word()) => (Passed, String::new()),
        Dns => (Failed, no_dns.into()),
        Service => (Failed, "the pod cannot reach a Service's address".into()),
        Network if missed.is_empty() => {
            (Passed, format!("reached pods on {}", counted(webs.len() - 1, "other node")))
        }
        Network => (Failed, format!("cannot reach pods on {}", missed.join(", "))),

        Kata if matches!(pod, Some(Progress::Waiting(_))) && webs.contains(&node) => {
            (Failed, format!("{} (hint: {KATA_HINT})", seen.why(&seen.pods, name).1))
        }
        Kata if code != Some(KERNEL_CODE) || said.is_empty() => seen.why(&seen.pods, name),
        Kata if said == node.kernel => (Failed, format!("the pod runs on the host's kernel {said}")),
        Kata => (Passed, format!("kernel {said}, the host has {}", node.kernel)),

        Gpu if pod.is_some_and(Progress::waits_for_gpu) => {
            (Skipped, "other pods use all GPUs of the node".into())
        }
        Gpu if code == Some(0) && said.contains("opened") => (Passed, said.into()),
        Gpu | Cuda => seen.why(&seen.pods, name),
    }
}

/// A sandbox node without KVM has no label, so the cluster shows it as one without Kata. Its agent's evidence tells.
pub(super) fn fail_without_kvm(findings: &mut [CheckResult], node: &str, kata: Option<&KataSeen>) {
    let Some(missing) = kata.and_then(|kata| kata.missing_device(KataRequire::Kvm)) else { return };
    let lacks_kata = |finding: &CheckResult| matches!(finding.skip, Some(Skip::NoKata | Skip::NoClass));
    for finding in findings.iter_mut().filter(|finding| finding.node == node && lacks_kata(finding)) {
        finding.result = Failed;
        finding.detail = missing.to_string();
    }
}

/// Whether every node declares that it runs no pods, and CUDA has not failed.
pub(super) fn has_only_stand_ins(findings: &[CheckResult]) -> bool {
    let mut of_pods = findings.iter().filter(|finding| finding.check != Cuda);
    !findings.is_empty()
        && overall(findings) != Failed
        && of_pods.all(|finding| matches!(finding.skip, Some(Skip::K3sStandIn(_))))
}

/// Passed if at least one check in a pod has passed and none has failed.
pub(super) fn overall(findings: &[CheckResult]) -> Outcome {
    let counted = findings.iter().filter(|finding| finding.check != Cuda || finding.result == Failed);
    counted.map(|finding| finding.result).max().unwrap_or(Skipped)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::operations::verification::plan::tests::node;
    use serde_json::json;

    fn runs(number: u8) -> Progress {
        Progress::Runs([10, 42, number, 5].into())
    }

    fn ended(code: i64, message: &str) -> Progress {
        Ended { code, message: message.into() }
    }

    /// Three nodes. `ask` and `kata` are the results of the first node's pods.
    fn first(ask: Progress, kata: Progress) -> BTreeMap<Check, (Outcome, String)> {
        let web = (0..3).map(|number| (format!("web-{number}"), runs(number))).collect();
        let pods = Pods::from([("ask-0".into(), ask), ("kata-0".into(), kata)]);
        let warnings = BTreeMap::from([("kata-0".into(), "FailedCreatePodSandBox: no /dev/kvm".into())]);
        let findings = judge(&[0, 1, 2].map(node), &Seen { web, pods, warnings, ..Seen::default() });
        let mine = findings.into_iter().filter(|finding| finding.node == "a");
        mine.map(|finding| (finding.check, (finding.result, finding.detail))).collect()
    }

    #[test]
    fn only_what_the_pod_says_counts() {
        let all = first(ended(0, "peer 2\ndns\npeer 1\nservice\nend"), ended(42, "6.12.47"));
        assert!(all.values().all(|(result, _)| *result == Passed), "{all:?}");
        let some = first(ended(0, "peer 2\nend"), ended(42, "6.18.0"));
        assert_eq!(some[&Network], (Failed, "cannot reach pods on b".into()));
        for check in [Dns, Service, Kata] {
            assert_eq!(some[&check].0, Failed, "{check:?}");
        }
        let cut = first(ended(0, "peer 2\ndns\npeer 1\nservice"), ended(42, ""));
        assert!([Dns, Network, Kata].iter().all(|check| cut[check].0 == Failed));
        let crashed = first(ended(127, "sh: busybox: not found"), ended(0, "6.12.47"));
        assert!(crashed[&Dns].1.contains("code 127: sh: busybox: not found"), "{crashed:?}");
    }

    #[test]
    fn a_sandbox_that_cannot_start_is_explained_by_its_event() {
        let kata = &first(ended(0, "end"), Progress::Waiting("ContainerCreating".into()))[&Kata];
        assert_eq!(kata.0, Failed);
        assert!(kata.1.contains("FailedCreatePodSandBox: no /dev/kvm (hint: "), "{kata:?}");
    }

    #[test]
    fn a_gpu_in_use_is_no_fault() {
        let judged = |pod: Progress| {
            let pods = Pods::from([("gpu-0".into(), pod)]);
            let seen = Seen { pods, ..Seen::default() };
            let findings = judge(&[Node { gpu: GpuState::Offered, ..node(0) }], &seen);
            findings.into_iter().find(|finding| finding.check == Gpu).unwrap().result
        };
        let busy = "Unschedulable: 0/2 nodes are available: 1 Insufficient nvidia.com/gpu.";
        assert_eq!(judged(Progress::Waiting(busy.into())), Skipped);
        assert_eq!(judged(ended(0, "opened /dev/nvidia0")), Passed);
        assert_eq!(judged(ended(1, "sh: can't open /dev/nvidia0: Input/output error")), Failed);
        assert_eq!(judged(Progress::Waiting("ContainerCreating".into())), Failed);
    }

    #[test]
    fn a_node_that_should_offer_a_gpu_or_kata_and_does_not_fails() {
        let node = Node { gpu: GpuState::AwaitsPlugin, kata: Err(Skip::NoKata), ..node(0) };
        let mut findings = judge(&[node], &Seen::default());
        assert!(findings[5].result == Failed && findings[5].detail.contains("offers no GPU"), "{findings:?}");
        for (node, kvm, result) in [("a", true, Skipped), ("b", false, Skipped), ("a", false, Failed)] {
            let kata = KataSeen {
                version: "4.1.0".into(),
                files: true,
                kvm,
                vsock: None,
                in_place_ms: 0,
                handler: true,
            };
            fail_without_kvm(&mut findings, node, Some(&kata));
            assert_eq!((findings[4].check, findings[4].result), (Kata, result));
        }
    }

    #[test]
    fn states_of_pods_are_understood() {
        let state = |status: Value| progress(&json!({"status": status}));
        let container = |state: Value| json!({"podIP": "10.42.0.5", "containerStatuses": [{"state": state}]});
        assert_eq!(state(container(json!({"running": {}}))), runs(0));
        assert_eq!(
            state(container(json!({"waiting": {"reason": "ErrImageNeverPull", "message": "x"}}))),
            Progress::NoImage
        );
        assert_eq!(
            state(container(json!({"terminated": {"exitCode": 137, "reason": "OOMKilled"}}))),
            ended(137, "OOMKilled")
        );
        assert_eq!(
            state(json!({"phase": "Failed", "reason": "OutOfcpu", "message": "full"})),
            ended(-1, "OutOfcpu: full")
        );
        let unscheduled = json!([{"type": "PodScheduled", "status": "False", "reason": "Unschedulable", "message": "Insufficient memory"}]);
        assert_eq!(
            state(json!({"phase": "Pending", "conditions": unscheduled})),
            Progress::Waiting("Unschedulable: Insufficient memory".into())
        );
        for nonsense in [json!(null), json!([]), json!({"containerStatuses": 3, "conditions": "x"})] {
            assert!(matches!(state(nonsense), Progress::Waiting(_)));
        }
    }

    #[test]
    fn a_dns_server_on_a_node_that_is_off_is_named() {
        let pod = |node: &str, ready: &str| json!({"spec": {"nodeName": node}, "status": {"conditions": [{"type": "Ready", "status": ready}]}});
        assert_eq!(no_dns(&json!({"items": [pod("a", "False"), pod("b", "True")]})), None);
        assert!(no_dns(&json!({"items": [pod("a", "False")]})).unwrap().contains("on a is not ready"));
        assert!(no_dns(&json!({"items": []})).is_some());
    }

    #[test]
    fn nothing_checked_is_not_passed() {
        let finding =
            |result| CheckResult { node: "a".into(), check: Pod, result, detail: String::new(), skip: None };
        let all = |results: &[Outcome]| overall(&results.iter().copied().map(finding).collect::<Vec<_>>());
        assert_eq!(all(&[]), Skipped);
        assert_eq!(all(&[Skipped, Passed]), Passed);
        assert_eq!(all(&[Failed, Passed]), Failed);
    }
}
