//! The provisioner, installer, agent and node image of an earlier release create a cluster. Muster is then upgraded as
//! docs/upgrade.md says, and one node is rolled back. A volume and a Secret are kept throughout.

use super::lifecycle::{add_database, in_database};
use super::{SERVERS, WORKER, settings};
use crate::os_update::{register, versions};
use rig::clients::writer::Writer;
use rig::cluster::{Cluster, Mode};
use rig::config::{Config, name};
use rig::container::blank::KEEPS_ENTRIES;
use rig::lan::address;
use rig::programs::{KUBERNETES, arch, built, node_image, old_release, strip};
use rig::status::Machine;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

const MODE: Mode = Mode::Full(KUBERNETES);
/// On a real node the agent is a file, which can be replaced. In a container it is a bind mount.
const UNBIND_AGENT: &str =
    "cd /run/muster/bin; cp muster-agent copy; umount -l $PWD/muster-agent; mv copy muster-agent";

#[test]
#[ignore = "soak: part of `make soak`"]
fn a_cluster_of_de19932f_is_upgraded_in_the_middle_of_a_settings_rollout_and_keeps_its_data() {
    let upgrade = Upgrade::install("de19932f", "0.3.0", RootLogin::Refused);
    let cluster = &upgrade.cluster;
    let servers = [1, 2, 3].map(address);
    settings::start_rollout(cluster);
    let mut turns = Vec::new();
    (0..3).for_each(|_| settings::await_next_trial(cluster, &mut turns));
    assert!(SERVERS.contains(&turns[2].as_str()), "{turns:?}");
    cluster.wait("both workers and one server have the option", || {
        settings::count_kubelets_with_option(cluster) == 3
    });
    let writer =
        Writer::start_paced(cluster, &servers, Duration::from_secs(1), Duration::from_secs(2)).unwrap();

    upgrade.start_new_provisioner();
    cluster.wait("the new provisioner sees that server's trial", || {
        settings::find_node_on_trial(cluster).as_ref() == Some(&turns[2])
    });
    assert_eq!(settings::count_kubelets_with_option(cluster), 3, "two servers still wait");
    cluster.note(&cluster.provisioner.status_text());
    // The operator does not wait for the rollout.
    std::thread::scope(|scope| {
        scope.spawn(|| upgrade.update_os(&[]));
        (0..2).for_each(|_| settings::await_next_trial(cluster, &mut turns));
    });
    settings::await_end_of_rollout(cluster, 5);
    let gap = writer.end(&servers).unwrap().longest_gap;
    cluster.note(&format!("rolled out to {turns:?}; the longest time without a write was {gap:?}"));
    assert!(gap < Duration::from_secs(40));
    upgrade.update_adopted_worker();
    upgrade.roll_back_worker();
    assert_eq!(settings::count_kubelets_with_option(cluster), 5);
}

#[test]
#[ignore = "soak: part of `make soak`"]
fn a_cluster_of_d9ec3ee4_is_upgraded_without_ssh_and_keeps_its_data() {
    let upgrade = Upgrade::install("d9ec3ee4", "0.2.0", RootLogin::Refused);
    upgrade.replace_provisioner();
    let said = upgrade.update_os(&[]);
    assert!(!said.contains("--ssh"), "{said}");
    upgrade.update_adopted_worker();
    upgrade.roll_back_worker();
}

#[test]
#[ignore = "soak: part of `make soak`"]
fn a_cluster_of_1d96fe6c_is_upgraded_over_ssh_and_keeps_its_data() {
    let upgrade = Upgrade::install("1d96fe6c", "0.1.0", RootLogin::Allowed);
    let Upgrade { cluster, programs, .. } = &upgrade;
    upgrade.replace_provisioner();
    cluster.provisioner.must(&["apply", "--yes"]);

    // The servers' firmware deletes the old agent's trial entry, so they need the new agent first. The worker does not.
    (1..=3).for_each(|n| drop(cluster.machine(n).run(UNBIND_AGENT)));
    cluster.machine(4).put(KEEPS_ENTRIES, b"");
    cluster.machine(4).run("systemctl stop ssh.socket ssh.service");
    strip("muster-agent", &programs.join(format!("muster-agent-{}", arch())));
    let said = upgrade.update_os(&["--ssh", "--parts", programs.to_str().unwrap()]);
    assert_eq!(said.matches("updates with its old agent").count(), 1);
    assert!(said.contains("mini-pc-4 updates with its old agent"));
    upgrade.update_adopted_worker();
    upgrade.roll_back_worker();
}

/// Whether the installed nodes accept the operator's SSH key. The adopted worker's own user always does.
#[derive(Clone, Copy, PartialEq, Eq)]
enum RootLogin {
    Allowed,
    Refused,
}

/// Three servers, an installed worker and an adopted one, with what they had before the upgrade.
struct Upgrade {
    cluster: Cluster,
    /// What `images/lab/old-release.sh` has built.
    release: PathBuf,
    /// The directory with the PID 1 and the agent of each machine's next boot.
    programs: PathBuf,
    old_agent: &'static str,
    old_images: Vec<String>,
    identities: String,
}

impl Upgrade {
    /// Creates the cluster, the volume and the Secret with this commit, whose agents report the version `old_agent`.
    fn install(commit: &str, old_agent: &'static str, login: RootLogin) -> Self {
        let kubernetes = MODE.requirements().unwrap();
        let release = old_release(commit).unwrap();
        let mut cluster = Cluster::temporary();
        let mut config = Config::read(&release.join("cluster.toml")).unwrap();
        config.adapt(|name| SERVERS.contains(&name) || ["mini-pc-4", WORKER].contains(&name));
        config.set("k3s", "version", KUBERNETES);
        cluster.provisioner.use_program(&release.join(format!("muster-{}", arch()))).unwrap();
        cluster.provisioner.allow_login(&mut config).unwrap();
        if login == RootLogin::Refused {
            config.set("ssh", "authorized_keys", Vec::<String>::new());
        }
        cluster.provisioner.init(&config).unwrap();
        cluster.register_image(&release.join("node/root.erofs"), &[]);
        cluster.register_downloads(MODE);
        cluster.add_containers(MODE, kubernetes);
        let programs = cluster.dir.join("programs");
        boot_next(&release, &programs);
        for machine in &mut cluster.containers {
            machine.boot = programs.join("boot-machine");
            machine.agent = programs.join("muster-agent");
        }
        cluster.provisioner.serve();
        cluster.admit().unwrap();
        cluster.bring_up(MODE);
        assert_eq!(agents(&cluster), [old_agent; 5]);
        let ssh = cluster.provisioner.ssh(&format!("root@{}", address(1)), "true");
        assert_eq!(ssh.is_ok(), login == RootLogin::Allowed, "{ssh:?}");

        add_database(&cluster);
        in_database(&cluster, "echo kept >/data/log");
        cluster.kubectl(&["create", "secret", "generic", "kept", "--from-literal=password=sesame"]);
        let old_images = versions(&cluster);
        let identities = identities(&cluster);
        let upgrade = Self { cluster, release, programs, old_agent, old_images, identities };
        upgrade.assert_all_is_kept("before the upgrade");
        upgrade
    }

    fn replace_provisioner(&self) {
        self.start_new_provisioner();
        self.assert_all_is_kept("with the new provisioner");
    }

    fn start_new_provisioner(&self) {
        let muster = &self.cluster.provisioner;
        muster.stop();
        muster.use_program(&built("muster")).unwrap();
        muster.serve();
    }

    /// Rolls out today's image, with more options of `muster apply --system`. Returns that command's messages.
    fn update_os(&self, options: &[&str]) -> String {
        let cluster = &self.cluster;
        register(cluster, "second", &node_image().unwrap());
        boot_next(built("muster-agent").parent().unwrap(), &self.programs);
        // The old release's image may have been built after today's.
        let mut update = vec!["apply", "--system", "--yes", "--wait", "--allow-older"];
        update.extend_from_slice(options);
        let said = cluster.provisioner.check(&update, Duration::from_secs(1200)).unwrap().stderr;
        cluster.note(&said);
        assert_eq!(versions(cluster), ["second"; 4]);
        said
    }

    fn update_adopted_worker(&self) {
        let cluster = &self.cluster;
        cluster.adopt(cluster.container(WORKER));
        cluster.wait("all agents are new", || agents(cluster) == [env!("CARGO_PKG_VERSION"); 5]);
        self.assert_all_is_kept("with the new agents");
        cluster.provisioner.must(&["verify"]);
    }

    fn roll_back_worker(&self) {
        let cluster = &self.cluster;
        boot_next(&self.release, &self.programs);
        cluster.provisioner.must(&["node", "rollback", &name(4), "--yes", "--wait"]);
        assert_eq!(versions(cluster)[3], self.old_images[3]);
        assert_eq!(agents(cluster)[3], self.old_agent);
        self.assert_all_is_kept("after the rollback");
    }

    fn assert_all_is_kept(&self, when: &str) {
        let cluster = &self.cluster;
        cluster.settle();
        assert_eq!(in_database(cluster, "cat /data/log"), "kept\n", "{when}");
        assert_eq!(cluster.get(&["secret", "kept"])["data"]["password"], "c2VzYW1l", "{when}");
        assert_eq!(identities(cluster), self.identities, "{when}");
        (1..=4).for_each(|n| assert_eq!(cluster.machine(n).installs(), 1, "{} {when}", name(n)));
        cluster.note(&format!("{when}:\n{}", cluster.provisioner.must(&["status"])));
    }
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
