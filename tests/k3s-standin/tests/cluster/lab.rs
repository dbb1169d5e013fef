//! Runs servers in network namespaces on one bridge. Each is started again when it has ended.

use netns::Netns;
use rig::child::{Child, last_lines};
use rig::lan::{Lan, PROVISIONER, address};
use rig::wait::{LIMIT, poll, wait};
use serde_json::Value;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

/// Starts k3s again five seconds after its end, as its unit does.
const RESTART: &str = "while :; do \"$@\"; sleep 5; done";

pub(crate) struct Lab {
    dir: PathBuf,
    etcd: PathBuf,
    loops: BTreeMap<Node, Child>,
    nodes: BTreeMap<Node, Netns>,
    _lan: Lan,
}

/// The number of a node, from 1. Node N has the address 10.77.0.1N and the name mini-pc-N.
pub(crate) type Node = u8;

impl Lab {
    pub(crate) fn new(nodes: Node) -> Self {
        let etcd = rig::programs::etcd().unwrap();
        netns::require(&["ethtool", "pkill"]);
        let labs = std::env::temp_dir().join("standin-lab");
        netns::remove_folders(&labs);
        let dir = labs.join(netns::unique().unwrap());
        let lan = Lan::new(&dir).unwrap();
        let plugged = (1..=nodes).map(|n| {
            let node = lan.host(&name(n), address(n)).unwrap();
            node.ip(&["route", "add", "default", "via", &PROVISIONER.to_string()]).unwrap();
            (n, node)
        });
        Self { dir, etcd, loops: BTreeMap::new(), nodes: plugged.collect(), _lan: lan }
    }

    pub(crate) fn has_etcdutl(&self) -> bool {
        self.etcd.with_file_name("etcdutl").is_file()
    }

    pub(crate) fn root(&self, n: Node) -> PathBuf {
        self.dir.join(format!("root{n}"))
    }

    pub(crate) fn data(&self, n: Node) -> PathBuf {
        self.root(n).join("var/lib/rancher/k3s")
    }

    pub(crate) fn config(&self, n: Node, text: &str) {
        let file = self.root(n).join("etc/rancher/k3s/config.yaml");
        std::fs::create_dir_all(file.parent().unwrap()).unwrap();
        let common = format!("node-ip: {}\nnode-name: {}\n", address(n), name(n));
        std::fs::write(file, format!("{common}{text}")).unwrap();
    }

    /// The token file of a server, as a join needs it.
    pub(crate) fn token(&self, n: Node, file: &str) -> String {
        std::fs::read_to_string(self.data(n).join("server").join(file)).unwrap().trim().to_owned()
    }

    fn inside(&self, n: Node, program: impl AsRef<Path>) -> Command {
        let mut command = self.nodes[&n].command(program.as_ref());
        command
            .env("TMPDIR", &self.dir)
            .env("K3S_STANDIN_ROOT", self.root(n))
            .env("K3S_STANDIN_ETCD", &self.etcd)
            .env("K3S_STANDIN_EXEC_LOG", self.dir.join(format!("starts{n}")));
        command
    }

    pub(crate) fn start(&mut self, n: Node, role: &str) {
        std::fs::create_dir_all(self.root(n)).unwrap();
        self.clear_log(n);
        let mut restart = self.inside(n, "sh");
        restart.args(["-c", RESTART, "sh", env!("CARGO_BIN_EXE_k3s-standin"), role]);
        self.loops.insert(n, Child::start("k3s", restart, &self.log_file(n)).unwrap());
    }

    fn log_file(&self, n: Node) -> PathBuf {
        self.dir.join(format!("log{n}"))
    }

    pub(crate) fn log(&self, n: Node) -> String {
        std::fs::read_to_string(self.log_file(n)).unwrap_or_default()
    }

    /// Deletes the log so far.
    pub(crate) fn clear_log(&self, n: Node) {
        std::fs::write(self.log_file(n), "").unwrap();
    }

    /// Kills k3s alone, and deletes its log.
    pub(crate) fn kill(&self, n: Node) {
        let parent = self.loops[&n].pid().to_string();
        netns::must(Command::new("pkill").args(["-KILL", "--parent", &parent]));
        self.clear_log(n);
    }

    /// Kills all processes of the node at once, like a power cut.
    pub(crate) fn power_off(&mut self, n: Node) {
        self.nodes[&n].kill_all().unwrap();
        self.loops.remove(&n);
    }

    pub(crate) fn wipe(&self, n: Node) {
        std::fs::remove_dir_all(self.data(n).join("server")).unwrap();
    }

    /// Returns the HTTP status and the body. The status is 0 when nothing answers.
    pub(crate) fn curl(&self, n: Node, args: &[&str]) -> (u16, String) {
        let output = self
            .inside(n, "curl")
            .args(["-sk", "-m", "12", "-w", "\n%{http_code}"])
            .args(args)
            .output()
            .unwrap();
        let text = String::from_utf8_lossy(&output.stdout).into_owned();
        let (body, status) = text.rsplit_once('\n').unwrap_or_default();
        (status.parse().unwrap_or(0), body.to_owned())
    }

    /// This node's member list: names with `[learner]`, or the status and message of the error.
    pub(crate) fn db_info(&self, n: Node) -> Result<Vec<String>, (u16, String)> {
        let (status, body) = self.curl(n, &["https://127.0.0.1:6443/db/info"]);
        let json: Value = serde_json::from_str(&body).unwrap_or_default();
        if status != 200 {
            return Err((status, json["message"].as_str().unwrap_or_default().to_owned()));
        }
        let shown = |m: &Value| {
            let name = m["name"].as_str().unwrap_or("unstarted");
            let learner = if m["isLearner"] == true { "[learner]" } else { "" };
            format!("{}{learner}", k3s_model::names::node_of(name))
        };
        let mut names: Vec<String> = json["members"].as_array().unwrap().iter().map(shown).collect();
        names.sort();
        Ok(names)
    }

    /// Sends a request to etcd's gateway on port 2382, with k3s's client certificate.
    pub(crate) fn gateway(&self, n: Node, path: &str, body: &str) -> (u16, Value) {
        let tls = self.data(n).join("server/tls/etcd");
        let file = |name: &str| tls.join(name).display().to_string();
        let (crt, key, url) =
            (file("client.crt"), file("client.key"), format!("https://127.0.0.1:2382{path}"));
        let (status, body) = self.curl(n, &["--cert", &crt, "--key", &key, "-d", body, &url]);
        (status, serde_json::from_str(&body).unwrap_or_default())
    }

    /// Reads from the Kubernetes API with the administrator's certificate, as the agent does.
    pub(crate) fn get_as_admin(&self, n: Node, path: &str) -> (u16, String) {
        let file = |kind: &str| format!("{}/server/tls/client-admin.{kind}", self.data(n).display());
        self.curl(
            n,
            &["--cert", &file("crt"), "--key", &file("key"), &format!("https://127.0.0.1:6443{path}")],
        )
    }

    /// The CA's hash and the etcd cluster ID, which together identify a server's cluster.
    pub(crate) fn identity(&self, n: Node) -> (String, String) {
        let (_, pem) = self.curl(n, &["https://127.0.0.1:6443/cacerts"]);
        let (_, status) = self.gateway(n, "/v3/maintenance/status", "{}");
        let cluster = status["header"]["cluster_id"].as_str().unwrap_or_default().to_owned();
        (k3s_standin::base::pki::sha256_hex(pem.as_bytes()), cluster)
    }

    /// Runs kubectl, which must succeed, and returns its stdout.
    pub(crate) fn said(&self, n: Node, args: &str) -> String {
        let output = self.k3s(n, &format!("kubectl {args}"));
        assert!(output.status.success(), "kubectl {args}: {}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8_lossy(&output.stdout).trim().to_owned()
    }

    pub(crate) fn k3s(&self, n: Node, args: &str) -> Output {
        let mut command = self.inside(n, env!("CARGO_BIN_EXE_k3s-standin"));
        command.args(args.split_whitespace()).output().unwrap()
    }

    pub(crate) fn starts(&self, n: Node) -> usize {
        std::fs::read_to_string(self.dir.join(format!("starts{n}"))).map_or(0, |t| t.lines().count())
    }

    #[track_caller]
    pub(crate) fn wait_log(&self, n: Node, text: &str) {
        wait(&format!("node {n} logs {text:?}"), || self.log(n).contains(text));
    }

    /// Waits until k3s is ready after its last start.
    #[track_caller]
    pub(crate) fn wait_ready(&self, n: Node) {
        let ready = || self.log(n).rsplit("Starting k3s").next().unwrap().contains("is up and running");
        wait(&format!("node {n} is ready"), ready);
    }

    #[track_caller]
    pub(crate) fn wait_members(&self, n: Node, want: &[&str]) {
        let listed = poll(LIMIT, || Ok(self.db_info(n)), |have| have.as_ref().is_ok_and(|have| have == want));
        assert_eq!(listed.unwrap().unwrap(), want, "the members on node {n}");
    }
}

impl Drop for Lab {
    fn drop(&mut self) {
        for (n, node) in &self.nodes {
            if std::thread::panicking() {
                eprintln!("--- node {n}\n{}", last_lines(&self.log_file(*n), 25));
            }
            node.kill_all().unwrap();
        }
        let _gone = std::fs::remove_dir_all(&self.dir);
    }
}

pub(crate) fn name(n: Node) -> String {
    format!("mini-pc-{n}")
}
