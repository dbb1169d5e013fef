//! Tests one cluster from start to end: it is made, loses power and data while the provisioner is off, loses a member,
//! the provisioner's store, and then the whole provisioner.

use super::restored::a_lost_provisioner_is_restored_from_the_nodes;
use super::{Watched, config, question};
use muster_agent::node::k3s::gate::GRANT;
use muster_protocol::status::State;
use rig::config::name;
use rig::lan::address;
use rig::programs::built;
use rig::provisioner::Provisioner;
use std::fs;
use std::path::{Path, PathBuf};

const SERVER: &str = "var/lib/rancher/k3s/server";
const RECORD: &str = "var/lib/muster/gate/record";
const CONFIG: &str = "etc/rancher/k3s/config.yaml";
const CLASS: &str = "kata-qemu-runtime-rs";

#[test]
#[ignore = "slow; needs machines"]
fn a_cluster_is_made_once_and_never_again() {
    let mut cluster = Watched::new(3, 1);
    let before = cluster.dir.join("store-before-the-cluster");
    cluster.provisioner.kill();
    fs::copy(cluster.provisioner.state("store.redb"), &before).unwrap();
    cluster.provisioner.serve();

    servers_that_start_at_once_join_one_by_one(&cluster);
    without_a_provisioner_only_members_start(&cluster);
    a_removed_member_starts_only_after_it_has_joined_again(&cluster);
    a_lost_store_makes_no_second_cluster(&cluster, &before);
    a_lost_provisioner_is_restored_from_the_nodes(&mut cluster);
    cluster.nothing_went_wrong();
}

fn servers_that_start_at_once_join_one_by_one(cluster: &Watched) {
    cluster.power_on();
    cluster.wait("three servers that started at once are voters", || cluster.etcd.three_voters());
    cluster.wait("all four are ready", || (1..=4).all(|n| cluster.machine(n).is_ready()));
    cluster.wait("the lock is free", || cluster.provisioner.lock().is_none());
    for n in 1..=4 {
        assert_eq!(cluster.machine(n).starts(), 1, "{} started k3s once", name(n));
        let status = cluster.machine(n).status().unwrap();
        let kata = status.evidence.kata.unwrap();
        assert!(kata.files && kata.handler, "{kata:?}");
        let at = |step: &str| status.stages.iter().position(|stage| stage.step == step).unwrap();
        assert!(at("kata") < at("k3s") && at("k3s") < at("joined") && at("joined") < at("ready"));
    }
    let events = cluster.provisioner.events();
    let told = |what: &str| events.iter().filter(|event| event.contains(what)).count();
    assert_eq!((told("created the cluster"), told("may join"), told("is a voter")), (1, 2, 2), "{events:#?}");
    declared_labels_and_the_runtime_class_are_restored(cluster);
    tokens_are_only_where_they_belong(cluster);
    an_operator_gets_access_and_the_provisioner_does_not(cluster);
    wait_on_the_lan(cluster, "the nodes' answers on the LAN say the same");
    let metrics = cluster.provisioner.must(&["node", "metrics", &name(1)]);
    assert!(metrics.contains("muster_node_state{state=\"ready\"} 1\n"), "{metrics}");
    cluster.nothing_went_wrong();
}

/// A server's agent restores the RuntimeClass and a changed label, by signed commands. What someone else has put on a
/// Node stays, and is no fault. A deleted RuntimeClass is restored at most once a minute, so a later part of the test
/// waits for it.
fn declared_labels_and_the_runtime_class_are_restored(cluster: &Watched) {
    cluster.wait("the RuntimeClass is there", || has_class(cluster));
    let node = name(4);
    cluster.machine(1).kubectl(&["delete", "runtimeclass", CLASS]).unwrap();
    assert!(!has_class(cluster), "it is gone");
    let (ours, theirs) = ("katacontainers.io/kata-runtime", "mine=yes");
    let changed = ["label", "node", &node, "--overwrite", &format!("{ours}=false"), theirs];
    cluster.machine(1).kubectl(&changed).unwrap();
    cluster.machine(1).kubectl(&["taint", "node", &node, "maintenance=now:NoSchedule"]).unwrap();
    cluster.wait("the label is as declared again", || {
        let node = cluster.machine(1).kubectl(&["get", "node", &node, "-o", "json"]).unwrap_or_default();
        let node: serde_json::Value = serde_json::from_str(&node).unwrap_or_default();
        let label = |key: &str| node["metadata"]["labels"][key].as_str();
        label(ours) == Some("true") && label("mine") == Some("yes")
    });
    let taints = |cluster: &Watched| {
        cluster.machine(4).status().and_then(|status| status.evidence.node).map(|node| node.taints)
    };
    cluster.wait("the taint is seen", || taints(cluster) == Some(vec!["maintenance=now:NoSchedule".into()]));
    assert!(cluster.machine(4).is_ready(), "a taint that is not declared is left alone");
}

fn has_class(cluster: &Watched) -> bool {
    cluster.machine(1).kubectl(&["get", "runtimeclass", CLASS, "-o", "name"]).is_some()
}

/// The provisioner is off, and all nodes lose power. The first server returns with a wiped disk and its old
/// configuration, the second with a tombstone, the third with a SQLite file. k3s would make a new cluster, join again
/// and migrate, but the gate starts nothing. Then all three get their disks back, and start.
fn without_a_provisioner_only_members_start(cluster: &Watched) {
    cluster.provisioner.kill();
    (1..=4).for_each(|n| cluster.machine(n).power_off());
    let path = |n: u8, below: &str| cluster.machine(n).path(below);
    let (tombstone, sqlite) = (path(2, SERVER).join("db/etcd/tombstone"), path(3, SERVER).join("db"));
    let lines = fs::read_to_string(path(1, CONFIG)).unwrap();
    let old = lines.lines().filter(|line| !line.starts_with("server:") && !line.starts_with("cluster-init"));
    fs::write(
        path(1, CONFIG),
        old.map(|line| format!("{line}\n")).collect::<String>() + "cluster-init: true\n",
    )
    .unwrap();
    cluster.machine(1).rename(SERVER, "kept");
    fs::write(&tombstone, "").unwrap();
    fs::rename(&sqlite, path(3, "kept")).unwrap();
    fs::create_dir(&sqlite).unwrap();
    fs::write(sqlite.join("state.db"), "").unwrap();

    let why = [(1, "its datastore is gone"), (2, "(tombstone)"), (3, "a SQLite datastore")];
    let counts = |cluster: &Watched| -> Vec<(usize, usize)> {
        why.iter().map(|(n, why)| (cluster.machine(*n).starts(), cluster.machine(*n).said(why))).collect()
    };
    let before = counts(cluster);
    (1..=3).for_each(|n| cluster.machine(n).power_on());
    cluster
        .wait("each says why it does not start", || why.iter().all(|(n, why)| cluster.machine(*n).says(why)));
    (1..=3).for_each(|n| drop(cluster.machine(n).run("systemctl start --no-block k3s")));
    cluster.wait("the gate refuses each, again and again", || {
        counts(cluster).iter().zip(&before).all(|((_, now), (_, before))| *now >= before + 2)
    });
    for ((n, _), (after, before)) in why.iter().zip(counts(cluster).iter().zip(&before)) {
        assert_eq!(after.0, before.0, "{} did not start k3s", name(*n));
        assert_eq!(cluster.etcd.own(*n), None, "and no etcd answers there");
    }

    (1..=3).for_each(|n| cluster.machine(n).power_off());
    cluster.machine(1).rename("kept", SERVER);
    fs::remove_file(tombstone).unwrap();
    fs::remove_dir_all(&sqlite).unwrap();
    fs::rename(cluster.machine(3).path("kept"), sqlite).unwrap();
    (1..=4).for_each(|n| cluster.machine(n).power_on());
    cluster.wait("all start without the provisioner", || cluster.etcd.three_voters());
    wait_on_the_lan(cluster, "the nodes' answers on the LAN say that all are ready");
    for n in 1..=3 {
        assert_eq!(cluster.machine(n).starts(), before[usize::from(n) - 1].0 + 1);
        assert!(!fs::read_to_string(cluster.machine(n).path(CONFIG)).unwrap().contains("cluster-init"));
    }
}

/// A member that was removed while it was down does not start with its old data. When the provisioner is back, it joins
/// with a grant. As a learner it makes no progress, so the leader's k3s removes it. A real k3s would then join again by
/// itself. The gate prevents that, and it joins with the next grant.
fn a_removed_member_starts_only_after_it_has_joined_again(cluster: &Watched) {
    cluster.machine(3).power_off();
    kubectl_uses_a_server_that_is_on(cluster);
    cluster.etcd.remove(cluster.machine(1), address(3));
    let (starts, asides) = (cluster.machine(3).starts(), asides(cluster));
    cluster.machine(3).power_on();
    cluster.wait("it says that it was removed", || cluster.machine(3).says("was removed from the cluster"));
    cluster.wait("the others are the cluster", || cluster.etcd.voters(&[1, 2]));
    assert_eq!(cluster.machine(3).starts(), starts, "its k3s does not run with the old data");
    assert!(asides.is_empty() && self::asides(cluster).is_empty(), "nothing is moved without a grant");

    cluster.set_fault(&[1, 2], Some("learner-stalls"));
    cluster.provisioner.serve();
    cluster.wait("it is a learner", || {
        cluster.etcd.listed(1, 3).is_some_and(|member| member.learner && member.name.is_some())
    });
    let evicted = format!("Removed learner {}-", name(3));
    cluster
        .wait("the leader's k3s evicts it", || [1, 2].iter().any(|n| cluster.machine(*n).said(&evicted) > 0));
    cluster.set_fault(&[1, 2], None);
    cluster.wait("three voters again, without a person", || cluster.etcd.three_voters());
    cluster.wait("it is ready", || cluster.machine(3).is_ready());
    cluster.wait("the lock is free", || cluster.provisioner.lock().is_none());
    cluster.wait("the RuntimeClass that somebody deleted is there again", || has_class(cluster));
    let by_itself = cluster.machine(3).said(k3s_model::texts::TOMBSTONE_REJOIN);
    assert_eq!(by_itself, 0, "it never joined again by itself");
    // Its tombstone does not decide this. If etcd 3.5 is asked for its status at the moment of its removal, it panics
    // ("failed to find local ID"), and k3s starts once more with the data on its disk.
    assert_eq!(self::asides(cluster).len(), 2, "both earlier databases are kept");
}

/// The store is deleted, `init` runs again, and an old copy is put back by hand. Meanwhile the first server has a blank
/// disk, so its gate would accept a grant to make a cluster.
fn a_lost_store_makes_no_second_cluster(cluster: &Watched, before: &Path) {
    cluster.provisioner.kill();
    let newest = cluster.dir.join("store-newest");
    fs::rename(cluster.provisioner.state("store.redb"), &newest).unwrap();
    cluster.machine(1).power_off();
    cluster.machine(1).rename(SERVER, "kept");
    cluster.machine(1).rename(RECORD, "kept-record");
    let starts = cluster.machine(1).starts();
    cluster.machine(1).power_on();

    let told = cluster.provisioner.refused(&["serve"]);
    assert!(told.contains("put the newest copy of this file back"), "{told}");
    let told = cluster.provisioner.refused(&["init"]);
    assert!(told.contains("put the newest copy of `store.redb` back"), "{told}");

    let elsewhere = cluster.dir.join("muster-again");
    let second = Provisioner::new(elsewhere, cluster.lan.provisioner(), &built("muster")).unwrap();
    second.init(&config(3, 1)).unwrap();
    second.serve();
    cluster.wait("nobody believes another cluster's provisioner", || {
        (1..=3).all(|n| cluster.machine(n).count("agent.log", "is not the expected peer") > 0)
    });
    assert_eq!(second.status().cluster.state, "none");
    drop(second);

    fs::copy(before, cluster.provisioner.state("store.redb")).unwrap();
    cluster.provisioner.serve();
    cluster.wait("the old copy is recognised", || {
        let status = cluster.provisioner.status();
        status.cluster.frozen.is_some_and(|why| why.contains("put the newest copy"))
            && status.machines[0].says("old copy")
    });
    for way in ["--without", "--abandon"] {
        let told = cluster.provisioner.refused(&["cluster", "init", way, &name(2), "--confirm", "lab"]);
        assert!(told.contains("put the newest copy of store.redb back"), "{told}");
    }
    let rounds = cluster.machine(1).status().unwrap().sequence;
    cluster.wait("the blank server gets no grant", || {
        cluster.machine(1).status().is_some_and(|status| status.sequence >= rounds + 5)
            && cluster.machine(1).says("no grant")
    });
    let known = cluster.provisioner.status().cluster;
    assert_eq!((&*known.state, known.lock), ("none", None));
    assert!(!cluster.machine(1).path(GRANT).exists(), "it got no grant");
    assert_eq!(cluster.machine(1).starts(), starts, "and did not start k3s");
    cluster.wait("the others carry on", || cluster.etcd.carry_on(&[2, 3]));

    cluster.provisioner.kill();
    fs::copy(newest, cluster.provisioner.state("store.redb")).unwrap();
    cluster.machine(1).power_off();
    cluster.machine(1).rename("kept", SERVER);
    cluster.machine(1).rename("kept-record", RECORD);
    cluster.provisioner.serve();
    cluster.machine(1).power_on();
    cluster.wait("with the newest copy all is as it was", || cluster.etcd.three_voters());
    cluster.wait("all are ready", || (1..=4).all(|n| cluster.machine(n).is_ready()));
    assert_eq!(cluster.provisioner.status().cluster.frozen, None);
}

/// The old databases on the third server, which the gate has moved away from k3s.
fn asides(cluster: &Watched) -> Vec<PathBuf> {
    let entries = fs::read_dir(cluster.machine(3).path(SERVER)).unwrap().flatten();
    let aside = |path: &PathBuf| path.file_name().unwrap().to_string_lossy().starts_with("db-before-");
    entries.map(|entry| entry.path()).filter(aside).collect()
}

/// Asks the nodes on the LAN until all four say that they are ready.
fn wait_on_the_lan(cluster: &Watched, what: &str) {
    let operator =
        muster::store::keys::read_key(&cluster.provisioner.dir.join("xdg/muster/lab/operator.key")).unwrap();
    cluster.wait(what, || {
        let answered =
            question::ask(cluster.lan.provisioner(), cluster.provisioner.trust(), operator.clone());
        (1..=4).all(|n| answered.get(&name(n)).is_some_and(|state| *state == State::Ready))
    });
}

/// Runs `muster kubeconfig`, which names the servers that it passes over because they are slow.
fn first_server_answers(cluster: &Watched, option: &str, file: &Path) -> bool {
    let told = cluster.provisioner.kubeconfig(&[option, file.to_str().unwrap()]).unwrap().stderr;
    !told.lines().any(|line| line.starts_with(&name(1)))
}

/// The access comes from a server's agent, which reads k3s's own file.
fn an_operator_gets_access_and_the_provisioner_does_not(cluster: &Watched) {
    let file = cluster.dir.join("kubeconfig");
    cluster.wait("the first server answers in time", || first_server_answers(cluster, "--output", &file));
    let text = fs::read_to_string(&file).unwrap();
    for n in 1..=3 {
        assert!(text.contains(&format!("server: https://{}:6443\n", address(n))), "{text}");
    }
    let current = format!("current-context: lab-{}\n", name(1));
    assert!(text.contains(&current), "{text}");
    let key = text.lines().find_map(|line| line.trim().strip_prefix("client-key-data: ")).unwrap();
    // Each server has its own admin certificate, and the first answer is used.
    let has_it =
        |n| fs::read_to_string(cluster.machine(n).path("etc/rancher/k3s/k3s.yaml")).unwrap().contains(key);
    assert!((1..=3).any(has_it), "it is from no server");
    let held = files_with(&cluster.provisioner.dir, key.as_bytes());
    assert!(held.is_empty(), "the provisioner has the admin's key: {held:?}");
    let told = cluster.provisioner.refused(&["verify"]);
    assert!(told.contains("no check could run"), "the stand-in runs no pods: {told}");
}

/// The provisioner is off, and so is the third server, which kubectl used until now.
fn kubectl_uses_a_server_that_is_on(cluster: &Watched) {
    let file = cluster.dir.join("kubeconfig");
    let old = fs::read_to_string(&file).unwrap();
    let current = |n: u8| format!("current-context: lab-{}\n", name(n));
    cluster.wait("the first server answers in time", || {
        fs::write(&file, old.replace(&current(1), &current(3))).unwrap();
        first_server_answers(cluster, "--merge", &file)
    });
    let new = fs::read_to_string(&file).unwrap();
    // The certificate may be another server's.
    let rest = |text: &str| -> Vec<String> {
        text.lines().filter(|line| !line.contains("client-")).map(ToString::to_string).collect()
    };
    assert_eq!(rest(&new), rest(&old), "only the current context changed, and is back");
}

/// The tokens are in a tmpfs for k3s and in k3s's own directories, and nowhere else. A worker does not have the server's.
fn tokens_are_only_where_they_belong(cluster: &Watched) {
    let read = |path: &str| fs::read_to_string(cluster.machine(1).path(path)).unwrap().trim().to_owned();
    let agent = read("run/muster/agent-token");
    let server = read("run/muster/token").rsplit(':').next().unwrap().to_owned();
    assert!(server.len() >= 64 && agent.len() >= 64);
    for n in 1..=4 {
        let root = cluster.machine(n).path("");
        for found in files_with(&root, server.as_bytes()) {
            let below = found.strip_prefix(&root).unwrap();
            let own = below.starts_with("var/lib/rancher") || below == Path::new("run/muster/token");
            assert!(n <= 3 && own, "the server token is in {}", found.display());
        }
        for found in files_with(&root, agent.as_bytes()) {
            let below = found.strip_prefix(&root).unwrap();
            let own = below.starts_with("var/lib/rancher") || below.starts_with("run/muster");
            assert!(own, "the agent token is in {}", found.display());
        }
    }
    for secret in [server, agent] {
        let held = files_with(&cluster.provisioner.dir, secret.as_bytes());
        assert!(held.is_empty(), "the provisioner has an unencrypted token: {held:?}");
    }
}

fn files_with(folder: &Path, text: &[u8]) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in fs::read_dir(folder).into_iter().flatten().flatten() {
        let path = entry.path();
        let Ok(facts) = path.symlink_metadata() else { continue };
        if facts.is_dir() {
            found.extend(files_with(&path, text));
        // Larger ones are programs, and etcd's own log in k3s's directory.
        } else if facts.is_file() && facts.len() <= 4 << 20 {
            // Another program may have renamed the file meanwhile.
            let bytes = fs::read(&path).unwrap_or_default();
            if bytes.windows(text.len()).any(|part| part == text) {
                found.push(path);
            }
        }
    }
    found
}
