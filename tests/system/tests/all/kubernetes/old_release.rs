//! The provisioner, installer, agent and node image of commit `1d96fe6c` make a cluster. Muster is then upgraded as
//! docs/upgrade.md says, and one node is rolled back. A volume and a Secret are kept throughout.

use super::lifecycle::{add_database, in_database};
use super::{SERVERS, WORKER};
use crate::os_update::{register, versions};
use rig::cluster::{Cluster, Mode};
use rig::config::{Config, name};
use rig::container::blank::KEEPS_ENTRIES;
use rig::programs::{KUBERNETES, arch, built, node_image, old_release, strip};
use rig::status::Machine;
use std::fs;
use std::path::Path;
use std::time::Duration;

const MODE: Mode = Mode::Full(KUBERNETES);
/// On a real node the agent is a file, which can be replaced. In a container it is a bind mount.
const UNBIND_AGENT: &str =
    "cd /run/muster/bin; cp muster-agent copy; umount -l $PWD/muster-agent; mv copy muster-agent";

#[test]
#[ignore = "soak: part of `make soak`"]
fn a_cluster_of_the_previous_release_is_upgraded_and_keeps_its_data() {
    let kubernetes = MODE.requirements().unwrap();
    let old = old_release("1d96fe6c").unwrap();
    let mut cluster = Cluster::temporary();
    let mut config = Config::read(&old.join("cluster.toml")).unwrap();
    config.adapt(|name| SERVERS.contains(&name) || ["mini-pc-4", WORKER].contains(&name));
    config.set("k3s", "version", KUBERNETES);
    cluster.provisioner.use_program(&old.join(format!("muster-{}", arch()))).unwrap();
    cluster.provisioner.allow_login(&mut config).unwrap();
    cluster.provisioner.init(&config).unwrap();
    cluster.register_image(&old.join("node/root.erofs"), &[]);
    cluster.register_downloads(MODE);
    cluster.add_containers(MODE, kubernetes);
    let programs = cluster.dir.join("programs");
    boot_next(&old, &programs);
    for machine in &mut cluster.containers {
        (machine.boot, machine.agent) = (programs.join("boot-machine"), programs.join("muster-agent"));
    }
    let muster = &cluster.provisioner;
    muster.serve();
    cluster.admit().unwrap();
    cluster.bring_up(MODE);
    assert!(agents(&cluster).iter().all(|agent| agent.starts_with("0.1.0")), "{:?}", agents(&cluster));
    add_database(&cluster);
    in_database(&cluster, "echo kept >/data/log");
    cluster.kubectl(&["create", "secret", "generic", "kept", "--from-literal=password=sesame"]);
    let (first, before) = (versions(&cluster), identities(&cluster));
    let is_all_kept = |when: &str| {
        cluster.settle();
        assert_eq!(in_database(&cluster, "cat /data/log"), "kept\n", "{when}");
        assert_eq!(cluster.get(&["secret", "kept"])["data"]["password"], "c2VzYW1l", "{when}");
        assert_eq!(identities(&cluster), before, "{when}");
        (1..=4).for_each(|n| assert_eq!(cluster.machine(n).installs(), 1, "{} {when}", name(n)));
        cluster.note(&format!("{when}:\n{}", muster.must(&["status"])));
    };
    is_all_kept("before the upgrade");

    muster.stop();
    muster.use_program(&built("muster")).unwrap();
    muster.serve();
    is_all_kept("with the new provisioner");
    muster.must(&["apply", "--yes"]);

    register(&cluster, "second", &node_image().unwrap());
    boot_next(built("muster-agent").parent().unwrap(), &programs);
    // The servers' firmware deletes the old agent's trial entry, so they need the new agent first. The worker does not.
    (1..=3).for_each(|n| drop(cluster.machine(n).run(UNBIND_AGENT)));
    cluster.machine(4).put(KEEPS_ENTRIES, b"");
    cluster.machine(4).run("systemctl stop ssh.socket ssh.service");
    strip("muster-agent", &programs.join(format!("muster-agent-{}", arch())));
    // The old release's image may have been built after today's.
    let update = [
        "apply",
        "--system",
        "--yes",
        "--wait",
        "--allow-older",
        "--ssh",
        "--parts",
        programs.to_str().unwrap(),
    ];
    let said = muster.check(&update, Duration::from_secs(1200)).unwrap().stderr;
    cluster.note(&said);
    assert_eq!(said.matches("updates with its old agent").count(), 1);
    assert!(said.contains("mini-pc-4 updates with its old agent"));
    assert_eq!(versions(&cluster), ["second"; 4]);
    cluster.adopt(cluster.container(WORKER));
    let is_new = |agent: &String| agent.starts_with(env!("CARGO_PKG_VERSION"));
    cluster.wait("all agents are new", || agents(&cluster).iter().all(is_new));
    is_all_kept("with the new agents");
    muster.must(&["verify"]);

    boot_next(&old, &programs);
    muster.must(&["node", "rollback", &name(4), "--yes", "--wait"]);
    assert_eq!(versions(&cluster)[3], first[3]);
    assert!(!is_new(&agents(&cluster)[3]));
    is_all_kept("after the rollback");
}

/// The containers' boot images cannot run. So this chooses the PID 1 and the agent of their next boot.
fn boot_next(from: &Path, programs: &Path) {
    fs::create_dir_all(programs).unwrap();
    for name in ["boot-machine", "muster-agent"] {
        fs::copy(from.join(name), programs.join("new")).unwrap();
        fs::rename(programs.join("new"), programs.join(name)).unwrap();
    }
}

fn agents(cluster: &Cluster) -> Vec<String> {
    let version = |machine: &Machine| machine.versions["agent"].as_str().unwrap_or_default().to_owned();
    cluster.provisioner.status().machines.iter().map(version).collect()
}

/// A node or a volume that is created again gets another UID.
fn identities(cluster: &Cluster) -> String {
    cluster.kubectl(&["get", "nodes,pv,pvc", "-o", "jsonpath={.items[*].metadata.uid}"])
}
