//! Makes the objects of a run, all in a namespace of its own. Pure.
//!
//! On each node, one pod serves a web page, and another one then asks for DNS names, the Service and the pages of all
//! other nodes. It writes what works into its termination message, so nothing has to be executed in a running pod.

use super::plan::{GPU, GpuState, Node};
use serde_json::{Value, json};
use std::net::IpAddr;

/// The label of our namespaces.
pub(super) const MANAGED_BY: (&str, &str) = ("app.kubernetes.io/managed-by", "muster-verify");
pub(super) const PREFIX: &str = "muster-verify-";
const PORT: u16 = 8080;

const WEB: &str = r#"echo "$TOKEN" >/www/index.html && exec busybox httpd -f -p 8080 -h /www"#;

/// Writes a word for each check that has passed, and `end` at the end. All checks run at the same time.
/// Each is repeated until it passes or `$SECONDS_LEFT` are over, because rules for a new Service and routes
/// to a new pod take a moment.
///
/// Versions of busybox differ in the exit code and layout of `nslookup`, so only the address counts. `wget
/// -T` crashes in 1.35, so the time is limited from outside.
const ASK: &str = r#"
exec >/dev/termination-log
page() {
  until [ "$(busybox wget -q -O - "http://$1:8080/" 2>&1)" = "$TOKEN" ]; do busybox sleep 1; done
}
name() {
  while read -r key domain others; do
    [ "$key" = search ] && zone=${domain#*.}
  done </etc/resolv.conf
  while :; do
    for word in $(busybox nslookup "kubernetes.default.$zone" 2>&1); do
      [ "$word" = "$KUBERNETES_SERVICE_HOST" ] && return
    done
    busybox sleep 1
  done
}
trap 'echo end; exit 0' TERM
{ name; echo dns; } &
checks=$!
{ page "$SERVICE"; echo service; } &
checks="$checks $!"
for peer in $PEERS; do
  { page "${peer#*=}"; echo "peer ${peer%%=*}"; } &
  checks="$checks $!"
done
{ busybox sleep "$SECONDS_LEFT"; kill $$; } &
wait $checks
echo end
"#;

/// Some sandboxes do not share the file of the termination message with the host. After an error, Kubernetes
/// uses the log instead. So this always ends with an error.
const KERNEL: &str = "busybox uname -r | busybox tee /dev/termination-log; exit 42";
pub(super) const KERNEL_CODE: i64 = 42;

/// Opening its file starts a GPU, so no program of NVIDIA is needed. NVIDIA's runtime also starts a container without
/// `/dev/nvidia-uvm`, in which no CUDA program can run.
const OPEN: &str = r#"
exec >/dev/termination-log 2>&1
if ! true 2>/dev/null 3</dev/nvidia-uvm; then
  echo "cannot open /dev/nvidia-uvm, which CUDA needs (hint: run nvidia-modprobe -u -c 0 on the node)"
  exit 1
fi
for gpu in /dev/nvidia[0-9]*; do
  true 3<"$gpu" && echo "opened $gpu"
done
"#;

/// The values that all pods of a run share.
#[derive(Debug, Clone)]
pub(super) struct Run {
    pub(super) namespace: String,
    /// The content of the web page. Another device that answers at a pod's address does not know it.
    pub(super) token: String,
    /// The time for all checks. Kubernetes ends the pods a minute later, even if this program was killed.
    pub(super) seconds: u64,
}

impl Run {
    pub(super) fn namespace(&self) -> Value {
        json!({
            "apiVersion": "v1",
            "kind": "Namespace",
            "metadata": {
                "name": self.namespace,
                // The cluster's default may be stricter.
                "labels": {MANAGED_BY.0: MANAGED_BY.1, "pod-security.kubernetes.io/enforce": "baseline"},
            },
        })
    }

    pub(super) fn service(&self) -> Value {
        json!({
            "apiVersion": "v1",
            "kind": "Service",
            "metadata": {"name": "web"},
            "spec": {"selector": {"app": "web"}, "ports": [{"port": PORT}]},
        })
    }

    /// The pods that a node starts with: the web page, and those that need no other pod.
    pub(super) fn first_pods(&self, node: &Node) -> Vec<Value> {
        let mut pods = vec![self.pod("web", node, WEB, &json!([{"name": "TOKEN", "value": self.token}]))];
        if let Ok(class) = &node.kata {
            let mut pod = self.pod("kata", node, KERNEL, &json!([]));
            pod["spec"]["runtimeClassName"] = class.as_str().into();
            // With only a CPU limit, Kata starts its smallest guest.
            pod["spec"]["containers"][0]["resources"]["limits"] = json!({"cpu": "1"});
            pods.push(pod);
        }
        if node.gpu == GpuState::Offered {
            let mut pod = self.pod("gpu", node, OPEN, &json!([]));
            pod["spec"]["runtimeClassName"] = "nvidia".into();
            pod["spec"]["containers"][0]["resources"]["limits"] = json!({GPU: "1"});
            pods.push(pod);
        }
        pods
    }

    /// `webs` has the addresses of all web pods that run.
    pub(super) fn ask(&self, node: &Node, service: &str, webs: &[(&Node, IpAddr)]) -> Value {
        let peers = webs.iter().filter(|(peer, _)| *peer != node);
        let peers: Vec<String> = peers.map(|(peer, at)| format!("{}={at}", peer.number)).collect();
        let variables = json!([
            {"name": "TOKEN", "value": self.token},
            {"name": "SERVICE", "value": service},
            {"name": "PEERS", "value": peers.join(" ")},
            {"name": "SECONDS_LEFT", "value": (self.seconds / 5).to_string()},
        ]);
        self.pod("ask", node, ASK, &variables)
    }

    fn pod(&self, app: &str, node: &Node, script: &str, variables: &Value) -> Value {
        // Like the pods of a DaemonSet: the scheduler decides, but only this node fits.
        let this_node = json!({"key": "metadata.name", "operator": "In", "values": [node.name]});
        json!({
            "apiVersion": "v1",
            "kind": "Pod",
            "metadata": {"name": node.pod(app), "labels": {"app": app}},
            "spec": {
                "affinity": {"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": {
                    "nodeSelectorTerms": [{"matchFields": [this_node]}],
                }}},
                "tolerations": [{"operator": "Exists"}],
                "restartPolicy": "Never",
                "terminationGracePeriodSeconds": 0,
                "activeDeadlineSeconds": self.seconds + 60,
                "automountServiceAccountToken": false,
                "enableServiceLinks": false,
                "containers": [{
                    "name": app,
                    "image": node.image.as_ref().ok(),
                    "imagePullPolicy": "Never",
                    // Kubernetes expands `$(NAME)` here, and turns `$$` into `$`.
                    "command": ["sh", "-c", script.replace('$', "$$")],
                    "env": variables,
                    "terminationMessagePolicy": "FallbackToLogsOnError",
                    "resources": {"requests": {"cpu": "1m", "memory": "8Mi"}},
                    "securityContext": {
                        "runAsUser": 65534,
                        "runAsNonRoot": true,
                        "allowPrivilegeEscalation": false,
                        "capabilities": {"drop": ["ALL"]},
                    },
                    "volumeMounts": [{"name": "www", "mountPath": "/www"}],
                }],
                "volumes": [{"name": "www", "emptyDir": {}}],
            },
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::operations::verification::plan::tests::node;
    use nix::sys::signal::{Signal, killpg};
    use nix::unistd::Pid;
    use std::os::unix::process::CommandExt;
    use std::process::{Child, Command};

    /// Ends the script and everything that it has started.
    struct Group(Child);

    impl Drop for Group {
        fn drop(&mut self) {
            let group = Pid::from_raw(i32::try_from(self.0.id()).unwrap());
            let _all_have_ended = killpg(group, Signal::SIGKILL);
            self.0.wait().unwrap();
        }
    }

    #[test]
    fn the_shell_gets_each_script_as_it_is_written() {
        let run = Run { namespace: "n".into(), token: "t".into(), seconds: 30 };
        let node = Node { gpu: GpuState::Offered, ..node(0) };
        let pods = run.first_pods(&node).into_iter().chain([run.ask(&node, "10.43.0.7", &[])]);
        let as_the_kubelet_expands =
            |pod: Value| pod["spec"]["containers"][0]["command"][2].as_str().unwrap().replace("$$", "$");
        assert_eq!(pods.map(as_the_kubelet_expands).collect::<Vec<_>>(), [WEB, KERNEL, OPEN, ASK]);
    }

    #[test]
    #[ignore = "needs busybox"]
    fn a_gpu_that_opens_is_told_apart_from_one_that_does_not() {
        let folder = tempfile::tempdir().unwrap();
        let path = |name: &str| folder.path().join(name).to_str().unwrap().to_string();
        let script =
            OPEN.replace("/dev/termination-log", &path("log")).replace("/dev/nvidia", &path("nvidia"));
        let run = || {
            let ended =
                Command::new("busybox").args(["sh", "-c", &script]).status().expect("starting busybox");
            (ended.success(), std::fs::read_to_string(path("log")).unwrap())
        };
        std::fs::write(path("nvidiactl"), "").unwrap();
        assert!(!run().0, "there is no GPU");
        std::fs::write(path("nvidia0"), "").unwrap();
        let (has_passed, said) = run();
        assert!(!has_passed && said.contains("nvidia-uvm"), "{said}");
        std::fs::write(path("nvidia-uvm"), "").unwrap();
        assert_eq!(run(), (true, format!("opened {}\n", path("nvidia0"))));
        std::fs::remove_file(path("nvidia0")).unwrap();
        assert!(!run().0, "there is only the driver");
    }

    /// Runs the scripts in busybox, without a container. `nslookup` only repeats the name that it gets.
    #[test]
    #[ignore = "needs busybox"]
    fn the_scripts_tell_what_works() {
        let folder = tempfile::tempdir().unwrap();
        let path = |name: &str| folder.path().join(name).to_str().unwrap().to_string();
        std::fs::create_dir(path("www")).unwrap();
        std::fs::write(path("resolv.conf"), "search mine.svc.cluster.local svc.cluster.local lan\n").unwrap();
        // No other test is given this port, but httpd can bind it.
        let reserved = tokio::net::TcpSocket::new_v4().unwrap();
        reserved.set_reuseaddr(true).unwrap();
        reserved.bind(([0, 0, 0, 0], 0).into()).unwrap();
        let port = reserved.local_addr().unwrap().port();
        let start = |script: &str, token: &str, seconds: &str| {
            let script = script
                .replace("8080", &port.to_string())
                .replace("/www", &path("www"))
                .replace("/dev/termination-log", &path("log"))
                .replace("/etc/resolv.conf", &path("resolv.conf"))
                .replace("busybox nslookup", "echo");
            let mut command = Command::new("busybox");
            command.args(["sh", "-c", &script]).process_group(0).envs([
                ("TOKEN", token),
                ("SERVICE", "127.0.0.1"),
                ("PEERS", "1=127.0.0.1 10=127.0.0.2"),
                ("SECONDS_LEFT", seconds),
                ("KUBERNETES_SERVICE_HOST", "kubernetes.default.svc.cluster.local"),
            ]);
            Group(command.spawn().expect("starting busybox"))
        };
        let ask = |token: &str, seconds: &str| {
            assert!(start(ASK, token, seconds).0.wait().unwrap().success());
            let text = std::fs::read_to_string(path("log")).unwrap();
            let mut lines: Vec<String> = text.lines().map(ToString::to_string).collect();
            assert_eq!(lines.pop().as_deref(), Some("end"));
            lines.sort_unstable();
            lines
        };
        let _web = start(WEB, "ours", "");
        assert_eq!(ask("ours", "60"), ["dns", "peer 1", "peer 10", "service"]);
        let others = ask("another page", "1");
        assert!(others.iter().all(|line| line == "dns"), "{others:?}");
    }
}
