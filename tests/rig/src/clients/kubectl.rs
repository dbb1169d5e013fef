//! Runs the real kubectl as the operator, after `muster kubeconfig`. Only the full mode has it.

use crate::cluster::Cluster;
use crate::programs::{self, KUBERNETES};
use serde_json::{Value, json};
use std::path::PathBuf;
use std::process::Command;

/// `None` if pods cannot run on this host.
pub fn program() -> Option<PathBuf> {
    Some(programs::kubernetes()?.join(KUBERNETES.split('+').next()?).join("kubectl"))
}

impl Cluster {
    pub fn kubectl_command(&self, args: &[&str]) -> Command {
        let mut command = self.provisioner.command(program().expect("only the full mode has kubectl"));
        command.args(args);
        command
    }

    /// It must succeed.
    #[track_caller]
    pub fn kubectl(&self, args: &[&str]) -> String {
        netns::must(&mut self.kubectl_command(args))
    }

    /// `kubectl get`. `Null` if that fails.
    pub fn get(&self, args: &[&str]) -> Value {
        let output = self.kubectl_command(&[&["get", "-o", "json"], args].concat()).output().unwrap();
        serde_json::from_slice(&output.stdout).unwrap_or_default()
    }

    /// `kubectl apply` of this text.
    #[track_caller]
    pub fn apply(&self, manifest: &str) -> String {
        let mut command = self.kubectl_command(&["apply", "--server-side", "--validate=false", "-f", "-"]);
        netns::must(command.stdin(crate::child::input(manifest)))
    }

    /// Starts a pod without a controller on this node, with an `emptyDir` at `/data`. Returns when it runs.
    pub fn run_pod(&self, name: &str, node: &str, script: &str) {
        let pod = json!({
            "apiVersion": "v1", "kind": "Pod", "metadata": {"name": name},
            "spec": {
                "nodeName": node,
                "volumes": [{"name": "data", "emptyDir": {}}],
                "containers": [{
                    "name": name, "image": "muster.test/busybox:1", "command": ["sh", "-c", script],
                    "volumeMounts": [{"name": "data", "mountPath": "/data"}],
                }],
            },
        });
        self.apply(&pod.to_string());
        self.wait(&format!("pod {name} runs"), || self.get(&["pod", name])["status"]["phase"] == "Running");
    }
}
