//! Checks that the nodes have what the options of `[k3s] extra` need.
//!
//! All servers get the same options, and the node image has a read-only root. The system of an adopted machine is its
//! owner's, so its files, programs and interfaces are not judged. The k3s gate does not use these rules: what was applied
//! before still reaches k3s.

use super::checked::{K3sConfig, MachineConfig, Os};
use super::interface_names::{InterfaceNames, explain_unknown_name, merge_files};
use super::needs::{Need, need};
use super::read_extra::setting;
use super::reader::Reader;
use super::wire;
use muster_protocol::ids::Role;
use muster_protocol::k3s::options::{self, Kind, argument_name};
use muster_protocol::k3s::plain;
use muster_protocol::networkd::NetworkFiles;
use muster_protocol::settings::{FILES, is_below};
use std::net::IpAddr;

/// On the data partition.
const PERSISTENT: &[&str] = &["/var", "/mnt", "/srv"];
const WRITABLE: &[&str] = &[
    "/run",
    "/tmp",
    "/etc/rancher",
    "/etc/cni",
    "/opt/cni",
    "/usr/libexec/kubernetes/kubelet-plugins/volume/exec",
    "/dev/null",
    "/dev/stderr",
    "/dev/stdout",
];
/// Outputs that are no files.
const STREAMS: &[&str] = &["-", "default", "stderr", "stdout", "systemd/journal"];
/// Files that every node has.
const PRESENT: &[&str] =
    &["/dev/null", "/etc/resolv.conf", "/run/muster/resolv.conf", "/etc/ssl/certs/ca-certificates.crt"];
/// How the files begin that k3s generates in /var/lib/rancher/k3s.
const GENERATED: &[&str] = &[
    "agent/client-",
    "agent/server-ca.",
    "agent/serving-",
    "server/cred/encryption-config.json",
    "server/tls/client-",
    "server/tls/etcd/",
    "server/tls/request-header-ca.",
    "server/tls/server-ca.",
    "server/tls/service.",
    "server/tls/serving-",
];

const REMOVE: &str = "remove it from `extra`";
const DROP_IN: &str = "remove it from `extra`; a single node can have it in /etc/rancher/k3s/config.yaml.d";

pub(super) fn check(
    reader: &mut Reader<'_>,
    written: &wire::K3s,
    k3s: &K3sConfig,
    all: &[MachineConfig],
    shared_files: &NetworkFiles,
) {
    for (key, values) in &k3s.extra {
        let Some(at) = written.extra.get(key) else { continue };
        // k3s passes the storage path on to a provisioner that serves all nodes.
        let is_for_all = options::is_for_workers(key) || plain(key) == "default-local-storage-path";
        let nodes: Vec<_> = all.iter().filter(|machine| is_for_all || machine.role == Role::Server).collect();
        for whole in values {
            let Some((need, value)) = need(plain(key), whole).filter(|(_, value)| !value.is_empty()) else {
                continue;
            };
            let Some((why, hint)) = unmet(need, value, &nodes, k3s, shared_files) else { continue };
            let name = match options::kind(key) {
                Some(Kind::Arguments) => format!("`{}` in `{key}`", argument_name(whole)),
                _ => format!("`{key}`"),
            };
            // One value at a time, so that an applied one stays valid when others in its list change.
            let shown = setting(key, std::slice::from_ref(whole));
            reader.cannot_work(at, ("k3s.extra", &shown), format!("{name} cannot work: {why}"), hint);
        }
    }
}

/// Why these nodes do not meet the need, and a hint.
fn unmet(
    need: Need,
    value: &str,
    nodes: &[&MachineConfig],
    k3s: &K3sConfig,
    shared_files: &NetworkFiles,
) -> Option<(String, String)> {
    let has_image = nodes.iter().any(|machine| machine.os == Os::Muster);
    let is_shared = nodes.len() > 1;
    let own = nodes.first().and_then(|machine| machine.address).filter(|_| !is_shared);
    let is_foreign = |address: IpAddr| {
        let is_local = address.is_unspecified() || need == Need::Listener && address.is_loopback();
        !is_local && own.is_none_or(|own| own.address != address)
    };
    let lacks_interface = |machine: &&MachineConfig| {
        machine.os == Os::Muster && !InterfaceNames::of(&merge_files(shared_files, machine)).may_have(value)
    };
    let (why, hint): (String, &str) = match need {
        Need::File | Need::SecretFile => return missing_file(need, value, has_image, k3s),
        Need::Output if has_image && !value.split(',').all(is_writable) => {
            (format!("nodes cannot write to `{value}`"), "write a path below /var, such as /var/log")
        }
        Need::Storage if has_image && !is_persistent(value) => (
            format!("`{value}` is read-only on the nodes, or lost on reboot"),
            "write a path below /var, /mnt or /srv",
        ),
        Need::Interface if nodes.iter().any(lacks_interface) => (
            explain_unknown_name(value),
            "remove it from `extra`; each node uses the interface that has its address",
        ),
        Need::Listener | Need::OwnAddress if addresses(value).any(is_foreign) => (
            format!("`{value}` is not the LAN address of every node that gets it"),
            "remove it from `extra`, or write 0.0.0.0 as the address",
        ),
        Need::Identity if is_shared => {
            (format!("`{value}` can belong to one machine, but {} nodes would get it", nodes.len()), DROP_IN)
        }
        Need::Lacking(fine, why) if has_image && !fine.contains(&value) => (why.into(), DROP_IN),
        Need::Breaking(fine, why) if !fine.contains(&value) => (why.into(), REMOVE),
        _ => return None,
    };
    Some((why, hint.into()))
}

fn missing_file(need: Need, path: &str, has_image: bool, k3s: &K3sConfig) -> Option<(String, String)> {
    let declared = path.strip_prefix(FILES).and_then(|name| name.strip_prefix('/'));
    let generated = path.strip_prefix("/var/lib/rancher/k3s/").unwrap_or_default();
    let exists = match declared {
        Some(name) => need == Need::File && k3s.files.contains_key(name),
        None => {
            !has_image
                || PRESENT.contains(&path)
                || GENERATED.iter().any(|start| generated.starts_with(start))
        }
    };
    let name = path.rsplit('/').next().unwrap_or_default();
    (!exists).then(|| match need {
        Need::SecretFile => (
            format!("`{path}` holds a secret, which muster cannot distribute to the nodes"),
            "remove it from `extra`; on each node, copy the file to /etc/rancher/k3s and set the option in config.yaml.d there".into(),
        ),
        _ => (
            format!("nodes have no file `{path}`"),
            format!(
                "remove it, or add the file's text to [k3s.files] as \"{name}\" and write {FILES}/{name} here; anyone on the LAN can read it"
            ),
        ),
    })
}

fn is_in(path: &str, directories: &[&str]) -> bool {
    !path.split('/').any(|part| part == "..") && directories.iter().any(|directory| is_below(path, directory))
}

fn is_persistent(path: &str) -> bool {
    is_in(path, PERSISTENT) && !is_in(path, &["/var/run", "/var/lock"])
}

fn is_writable(path: &str) -> bool {
    STREAMS.contains(&path) || is_in(path, PERSISTENT) || is_in(path, WRITABLE)
}

/// The addresses in a list of addresses or URLs, with or without ports.
fn addresses(list: &str) -> impl Iterator<Item = IpAddr> {
    list.split(',').filter_map(|one| {
        let one = one.rsplit("://").next().unwrap_or(one).trim_end_matches('/');
        let without_port = || one.rsplit_once(':')?.0.trim_matches(['[', ']']).parse().ok();
        one.parse().ok().or_else(without_port)
    })
}

#[cfg(test)]
mod tests {
    use crate::config::{checked::Config, parse};

    /// Three installed servers.
    const PLAIN: &str = include_str!("../../tests/fixtures/check/ok-plain.toml");

    /// The first option of each line works, and the others do not.
    const OPTIONS: &str = r#"
        docker = false | docker = true | rootless = true | selinux = true | default-runtime = "nvidia"
        snapshotter = "native" | snapshotter = "zfs" | container-runtime-endpoint = "/run/crio/crio.sock"
        bind-address = "0.0.0.0" | bind-address = "192.168.1.11" | bind-address = "127.0.0.1"
        advertise-port = 6443 | advertise-port = 443 | node-external-dns = "a.lan" | disable-scheduler = true
        flannel-iface = "eth1" | flannel-iface = "eno1" | vpn-auth-file = "/var/vpn"
        log = "/var/log/k3s.log" | log = "k3s.log" | write-kubeconfig = "/root/.kube/config"
        resolv-conf = "/run/muster/files/a.yaml" | resolv-conf = "/run/muster/files/b" | flannel-conf = "/var/f"
        secrets-encryption = true | private-registry = "/etc/r.yaml" | etcd-s3-endpoint-ca = "/etc/ca.pem"
        default-local-storage-path = "/mnt/a/" | default-local-storage-path = "/mnt2"
        default-local-storage-path = "/srv" | default-local-storage-path = "/var/../opt"
        default-local-storage-path = "/var/a" | default-local-storage-path = "/tmp/a"
        kubelet-arg = "kube-reserved-cgroup=/system.slice" | kubelet-arg = "--root-dir=/data"
        kubelet-arg = "node-ip=0.0.0.0" | "kubelet-arg+" = "node-ip=192.168.1.11"
        kubelet-arg = "resolv-conf=" | kubelet-arg = "config=kubelet.yaml" | kubelet-arg = "hostname-override=a"
        kube-proxy-arg = "metrics-bind-address=127.0.0.1:10249" | kube-scheduler-arg = "bind-address=192.168.1.11"
        etcd-arg = "listen-metrics-urls=http://[::]:2381" | etcd-arg = "listen-metrics-urls=http://10.0.0.1:2381"
        etcd-arg = "quota-backend-bytes=8" | etcd-arg = "wal-dir=/mnt/wal"
        kube-apiserver-arg = "audit-log-path=-" | kube-apiserver-arg = "audit-log-path=/audit.log"
        kube-apiserver-arg = "runtime-config=a.k8s.io/v1=true" | kube-apiserver-arg = "oidc-ca-file=/etc/ca"
        kube-apiserver-arg = "audit-policy-file=/run/muster/files/a.yaml" | kube-apiserver-arg = "audit-policy-file=/var/a"
        kube-apiserver-arg = "client-ca-file=/var/lib/rancher/k3s/server/tls/client-ca.crt"
        tls-san = "/x" | kube-apiserver-arg = "token-auth-file=/run/muster/files/a.yaml""#;

    fn with(file: &str, option: &str) -> Config {
        let old = file.lines().find(|line| line.starts_with("extra = ")).unwrap();
        let new = format!("extra = {{ {option} }}\nfiles = {{ \"a.yaml\" = \"a\" }}");
        parse("t", &file.replace(old, &new)).unwrap()
    }

    #[test]
    fn an_option_that_cannot_work_is_refused_by_name_and_stays_valid_where_it_was_applied() {
        for line in OPTIONS.lines().skip(1) {
            let mut options = line.split('|').map(str::trim);
            assert_eq!(with(PLAIN, options.next().unwrap()).unusable, [], "{line}");
            for option in options {
                let config = with(PLAIN, option);
                let [unusable] = &config.unusable[..] else { panic!("{option}: {:?}", config.unusable) };
                let key = option.split(' ').next().unwrap().trim_matches('"');
                assert!(unusable.fault.what.contains(&format!("`{key}` cannot work: ")), "{unusable}");
                assert_eq!(config.k3s.extra.len(), 1, "{option} still reaches the nodes");
                assert!(config.clone().usable("t", &config.unusable).is_ok());
            }
        }
    }

    #[test]
    fn only_the_nodes_that_get_an_option_count() {
        let adopted = PLAIN.replace("role = ", "os = \"keep\"\nrole = ").replace("move_vip = true", "");
        let single = PLAIN.replace("\"server\"", "\"worker\"").replacen("\"worker\"", "\"server\"", 1);
        let single = single.replace("[cluster]", "[cluster]\ntopology = \"single\"");
        for (file, option, works) in [
            (&adopted, "docker = true, flannel-iface = \"eno1\", resolv-conf = \"/a\", log = \"/a\"", true),
            (&adopted, "node-external-ip = \"192.168.1.11\"", false),
            (&single, "node-external-ip = \"203.0.113.1\", bind-address = \"192.168.1.11\"", true),
            (&single, "bind-address = \"192.168.1.12\"", false),
            (&single, "kubelet-arg = \"node-ip=192.168.1.11\"", false),
        ] {
            assert_eq!(with(file, option).unusable.is_empty(), works, "{option}");
        }
    }
}
