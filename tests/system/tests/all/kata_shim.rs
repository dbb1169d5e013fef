//! containerd 2 loads Muster's drop-in, and hands Kata's pods to a stand-in shim, which runs them with runc.

use crate::kubernetes::drains::{assert_user_ends_before_its_storage, start_storage_and_its_user};
use rig::cluster::{Cluster, Mode};
use rig::config::Config;
use serde_json::{Value, json};

/// The first k3s that reads drop-ins.
const K3S: &str = "v1.36.0+k3s1";
const BUNDLES: &str = "/run/k3s/containerd/io.containerd.runtime.v2.task/k8s.io";
const ALLOWED: &str = "io.katacontainers.config.hypervisor.default_memory";

#[test]
#[ignore = "soak: only with scripts/k3s-versions.sh"]
fn a_kata_pod_gets_only_allowed_annotations_and_ends_before_its_storage() {
    assert!(rig::programs::kata_shim().is_some(), "hint: scripts/k3s-versions.sh kata_shim");
    let cluster = Cluster::start(Mode::Full(K3S), Config::new(1, 1).with_kata());
    cluster.wait("the RuntimeClass exists", || cluster.get(&["runtimeclass", "kata"]).is_object());
    start_storage_and_its_user(&cluster, |pod| {
        pod["spec"]["runtimeClassName"] = "kata".into();
        pod["metadata"]["annotations"] = json!({
            ALLOWED: "512",
            "io.katacontainers.config.hypervisor.kernel_params": "quiet",
            "io.katacontainers.config.runtime.disable_guest_seccomp": "true",
            "io.katacontainers.config.agent.enable_tracing": "true",
        });
    });

    let script = format!("for mark in {BUNDLES}/*/kata-stand-in; do cat ${{mark%/*}}/config.json; done");
    let specs = cluster.machine(1).run(&script);
    let received = serde_json::Deserializer::from_str(&specs).into_iter::<Value>().map(|spec| {
        let spec = spec.unwrap();
        let keys = spec["annotations"].as_object().unwrap().keys();
        Vec::from_iter(keys.filter(|key| key.starts_with("io.katacontainers.")).cloned())
    });
    assert_eq!(Vec::from_iter(received), [[ALLOWED]; 2], "for the sandbox and its container");
    cluster.note("the shim has got only the allowed annotation");

    assert_user_ends_before_its_storage(&cluster);
}
