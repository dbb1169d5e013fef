//! Asks the nodes and Kubernetes what pods would lose in a change, right before the operator decides about it.
//!
//! A node or an API that does not answer never stops the change: the text then says what is unknown.

/// Reads pods and PersistentVolumes.
mod objects;
#[cfg(test)]
mod tests;
/// Writes what is lost.
mod text;

use crate::api::routes;
use crate::api::status::{MachinePart, MachineState, ReportedPodData};
use crate::cli::clients::kubernetes::{Access, Api};
use crate::cli::clients::provisioner::Client;
use crate::cli::clients::{lan, new_runtime};
use crate::cli::clock::now_unix_ms;
use crate::cli::terminal::consent::Terms;
use crate::cli::terminal::exit::Failure;
use anyhow::Context;
use hyper::Method;
use muster_identity::http::Client as Http;
use muster_protocol::capability::Capability;
use muster_protocol::ids::{NodeName, Role};
use muster_protocol::pod_data::{DataKind, MAX_PLACES, MEASURE_S, PodData, PodDataQuery, ROUTE};
use muster_protocol::wire;
use objects::Objects;
use std::time::Duration;
pub(crate) use text::Loss;

/// An agent gives up five seconds after its time for measuring.
const NODE_LIMIT: Duration = Duration::from_secs(MEASURE_S + 10);
/// For all requests to Kubernetes together.
const API_LIMIT: Duration = Duration::from_secs(30);

/// What is known about the pod data of some nodes. Each error is the reason why something is unknown.
pub(crate) struct PodFacts {
    nodes: Vec<NodeFacts>,
    objects: Result<Objects, String>,
    now_unix_ms: u64,
}

struct NodeFacts {
    name: NodeName,
    data: Result<PodData, String>,
    last: Option<ReportedPodData>,
}

impl PodFacts {
    pub(crate) fn gather(client: &mut Client, names: &[NodeName]) -> Result<Self, Failure> {
        let mut facts =
            Self { nodes: Vec::new(), objects: Ok(Objects::default()), now_unix_ms: now_unix_ms() };
        if names.is_empty() {
            return Ok(facts);
        }
        let machines = client.get(routes::STATUS)?.machines;
        let roster = client.roster()?;
        let credential = client.credential();
        let runtime = new_runtime()?;
        let objects = Access::of(credential, &roster).map_err(Failure::into_error);
        let objects = objects.and_then(|access| runtime.block_on(ask_api(access, &machines, names)));
        facts.objects = objects.map_err(|error| error.to_string().lines().take(1).collect());
        let ask = |name: &NodeName| {
            let volumes = facts.objects.iter().flat_map(|objects| objects.volumes_of(name));
            let member = roster.nodes.iter().find(|member| member.name == *name);
            let paths = volumes.filter_map(|volume| volume.path.clone()).take(MAX_PLACES).collect();
            let is_too_old =
                machines.iter().any(|it| it.name == name.as_str() && it.agent_lacks(Capability::PodData));
            runtime.spawn(ask_node(lan::connect(credential, member), PodDataQuery { paths }, is_too_old))
        };
        for (name, asked) in names.iter().zip(Vec::from_iter(names.iter().map(ask))) {
            let last = machines.iter().find(|it| it.name == name.as_str()).and_then(|it| it.pod_data.clone());
            let data = runtime.block_on(asked)?.map_err(|error| error.to_string());
            facts.nodes.push(NodeFacts { name: name.clone(), data, last });
        }
        facts.nodes.sort_by(|one, other| one.name.cmp(&other.name));
        Ok(facts)
    }

    /// A new volume needs a new answer, but one that has only grown does not.
    pub(crate) fn terms_of_loss(&self, loss: Loss) -> Terms {
        let mut terms = self.terms_of_eviction(&self.describe_loss(loss));
        for node in &self.nodes {
            let places = node.data.iter().flat_map(|data| &data.places);
            for place in places.filter(|place| place.kind != DataKind::EmptyDir) {
                terms.pin((&node.name, &place.path, loss.fate_of(place)));
            }
        }
        terms
    }

    /// Pods come and go all the time. So the answer covers any `emptyDir` data, once the operator was warned of some.
    pub(crate) fn terms_of_eviction(&self, description: &str) -> Terms {
        let mut terms = Terms::default();
        terms.explain(description);
        if !self.evicted().is_empty() {
            terms.pin("emptyDir data is lost");
        }
        for node in self.nodes.iter().filter(|node| node.data.is_err()) {
            terms.pin((&node.name, "its pod data is unknown"));
        }
        terms
    }

    pub(crate) fn terms_of_drain(&self) -> Terms {
        self.terms_of_eviction(&self.describe_drain())
    }
}

/// The nodes of the cluster that `is_meant` accepts.
pub(crate) fn members(
    client: &mut Client,
    is_meant: impl Fn(&NodeName) -> bool,
) -> Result<Vec<NodeName>, Failure> {
    Ok(client.roster()?.nodes.into_iter().map(|node| node.name).filter(is_meant).collect())
}

/// The same without a single server, which a rollout does not drain.
pub(crate) fn drained(
    client: &mut Client,
    is_changed: impl Fn(&NodeName) -> bool,
) -> Result<Vec<NodeName>, Failure> {
    let nodes = client.roster()?.nodes;
    let servers = nodes.iter().filter(|node| node.role == Role::Server).count();
    let drained = nodes.into_iter().filter(|node| node.role == Role::Worker || servers > 1);
    Ok(drained.map(|node| node.name).filter(is_changed).collect())
}

async fn ask_api(
    mut access: Access,
    machines: &[MachinePart],
    names: &[NodeName],
) -> anyhow::Result<Objects> {
    // A dead server would use up the time.
    let reports = |it: &MachinePart| matches!(it.state, MachineState::Reported(_));
    access.servers.sort_by_key(|(name, _)| !machines.iter().any(|it| it.name == *name && reports(it)));
    let mut api = Api::new(&access)?;
    tokio::time::timeout(API_LIMIT, Objects::ask(&mut api, names))
        .await
        .context("the API does not answer in time")?
}

async fn ask_node(
    http: anyhow::Result<Http>,
    query: PodDataQuery,
    is_too_old: bool,
) -> anyhow::Result<PodData> {
    let (kind, query) = ("application/octet-stream", wire::encode(&query));
    let response = http?.request(Method::POST, ROUTE, kind, query, NODE_LIMIT).await;
    let response = response.context("it does not answer")?;
    read_answer(response.status, &response.body, is_too_old)
}

fn read_answer(status: u16, body: &[u8], is_too_old: bool) -> anyhow::Result<PodData> {
    match status {
        200 => wire::decode(body).context("its answer cannot be read"),
        _ if is_too_old => anyhow::bail!("its agent is too old to measure it"),
        _ => anyhow::bail!("{:.200}", String::from_utf8_lossy(body).trim()),
    }
}
