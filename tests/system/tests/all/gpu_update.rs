//! An OS update is confirmed if a working GPU still works, and rolls back if it is gone. The GPU is simulated.

use crate::os_update::{changed_image, register, versions};
use rig::cluster::{Cluster, Mode};
use rig::config::{Config, name};
use rig::programs::node_image;

/// The files of a machine whose GPU works.
pub(crate) const GPU_FILES: &str =
    concat!(env!("CARGO_MANIFEST_DIR"), "/../../agent/tests/fixtures/gpu/rtx-host-works");

#[test]
#[ignore = "soak: part of `make soak`"]
fn an_update_that_loses_a_simulated_gpu_rolls_back() {
    let cluster = Cluster::new(Mode::Light, Config::new(1, 0));
    let muster = &cluster.provisioner;
    let wait_for_gpu = || {
        cluster.wait_for(&name(1), "the simulated GPU works", |it| {
            it.is_ready() && it.evidence["gpu"]["gpus"][0]["memory_bytes"].is_number()
        });
    };
    let with_gpu = changed_image(&cluster.dir, &simulate_gpu());
    register(&cluster, "first", &with_gpu);
    cluster.bring_up(Mode::Light);
    wait_for_gpu();

    register(&cluster, "no-gpu", &node_image().unwrap());
    let refusal = muster.refused(&["apply", "--system", "--yes", "--wait", "--ready-within", "60"]);
    assert!(refusal.contains("rolled back"), "{refusal}");
    assert!(muster.status_text().contains("a GPU that worked before is missing"));
    cluster.settle();
    wait_for_gpu();
    assert_eq!(versions(&cluster), ["first"]);

    register(&cluster, "second", &with_gpu);
    muster.must(&["apply", "--system", "--yes", "--wait"]);
    assert_eq!(versions(&cluster), ["second"]);
}

/// A script for [`changed_image`], after which the node service sees [`GPU_FILES`].
fn simulate_gpu() -> String {
    format!(
        "cp -r '{GPU_FILES}' usr/gpu; cp usr/gpu/usr/bin/* usr/bin
        mkdir etc/systemd/system/muster-agent.service.d; exec >etc/systemd/system/muster-agent.service.d/gpu.conf
        echo [Service]
        for dir in sys/bus sys/module proc/driver var/lib/rancher/k3s/agent/etc/containerd; do
            echo BindReadOnlyPaths=/usr/gpu/$dir:/$dir
        done"
    )
}
