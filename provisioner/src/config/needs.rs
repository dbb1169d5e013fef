//! What an option of k3s, or an argument for one of its components, needs of a node.

use muster_protocol::k3s::options::{self, Kind, argument_name};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Need {
    /// A file that exists when k3s starts.
    File,
    /// The same, with a secret in it.
    SecretFile,
    /// A path that can be written.
    Output,
    /// A directory that can be written and survives a reboot.
    Storage,
    Interface,
    /// An address to listen on. Loopback is fine.
    Listener,
    /// An address at which other machines reach this one.
    OwnAddress,
    /// A name or an address that belongs to one machine.
    Identity,
    /// Something that the node image lacks, unless the value is one of these.
    Lacking(&'static [&'static str], &'static str),
    /// It works on no node of Muster, unless the value is one of these.
    Breaking(&'static [&'static str], &'static str),
}

use Need::{Breaking, File, Identity, Interface, Lacking, Listener, Output, OwnAddress, SecretFile, Storage};

const OFF: &[&str] = &["false", "0", "f", "F", "FALSE", "False"];
const RUNTIME: Need = Lacking(
    &["/run/k3s/containerd/containerd.sock", "unix:///run/k3s/containerd/containerd.sock"],
    "the node image has only k3s's own containerd",
);
const PROVIDERS: Need = Lacking(&[], "the node image has no credential providers; use [registries]");
const ETCD: Need = Breaking(&[], "muster manages etcd's members and checks its data in the default place");

/// The need of one value of the option `key`, and the part of the value that it is about.
pub(super) fn need<'a>(key: &str, value: &'a str) -> Option<(Need, &'a str)> {
    if options::kind(key) != Some(Kind::Arguments) {
        return Some((of_option(key, value)?, value));
    }
    let (name, value) = (argument_name(value), value.split_once('=').map_or("true", |(_, value)| value));
    Some((of_argument(key, name, value)?, value))
}

fn of_option(key: &str, value: &str) -> Option<Need> {
    Some(match key {
        "flannel-conf" | "flannel-cni-conf" | "resolv-conf" => File,
        // It can also be the certificate itself, in Base64.
        "etcd-s3-endpoint-ca" if value.starts_with('/') || value.contains('.') => File,
        "log" | "write-kubeconfig" => Output,
        "default-local-storage-path" => Storage,
        "flannel-iface" => Interface,
        "bind-address" => OwnAddress,
        "advertise-address" | "node-external-ip" | "node-external-dns" | "node-internal-dns" => Identity,
        "container-runtime-endpoint" | "image-service-endpoint" => RUNTIME,
        "image-credential-provider-bin-dir" | "image-credential-provider-config" => PROVIDERS,
        "docker" => Lacking(OFF, "the node image has no Docker"),
        "selinux" => Lacking(OFF, "the node image has AppArmor, not SELinux"),
        "default-runtime" => Lacking(&[], "k3s finds no other runtime in the node image; use a RuntimeClass"),
        "snapshotter" => Lacking(
            &["overlayfs", "native", "stargz"],
            "the node image has neither the file system nor the programs for this snapshotter",
        ),
        "private-registry" => Lacking(
            &["/etc/rancher/k3s/registries.yaml"],
            "nodes have only the file that muster writes from [registries]",
        ),
        "vpn-auth-file" => Lacking(&[], "the node image has no Tailscale"),
        "write-kubeconfig-group" if value.parse::<u32>().is_err() => {
            Lacking(&["root", "adm", "sudo", "staff", "users"], "the node image has no such group")
        }
        "datastore-cafile" | "datastore-certfile" | "datastore-keyfile" => {
            Breaking(&[], "it is for an external database, and muster always uses embedded etcd")
        }
        "rootless" => Breaking(OFF, "muster runs k3s as root, in the node's own network"),
        "advertise-port" => Breaking(&["0", "6443"], "the API server listens on port 6443"),
        "disable-apiserver-lb" => Breaking(OFF, "workers need this load balancer to become ready"),
        "disable-scheduler" | "disable-controller-manager" => {
            Breaking(OFF, "it applies to all servers, so no pod would start")
        }
        _ => return None,
    })
}

/// Components have hundreds of arguments, which change with each version. Most are recognised by their form.
fn of_argument(key: &str, name: &str, value: &str) -> Option<Need> {
    let ends = |endings: &[&str]| endings.iter().any(|ending| name.ends_with(ending));
    Some(match name {
        "data-dir"
        | "wal-dir"
        | "name"
        | "force-new-cluster"
        | "initial-cluster"
        | "initial-cluster-state"
            if key == "etcd-arg" =>
        {
            ETCD
        }
        "etcd-servers" => ETCD,
        "secure-port" if key == "kube-apiserver-arg" => Breaking(&["6444"], "k3s expects it on port 6444"),
        "hostname-override" => Breaking(&[], "a Node must have exactly the machine's name"),
        "container-runtime-endpoint" | "image-service-endpoint" | "containerd" => RUNTIME,
        "image-credential-provider-bin-dir" | "image-credential-provider-config" => PROVIDERS,
        "config-dir" => Lacking(
            &["/var/lib/rancher/k3s/agent/etc/kubelet.conf.d"],
            "nodes have no such directory; name one file with `config`",
        ),
        "provider-id" | "advertise-address" | "advertise-client-urls" | "initial-advertise-peer-urls" => {
            Identity
        }
        "node-ip" | "address" | "listen-peer-urls" => OwnAddress,
        _ if ends(&["bind-address"]) || name.starts_with("listen-") => Listener,
        "root-dir" => Breaking(&["/var/lib/kubelet"], "muster looks for pod data in /var/lib/kubelet"),
        "cert-dir" => Storage,
        "audit-log-path" | "log-file" | "log-outputs" | "lock-file" | "debug-socket-path"
        | "pod-manifest-path" => Output,
        _ if ends(&["-dir"]) => Output,
        // These look like paths, but are none.
        _ if name.contains("cgroup") || ends(&["-prefix", "runtime-config"]) => return None,
        "token-auth-file" | "encryption-provider-config" => SecretFile,
        _ if ends(&["private-key-file", "signing-key-file", "-keyfile", "client-key", "kubeconfig"]) => {
            SecretFile
        }
        _ if value.starts_with('/') || ends(&["file", "config", "-conf"]) && value.contains('.') => File,
        _ if ends(&["-file"]) => File,
        _ => return None,
    })
}
