//! Registers the Node and sends its heartbeats, to any API server that this node reaches.
//!
//! In the full mode the real kubelet does both. Then this only adds to the Node what k3s would.

use crate::base::clock::rfc3339_now;
use crate::base::faults::{Fault, Faults};
use crate::base::http::{Ask, Client, HttpError, Reply};
use crate::base::log;
use crate::base::paths::Paths;
use crate::base::settings::Settings;
use crate::kubelet::containerd;
use crate::kubelet::machine::Machine;
use crate::kubelet::node::{self, Who};
use crate::kubernetes::programs;
use crate::server::controllers::{ready_status, set_condition};
use crate::server::state::End;
use hyper::Method;
use k3s_model::texts;
use serde_json::{Value, json};
use std::time::Duration;

const LIMIT: Duration = Duration::from_secs(5);
/// As a real kubelet: a quarter of the lease.
const BEAT: Duration = Duration::from_secs(10);
const LEASES: &str = "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases";

/// A kubelet of this node.
pub struct Kubelet {
    pub name: String,
    pub ip: String,
    pub release: String,
    pub settings: Settings,
    pub machine: Machine,
    pub handlers: Vec<String>,
    /// Whether this is a server, whose Node says that it is a voter.
    pub voter: bool,
    is_real: bool,
    faults: Faults,
}

impl Kubelet {
    /// Makes the checks that can stop a real node, and collects the facts for the Node.
    pub fn prepare(
        paths: &Paths,
        settings: &Settings,
        name: &str,
        ip: &str,
        release: &str,
        voter: bool,
    ) -> Result<Self, End> {
        let handlers = containerd::prepare(paths).map_err(|e| {
            log::error(&format!("containerd: {e:#}"));
            End::Shutdown(texts::CONTAINERD_EXITED.to_owned())
        })?;
        let is_real = programs::bundle().is_some();
        if is_real && paths.rooted(containerd::NVIDIA_RUNTIME).exists() {
            containerd::add_nvidia_runtime(paths)?;
        }
        if let Some(label) = node::refused_label(settings) {
            return Err(End::Shutdown(format!(
                "kubelet exited: failed to validate kubelet flags: unknown 'kubernetes.io' or 'k8s.io' labels specified with --node-labels: [{label}]"
            )));
        }
        Ok(Self {
            name: name.to_owned(),
            ip: ip.to_owned(),
            release: release.to_owned(),
            settings: settings.clone(),
            machine: Machine::read(),
            handlers,
            faults: Faults::of(&paths.data),
            voter,
            is_real,
        })
    }

    fn who(&self) -> Who<'_> {
        Who { name: &self.name, ip: &self.ip, release: &self.release }
    }

    fn path(&self) -> String {
        format!("/api/v1/nodes/{}", self.name)
    }

    /// Registers the Node, or updates the status of an existing one. Its labels and taints stay as they are.
    pub async fn register(&self, api: &Client) -> Result<(), HttpError> {
        if self.is_real {
            return accepted(&merge(api, &self.path(), &node::adoption_patch()).await?);
        }
        let now = rfc3339_now();
        let node = node::registration(&self.who(), &self.settings, &self.machine, &self.handlers, &now);
        let reply = send(api, Method::POST, "/api/v1/nodes", "application/json", &node).await?;
        if reply.status == 409 {
            let status = json!({"status": node::status(&self.who(), &self.machine, &self.handlers, &now)});
            let reply = merge(api, &format!("{}/status", self.path()), &status).await?;
            return accepted(&reply);
        }
        accepted(&reply)
    }

    /// Sets the labels and annotations of a server, once its own API is ready.
    pub async fn mark_server(&self, api: &Client, member: &str) -> Result<(), HttpError> {
        accepted(&merge(api, &self.path(), &node::server_patch(member, &self.ip)).await?)?;
        if !self.is_real {
            return self.report(api).await;
        }
        let voter = json!({"status": {"conditions": [node::voter_condition(&rfc3339_now())]}});
        let (path, kind) = (format!("{}/status", self.path()), "application/strategic-merge-patch+json");
        accepted(&send(api, Method::PATCH, &path, kind, &voter).await?)
    }

    /// Sends heartbeats for ever.
    pub async fn beat(&self, api: &Client) {
        if self.is_real {
            return std::future::pending().await;
        }
        loop {
            let outcome = async {
                self.renew(api).await?;
                self.report(api).await
            };
            if let Err(e) = outcome.await {
                log::error(&format!("Error updating node status, will retry: {e}"));
            }
            tokio::time::sleep(BEAT).await;
        }
    }

    async fn renew(&self, api: &Client) -> Result<(), HttpError> {
        let spec =
            json!({"holderIdentity": self.name, "leaseDurationSeconds": 40, "renewTime": rfc3339_now()});
        let reply = merge(api, &format!("{LEASES}/{}", self.name), &json!({"spec": spec})).await?;
        if reply.status != 404 {
            return accepted(&reply);
        }
        let lease = json!({
            "apiVersion": "coordination.k8s.io/v1", "kind": "Lease",
            "metadata": {"name": self.name, "namespace": "kube-node-lease"}, "spec": spec,
        });
        accepted(&send(api, Method::POST, LEASES, "application/json", &lease).await?)
    }

    /// Reports that the Node is ready and, for a server, a voter. A deleted Node is not made again, because a real
    /// kubelet too registers it only at its start.
    async fn report(&self, api: &Client) -> Result<(), HttpError> {
        let reply = api.get(&self.path(), LIMIT).await?;
        if reply.status == 404 {
            return Ok(());
        }
        accepted(&reply)?;
        let mut node = reply.json();
        let now = rfc3339_now();
        let voter_shown = node["status"]["conditions"]
            .as_array()
            .is_some_and(|all| all.iter().any(|c| c["type"] == "EtcdIsVoter" && c["status"] == "True"));
        let ready = if self.faults.is_on(Fault::KubeletNotReady) { "False" } else { "True" };
        if ready_status(&node) == Some(ready) && (voter_shown || !self.voter) {
            return Ok(());
        }
        if ready_status(&node) != Some(ready) {
            let mut condition = node::ready(&now);
            condition["status"] = ready.into();
            set_condition(&mut node, &condition);
        }
        if self.voter {
            set_condition(&mut node, &node::voter_condition(&now));
        }
        let conditions = json!({"status": {"conditions": node["status"]["conditions"]}});
        accepted(&merge(api, &format!("{}/status", self.path()), &conditions).await?)
    }
}

pub async fn merge(api: &Client, path: &str, patch: &Value) -> Result<Reply, HttpError> {
    send(api, Method::PATCH, path, "application/merge-patch+json", patch).await
}

pub async fn send(
    api: &Client,
    method: Method,
    path: &str,
    kind: &str,
    body: &Value,
) -> Result<Reply, HttpError> {
    let ask = Ask { method, path, headers: &[("content-type", kind)], body: body.to_string().into() };
    api.send(&ask, LIMIT).await
}

pub fn accepted(reply: &Reply) -> Result<(), HttpError> {
    match reply.status {
        200..=299 => Ok(()),
        status => Err(HttpError::Protocol(format!("{status}: {}", reply.message()))),
    }
}
