//! An option that the real kubelet refuses stops at one node, and its correction reaches all.

use rig::cluster::{Cluster, Mode};
use rig::config::{Config, name};

#[test]
#[ignore = "soak: a node waits three minutes before it reverts an option"]
fn a_wrong_option_is_reverted_on_the_worker_and_reaches_no_server() {
    let cluster = Cluster::start(Mode::Full(super::OLD), Config::new(3, 1));
    let muster = &cluster.provisioner;
    let apply = |argument: &str| {
        muster.edit(|config| config.set("k3s", "extra", toml::toml! { kubelet-arg = [argument] }));
        println!("{}", muster.must(&["apply", "--yes"]));
    };
    let server_starts = || [1, 2, 3].map(|n| cluster.machine(n).starts());
    let starts_before = server_starts();

    apply("max-podz=77");
    cluster.wait("the worker's k3s keeps failing", || cluster.machine(4).starts() > 8);
    cluster.wait_for(&name(4), "the worker has reverted the option", |it| {
        it.evidence["settings"]["trial"] == "failed"
    });
    cluster.settle();
    let status = muster.status_text();
    println!("{status}");
    assert!(status.contains("kubelet-arg"));
    assert_eq!(server_starts(), starts_before);

    apply("max-pods=77");
    let has_option =
        |n: &u8| cluster.machine(*n).run("cat /etc/rancher/k3s/config.yaml").contains("max-pods=77");
    for count in 1..=4 {
        cluster.wait("one more node has restarted k3s", || (1..=4).filter(has_option).count() == count);
    }
    cluster.wait("the last trial has passed", || !muster.status_text().contains("kubelet-arg"));
    for n in 1..=4 {
        assert_eq!(cluster.get(&["node", &name(n)])["status"]["capacity"]["pods"], "77");
    }
    assert_eq!(server_starts(), starts_before.map(|starts| starts + 1));
}
