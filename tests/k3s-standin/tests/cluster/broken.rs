//! Tests failures as they were recorded from a real k3s: killed learners, removed and wiped servers, wrong configs.

use crate::lab::Lab;
use crate::{first, joins};
use k3s_model::texts;
use rig::lan::address;
use rig::wait::{wait, wait_until};
use serde_json::Value;
use std::time::Duration;

#[test]
#[ignore = "soak: it tests only the rig"]
fn a_killed_learner_is_promoted_and_takes_the_quorum_with_it() {
    let mut lab = Lab::new(2);
    first(&mut lab);
    // Otherwise it may be promoted before it can be killed.
    let faults = lab.data(1).join("standin-faults");
    std::fs::write(&faults, "promotion-waits\n").unwrap();
    joins(&mut lab, 2);
    wait("a started learner", || lab.db_info(1).is_ok_and(|l| l == ["mini-pc-1", "mini-pc-2[learner]"]));
    // etcd promotes only a learner that has caught up.
    let index =
        |n, key: &str| lab.gateway(n, "/v3/maintenance/status", "{}").1[key].as_str()?.parse::<u64>().ok();
    wait("it is in sync", || {
        index(1, "raftIndex").is_some_and(|all| index(2, "raftAppliedIndex") >= Some(all))
    });
    lab.power_off(2);
    std::fs::remove_file(faults).unwrap();
    // it is promoted, but without a quorum the list cannot show it
    let no_list = format!("Internal error occurred: {}: {}", texts::MEMBER_LIST_FAILED, texts::DEADLINE);
    wait("the quorum to be gone", || lab.db_info(1) == Err((500, no_list.clone())));
    lab.wait_log(1, "Promoted learner mini-pc-2-");
    let has_ended = || Ok(lab.log(1).contains(texts::LEADERELECTION_LOST));
    wait_until("k3s ends without a quorum", Duration::from_secs(90), has_ended).unwrap();
    wait("a restart by the service manager", || lab.starts(1) == 2);
    // to repair it, start the joiner with its own disk
    lab.start(2, "server");
    for n in [1, 2] {
        lab.wait_ready(n);
        lab.wait_members(n, &["mini-pc-1", "mini-pc-2"]);
    }
}

#[test]
#[ignore = "soak: it tests only the rig"]
fn a_removed_server_joins_again_and_a_wiped_first_one_makes_a_second_cluster() {
    let mut lab = Lab::new(4);
    first(&mut lab);
    for n in [2, 3] {
        joins(&mut lab, n);
        lab.wait_ready(n);
    }
    // its name is in use, so the new server ends; by then it has the CA
    lab.power_off(3);
    lab.wipe(3);
    lab.start(3, "server");
    lab.wait_log(3, &format!("{}: {}", texts::JOIN_FAILED, texts::DUPLICATE_NAME));
    assert!(!lab.data(3).join("server/db/etcd/name").exists());
    lab.power_off(3);
    lab.said(1, "delete node mini-pc-3 --timeout=120s");
    lab.wait_members(1, &["mini-pc-1", "mini-pc-2"]);
    lab.start(3, "server");
    lab.wait_ready(3);

    // removed while it runs: it writes a tombstone, exits, and joins again at the restart without a confirmation
    let name_file = lab.data(3).join("server/db/etcd/name");
    let before = std::fs::read_to_string(&name_file).unwrap();
    lab.clear_log(3);
    lab.said(1, "delete node mini-pc-3 --timeout=120s");
    lab.wait_log(3, texts::REMOVED);
    lab.wait_log(3, texts::TOMBSTONE_REJOIN);
    lab.wait_ready(3);
    assert_ne!(std::fs::read_to_string(&name_file).unwrap(), before);
    let aside = std::fs::read_dir(lab.data(3).join("server/db")).unwrap().flatten();
    assert!(aside.map(|e| e.file_name()).any(|n| n.to_string_lossy().starts_with("etcd-backup-")));

    lab.power_off(3);
    a_dead_server_s_node_turns_unknown_and_stays_a_voter(&lab);

    a_snapshot_restored_on_one_server_makes_a_second_cluster_with_the_same_ca(&mut lab);

    // the first server, wiped, with its first config: another cluster with the same cluster id
    let (ca, cluster) = lab.identity(2);
    lab.power_off(1);
    lab.wipe(1);
    first_again(&mut lab);
    let (new_ca, new_cluster) = lab.identity(1);
    assert_eq!(new_cluster, cluster);
    assert_ne!(new_ca, ca);
}

fn a_snapshot_restored_on_one_server_makes_a_second_cluster_with_the_same_ca(lab: &mut Lab) {
    assert!(lab.has_etcdutl(), "there is no etcdutl beside etcd");
    assert!(lab.k3s(2, "etcd-snapshot save --name restore").status.success());
    let snapshots = lab.data(2).join("server/db/snapshots");
    let snapshot = std::fs::read_dir(snapshots).unwrap().flatten().next().unwrap().path();
    let (ca, cluster) = lab.identity(2);
    // on a machine that has only the token
    let token = lab.token(2, "token");
    let password = token.rsplit(':').next().unwrap();
    lab.config(4, &format!("token: {password}\n"));
    let reset =
        lab.k3s(4, &format!("server --cluster-reset --cluster-reset-restore-path={}", snapshot.display()));
    let log = String::from_utf8_lossy(&reset.stderr);
    assert!(reset.status.success() && log.contains(texts::RESET_DONE), "{log}");
    lab.start(4, "server");
    lab.wait_ready(4);
    lab.wait_members(4, &["mini-pc-4"]);
    let (restored_ca, restored_cluster) = lab.identity(4);
    assert_eq!(restored_ca, ca);
    assert_ne!(restored_cluster, cluster);
    lab.power_off(4);
}

fn a_dead_server_s_node_turns_unknown_and_stays_a_voter(lab: &Lab) {
    let condition = |kind: &str| -> Value {
        let node: Value = serde_json::from_str(&lab.said(2, "get node mini-pc-3 -o json")).unwrap();
        let conditions = node["status"]["conditions"].as_array().unwrap();
        conditions.iter().find(|c| c["type"] == kind).map(|c| c["status"].clone()).unwrap_or_default()
    };
    assert_eq!(condition("Ready"), "True");
    wait("Ready to turn Unknown", || condition("Ready") == "Unknown");
    assert_eq!(condition("EtcdIsVoter"), "True");
}

fn first_again(lab: &mut Lab) {
    lab.start(1, "server");
    lab.wait_ready(1);
}

#[test]
#[ignore = "soak: it tests only the rig"]
fn wrong_configs_of_one_server_fail_as_recorded() {
    let mut lab = Lab::new(2);
    lab.config(1, "token: sekret\ncluster-init: true\n");
    lab.start(1, "server");
    lab.wait_ready(1);

    // SIGKILL of k3s ends etcd too, and both can start again
    lab.kill(1);
    lab.wait_ready(1);

    // a joiner with a token of another CA ends, and its service manager starts it again
    let other = format!("K10{}::server:sekret", "0".repeat(64));
    lab.config(2, &format!("server: https://{}:6443\ntoken: {other}\n", address(1)));
    lab.start(2, "server");
    lab.wait_log(2, &format!("{}: token CA hash does not match", texts::TOKEN_NOT_VALIDATED));
    lab.power_off(2);
    // a setting that must be equal, but is not
    lab.config(
        2,
        &format!(
            "server: https://{}:6443\ntoken: {}\nsecrets-encryption: true\n",
            address(1),
            lab.token(1, "token")
        ),
    );
    lab.start(2, "server");
    lab.wait_log(2, &format!("Error: preparing server: failed to bootstrap cluster data: failed to validate server configuration: {}", texts::CRITICAL_MISMATCH));
    lab.power_off(2);
    // an agent with a server's key
    lab.config(2, "cluster-init: true\n");
    let agent = lab.k3s(2, "agent");
    assert!(
        String::from_utf8_lossy(&agent.stderr)
            .contains("level=fatal msg=\"Error: flag provided but not defined: -cluster-init\"")
    );
    // cluster-reset with server: set
    let reset = lab.k3s(2, &format!("server --cluster-reset --server https://{}:6443", address(1)));
    assert_eq!(reset.status.code(), Some(1));
    assert!(String::from_utf8_lossy(&reset.stderr).contains(texts::RESET_WITH_SERVER));

    // an empty WAL directory is taken for an old member
    lab.power_off(1);
    let wal = lab.data(1).join("server/db/etcd/member/wal");
    std::fs::remove_dir_all(&wal).unwrap();
    std::fs::create_dir(&wal).unwrap();
    lab.start(1, "server");
    lab.wait_log(1, "in the initial cluster configuration");
}
