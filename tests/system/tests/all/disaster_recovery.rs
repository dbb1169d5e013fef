//! All servers lose their disks, and the cluster comes back from the snapshot on a worker. The commands are read from
//! docs/disaster-recovery.md. The machines are containers, and are installed onto disk files by the agent's own boot.
//!
//! Each scenario takes minutes, so only one runs outside `make soak`.

use muster::recovery::{backup::find, snapshot};
use muster_agent::state::MANIFEST;
use muster_protocol::backup::Backup;
use muster_protocol::{lan, wire};
use rig::clients::web;
use rig::cluster::{Cluster, Mode};
use rig::config::{CLUSTER, Config, K3S, name};
use rig::container::Container;
use rig::lan::address;
use rig::programs::KUBERNETES;
use rig::provisioner::NOT_SILENT_YET;
use rig::wait::{LIMIT, clock_ms};
use std::fs;
use std::ops::Deref;
use std::path::PathBuf;
use std::time::Duration;

const PAGE: &str = include_str!("../../../../docs/disaster-recovery.md");
const WORKER: u8 = 4;
const SECRET: &str = "apiVersion: v1\nkind: Secret\nmetadata:\n  name: kept\ndata:\n  password: c2VzYW1l\n";

#[test]
#[ignore = "soak: part of `make soak`"]
fn the_only_server_and_the_provisioner_come_back_from_a_worker() {
    let cluster = Disaster::new(Mode::Light, 1);
    cluster.lose_the_provisioner_and_the_servers();
    cluster.follow("Restore the provisioner");
    cluster.restore_the_cluster();
}

#[test]
#[ignore = "soak: part of `make soak`"]
fn a_deployment_and_its_secret_come_back_with_real_kubernetes() {
    let cluster = Disaster::new(Mode::Full(KUBERNETES), 3);
    let replicas = || web::wait_for_replicas(cluster.lan.provisioner(), address(WORKER));
    cluster.apply(web::MANIFEST);
    cluster.kubectl(&["set", "env", "deployment/web", "--from=secret/kept", "--keys=password"]);
    cluster.kubectl(&["rollout", "status", "deployment/web", "--timeout=400s"]);
    replicas();
    cluster.lose_the_servers(&[1, 2, 3]);
    cluster.restore_the_cluster();
    replicas();
    cluster.note("all replicas answer");

    // New pods can have the password only from the restored cluster. The kubeconfig is the one from before.
    cluster.kubectl(&["delete", "pods", "-l", "app=web"]);
    replicas();
    let password = cluster.kubectl(&["exec", "deployment/web", "--", "sh", "-c", "echo $PASSWORD"]);
    assert_eq!(password.trim(), "sesame");
}

#[test]
#[ignore = "slow; needs machines"]
fn three_servers_and_the_provisioner_come_back_and_two_old_disks_make_no_second_cluster() {
    let cluster = Disaster::new(Mode::Light, 3);
    let (key, confirm) = (cluster.recovery_key(), ["--confirm", CLUSTER]);
    let told = cluster
        .provisioner
        .refused(&[["cluster", "restore", "--recovery-key", &key].as_slice(), &confirm].concat());
    assert!(told.contains("the cluster is not lost"), "{told}");
    cluster.lose_the_provisioner_and_the_servers();
    cluster.follow("Restore the provisioner");
    cluster.restore_the_cluster();

    // Together they have a quorum of the old cluster. Of the new one, they reach only the worker.
    cluster.provisioner.stop();
    cluster.servers().for_each(Container::power_off);
    let starts = [2, 3].map(|n| cluster.machine(n).starts());
    for n in [2, 3] {
        fs::rename(cluster.old_disk(n), cluster.machine(n).disk_path()).unwrap();
        cluster.machine(n).power_on();
    }
    let has_retired = |n: &u8| cluster.machine(*n).count("agent.log", "moving the old datastore aside") == 1;
    cluster.wait("both have moved their data aside", || [2, 3].iter().all(has_retired));
    assert_eq!([2, 3].map(|n| cluster.machine(n).starts()), starts, "k3s never starts with the old data");
}

#[test]
#[ignore = "soak: part of `make soak`"]
fn a_new_machine_starts_from_the_snapshot_and_a_server_with_its_old_disk_joins() {
    let cluster = Disaster::new(Mode::Light, 3);
    cluster.lose_the_servers(&[1, 2]);
    fs::remove_file(cluster.machine(1).key_path()).unwrap();
    cluster.follow("Restore the cluster");
    cluster.servers().for_each(Container::power_on);
    cluster.wait("the new machine has asked for admission", || {
        let shown = cluster.provisioner.run(&["node", "show", &name(1)], LIMIT).unwrap().stdout;
        cluster.machine(1).key().is_some_and(|key| shown.contains(&key.public().fingerprint().to_string()))
    });
    cluster.follow("A server is a new machine");
    cluster.follow("Switch the servers on");
    cluster.is_back();
    assert_eq!(cluster.machine(3).installs(), 1, "its disk was not erased");
}

/// The second restore uses the snapshot that the worker has kept from before the first.
#[test]
#[ignore = "soak: part of `make soak`"]
fn a_second_restore_keeps_its_data_although_two_old_servers_come_back() {
    let cluster = Disaster::new(Mode::Light, 3);
    let muster = &cluster.provisioner;
    cluster.lose_the_servers(&[1, 2, 3]);
    cluster.restore_the_cluster();
    assert!(write_secret(cluster.machine(1), "abandoned"));
    cluster.lose_the_servers(&[]);

    let script = "cat /var/lib/muster/snapshot-before-restore-*";
    let kept = cluster.machine(WORKER).inside("sh").args(["-c", script]).output().unwrap();
    assert!(kept.status.success(), "the worker has no snapshot from before the restore");
    let file = cluster.dir.join("kept-snapshot");
    fs::write(&file, kept.stdout).unwrap();
    let key = cluster.recovery_key();
    let restore = [
        "cluster",
        "restore",
        "--recovery-key",
        &key,
        "--confirm",
        CLUSTER,
        "--from",
        file.to_str().unwrap(),
    ];
    let plan = muster.check_after_refusals(&restore, NOT_SILENT_YET, LIMIT).unwrap().stderr;
    let first = cluster.servers().find(|server| plan.contains(&format!("2. {} (key", server.name))).unwrap();
    first.power_on();
    cluster.wait("it has started from the snapshot", || muster.status().cluster.state == "up");
    assert!(write_secret(first, "early"));

    // The others hear nothing of the restore, and run the old cluster before they meet the restored server.
    muster.stop();
    cluster.lan.drop_port(lan::PORT, true).unwrap();
    first.power_off();
    let old_servers = || cluster.servers().filter(|server| server.n != first.n);
    old_servers().for_each(Container::power_on);
    cluster.wait("the old cluster runs", || old_servers().all(|server| has_secret(server, "abandoned")));
    first.power_on();
    cluster.wait("the restored server answers", || has_secret(first, "kept"));
    let mut written = vec!["kept".to_owned(), "early".to_owned()];
    // This takes longer than an election of etcd.
    for second in 0..15 {
        let secret = format!("late-{second}");
        assert!(write_secret(first, &secret) && has_secret(first, "early"), "the old cluster has taken over");
        written.push(secret);
        netns::stop::pause(Duration::from_secs(1)).unwrap();
    }
    assert!(
        old_servers().all(|server| has_secret(server, "abandoned")),
        "both clusters have run side by side"
    );

    cluster.lan.drop_port(lan::PORT, false).unwrap();
    muster.serve();
    cluster.wait("the old servers have joined", || {
        old_servers().all(|server| has_secret(server, "early")) && cluster.is_ready()
    });
    for server in cluster.servers() {
        let lost = Vec::from_iter(written.iter().filter(|secret| !has_secret(server, secret)));
        assert!(lost.is_empty() && !has_secret(server, "abandoned"), "{} lacks {lost:?}", server.name);
    }

    // The command asks its questions before the provisioner finds that this cluster is alive.
    let refusal = |options: &[&str]| muster.refused(&[restore.as_slice(), options].concat());
    let told = refusal(&["--first", "mini-pc-1"]);
    assert!(told.contains("not confirmed") && told.contains("--old-servers-off"), "{told}");
    let told = refusal(&["--first", "mini-pc-1", "--old-servers-off"]);
    assert!(told.contains("the cluster is not lost"), "{told}");
}

/// The backup predates a cancelled reinstall, a revoked SSH key and a new setting.
#[test]
#[ignore = "soak: part of `make soak`"]
fn an_old_backup_of_the_provisioner_erases_restarts_and_reverts_nothing() {
    const KEY: &str = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIGxhYmxhYmxhYmxhYmxhYmxhYmxhYmxhYmxhYmxhYmxh gone";
    const SETTING: &str = "max-pods=77";
    let cluster = Disaster::new(Mode::Light, 3);
    let (muster, worker) = (&cluster.provisioner, cluster.machine(WORKER));
    let backup = cluster.dir.join("backup").display().to_string();
    let count_manifests = |text: &str| {
        let has = |node: &&Container| {
            node.inside("grep").args(["-qaF", text, MANIFEST]).status().unwrap().success()
        };
        cluster.containers.iter().filter(has).count()
    };
    muster.edit(|config| config.set("ssh", "authorized_keys", vec![KEY]));
    muster.must(&["apply", "--yes"]);
    cluster.wait("all nodes have the key", || count_manifests(KEY) == 4);
    worker.power_off();
    muster.must(&["node", "reinstall", &worker.name, "--yes"]);
    muster.must(&["backup", &backup]);
    muster.must(&["node", "cancel", &worker.name]);
    let started_ms = clock_ms();
    worker.power_on();
    cluster.wait_for(&worker.name, "is back", |it| it.is_ready_since(started_ms));
    let starts = worker.starts();
    muster.edit(|config| {
        config.set("ssh", "authorized_keys", Vec::<&str>::new());
        config.set("k3s", "extra", toml::toml! { kubelet-arg = [SETTING] });
    });
    muster.must(&["apply", "--yes"]);
    cluster.wait("the worker restarts with the setting", || worker.starts() > starts);
    // The servers would restart for it too, whatever the restore does.
    muster.must(&["rollout", "pause"]);
    cluster.wait("the key is gone", || count_manifests(KEY) == 0);
    let newest = fs::read(muster.config_file()).unwrap();
    let count_starts = || cluster.containers.iter().map(Container::starts).sum::<usize>();
    let look = || [count_manifests(KEY), count_manifests(SETTING), worker.installs(), count_starts()];
    let unchanged = [0, 1, 1, count_starts()];

    muster.lose_everything();
    let restore = ["restore", "--recovery-key", &cluster.recovery_key(), "--from", &backup];
    let said = muster.check(&restore, LIMIT).unwrap().stderr;
    assert!(said.contains(&format!("muster node reinstall {}", worker.name)), "{said}");
    cluster.register(Mode::Light);
    muster.serve();
    let count_keeping =
        || muster.run(&["status", "-o", "json"], LIMIT).unwrap().stdout.matches("manifest-kept").count();
    cluster.wait("all nodes keep their manifests", || count_keeping() == 4);
    muster.must(&["apply", "--yes"]);
    let plan = muster.check(&["apply", "--overwrite", "--plan"], LIMIT).unwrap().stderr;
    cluster.note(&format!("{said}{}{plan}", muster.status_text()));
    assert!(plan.contains("this SSH key gets access") && plan.contains("gone"), "{plan}");
    assert_eq!((count_keeping(), look()), (4, unchanged));

    muster.must(&["rollout", "pause"]);
    fs::write(muster.config_file(), newest).unwrap();
    muster.must(&["apply", "--yes"]);
    // A number has the store's generation in the middle.
    cluster.wait("all nodes have a new manifest", || count_manifests("\"number\":\"1.0.") == 0);
    cluster.settle();
    assert_eq!((count_keeping(), look()), (0, unchanged));
}

/// Returns whether the server has acknowledged it.
fn write_secret(server: &Container, secret: &str) -> bool {
    server.put("secret.yaml", SECRET.replace("kept", secret).as_bytes());
    server.kubectl(&["apply", "--server-side", "-f", "/run/machine/secret.yaml"]).is_some()
}

fn has_secret(server: &Container, secret: &str) -> bool {
    server.kubectl(&["get", "secret", secret, "-o", "json"]).is_some_and(|found| found.contains("c2VzYW1l"))
}

/// A cluster with a worker and a Secret, and what is known of it before the disaster.
struct Disaster {
    cluster: Cluster,
    id: muster_protocol::ids::ClusterId,
    etcd_id: Option<String>,
    worker_starts: usize,
}

impl Deref for Disaster {
    type Target = Cluster;

    fn deref(&self) -> &Cluster {
        &self.cluster
    }
}

impl Disaster {
    fn new(mode: Mode, servers: u8) -> Self {
        let cluster = Cluster::start(mode, Config::new(servers, 1));
        let (muster, worker_starts) = (&cluster.provisioner, cluster.machine(WORKER).starts());
        fs::rename(muster.state("keys/recovery.key"), cluster.dir.join("recovery.key")).unwrap();
        muster.must(&["admission", "close"]);
        let mut cluster = Self { id: muster.trust().cluster, etcd_id: None, worker_starts, cluster };
        cluster.wait("the cluster is ready", || cluster.is_ready());
        cluster.wait("the worker has a snapshot", || cluster.snapshot_time().is_some());
        // With this much, the snapshot has several chunks.
        let secret = format!("{SECRET}  large: {}\n", "QUJD".repeat(150_000));
        cluster.machine(1).put("secret.yaml", secret.as_bytes());
        let apply = ["apply", "--server-side", "-f", "/run/machine/secret.yaml"];
        cluster.wait("a Secret is written", || cluster.machine(1).kubectl(&apply).is_some());
        cluster.etcd_id = cluster.provisioner.status().etcd.unwrap().cluster_id;
        cluster
    }

    fn servers(&self) -> impl Iterator<Item = &Container> {
        self.containers.iter().filter(|machine| machine.n != WORKER)
    }

    fn recovery_key(&self) -> String {
        self.dir.join("recovery.key").to_str().unwrap().into()
    }

    fn old_disk(&self, n: u8) -> PathBuf {
        self.dir.join(format!("old-disk-{n}"))
    }

    fn is_ready(&self) -> bool {
        let status = self.provisioner.status();
        let voters = status.etcd.as_ref().map_or(0, |etcd| etcd.members.len());
        status.is_settled() && status.cluster.state == "up" && voters == self.servers().count()
    }

    /// When the worker's snapshot was taken.
    fn snapshot_time(&self) -> Option<u64> {
        let cluster = self.id;
        let found = self.lan.provisioner().run(move || snapshot::ask(&[address(WORKER)], cluster).unwrap());
        found.join().unwrap().pop().map(|found| found.snapshot.taken_at)
    }

    /// The snapshot with the Secret reaches the worker when the provisioner is gone already.
    fn lose_the_provisioner_and_the_servers(&self) {
        let file = self.dir.join("backup");
        self.provisioner.must(&["backup", file.to_str().unwrap()]);
        let backup = wire::decode::<Backup>(&fs::read(&file).unwrap()).unwrap();
        let newest = backup.check(&self.provisioner.trust(), 0).unwrap();
        self.wait("the worker has the provisioner's backup", || {
            let claims = self.lan.provisioner().run(|| find::ask(&[address(WORKER)]).unwrap());
            claims.join().unwrap().values().any(|claim| claim.backup >= newest)
        });
        self.provisioner.lose_everything();
        self.lose_the_servers(&Vec::from_iter(self.servers().map(|server| server.n)));
    }

    /// All are switched off, and these get an empty disk. The hour until the next snapshot is cut short by hand.
    fn lose_the_servers(&self, emptied: &[u8]) {
        let now = || clock_ms() / 1000;
        let written = now();
        self.wait("a second has passed", || now() > written + 1);
        self.machine(1).take_snapshot();
        self.wait("the worker has a snapshot with the Secret", || self.snapshot_time() > Some(written));
        self.servers().for_each(Container::power_off);
        for n in emptied {
            fs::rename(self.machine(*n).disk_path(), self.old_disk(*n)).unwrap();
            self.machine(*n).empty_disk();
        }
    }

    fn restore_the_cluster(&self) {
        self.follow("Restore the cluster");
        self.servers().for_each(Container::power_on);
        self.follow("Switch the servers on");
        self.is_back();
    }

    /// Runs the commands in the section of the page whose heading has these words.
    fn follow(&self, heading: &str) {
        let section =
            PAGE.split("\n#").find(|section| section.lines().next().unwrap().contains(heading)).unwrap();
        let blocks = section.split("```").skip(1).step_by(2);
        let mut commands: Vec<&str> =
            blocks.flat_map(str::lines).map(str::trim).filter(|line| !line.is_empty()).collect();
        if commands.is_empty() {
            let steps =
                section.lines().filter(|line| line.get(1..).is_some_and(|it| it.starts_with(". Run `")));
            commands.extend(steps.flat_map(|step| step.split('`').skip(1).step_by(2)));
        }
        assert!(!commands.is_empty(), "{section}");
        let key = self.machine(1).key().map(|key| key.public().fingerprint().to_string()).unwrap_or_default();
        for command in commands {
            let filled = command.replace("/media/usb/recovery.key", &self.recovery_key());
            let filled = filled.replace("NAME", &name(1)).replace("FINGERPRINT", &key);
            match filled.split(' ').collect::<Vec<_>>().as_slice() {
                ["muster", "fetch"] => self.register_k3s(Mode::Light, K3S),
                ["muster", "image", "build", "--fresh"] => {
                    self.register_image(&rig::programs::node_image().unwrap(), &[])
                }
                ["systemctl", "enable", "--now", "muster"] => self.provisioner.serve(),
                ["muster", "status", "--watch"] => self.wait(command, || self.is_ready()),
                ["muster", "cluster", "snapshots"] => {
                    // It exits with 6 until the worker has a copy.
                    self.wait(command, || {
                        let listed =
                            self.provisioner.check(&["cluster", "snapshots"], Duration::from_secs(60));
                        listed.is_ok_and(|listed| !listed.stdout.contains(" -"))
                    });
                }
                // Without a terminal, the option stands for the typed name. The page says to repeat the command.
                ["muster", arguments @ ..] if arguments.starts_with(&["cluster", "restore"]) => {
                    let arguments = [arguments, &["--confirm", CLUSTER]].concat();
                    self.provisioner.check_after_refusals(&arguments, NOT_SILENT_YET, LIMIT).unwrap();
                }
                ["muster", arguments @ ..] => drop(self.provisioner.must(arguments)),
                _ => panic!("the page has an unknown command: {command}"),
            }
        }
    }

    fn is_back(&self) {
        assert_ne!(self.provisioner.status().etcd.unwrap().cluster_id, self.etcd_id);
        for server in self.servers() {
            let secret = server.kubectl(&["get", "secret", "kept", "-o", "json"]);
            assert!(
                secret.is_some_and(|secret| secret.contains("c2VzYW1l")),
                "{} lacks the Secret",
                server.name
            );
        }
        let worker = self.machine(WORKER);
        self.wait("the worker has restarted its k3s", || worker.starts() > self.worker_starts);
        self.wait("all are ready", || self.is_ready());
        assert_eq!(worker.installs(), 1, "the worker was installed once");
        assert_eq!(worker.starts(), self.worker_starts + 1);
        let first = self.provisioner.json(&["node", "explain", &name(1), "-o", "json"]).to_string();
        assert!(first.matches("(delete node) done").count() >= self.servers().count() - 1, "{first}");
    }
}
