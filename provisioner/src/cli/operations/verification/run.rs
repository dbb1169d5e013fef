//! Runs the checks: makes a namespace with pods on every node, waits for their results, and always removes it again.

use super::cleanup::{NAMESPACES, namespaces, remove};
use super::evaluate::{CheckResult, Outcome, Pods, Progress, Seen, judge, no_dns, overall, pods, warnings};
use super::limits::Limits;
use super::plan::{Node, StandIns, leave_out, plan, text};
use super::pods::Run;
use crate::cli::clients::kubernetes::{Api, ApiError};
use crate::cli::clock::now_unix_ms;
use crate::cli::terminal::print;
use hyper::Method;
use serde_json::json;
use std::time::Duration;
use tokio::time::{Instant, sleep, sleep_until, timeout};

const NODES: &str = "/api/v1/nodes";
/// The pods of the cluster's DNS servers, whatever program they run.
const DNS: &str = "/api/v1/namespaces/kube-system/pods?labelSelector=k8s-app%3Dkube-dns";

/// A namespace without so many heartbeats belongs to a run that was killed.
const MISSED: u32 = 6;

#[derive(Debug, thiserror::Error)]
pub(super) enum RunError {
    #[error(transparent)]
    Api(#[from] ApiError),
    #[error("interrupted")]
    Interrupted,
    #[error("the cluster created no service account within {} s\nhint: `muster status` shows whether the servers are ready", .0.as_secs())]
    NoAccount(Duration),
}

pub(super) struct Verifier {
    api: Api,
    run: Run,
    limits: Limits,
    /// The path of the run's namespace.
    path: String,
    last_heartbeat: Instant,
    /// `None` before the namespace is asked for. Then how long it may still take to appear.
    appears_within: Option<Duration>,
    /// The namespaces that could not be removed in time.
    pub(super) left: Vec<String>,
}

impl Verifier {
    pub(super) fn new(api: Api, run: Run, limits: Limits) -> Self {
        let path = format!("{NAMESPACES}/{}", run.namespace);
        Self { api, run, limits, path, last_heartbeat: Instant::now(), appears_within: None, left: vec![] }
    }

    /// `stop` ends the checks early, for example on Ctrl-C. If it ends a second time, nobody waits for the cleanup.
    pub(super) async fn verify(
        &mut self,
        stand_ins: &StandIns,
        mut stop: impl AsyncFnMut(),
    ) -> Result<Vec<CheckResult>, RunError> {
        let started = Instant::now();
        // A cluster that has just lost a server refuses requests for a moment.
        self.api.retry_until = Some(started + self.limits.checks / 10);
        let old = namespaces(&mut self.api).await?;
        let findings = tokio::select! {
            findings = self.checks(stand_ins) => findings,
            () = stop() => Err(RunError::Interrupted),
        };
        let Self { api, run, limits, appears_within, left, .. } = self;
        api.retry_until = None;
        let stopped = matches!(findings, Err(RunError::Interrupted));
        if stopped && appears_within.is_some() {
            print::note(
                "deleting the test pods; press Ctrl-C again to leave that to the next `muster verify`",
            );
        }
        let cleanup = async {
            if let Some(late) = *appears_within {
                *left = remove(api, vec![run.namespace.clone()], late, limits).await;
            }
            if !old.is_empty() && !stopped {
                sleep_until(started + limits.heartbeat * MISSED).await;
                let same = namespaces(api).await.unwrap_or_default();
                let dead = same.into_iter().filter(|one| old.contains(one)).map(|(name, _)| name).collect();
                left.extend(remove(api, dead, Duration::ZERO, limits).await);
            }
        };
        tokio::select! {
            () = cleanup => {}
            () = stop() => *left = vec![run.namespace.clone()],
        }
        findings
    }

    async fn checks(&mut self, stand_ins: &StandIns) -> Result<Vec<CheckResult>, RunError> {
        let limit = self.limits.checks;
        let end = Instant::now() + limit;
        let nodes = self.api.get(NODES).await?;
        let classes = self.api.get("/apis/node.k8s.io/v1/runtimeclasses").await?;
        let (mut nodes, mut seen) = (plan(&nodes, &classes, stand_ins), Seen::default());
        if usable(&nodes).next().is_none() {
            return Ok(judge(&nodes, &seen));
        }
        // From here on, requests are repeated if a server fails or is busy for a moment.
        self.api.retry_until = Some(end);
        self.appears_within = Some(self.limits.late);
        self.api.create(NAMESPACES, &self.run.namespace()).await?;
        self.appears_within = Some(Duration::ZERO);
        timeout(limit, self.account()).await.map_err(|_| RunError::NoAccount(limit))??;
        let [services, pods, events] =
            ["services", "pods", "events"].map(|kind| format!("{}/{kind}", self.path));
        let service = text(&self.api.create(&services, &self.run.service()).await?["spec"]["clusterIP"]);
        for pod in usable(&nodes).flat_map(|node| self.run.first_pods(node)) {
            self.api.create(&pods, &pod).await?;
        }

        // A node that starts no pod must not use up the time for the checks on the others.
        let half = Instant::now() + end.saturating_duration_since(Instant::now()) / 2;
        let starts = |pod: &Progress| !matches!(pod, Progress::Waiting(_));
        loop {
            let webs: Vec<String> = usable(&nodes).map(|node| node.pod("web")).collect();
            let soon = half.min(Instant::now() + self.limits.heartbeat);
            seen.web = self.until(soon, |pods| all(pods, &webs, starts)).await?;
            if Instant::now() >= half || all(&seen.web, &webs, starts) {
                break;
            }
            leave_out(&mut nodes, &self.api.get(NODES).await?);
        }

        let webs = seen.webs(&nodes);
        for (node, _) in &webs {
            self.api.create(&pods, &self.run.ask(node, &service, &webs)).await?;
        }
        let mut last: Vec<String> = webs.iter().map(|(node, _)| node.pod("ask")).collect();
        last.extend(usable(&nodes).filter(|node| node.kata.is_ok()).map(|node| node.pod("kata")));
        last.extend(usable(&nodes).filter(|node| node.has_gpu).map(|node| node.pod("gpu")));
        let ended =
            |pod: &Progress| matches!(pod, Progress::Ended { .. } | Progress::NoImage) || pod.waits_for_gpu();
        seen.pods = self.until(end, |pods| all(pods, &last, ended)).await?;
        if overall(&judge(&nodes, &seen)) == Outcome::Failed {
            // These only explain results, so it does not matter if they are missing.
            seen.warnings = warnings(&self.api.get(&events).await.unwrap_or_default());
            seen.no_dns = self.api.get(DNS).await.ok().and_then(|list| no_dns(&list));
        }
        Ok(judge(&nodes, &seen))
    }

    /// Waits for the service account, because no pod can be made without it.
    async fn account(&mut self) -> Result<(), ApiError> {
        loop {
            match self.api.get(&format!("{}/serviceaccounts/default", self.path)).await {
                Err(error) if error.is(404) => self.pause().await?,
                answer => return answer.map(drop),
            }
        }
    }

    /// Polls the pods until they are settled, or the time is over.
    async fn until(&mut self, end: Instant, settled: impl Fn(&Pods) -> bool) -> Result<Pods, ApiError> {
        loop {
            let pods = pods(&self.api.get(&format!("{}/pods", self.path)).await?);
            if settled(&pods) || Instant::now() >= end {
                return Ok(pods);
            }
            self.pause().await?;
        }
    }

    /// Waits for the next poll, and shows other runs that this one is alive.
    async fn pause(&mut self) -> Result<(), ApiError> {
        sleep(self.limits.poll).await;
        if self.last_heartbeat.elapsed() >= self.limits.heartbeat {
            self.last_heartbeat = Instant::now();
            let now = now_unix_ms().to_string();
            let beat = json!({"metadata": {"annotations": {"muster.dev/heartbeat": now}}});
            self.api.call(Method::PATCH, &self.path, &beat).await?;
        }
        Ok(())
    }
}

fn all(pods: &Pods, names: &[String], settled: impl Fn(&Progress) -> bool) -> bool {
    names.iter().all(|name| pods.get(name).is_some_and(&settled))
}

fn usable(nodes: &[Node]) -> impl Iterator<Item = &Node> {
    nodes.iter().filter(|node| node.image.is_ok())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::clients::kubernetes::fake::{Fake, Objects, touch};
    use crate::cli::operations::verification::evaluate::Check;
    use crate::cli::operations::verification::evaluate::Outcome::{Failed, Passed, Skipped};
    use crate::cli::operations::verification::plan::tests::{server, worker};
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
        *fake.get() =
            Objects { nodes: vec![server(), worker()], kubelet: Some(kubelet), ..Objects::default() };
        let api = Api::new(&fake.serve("127.0.0.1")).unwrap();
        let run = Run { namespace: "muster-verify-new".into(), token: "t".into(), seconds: 60 };
        let [checks, cleanup, late, poll, heartbeat] =
            [checks, 60_000, 60_000, 5, 10].map(Duration::from_millis);
        (fake, Verifier::new(api, run, Limits { checks, cleanup, late, poll, heartbeat }))
    }

    /// The results of each node, in the order of the checks. Nothing may be left behind.
    async fn results(fake: &Fake, verifier: &mut Verifier) -> Vec<Vec<Outcome>> {
        let findings = verifier.verify(&StandIns::new(), pending).await.unwrap();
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
        assert!(matches!(verifier.verify(&StandIns::new(), stop).await, Err(RunError::Interrupted)));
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
        fake.get().nodes.iter_mut().for_each(|node| node["status"]["images"] = json!([]));
        let stand_ins = ["mini-pc-1", "mini-pc-4"].map(|name| (name.into(), vec!["k3s: stand-in".into()]));
        let findings = verifier.verify(&stand_ins.into(), pending).await.unwrap();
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
        assert!(matches!(verifier.verify(&StandIns::new(), pending).await, Err(RunError::Api(_))));
    }
}
