//! k3s's `config.yaml`, written from the manifest before each start. Pure.
//!
//! All servers have the same shared block. `cluster-init` is set only in a start with an init grant. Workers
//! get only keys that `k3s agent` knows, because it exits on any other.

use super::timers;
use crate::state::{Root, StateError};
use muster_protocol::ids::NodeName;
use muster_protocol::k3s::labels::kubelet_may_set;
use muster_protocol::k3s::options;
use muster_protocol::manifest::{KVM, KataRequire, Manifest, Registration, SANDBOX_LABEL, VSOCK};
use std::fmt::Write;
use std::net::Ipv4Addr;
use std::path::PathBuf;

pub const CONFIG: &str = "/etc/rancher/k3s/config.yaml";
/// The tokens are in tmpfs, because k3s reads them only when it starts.
pub const TOKEN: &str = "/run/muster/token";
pub const AGENT_TOKEN: &str = "/run/muster/agent-token";

/// How etcd starts on a server.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Datastore {
    Init,
    Join(Ipv4Addr),
    /// As the member that is on the disk. The address is another server for `server:`, if there is one.
    Resume(Option<Ipv4Addr>),
}

/// The paths of [`TOKEN`] and [`AGENT_TOKEN`] below the root directory.
#[derive(Debug, Clone)]
pub struct TokenFiles {
    pub token: PathBuf,
    pub agent_token: PathBuf,
}

impl TokenFiles {
    pub fn below(root: &Root) -> Self {
        Self { token: root.path(TOKEN), agent_token: root.path(AGENT_TOKEN) }
    }
}

/// The manifest without Kata if this node can start no guest. k3s sets the labels of its configuration at each start, and
/// Kata's label attracts pods.
pub(super) fn usable(manifest: &Manifest, root: &Root) -> Manifest {
    let has_devices = || root.can_open(KVM) && root.can_open(VSOCK);
    let kata = manifest.kata.clone().filter(|kata| kata.require == KataRequire::Files || has_devices());
    Manifest { kata, ..manifest.clone() }
}

pub fn server(manifest: &Manifest, address: Ipv4Addr, datastore: Datastore, files: &TokenFiles) -> String {
    let mut yaml = Yaml::new(manifest);
    match datastore {
        Datastore::Init => yaml.one("cluster-init", "true"),
        Datastore::Join(voter) | Datastore::Resume(Some(voter)) => {
            yaml.one("server", &format!("https://{voter}:6443"));
        }
        Datastore::Resume(None) => {}
    }
    yaml.one("token-file", &files.token.to_string_lossy());
    // Without an agent token, k3s would use the server token for workers, too.
    yaml.one("agent-token-file", &files.agent_token.to_string_lossy());
    yaml.node(manifest, Some(address));

    let mut shared = vec![
        ("secrets-encryption".to_owned(), vec!["true".to_owned()]),
        ("write-kubeconfig-mode".to_owned(), vec!["0600".to_owned()]),
        ("tls-san".to_owned(), sans(manifest)),
    ];
    for (key, values) in settings(manifest) {
        match shared.iter_mut().find(|(known, _)| known == key) {
            Some((_, known)) if key == "tls-san" => {
                known.extend(
                    values.iter().filter(|value| !known.contains(value)).cloned().collect::<Vec<_>>(),
                );
            }
            Some((_, known)) => known.clone_from(values),
            None => shared.push((key.clone(), values.clone())),
        }
    }
    if manifest.k3s.fast_failover {
        timers::add_server_options(&mut shared);
    }
    // All servers need the same order, so that the block can be compared.
    shared.sort();
    yaml.text.push_str("# Equal on all servers.\n");
    yaml.one("etcd-expose-metrics", "false");
    for (key, values) in &shared {
        yaml.some(key, values);
    }
    yaml.text
}

pub fn worker(manifest: &Manifest, address: Option<Ipv4Addr>, files: &TokenFiles) -> String {
    let mut yaml = Yaml::new(manifest);
    yaml.one("server", &format!("https://{}:6443", registration(manifest)));
    yaml.one("token-file", &files.token.to_string_lossy());
    yaml.node(manifest, address);
    for (key, values) in settings(manifest).filter(|(key, _)| options::is_for_workers(key)) {
        yaml.some(key, values);
    }
    yaml.text
}

/// Puts the pods' network on the interface of `node-ip`. k3s would take the one of the default route. An owner's `extra`
/// goes first.
pub fn flannel(manifest: &Manifest, interface: &str) -> String {
    match settings(manifest).any(|(key, _)| key.trim_end_matches('+') == "flannel-iface") {
        true => String::new(),
        false => format!("# The interface of node-ip.\nflannel-iface: {}\n", quoted(interface)),
    }
}

type Setting = (String, Vec<String>);

/// The settings of `[k3s] extra` with which k3s can start.
fn settings(manifest: &Manifest) -> impl Iterator<Item = &Setting> {
    let complete = &manifest.settings.k3s;
    let shared = manifest.k3s.shared.iter().filter(|(key, _)| complete.iter().all(|(other, _)| other != key));
    shared.chain(complete).filter(|(key, values)| options::can_start_with(key, values))
}

/// The others. An earlier provisioner may still send them.
pub fn left_out(manifest: &Manifest) -> impl Iterator<Item = &str> {
    let all = manifest.k3s.shared.iter();
    all.filter(|(key, values)| !options::can_start_with(key, values)).map(|(key, _)| key.as_str())
}

/// The name or address under which workers reach the servers.
pub fn registration(manifest: &Manifest) -> String {
    match &manifest.k3s.registration {
        Registration::Hosts => format!("k3s.{}.muster", manifest.cluster_name),
        Registration::Dns(name) => name.clone(),
        Registration::Vip(address) => address.to_string(),
    }
}

/// The server for a member's `server:`: the next declared one that is a member, else the next declared one.
pub fn fall_back(servers: &[(NodeName, Ipv4Addr)], me: &NodeName, peers: &[Ipv4Addr]) -> Option<Ipv4Addr> {
    let mine = servers.iter().position(|(name, _)| name == me);
    let after = mine.map_or(0, |at| at + 1);
    let ring: Vec<Ipv4Addr> =
        servers[after..].iter().chain(&servers[..mine.unwrap_or(0)]).map(|(_, address)| *address).collect();
    ring.iter().find(|address| peers.contains(address)).or_else(|| ring.first()).copied()
}

fn sans(manifest: &Manifest) -> Vec<String> {
    let mut sans = Vec::new();
    for (name, address) in &manifest.k3s.servers {
        sans.push(name.to_string());
        sans.push(address.to_string());
    }
    sans.push(registration(manifest));
    sans
}

/// The first line of [`CONFIG`], while the disk has an older one.
const UNSAVED_HEADER: &str = "/run/muster/k3s-config-header";
const HEADER: &str = "# Written by muster-agent k3s-gate at each start, manifest ";

/// The number of the manifest with which k3s was last started.
pub(crate) fn started_with(root: &Root) -> Option<muster_protocol::ids::Number> {
    let text = [UNSAVED_HEADER, CONFIG].into_iter().find_map(|path| root.read(path).ok()?)?;
    String::from_utf8(text).ok()?.lines().next()?.strip_prefix(HEADER)?.strip_suffix('.')?.parse().ok()
}

/// Writes [`CONFIG`]. A full disk is no error if only the header would change, because the kubelet must run to free space.
pub(super) fn write_config(root: &Root, text: &str) -> Result<(), StateError> {
    let Err(error) = root.write_if_other(CONFIG, text.as_bytes(), 0o600) else {
        return root.remove(UNSAVED_HEADER);
    };
    let saved = root.read(CONFIG)?.unwrap_or_default();
    match text.split_once('\n').zip(String::from_utf8_lossy(&saved).split_once('\n')) {
        Some(((header, options), (_, saved_options))) if options == saved_options => {
            root.write(UNSAVED_HEADER, header.as_bytes(), 0o600)
        }
        Some(_) | None => Err(error),
    }
}

/// Flat YAML. All values are JSON strings, so that `0600` and `true` stay text.
struct Yaml {
    text: String,
}

impl Yaml {
    fn new(manifest: &Manifest) -> Self {
        Self { text: format!("{HEADER}{}.\n", manifest.number) }
    }

    fn one(&mut self, key: &str, value: &str) {
        // Writing to a String has no error path.
        let _ok = writeln!(self.text, "{key}: {}", quoted(value));
    }

    fn some(&mut self, key: &str, values: &[String]) {
        match values {
            [] => {}
            [value] => self.one(key, value),
            values => {
                let _ok = writeln!(self.text, "{key}:");
                for value in values {
                    let _ok = writeln!(self.text, "  - {}", quoted(value));
                }
            }
        }
    }

    fn node(&mut self, manifest: &Manifest, address: Option<Ipv4Addr>) {
        self.one("node-name", manifest.node.as_str());
        if let Some(address) = address {
            self.one("node-ip", &address.to_string());
        }
        // The provisioner sets all labels through the API as well.
        let free = manifest.labels.iter().filter(|(key, _)| kubelet_may_set(key));
        let mut labels: Vec<String> = free.map(|(key, value)| format!("{key}={value}")).collect();
        if manifest.kata.is_some() && manifest.labels.iter().all(|(key, _)| key != SANDBOX_LABEL.0) {
            labels.push(format!("{}={}", SANDBOX_LABEL.0, SANDBOX_LABEL.1));
        }
        self.some("node-label", &labels);
        self.some("node-taint", &manifest.taints);
    }
}

fn quoted(value: &str) -> String {
    serde_json::Value::from(value).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::Cluster;
    use muster_protocol::k3s::reserved;

    fn server(manifest: &Manifest, address: Ipv4Addr, datastore: Datastore) -> String {
        super::server(manifest, address, datastore, &TokenFiles::below(&Root::new("/")))
    }

    fn worker(manifest: &Manifest, address: Option<Ipv4Addr>) -> String {
        super::worker(manifest, address, &TokenFiles::below(&Root::new("/")))
    }

    fn at(n: u8) -> Ipv4Addr {
        Cluster::address(n)
    }

    #[test]
    fn a_joining_server_s_config_is_this() {
        let manifest = Cluster::new().manifest(2);
        let expected = r#"# Written by muster-agent k3s-gate at each start, manifest 1.0.10.
server: "https://10.99.0.11:6443"
token-file: "/run/muster/token"
agent-token-file: "/run/muster/agent-token"
node-name: "mini-pc-2"
node-ip: "10.99.0.12"
node-label:
  - "muster.dev/class=mini-pc"
  - "katacontainers.io/kata-runtime=true"
# Equal on all servers.
etcd-expose-metrics: "false"
disable: "traefik"
secrets-encryption: "true"
tls-san:
  - "mini-pc-1"
  - "10.99.0.11"
  - "mini-pc-2"
  - "10.99.0.12"
  - "mini-pc-3"
  - "10.99.0.13"
  - "k3s.sharpi.muster"
write-kubeconfig-mode: "0600"
"#;
        assert_eq!(server(&manifest, at(2), Datastore::Join(at(1))), expected);
    }

    #[test]
    fn cluster_init_is_said_in_the_init_start_alone() {
        let manifest = Cluster::new().manifest(1);
        let init = server(&manifest, at(1), Datastore::Init);
        assert!(init.contains("cluster-init: \"true\"") && !init.contains("\nserver:"), "{init}");
        for other in [Datastore::Join(at(2)), Datastore::Resume(Some(at(2))), Datastore::Resume(None)] {
            assert!(!server(&manifest, at(1), other).contains("cluster-init"));
        }
    }

    #[test]
    fn the_shared_block_is_equal_on_all_servers() {
        let cluster = Cluster::new();
        let block = |n| {
            let text = server(&cluster.manifest(n), at(n), Datastore::Resume(None));
            text.split_once("# Equal on all servers.").unwrap().1.to_owned()
        };
        assert_eq!(block(1), block(2));
        assert_eq!(block(2), block(3));
    }

    #[test]
    fn a_worker_gets_no_key_that_only_servers_know() {
        let mut manifest = Cluster::new().manifest(4);
        manifest.taints = vec!["nvidia.com/gpu=present:NoSchedule".into()];
        manifest.kata = None;
        manifest.k3s.shared.push(("kubelet-arg+".into(), vec!["v=2".into()]));
        manifest.k3s.shared.push(("docker".into(), vec!["true".into()]));
        let expected = r#"# Written by muster-agent k3s-gate at each start, manifest 1.0.10.
server: "https://k3s.sharpi.muster:6443"
token-file: "/run/muster/token"
node-name: "mini-pc-4"
node-label: "muster.dev/class=mini-pc"
node-taint: "nvidia.com/gpu=present:NoSchedule"
kubelet-arg+: "v=2"
docker: "true"
"#;
        assert_eq!(worker(&manifest, None), expected);
    }

    #[test]
    fn the_owner_chooses_the_interface_of_the_pods_first() {
        let mut manifest = Cluster::new().manifest(4);
        assert!(flannel(&manifest, "eth1").ends_with("\nflannel-iface: \"eth1\"\n"));
        manifest.k3s.shared.push(("flannel-iface".into(), vec!["eth2".into()]));
        assert_eq!(flannel(&manifest, "eth1"), "");
        assert!(worker(&manifest, None).contains("flannel-iface: \"eth2\"\n"));
    }

    #[test]
    fn what_k3s_cannot_take_is_left_out_and_does_not_keep_it_from_starting() {
        let mut manifest = Cluster::new().manifest(1);
        let reserved = reserved::ALL.iter().flat_map(|key| [key.key.to_owned(), format!("{}+", key.key)]);
        let misspelt = ["", "+", "cluster-init++", "a: b\ncluster-init", "x y", "tls_san"].map(String::from);
        let wrong = ["disable-network-policy", "write-kubeconfig-mode"].map(String::from);
        for key in reserved.chain(misspelt).chain(wrong) {
            manifest.k3s.shared = vec![];
            let without = (server(&manifest, at(1), Datastore::Resume(None)), worker(&manifest, None));
            manifest.k3s.shared = vec![(key.clone(), vec!["never".into()])];
            let with = (server(&manifest, at(1), Datastore::Resume(None)), worker(&manifest, None));
            assert_eq!(with, without, "{key}");
            assert_eq!(left_out(&manifest).collect::<Vec<_>>(), [&key]);
        }
    }

    #[test]
    fn a_label_with_which_the_kubelet_would_not_start_is_left_out() {
        let mut manifest = Cluster::new().manifest(4);
        manifest.labels =
            vec![("node-role.kubernetes.io/worker".into(), "true".into()), ("rack".into(), "1".into())];
        let text = worker(&manifest, None);
        assert!(text.contains("rack=1") && !text.contains("node-role"), "{text}");
    }

    #[test]
    fn kata_s_label_needs_both_devices_and_yields_to_the_owner_s() {
        let (root, mut manifest) = (crate::testing::scratch(), Cluster::new().manifest(4));
        let is_labelled =
            |manifest: &Manifest| worker(&usable(manifest, &root), None).contains("kata-runtime=true");
        assert!(is_labelled(&manifest), "only files are required");
        manifest.kata.as_mut().unwrap().require = KataRequire::Kvm;
        for device in [KVM, VSOCK] {
            assert!(!is_labelled(&manifest), "{device}");
            root.write(device, b"", 0o600).unwrap();
        }
        assert!(is_labelled(&manifest));
        manifest.labels.push((SANDBOX_LABEL.0.into(), "false".into()));
        assert!(!is_labelled(&manifest));
    }

    #[test]
    fn no_value_can_leave_its_quotes() {
        let mut manifest = Cluster::new().manifest(4);
        manifest.labels = vec![("a".into(), "\"\ncluster-init: true".into())];
        let text = worker(&manifest, None);
        assert_eq!(text.lines().filter(|line| line.starts_with("cluster-init")).count(), 0, "{text}");
    }

    #[test]
    fn a_member_falls_back_to_the_next_declared_server_and_never_to_itself() {
        let servers = Cluster::new().manifest(1).k3s.servers;
        let next = |n, peers: &[Ipv4Addr]| fall_back(&servers, &Cluster::name(n), peers);
        assert_eq!(next(1, &[]), Some(at(2)));
        assert_eq!(next(3, &[]), Some(at(1)));
        assert_eq!(next(1, &[at(3)]), Some(at(3)));
        assert_eq!(next(2, &[at(1), at(3)]), Some(at(3)));
        assert_eq!(fall_back(&servers[..1], &Cluster::name(1), &[]), None);
    }
}
