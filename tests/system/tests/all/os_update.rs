//! A cluster gets an OS update while clients write and read. A broken update stops at the first node, which rolls back.

use netns::must;
use rig::clients::{reader, writer::Writer};
use rig::cluster::{Cluster, Mode};
use rig::config::{Config, name};
use rig::lan::address;
use rig::programs::node_image;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

const VOLUME: &str = "/var/lib/rancher/k3s/storage/pvc-1_db_data-0";
const DROP_IN: &str = "mkdir etc/systemd/system/k3s.service.d; cd etc/systemd/system/k3s.service.d; echo [Service] >broken.conf";

#[test]
#[ignore = "slow; needs machines"]
fn an_os_update_keeps_all_data_and_a_broken_one_stops_at_the_first_node() {
    let cluster = Cluster::start(Mode::Light, Config::new(3, 1).with_kata());
    let (muster, servers) = (&cluster.provisioner, [1, 2, 3].map(address));
    (1..=4).for_each(|n| {
        drop(cluster.machine(n).run(&format!("mkdir -p {VOLUME}; echo data of {n} >{VOLUME}/file")))
    });
    let (writer, reader) =
        (Writer::start(&cluster, &servers).unwrap(), reader::start(muster, &servers).unwrap());
    let first = versions(&cluster).remove(0);
    assert!(muster.status_text().contains(&format!("mini-pc-4: {first}, ")), "the age is shown");

    let mut broken = vec![("k3s-does-not-start", Some(k3s_fails()))];
    if rig::is_soak() {
        let unready = format!(
            "echo kubelet-not-ready >etc/faults; {DROP_IN}
            echo BindReadOnlyPaths=/etc/faults:/var/lib/rancher/k3s/standin-faults >>broken.conf"
        );
        broken.push((
            "agent-does-not-start",
            Some("rm etc/systemd/system/*.wants/muster-agent.service".into()),
        ));
        broken.extend([("systemd-does-not-start", None), ("never-ready", Some(unready))]);
    }
    for (version, script) in broken {
        let image = script.map_or_else(
            || image_without_systemd(&cluster.dir),
            |script| changed_image(&cluster.dir, &script),
        );
        register(&cluster, version, &image);
        let told = muster.refused(&["apply", "--system", "--yes", "--wait", "--ready-within", "40"]);
        assert!(
            told.contains(&format!("mini-pc-1 did not become ready with the OS image {version}")),
            "{told}"
        );
        cluster.settle();
        assert_eq!(versions(&cluster), [first.as_str(); 4]);
        let avoided = format!("installs avoid the OS image {version}, which has failed on mini-pc-1");
        assert!(muster.status_text().contains(&avoided), "the failure is remembered");
        let got = format!(" is being updated to the OS image {version}");
        assert_eq!(muster.events().iter().filter(|event| event.ends_with(&got)).count(), 1, "nobody follows");
        cluster.note(&format!("{version}: the first node rolled back"));
    }

    register(&cluster, "second", &node_image().unwrap());
    muster.must(&["apply", "--system", "--yes", "--wait"]);
    assert_eq!(versions(&cluster), ["second"; 4]);
    // The last node may report that it is ready a moment after the rollout has ended.
    cluster.wait("no warning is left", || !muster.status_text().contains("warning"));
    assert_eq!(
        muster.must(&["apply", "--system", "--plan"]).matches("it has the newest OS image").count(),
        4
    );
    cluster.note("all are updated");

    muster.must(&["node", "rollback", &name(4), "--yes", "--wait"]);
    assert_eq!(versions(&cluster), ["second", "second", "second", first.as_str()]);
    cluster.settle();
    for n in 1..=4 {
        assert_eq!(cluster.machine(n).run(&format!("cat {VOLUME}/file")), format!("data of {n}\n"));
        assert_eq!(cluster.machine(n).installs(), 1, "{} was installed once", name(n));
    }
    let written = writer.end(&servers).unwrap();
    assert!(written.names.len() > 50, "only {} writes", written.names.len());
    let reads = reader.end();
    println!("the longest time without a write was {:?}; {reads:?}", written.longest_gap);
    assert!(written.longest_gap < Duration::from_secs(20), "{:?}", written.longest_gap);
    assert!(reads.failed == 0 && reads.answered > 50, "{reads:?}");
}

/// A script for [`changed_image`].
pub(crate) fn k3s_fails() -> String {
    format!("{DROP_IN}; echo ExecStartPre=/bin/false >>broken.conf")
}

/// The OS image of each installed node.
pub(crate) fn versions(cluster: &Cluster) -> Vec<String> {
    let machines = cluster.provisioner.status().machines.into_iter();
    machines.filter_map(|machine| Some(machine.system?.version)).collect()
}

/// Registers a node image with its own boot image.
pub(crate) fn register(cluster: &Cluster, version: &str, image: &Path) {
    cluster.register_image(image, &["--image-version", version, "--cmdline", &format!("version={version}")]);
}

/// The node image after `script` has run in its root.
pub(crate) fn changed_image(dir: &Path, script: &str) -> PathBuf {
    let work = tempfile::tempdir_in(dir).unwrap();
    let script = format!(
        "mkdir lower upper work root; mount -o loop,ro \"$0\" lower
        mount -t overlay -o lowerdir=lower,upperdir=upper,workdir=work none root
        (cd root; {script}); mke2fs -q -F -t ext4 -O ^has_journal -d root ../broken.ext4 600M"
    );
    must(
        Command::new("unshare")
            .args(["--mount", "sh", "-ec", &script])
            .arg(node_image().unwrap())
            .current_dir(&work),
    );
    dir.join("broken.ext4")
}

/// A root file system with nothing but an init that ends at once.
fn image_without_systemd(dir: &Path) -> PathBuf {
    let script = "mkdir -p empty/sbin empty/usr empty/var; cp /bin/false empty/sbin/init; mke2fs -q -t ext4 -d empty empty.ext4 8M";
    must(Command::new("sh").args(["-ec", script]).current_dir(dir));
    dir.join("empty.ext4")
}
