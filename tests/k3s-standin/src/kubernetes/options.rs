//! The command lines and configuration files of Kubernetes and containerd. Pure. Certificates are where k3s has them.

use crate::base::paths::Paths;
use crate::base::settings::Settings;
use crate::kubernetes::containerd::render_config;
use crate::kubernetes::host::Host;
use serde_json::{Value, json};
use std::path::{Path, PathBuf};

/// On a server, the API server's own port. On a worker, that of the load balancer.
pub const API_PORT: u16 = 6444;
/// On a worker, the port that leads to the API servers themselves. The stand-in in front of them speaks only HTTP/1.1.
pub const HTTP2_PORT: u16 = 6445;
pub const SOCKET: &str = "/run/k3s/containerd/containerd.sock";
const POD_CIDR: &str = "10.42.0.0/16";
const SERVICE_CIDR: &str = "10.43.0.0/16";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Program {
    ApiServer,
    ControllerManager,
    Scheduler,
    Containerd,
    Kubelet,
    Proxy,
}

impl Program {
    pub fn name(self) -> &'static str {
        match self {
            Self::ApiServer => "kube-apiserver",
            Self::ControllerManager => "kube-controller-manager",
            Self::Scheduler => "kube-scheduler",
            Self::Containerd => "containerd",
            Self::Kubelet => "kubelet",
            Self::Proxy => "kube-proxy",
        }
    }
}

/// What the options depend on.
pub struct Options {
    pub paths: Paths,
    pub settings: Settings,
    pub node: String,
    pub ip: String,
    /// As k3s writes it: `v1.34.3+k3s1`.
    pub release: String,
    pub host: Host,
    /// Where this node's programs reach the API: [`API_PORT`] or [`HTTP2_PORT`].
    pub api_port: u16,
    /// The directory of `scripts/kubernetes.sh`.
    pub bundle: PathBuf,
    pub has_containerd_2: bool,
}

impl Options {
    /// The directory for configuration files.
    pub fn run(&self) -> PathBuf {
        self.paths.rooted("/run/k3s/standin")
    }

    /// The directory whose files change the kubelet's configuration, as in k3s 1.32 and later.
    pub fn kubelet_drop_ins(&self) -> PathBuf {
        self.paths.agent().join("etc/kubelet.conf.d")
    }

    /// Our own options, then those of `PROGRAM-arg` in config.yaml, which win.
    pub fn arguments(&self, program: Program) -> Vec<String> {
        let (run, tls) = (self.run(), self.paths.tls());
        let (run, tls) = (run.display(), tls.display());
        let Self { node, ip, release, settings, .. } = self;
        let mut all = match program {
            Program::ApiServer => self.api_server(),
            Program::ControllerManager => vec![
                format!("kubeconfig={run}/admin.kubeconfig"),
                "secure-port=0".into(),
                "allocate-node-cidrs".into(),
                format!("cluster-cidr={POD_CIDR}"),
                format!("service-cluster-ip-range={SERVICE_CIDR}"),
                format!("root-ca-file={tls}/server-ca.crt"),
                format!("service-account-private-key-file={tls}/service.key"),
                format!("flex-volume-plugin-dir={run}/flex"),
            ],
            Program::Scheduler => vec![format!("kubeconfig={run}/admin.kubeconfig"), "secure-port=0".into()],
            Program::Containerd => vec![format!("config={run}/containerd.toml"), "log-level=warn".into()],
            Program::Kubelet => vec![
                // An upgrade waits for this text on the Node.
                format!("version={release}"),
                format!("kubeconfig={run}/kubelet.kubeconfig"),
                format!("config={run}/kubelet.json"),
                format!("config-dir={}", self.kubelet_drop_ins().display()),
                format!("hostname-override={node}"),
                format!("node-ip={ip}"),
                format!("node-labels={}", settings.node_label.join(",")),
            ],
            Program::Proxy => self.proxy(),
        };
        if program == Program::Kubelet && !settings.node_taint.is_empty() {
            all.push(format!("register-with-taints={}", settings.node_taint.join(",")));
        }
        all.extend(settings.program_arg.get(program.name()).into_iter().flatten().cloned());
        all.iter().map(|option| format!("--{}", option.trim_start_matches('-'))).collect()
    }

    fn api_server(&self) -> Vec<String> {
        let (run, tls) = (self.run(), self.paths.tls());
        let (run, tls) = (run.display(), tls.display());
        vec![
            format!("version={}", self.release),
            format!("secure-port={API_PORT}"),
            format!("advertise-address={}", self.ip),
            format!("cert-dir={run}/certs"),
            "etcd-servers=https://127.0.0.1:2379".into(),
            format!("etcd-cafile={tls}/etcd/server-ca.crt"),
            format!("etcd-certfile={tls}/etcd/client.crt"),
            format!("etcd-keyfile={tls}/etcd/client.key"),
            format!("tls-cert-file={tls}/serving-kube-apiserver.crt"),
            format!("tls-private-key-file={tls}/serving-kube-apiserver.key"),
            format!("client-ca-file={tls}/client-ca.crt"),
            "anonymous-auth=false".into(),
            "allow-privileged=true".into(),
            "authorization-mode=Node,RBAC".into(),
            "enable-admission-plugins=NodeRestriction".into(),
            format!("requestheader-client-ca-file={tls}/request-header-ca.crt"),
            "requestheader-allowed-names=system:auth-proxy".into(),
            "requestheader-username-headers=X-Remote-User".into(),
            "requestheader-group-headers=X-Remote-Group".into(),
            format!("service-account-key-file={tls}/service.pub"),
            format!("service-account-signing-key-file={tls}/service.key"),
            "service-account-issuer=https://kubernetes.default.svc.cluster.local".into(),
            format!("service-cluster-ip-range={SERVICE_CIDR}"),
            format!("kubelet-client-certificate={tls}/client-admin.crt"),
            format!("kubelet-client-key={tls}/client-admin.key"),
            "kubelet-preferred-address-types=InternalIP".into(),
        ]
    }

    fn proxy(&self) -> Vec<String> {
        let mut all = vec![
            format!("kubeconfig={}/kube-proxy.kubeconfig", self.run().display()),
            format!("hostname-override={}", self.node),
            format!("cluster-cidr={POD_CIDR}"),
            // The node image has no iptables.
            "proxy-mode=nftables".into(),
        ];
        match self.host {
            Host::Machine => {}
            // Without masquerading, a Service would not reach pods on the same node unless the host has br_netfilter.
            // The zeros leave the host's settings alone.
            Host::Container => all.extend(
                [
                    "masquerade-all",
                    "oom-score-adj=0",
                    "conntrack-max-per-core=0",
                    "conntrack-tcp-timeout-established=0",
                    "conntrack-tcp-timeout-close-wait=0",
                ]
                .map(String::from),
            ),
        }
        all
    }

    /// The configuration files, by their paths below [`Self::run`].
    pub fn files(&self) -> Vec<(&'static str, String)> {
        let (agent, tls) = (self.paths.agent(), self.paths.tls());
        let client =
            |stem: PathBuf| kubeconfig(self.api_port, &agent.join("server-ca.crt"), &stem).to_string();
        vec![
            ("admin.kubeconfig", client(tls.join("client-admin"))),
            ("kubelet.kubeconfig", client(agent.join("client-kubelet"))),
            ("kube-proxy.kubeconfig", client(agent.join("client-kube-proxy"))),
            ("kubelet.json", self.kubelet().to_string()),
            ("containerd.toml", render_config(self)),
            ("cni.template", self.pod_network().to_string()),
            // No pull leaves the machine: every registry is a closed port of its own loopback.
            ("registries/_default/hosts.toml", "server = \"http://127.0.0.1:1\"\n".into()),
        ]
    }

    fn kubelet(&self) -> Value {
        let agent = self.paths.agent();
        let mut config = json!({
            "apiVersion": "kubelet.config.k8s.io/v1beta1",
            "kind": "KubeletConfiguration",
            "containerRuntimeEndpoint": format!("unix://{SOCKET}"),
            "tlsCertFile": agent.join("serving-kubelet.crt"),
            "tlsPrivateKeyFile": agent.join("serving-kubelet.key"),
            "authentication": {"x509": {"clientCAFile": agent.join("client-ca.crt")}},
            "clusterDNS": ["10.43.0.10"],
            "clusterDomain": "cluster.local",
            "resolvConf": "",
            "failSwapOn": false,
            "volumePluginDir": self.run().join("flex"),
            // An image that was deleted could not be pulled again.
            "imageGCHighThresholdPercent": 100,
        });
        let own = match self.host {
            Host::Machine => json!({
                "cgroupDriver": "systemd",
                "evictionHard": {"nodefs.available": "5%", "imagefs.available": "5%"},
            }),
            // Its disk may be the host's, which can be nearly full and still have room.
            Host::Container => json!({
                "cgroupDriver": "cgroupfs",
                "cgroupsPerQOS": false,
                // With a directory of drop-ins, an empty list would become the default again.
                "enforceNodeAllocatable": ["none"],
                "oomScoreAdj": 0,
                "evictionHard": {"nodefs.available": "100Mi", "imagefs.available": "100Mi"},
            }),
        };
        crate::api::objects::merge(&mut config, &own);
        config
    }

    /// A container machine's disk may itself be on overlayfs, which cannot hold another one.
    pub fn snapshotter(&self) -> &'static str {
        match self.host {
            Host::Machine => "overlayfs",
            Host::Container => "native",
        }
    }

    /// containerd fills in the Node's range of addresses.
    fn pod_network(&self) -> Value {
        let ranges = json!([[{"subnet": "{{.PodCIDR}}"}]]);
        json!({"cniVersion": "1.0.0", "name": "pods", "plugins": [{
            "type": "bridge", "bridge": "cni0", "isDefaultGateway": true, "hairpinMode": true, "ipMasq": false,
            "ipam": {"type": "host-local", "dataDir": self.run().join("ipam"), "ranges": ranges},
        }]})
    }
}

fn kubeconfig(port: u16, ca: &Path, stem: &Path) -> Value {
    let cluster = json!({"server": format!("https://127.0.0.1:{port}"), "certificate-authority": ca});
    let user =
        json!({"client-certificate": stem.with_extension("crt"), "client-key": stem.with_extension("key")});
    json!({
        "apiVersion": "v1", "kind": "Config", "current-context": "local",
        "clusters": [{"name": "local", "cluster": cluster}],
        "users": [{"name": "local", "user": user}],
        "contexts": [{"name": "local", "context": {"cluster": "local", "user": "local"}}],
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::settings::read_flags;

    fn options(host: Host, flags: &[&str]) -> Options {
        let flags: Vec<String> = flags.iter().map(ToString::to_string).collect();
        Options {
            paths: Paths::new(Path::new("/"), None),
            settings: Settings::meant(&read_flags(&flags).unwrap()).unwrap(),
            node: "mini-pc-1".into(),
            ip: "10.77.0.11".into(),
            release: "v1.34.3+k3s1".into(),
            api_port: API_PORT,
            host,
            bundle: "/bundle".into(),
            has_containerd_2: false,
        }
    }

    #[test]
    fn an_option_of_config_yaml_comes_last_and_keeps_its_commas() {
        let options = options(Host::Machine, &["--kubelet-arg=system-reserved=cpu=1,memory=1Gi"]);
        assert_eq!(options.arguments(Program::Kubelet).last().unwrap(), "--system-reserved=cpu=1,memory=1Gi");
        assert!(!options.arguments(Program::Proxy).concat().contains("system-reserved"));
    }

    #[test]
    fn a_machine_with_its_own_kernel_gets_no_workaround_for_containers() {
        let options = options(Host::Machine, &[]);
        assert_eq!(options.kubelet()["cgroupDriver"], "systemd");
        assert!(options.kubelet()["cgroupsPerQOS"].is_null());
        let containerd: toml::Table = toml::from_str(&render_config(&options)).unwrap();
        assert_eq!(
            containerd["plugins"]["io.containerd.grpc.v1.cri"]["disable_cgroup"].as_bool(),
            Some(false)
        );
        assert!(!options.arguments(Program::Proxy).concat().contains("conntrack"));
    }
}
