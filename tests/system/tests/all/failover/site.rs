//! Three servers with a virtual IP, a worker and a web application; and which server has which duty.

use crate::block_on;
use muster_agent::node::probe::Prober;
use muster_agent::state::Root;
use rig::clients::{api::Api, web};
use rig::cluster::{Cluster, Mode};
use rig::config::{Config, name};
use rig::lan::address;
use rig::programs::KUBERNETES;
use rig::vip::VIP;
use rig::wait::{LIMIT, poll, wait};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::time::Duration;

pub(super) const SERVERS: [u8; 3] = [1, 2, 3];
pub(super) const WORKER: u8 = 4;

pub(super) struct Site {
    pub(super) cluster: Cluster,
    pub(super) api: Api,
    /// Holds a copy of etcd's client certificate.
    etcd_login: Root,
}

/// The server after this one.
pub(super) fn next_server(n: u8) -> u8 {
    n % 3 + 1
}

impl Site {
    pub(super) fn start(is_fast: bool) -> Self {
        let mut config = Config::new(3, 1);
        config.set("k3s", "registration", format!("vip:{VIP}"));
        config.set("k3s", "move_vip", true);
        config.set("k3s", "fast_failover", is_fast);
        let cluster = Cluster::start(Mode::Full(KUBERNETES), config);
        cluster.apply(web::MANIFEST);
        cluster.apply(&rig::clients::api_pause::format_objects());
        let etcd_login = Root::new(cluster.dir.join("etcd-login"));
        for file in ["server-ca.crt", "client.crt", "client.key"] {
            let path = format!("/var/lib/rancher/k3s/server/tls/etcd/{file}");
            etcd_login
                .write(&path, cluster.machine(1).run(&format!("cat {path}")).as_bytes(), 0o600)
                .unwrap();
        }
        let site = Self { api: Api::new(&cluster.provisioner).unwrap(), cluster, etcd_login };
        site.wait_until_healthy();
        site
    }

    /// All nodes are ready, and each has a replica that answers.
    pub(super) fn wait_until_healthy(&self) {
        wait("all machines are ready", || self.cluster.containers.iter().all(|machine| machine.is_ready()));
        self.cluster.settle();
        web::wait_for_replicas(self.cluster.lan.provisioner(), address(1));
        if self.list_serving_nodes().len() < self.cluster.containers.len() {
            self.cluster.kubectl(&["scale", "deployment/web", "--replicas=0"]);
            wait("no replica is left", || self.list_serving_nodes().is_empty());
            self.cluster.kubectl(&["scale", "deployment/web", "--replicas=6"]);
        }
        for machine in &self.cluster.containers {
            wait("it has a replica", || self.list_serving_nodes().contains(&machine.name));
        }
        for n in SERVERS {
            web::wait_for_replicas(self.cluster.lan.provisioner(), address(n));
        }
    }

    /// Reads through the virtual IP, as soon as that answers.
    pub(super) fn read(&self, path: &'static str) -> Value {
        let api = self.api.clone();
        let ask = move || poll(LIMIT, || Ok(api.get(VIP, path, Duration::from_secs(2))), Option::is_some);
        self.cluster.lan.provisioner().run(ask).join().unwrap().unwrap().expect(path)
    }

    /// The nodes to which the Service sends requests.
    pub(super) fn list_serving_nodes(&self) -> BTreeSet<String> {
        let slices = self
            .read("/apis/discovery.k8s.io/v1/endpointslices?labelSelector=kubernetes.io/service-name%3Dweb");
        let endpoints =
            slices["items"].as_array().unwrap().iter().filter_map(|it| it["endpoints"].as_array());
        let ready = endpoints.flatten().filter(|endpoint| endpoint["conditions"]["ready"] == true);
        ready.map(|endpoint| endpoint["nodeName"].as_str().unwrap().into()).collect()
    }

    /// When each node's `Ready` condition last changed, in the order of their numbers.
    pub(super) fn list_ready_transitions(&self) -> Vec<Value> {
        let of_node = |node: &Value| {
            let mut conditions = node["status"]["conditions"].as_array().unwrap().iter();
            conditions.find(|it| it["type"] == "Ready").unwrap()["lastTransitionTime"].clone()
        };
        self.read("/api/v1/nodes")["items"].as_array().unwrap().iter().map(of_node).collect()
    }

    /// The server whose controller manager is active.
    pub(super) fn find_controller_server(&self) -> u8 {
        let lease =
            self.read("/apis/coordination.k8s.io/v1/namespaces/kube-system/leases/kube-controller-manager");
        let holder = lease["spec"]["holderIdentity"].as_str().unwrap();
        SERVERS.into_iter().find(|n| holder.starts_with(&name(*n))).expect(holder)
    }

    /// `Null` if this server's etcd does not answer.
    pub(super) fn read_etcd_status(&self, n: u8) -> Value {
        self.call_etcd(n, "/v3/maintenance/status", json!({}))
    }

    pub(super) fn assign_duties(&self, leader: u8, holder: u8) {
        if self.cluster.vip_holders() != [holder] {
            self.cluster.move_vip_to(holder);
        }
        wait("the server leads etcd", || {
            let status = self.read_etcd_status(leader);
            let id = &status["header"]["member_id"];
            // All but the current leader refuse.
            for n in SERVERS {
                self.call_etcd(n, "/v3/maintenance/transfer-leadership", json!({"targetID": id}));
            }
            id.is_string() && status["leader"] == *id
        });
    }

    fn call_etcd(&self, n: u8, path: &'static str, request: Value) -> Value {
        let login = self.etcd_login.clone();
        let call = move || block_on(Prober::new(login).unwrap().gateway(path, &request.to_string())).ok();
        let answer = self.cluster.machine(n).netns.run(call).join().unwrap();
        answer.and_then(|answer| serde_json::from_slice(&answer.body).ok()).unwrap_or_default()
    }
}
