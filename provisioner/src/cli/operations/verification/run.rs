//! Runs the checks: makes a namespace with pods on every node, waits for their results, and always removes it again.

use super::cleanup::{NAMESPACES, namespaces, remove};
use super::delays::Delays;
use super::evaluate::{
    CheckResult, Outcome, Pods, Progress, Seen, describe_plugins, judge, no_dns, overall, pods, warnings,
};
use super::limits::Limits;
use super::plan::{Agents, GpuState, Node, Skip, leave_out, name, note_arrivals, plan, text};
use super::pods::Run;
use crate::cli::clients::kubernetes::{Api, ApiError};
use crate::cli::clock::now_unix_ms;
use crate::cli::terminal::print;
use hyper::Method;
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::time::{Instant, sleep, sleep_until, timeout};

const NODES: &str = "/api/v1/nodes";
/// The pods of the cluster's DNS servers, whatever program they run.
const DNS: &str = "/api/v1/namespaces/kube-system/pods?labelSelector=k8s-app%3Dkube-dns";
const DEVICE_PLUGINS: &str =
    "/api/v1/namespaces/kube-system/pods?labelSelector=app.kubernetes.io%2Fname%3Dnvidia-device-plugin";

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
    /// The names of the pods that [`Self::advance`] has created.
    created: BTreeSet<String>,
    /// Since when each Kata pod has waited, although its node starts other pods.
    kata_waits_since: BTreeMap<String, Instant>,
    delays: Delays,
    /// `None` before the namespace is asked for. Then how long it may still take to appear.
    appears_within: Option<Duration>,
    /// The namespaces that could not be removed in time.
    pub(super) left: Vec<String>,
}

impl Verifier {
    pub(super) fn new(api: Api, run: Run, limits: Limits) -> Self {
        let path = format!("{NAMESPACES}/{}", run.namespace);
        Self {
            api,
            run,
            limits,
            path,
            last_heartbeat: Instant::now(),
            created: BTreeSet::new(),
            kata_waits_since: BTreeMap::new(),
            delays: Delays::default(),
            appears_within: None,
            left: vec![],
        }
    }

    /// `stop` ends the checks early, for example on Ctrl-C. If it ends a second time, nobody waits for the cleanup.
    pub(super) async fn verify(
        &mut self,
        agents: &Agents,
        mut stop: impl AsyncFnMut(),
    ) -> Result<Vec<CheckResult>, RunError> {
        let started = Instant::now();
        // A cluster that has just lost a server refuses requests for a moment.
        self.api.retry_until = Some(started + self.limits.checks / 10);
        let old = namespaces(&mut self.api).await?;
        let findings = tokio::select! {
            findings = self.checks(agents) => findings,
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

    async fn checks(&mut self, agents: &Agents) -> Result<Vec<CheckResult>, RunError> {
        let limit = self.limits.checks;
        let end = Instant::now() + limit;
        // Requests are repeated if a server fails or is busy for a moment.
        self.api.retry_until = Some(end);
        let mut nodes = self.wait_for_image(agents).await?;
        let mut seen = Seen::default();
        if usable(&nodes).next().is_none() {
            return Ok(judge(&nodes, &seen));
        }
        self.appears_within = Some(self.limits.late);
        self.api.create(NAMESPACES, &self.run.namespace()).await?;
        self.appears_within = Some(Duration::ZERO);
        timeout(limit, self.account()).await.map_err(|_| RunError::NoAccount(limit))??;
        let [services, pods] = ["services", "pods"].map(|kind| format!("{}/{kind}", self.path));
        let service = text(&self.api.create(&services, &self.run.service()).await?["spec"]["clusterIP"]);

        // A node that starts no pod must not use up the time for the checks on the others.
        let half = Instant::now() + end.saturating_duration_since(Instant::now()) / 2;
        loop {
            self.advance(&mut nodes, &mut seen, agents).await?;
            if Instant::now() >= half || usable(&nodes).all(|node| has_started(node, &seen.pods)) {
                break;
            }
            self.pause().await?;
            leave_out(&mut nodes, &self.api.get(NODES).await?);
        }
        seen.web = seen.pods.clone();

        let webs = seen.webs(&nodes);
        for (node, _) in &webs {
            self.api.create(&pods, &self.run.ask(node, &service, &webs)).await?;
        }
        loop {
            self.advance(&mut nodes, &mut seen, agents).await?;
            if Instant::now() >= end || usable(&nodes).all(|node| has_all_results(node, &seen)) {
                break;
            }
            self.pause().await?;
        }
        if overall(&judge(&nodes, &seen)) == Outcome::Failed {
            seen.no_dns = self.api.get(DNS).await.ok().and_then(|list| no_dns(&list));
        }
        Ok(judge(&nodes, &seen))
    }

    async fn fetch_plan(&mut self, agents: &Agents) -> Result<Vec<Node>, ApiError> {
        let nodes = self.api.get(NODES).await?;
        let classes = self.api.get("/apis/node.k8s.io/v1/runtimeclasses").await?;
        Ok(plan(&nodes, &classes, agents))
    }

    /// Returns the plan once a Node lists busybox, or after half of the time. k3s starts the kubelet before it has
    /// imported its images, and the kubelet lists them only every 30 s.
    async fn wait_for_image(&mut self, agents: &Agents) -> Result<Vec<Node>, ApiError> {
        let end = Instant::now() + self.limits.checks / 2;
        let lacks_image = |nodes: &[Node]| nodes.iter().any(|node| node.image == Err(Skip::NoImage));
        let mut nodes = self.fetch_plan(agents).await?;
        if lacks_image(&nodes) {
            print::note("waiting for k3s to import its busybox image");
        }
        while lacks_image(&nodes) && Instant::now() < end {
            sleep(self.limits.poll).await;
            nodes = self.fetch_plan(agents).await?;
        }
        Ok(nodes)
    }

    /// Creates the pods that have become possible, reads the state of all, and says what they wait for.
    async fn advance(
        &mut self,
        nodes: &mut [Node],
        seen: &mut Seen,
        agents: &Agents,
    ) -> Result<(), ApiError> {
        if usable(nodes).any(Node::awaits_addon) {
            note_arrivals(nodes, &self.fetch_plan(agents).await?);
        }
        let path = format!("{}/pods", self.path);
        for pod in usable(nodes).flat_map(|node| self.run.first_pods(node)) {
            if self.created.insert(name(&pod)) {
                self.api.create(&path, &pod).await?;
            }
        }
        seen.pods = pods(&self.api.get(&path).await?);
        seen.hanging.clear();
        for pod in usable(nodes).filter(|node| has_started(node, &seen.pods)).map(|node| node.pod("kata")) {
            if matches!(seen.pods.get(&pod), Some(Progress::Waiting(_)))
                && self.kata_waits_since.entry(pod.clone()).or_insert_with(Instant::now).elapsed()
                    >= self.limits.kata_start
                && seen.warnings.contains_key(&pod)
            {
                seen.hanging.push(pod);
            }
        }
        // The rest only explains, so it does not matter if it is missing.
        let events = format!("{}/events?fieldSelector=type%3DWarning", self.path);
        seen.warnings = warnings(&self.api.get(&events).await.unwrap_or_default());
        if usable(nodes).any(|node| node.gpu == GpuState::AwaitsPlugin) {
            seen.plugins = describe_plugins(&self.api.get(DEVICE_PLUGINS).await.unwrap_or_default());
        }
        self.delays.take_new(nodes, seen).iter().for_each(|line| print::note(&print::clean(line)));
        Ok(())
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

fn has_started(node: &Node, pods: &Pods) -> bool {
    matches!(pods.get(&node.pod("web")), Some(Progress::Runs(_) | Progress::Ended { .. }))
}

fn has_all_results(node: &Node, seen: &Seen) -> bool {
    let has_ended = |app: &str| {
        let pod = seen.pods.get(&node.pod(app));
        pod.is_some_and(|pod| matches!(pod, Progress::Ended { .. }) || pod.waits_for_gpu())
            || seen.hanging.contains(&node.pod(app))
    };
    let has_web = matches!(seen.web.get(&node.pod("web")), Some(Progress::Runs(_)));
    let pods = [("ask", has_web), ("kata", node.kata.is_ok()), ("gpu", node.gpu == GpuState::Offered)];
    !node.awaits_addon() && pods.into_iter().all(|(app, exists)| !exists || has_ended(app))
}

fn usable(nodes: &[Node]) -> impl Iterator<Item = &Node> {
    nodes.iter().filter(|node| node.image.is_ok())
}

#[cfg(test)]
mod tests;
