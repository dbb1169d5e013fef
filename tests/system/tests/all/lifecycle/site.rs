//! The cluster that all rows share, and what must hold after each of them.

use rig::clients::web;
use rig::cluster::{Cluster, Mode};
use rig::config::{Config, Declared, name};
use rig::container::{Container, Disk};
use rig::lan::mac;
use rig::operator::Operator;
use rig::programs::KUBERNETES;

/// The number of the worker that the cluster starts with. The servers are 1 to 3.
const WORKER: u8 = 4;
/// The number of the host that keeps its own OS.
pub(super) const ADOPTED_HOST: u8 = 5;

/// What a row needs besides the first server.
#[derive(Clone, Copy)]
pub(super) struct Needs {
    pub(super) three_servers: bool,
    pub(super) worker: bool,
    pub(super) adopted_host: bool,
}

impl Needs {
    pub(super) const ONE_SERVER: Self = Self { three_servers: false, worker: false, adopted_host: false };
}

pub(super) struct Site {
    pub(super) cluster: Cluster,
    pub(super) mode: Mode,
    etcd_cluster_id: String,
}

impl Site {
    /// All machines are ready, and the admission window is closed, as it is long after an install.
    pub(super) fn start(needs: Needs) -> Self {
        let mode = if rig::is_soak() { Mode::Full(KUBERNETES) } else { Mode::Light };
        let mut config = Config::new(if needs.three_servers { 3 } else { 1 }, 0);
        if needs.worker {
            config.add_machine(WORKER);
        }
        if needs.adopted_host {
            config.add_machine(ADOPTED_HOST);
            let entry = config.machine(&name(ADOPTED_HOST));
            entry.retain(|key, _| !["address", "install"].contains(&key));
            entry.insert("os".into(), "keep".into());
        }
        let cluster = Cluster::start(mode, config);
        cluster.provisioner.must(&["admission", "close"]);
        if mode != Mode::Light {
            cluster.apply(web::MANIFEST);
        }
        let site = Self { etcd_cluster_id: wait_for_etcd_cluster_id(&cluster), cluster, mode };
        site.assert_cluster_survived();
        site
    }

    pub(super) fn operator(&self) -> Operator<'_> {
        Operator::new(&self.cluster.provisioner)
    }

    /// Plugs in an undeclared PC with an empty disk, switched off. It is then `cluster.machine(n)`.
    pub(super) fn plug_in_pc(&mut self, n: u8) {
        let declared = Declared { mac: vec![mac(n).to_string()], ..Declared::new(&name(n), "", "") };
        let kubernetes = self.mode.requirements().unwrap();
        self.cluster.add_container(&declared, Disk::Blank).unwrap().kubernetes = kubernetes;
        self.cluster.machine(n).trust(&self.cluster.provisioner);
    }

    /// The name of a worker that runs Muster's OS. Earlier rows may have renamed it.
    pub(super) fn worker_name(&self) -> String {
        let is_installed_worker = |it: &Declared| it.role == "worker" && it.os.as_deref() != Some("keep");
        self.declared().into_iter().find(is_installed_worker).expect("each row leaves a worker").name
    }

    /// The machine that `cluster.toml` declares under this name. Earlier rows may have replaced it.
    pub(super) fn machine_of(&self, node: &str) -> &Container {
        let entry = self.declared().into_iter().find(|entry| entry.name == node).expect("it is declared");
        let has_mac = |machine: &&Container| entry.mac.contains(&mac(machine.n).to_string());
        self.cluster.containers.iter().find(has_mac).expect("a machine has its MAC address")
    }

    /// Deletes a machine from `cluster.toml`, but does not apply the file.
    pub(super) fn delete_entry(&self, node: &str) {
        self.cluster
            .provisioner
            .edit(|config| config.machines().retain(|entry| entry["name"].as_str() != Some(node)));
        self.cluster.note(&format!("{node} is deleted from cluster.toml"));
    }

    /// All machines are ready in the cluster of the beginning, and all replicas of its application answer.
    pub(super) fn assert_cluster_survived(&self) {
        let cluster = &self.cluster;
        cluster.settle();
        assert_eq!(wait_for_etcd_cluster_id(cluster), self.etcd_cluster_id, "it is the same etcd cluster");
        if self.mode != Mode::Light {
            let status = cluster.provisioner.status();
            let node = status.machines.iter().find_map(|machine| machine.host()?.parse().ok()).unwrap();
            let replicas = web::wait_for_replicas(cluster.lan.provisioner(), node);
            cluster.note(&format!("the application answers from {replicas:?}"));
        }
    }

    /// The names of etcd's members. The status has none while the probes of all servers time out.
    pub(super) fn list_members(&self) -> Vec<String> {
        let ask = || Ok(self.cluster.provisioner.status().etcd.map(|etcd| etcd.members).unwrap_or_default());
        let members = rig::wait::poll(rig::wait::LIMIT, ask, |members| !members.is_empty()).unwrap();
        members.into_iter().map(|member| member.name.unwrap_or_default()).collect()
    }

    fn declared(&self) -> Vec<Declared> {
        Config::read(&self.cluster.provisioner.config_file()).unwrap().declared()
    }
}

fn wait_for_etcd_cluster_id(cluster: &Cluster) -> String {
    let ask = || Ok(cluster.provisioner.status().etcd.and_then(|etcd| etcd.cluster_id));
    rig::wait::poll(rig::wait::LIMIT, ask, Option::is_some).unwrap().expect("a server reports etcd's ID")
}
