//! Pods that test the size of Kata's guests. They succeed only with the released Kata and KVM. `image` has busybox.

use serde_json::{Value, json};

/// With Kata's own settings, its guest gets 32 MiB and does not boot.
pub fn with_only_a_cpu_limit(node: &str, image: &str) -> Value {
    pod("cpu-limit", node, image, json!({"cpu": "500m"}), "busybox uname -r")
}

/// Fills more than half of the node's memory, which is the default size of `/dev/shm`.
pub fn with_most_of_the_memory(node: &str, image: &str, node_mib: u64) -> Value {
    let filled = node_mib * 55 / 100;
    let script = format!("busybox dd if=/dev/urandom of=/dev/null bs={filled}M count=1 iflag=fullblock");
    pod("most-memory", node, image, json!({"memory": format!("{}Mi", filled + 128)}), &script)
}

fn pod(name: &str, node: &str, image: &str, limits: Value, script: &str) -> Value {
    json!({
        "apiVersion": "v1", "kind": "Pod", "metadata": {"name": format!("{name}-{node}")},
        "spec": {
            "runtimeClassName": "kata",
            "nodeSelector": {"kubernetes.io/hostname": node},
            "restartPolicy": "Never",
            "terminationGracePeriodSeconds": 0,
            "containers": [{
                "name": name, "image": image, "imagePullPolicy": "Never", "command": ["sh", "-c", script],
                "resources": {"requests": {"cpu": "1m"}, "limits": limits},
            }],
        },
    })
}
