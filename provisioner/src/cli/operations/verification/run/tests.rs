use super::*;
use crate::cli::clients::kubernetes::fake::{Fake, Objects, touch};
use crate::cli::operations::verification::evaluate::Outcome::{Failed, Passed, Skipped};
use crate::cli::operations::verification::evaluate::{Check, has_only_stand_ins};
use crate::cli::operations::verification::plan::AgentFacts;
use crate::cli::operations::verification::plan::tests::{server, worker, worker_reports};
use crate::cli::operations::verification::pods::MANAGED_BY;
use serde_json::Value;
use std::future::pending;

fn variable(pod: &Value, name: &str) -> String {
    let all = pod["spec"]["containers"][0]["env"].as_array().unwrap();
    text(&all.iter().find(|one| one["name"] == name).unwrap()["value"])
}

fn ended(code: i64, message: &str) -> Value {
    json!({"phase": "Succeeded", "containerStatuses": [{"state": {"terminated": {"exitCode": code, "message": message}}}]})
}

/// All pods work as they should.
fn healthy(pod: &Value) -> Value {
    let name = text(&pod["metadata"]["name"]);
    match name.split_once('-').unwrap() {
        ("web", number) => {
            json!({"podIP": format!("10.42.{number}.5"), "containerStatuses": [{"state": {"running": {}}}]})
        }
        ("ask", _) => {
            assert_eq!(variable(pod, "SERVICE"), "10.43.0.77");
            let peers = variable(pod, "PEERS");
            let peer = |peer: &str| format!("peer {}\n", peer.split_once("=10.42.").unwrap().0);
            ended(
                0,
                &format!("{}service\ndns\nend\n", peers.split_whitespace().map(peer).collect::<String>()),
            )
        }
        ("kata", _) => {
            assert_eq!(pod["spec"]["containers"][0]["resources"]["limits"], json!({"cpu": "1"}));
            ended(42, "6.12.47\n")
        }
        ("gpu", _) => {
            assert_eq!(pod["spec"]["runtimeClassName"], "nvidia");
            assert_eq!(pod["spec"]["containers"][0]["resources"]["limits"]["nvidia.com/gpu"], "1");
            ended(0, "opened /dev/nvidia0\n")
        }
        _ => panic!("{name}"),
    }
}

/// No pod starts on the second node.
fn second_is_stuck(pod: &Value) -> Value {
    let name = text(&pod["metadata"]["name"]);
    if name.ends_with("-1") { json!({"phase": "Pending"}) } else { healthy(pod) }
}

/// A server without Kata and a worker with it, and checks that may take so many milliseconds.
fn cluster(kubelet: fn(&Value) -> Value, checks: u64) -> (Fake, Verifier) {
    let fake = Fake::default();
    *fake.get() = Objects { nodes: vec![server(), worker()], kubelet: Some(kubelet), ..Objects::default() };
    let api = Api::new(&fake.serve("127.0.0.1")).unwrap();
    let run = Run { namespace: "muster-verify-new".into(), token: "t".into(), seconds: 60 };
    let [checks, cleanup, late, poll, heartbeat] = [checks, 60_000, 60_000, 5, 10].map(Duration::from_millis);
    (fake, Verifier::new(api, run, Limits { checks, kata_start: checks, cleanup, late, poll, heartbeat }))
}

/// The results of each node, in the order of the checks. Nothing may be left behind.
async fn results(fake: &Fake, verifier: &mut Verifier) -> Vec<Vec<Outcome>> {
    let findings = verifier.verify(&Agents::new(), pending).await.unwrap();
    assert!(verifier.left.is_empty() && !fake.get().namespaces.contains_key(&verifier.run.namespace));
    let nodes = findings.chunk_by(|_, next| next.check != Check::Pod);
    nodes.map(|node| node.iter().map(|finding| finding.result).collect()).collect()
}

async fn until(condition: impl Fn() -> bool) {
    while !condition() {
        sleep(Duration::from_millis(1)).await;
    }
}

/// Interrupts the run once, when the condition holds. It must delete its namespace.
async fn interrupt(fake: &Fake, mut verifier: Verifier, when: fn(&Objects) -> bool) {
    let mut is_first = true;
    let stop = async || {
        until(|| is_first && when(&fake.get())).await;
        is_first = false;
    };
    assert!(matches!(verifier.verify(&Agents::new(), stop).await, Err(RunError::Interrupted)));
    assert!(verifier.left.is_empty() && fake.get().namespaces.is_empty());
    assert!(fake.get().asked.contains(&Method::DELETE));
}

const SERVER: [Outcome; 5] = [Passed, Passed, Passed, Passed, Skipped];
const SERVER_ALONE: [Outcome; 5] = [Passed, Passed, Skipped, Passed, Skipped];

#[tokio::test]
async fn a_healthy_cluster_passes_and_nothing_is_left_behind() {
    let (fake, mut verifier) = cluster(healthy, 60_000);
    assert_eq!(results(&fake, &mut verifier).await, [SERVER, [Passed; 5]]);
}

#[tokio::test]
async fn a_node_that_offers_a_gpu_gets_a_pod_for_it() {
    let (fake, mut verifier) = cluster(healthy, 60_000);
    fake.get().nodes[1]["status"]["allocatable"]["nvidia.com/gpu"] = "1".into();
    assert_eq!(results(&fake, &mut verifier).await, [&SERVER[..], &[Passed; 6]]);
}

#[tokio::test]
async fn a_node_that_starts_no_pod_does_not_hide_the_others() {
    let (fake, mut verifier) = cluster(second_is_stuck, 8_000);
    let stuck = [Failed, Skipped, Skipped, Skipped, Failed];
    assert_eq!(results(&fake, &mut verifier).await, [SERVER_ALONE, stuck]);
    assert!(fake.get().asked.contains(&Method::PATCH), "a heartbeat");
}

/// Changes the cluster after twenty more requests, so the run has seen it as it was.
async fn change_later(fake: &Fake, change: impl FnOnce(&mut Objects)) {
    let asked = fake.get().asked.len();
    until(|| fake.get().asked.len() > asked + 20).await;
    change(&mut fake.get());
}

/// The worker's results while `changes` happen. Its agent reports Kata and a GPU.
async fn check_worker(verifier: &mut Verifier, changes: impl Future<Output = ()>) -> Vec<Outcome> {
    let agents = worker_reports(AgentFacts { has_kata: true, has_gpu: true, stand_ins: vec![] });
    let findings = tokio::select! {
        findings = verifier.verify(&agents, pending) => findings.unwrap(),
        never = async { changes.await; pending().await } => never,
    };
    findings.iter().filter(|finding| finding.node == "mini-pc-4").map(|finding| finding.result).collect()
}

fn lacks_image(_: &Value) -> Value {
    json!({"containerStatuses": [{"state": {"waiting": {"reason": "ErrImageNeverPull"}}}]})
}

#[tokio::test]
async fn images_that_k3s_imports_late_are_waited_for() {
    let (fake, mut verifier) = cluster(lacks_image, 60_000);
    fake.get().nodes[1]["status"]["allocatable"]["nvidia.com/gpu"] = "1".into();
    let with_images = fake.get().nodes.clone();
    fake.get().nodes.iter_mut().for_each(|node| node["status"]["images"] = json!([]));
    let import = async {
        change_later(&fake, |objects| objects.nodes = with_images).await;
        change_later(&fake, |objects| {
            objects.kubelet = Some(healthy);
            objects.pods.iter_mut().for_each(|pod| pod["status"] = healthy(pod));
        })
        .await;
    };
    assert_eq!(check_worker(&mut verifier, import).await, [Passed; 6]);
}

#[tokio::test]
async fn a_late_label_runtime_class_and_gpu_are_waited_for() {
    let (fake, mut verifier) = cluster(healthy, 60_000);
    fake.get().lacks_runtime_class = true;
    let arrive = async {
        change_later(&fake, |it| it.nodes[1]["metadata"]["labels"]["nvidia.com/gpu.present"] = "true".into())
            .await;
        change_later(&fake, |it| it.nodes[1]["status"]["allocatable"]["nvidia.com/gpu"] = "1".into()).await;
        change_later(&fake, |it| it.lacks_runtime_class = false).await;
    };
    assert_eq!(check_worker(&mut verifier, arrive).await, [Passed; 6]);
}

#[tokio::test]
async fn what_never_arrives_fails() {
    let (fake, mut verifier) = cluster(lacks_image, 3_000);
    fake.get().lacks_runtime_class = true;
    assert_eq!(
        check_worker(&mut verifier, async {}).await,
        [Failed, Skipped, Skipped, Skipped, Failed, Failed]
    );
}

#[tokio::test]
async fn a_pod_that_cannot_start_is_explained_before_the_time_is_over() {
    let (fake, mut verifier) = cluster(second_is_stuck, 60_000);
    fake.get().events = vec![json!({
        "type": "Warning", "involvedObject": {"name": "kata-1"}, "reason": "FailedCreatePodSandBox", "message": "no KVM",
    })];
    let interrupted = verifier.verify(&Agents::new(), async || change_later(&fake, |_| ()).await).await;
    assert!(matches!(interrupted, Err(RunError::Interrupted)));
    assert_eq!(
        Vec::from_iter(verifier.delays.shown),
        ["mini-pc-4: the Kata pod reports FailedCreatePodSandBox"]
    );
}

#[tokio::test]
async fn an_interrupted_run_cleans_up() {
    let (fake, verifier) = cluster(|_| json!({"phase": "Pending"}), 60_000);
    interrupt(&fake, verifier, |objects| !objects.pods.is_empty()).await;
}

/// The server makes the namespace, although the client has stopped waiting.
#[tokio::test]
async fn an_interrupt_while_the_namespace_is_made_leaves_none() {
    let (fake, verifier) = cluster(healthy, 60_000);
    fake.get().slow = Duration::from_millis(100);
    interrupt(&fake, verifier, |objects| objects.asked.contains(&Method::POST)).await;
}

#[tokio::test]
async fn what_a_killed_run_left_is_removed_and_a_run_that_is_alive_is_not() {
    let (fake, mut verifier) = cluster(healthy, 60_000);
    let [old, alive, mine] = ["muster-verify-old", "muster-verify-alive", "muster-verify-of-a-person"];
    for name in [old, alive, mine, "kube-system"] {
        let labels = (name != mine).then(|| json!({MANAGED_BY.0: MANAGED_BY.1}));
        let namespace = json!({"metadata": {"name": name, "labels": labels, "resourceVersion": "7"}});
        fake.get().namespaces.insert(name.into(), namespace);
    }
    let other = fake.clone();
    tokio::spawn(async move {
        loop {
            touch(other.get().namespaces.get_mut(alive).unwrap());
            sleep(Duration::from_millis(5)).await;
        }
    });
    results(&fake, &mut verifier).await;
    assert_eq!(fake.get().namespaces.keys().collect::<Vec<_>>(), ["kube-system", alive, mine]);
}

#[tokio::test]
async fn a_node_that_was_just_switched_off_is_left_out() {
    let (fake, mut verifier) = cluster(second_is_stuck, 60_000);
    let off = async {
        until(|| !fake.get().pods.is_empty()).await;
        fake.get().nodes[1]["status"]["conditions"] = json!([{"type": "Ready", "status": "Unknown"}]);
    };
    assert_eq!(tokio::join!(results(&fake, &mut verifier), off).0, [SERVER_ALONE, [Skipped; 5]]);
}

/// Without this, each run would leave a namespace behind as long as the metrics server is off.
#[tokio::test]
async fn a_namespace_that_only_waits_for_another_api_is_removed() {
    let (fake, mut verifier) = cluster(healthy, 60_000);
    fake.get().metrics_are_off = true;
    results(&fake, &mut verifier).await;
}

#[tokio::test]
async fn a_stand_in_gets_no_namespace() {
    let (fake, mut verifier) = cluster(healthy, 60_000);
    for node in &mut fake.get().nodes {
        node["metadata"]["annotations"]["stand-in.muster.dev/pod"] = "no kubelet".into();
    }
    let findings = verifier.verify(&Agents::new(), pending).await.unwrap();
    assert!(has_only_stand_ins(&findings));
    assert_eq!(overall(&findings), Skipped);
    assert!(findings[0].detail.contains("stand-in"), "{findings:?}");
    assert!(!fake.get().asked.contains(&Method::POST));
}

#[tokio::test]
async fn a_cluster_that_is_busy_for_a_moment_is_asked_again() {
    let (fake, mut verifier) = cluster(healthy, 60_000);
    fake.get().busy = 1;
    assert_eq!(results(&fake, &mut verifier).await, [SERVER, [Passed; 5]]);
    let (fake, mut verifier) = cluster(healthy, 100);
    fake.get().busy = usize::MAX;
    assert!(matches!(verifier.verify(&Agents::new(), pending).await, Err(RunError::Api(_))));
}

#[tokio::test]
async fn a_kata_pod_that_hangs_fails_early_with_the_likely_causes() {
    let kata_hangs = |pod: &Value| match name(pod).starts_with("kata") {
        true => json!({"containerStatuses": [{"state": {"waiting": {"reason": "ContainerCreating"}}}]}),
        false => healthy(pod),
    };
    let (fake, mut verifier) = cluster(kata_hangs, 600_000);
    verifier.limits.kata_start = Duration::from_millis(50);
    let warned = tokio::spawn(async move {
        sleep(Duration::from_secs(1)).await;
        let warn = |n| json!({"type": "Warning", "involvedObject": {"name": format!("kata-{n}")}});
        fake.get().events = [0, 1, 2].map(warn).into();
    });
    let findings =
        timeout(Duration::from_secs(60), verifier.verify(&Agents::new(), pending)).await.unwrap().unwrap();
    let failed = Vec::from_iter(findings.iter().filter(|finding| finding.result == Failed));
    assert!(warned.is_finished(), "it gave up while nothing had failed");
    assert!(failed.len() == 1 && failed[0].detail.contains("`cpu_features`"), "{failed:?}");
}
