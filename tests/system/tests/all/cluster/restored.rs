//! Loses the provisioner and its disk while the cluster runs, and restores it from the nodes with the recovery key.

use super::{Watched, config};
use crate::{block_on, online_key};
use muster_agent::node::run::backup::BACKUP;
use muster_identity::http::Client;
use muster_identity::{Expect, Identity, client_config};
use muster_protocol::backup::Backup;
use muster_protocol::ids::Number;
use muster_protocol::signed::OnlineKey;
use muster_protocol::wire;
use rig::cluster::Mode;
use rig::container::{Disk, seeded};
use rig::lan::address;
use std::fs;
use std::net::SocketAddr;
use std::time::Duration;

/// Four nodes run. A fifth is declared only after the restore.
pub(super) fn a_lost_provisioner_is_restored_from_the_nodes(cluster: &mut Watched) {
    let keys = ["root", "recovery"].map(|key| {
        let offline = cluster.dir.join(key);
        fs::rename(cluster.provisioner.state(&format!("keys/{key}.key")), &offline).unwrap();
        offline.to_str().unwrap().to_owned()
    });
    let [root, recovery] = keys.each_ref().map(String::as_str);
    let file = cluster.dir.join("backup");
    cluster.provisioner.must(&["backup", file.to_str().unwrap()]);
    let trust = cluster.provisioner.trust();
    let number =
        |bytes: Vec<u8>| -> Option<Number> { wire::decode::<Backup>(&bytes).unwrap().check(&trust, 0).ok() };
    let newest = number(fs::read(&file).unwrap());
    cluster.wait("every node has a copy of the backup", || {
        (1..=4).all(|n| fs::read(cluster.machine(n).path(BACKUP)).is_ok_and(|bytes| number(bytes) >= newest))
    });
    let (starts, old) = (starts(cluster), online_key(&cluster.provisioner));

    cluster.provisioner.lose_everything();
    cluster.provisioner.must(&["restore", "--recovery-key", recovery]);
    let five = config(3, 2);
    five.write(&cluster.provisioner.config_file()).unwrap();
    cluster.register(Mode::Seeded);
    cluster.provisioner.serve();
    cluster.wait("the new provisioner sees four nodes that are ready", || {
        let status = cluster.provisioner.status();
        (1..=4).all(|n| status.is_ready(&rig::config::name(n)))
    });
    assert_eq!((cluster.provisioner.status().cluster.frozen, cluster.provisioner.lock()), (None, None));

    // The restored configuration stays in use until an operator applies another one.
    cluster.provisioner.must(&["apply", "--yes"]);
    cluster.admit().unwrap();
    cluster.cluster.add_container(&five.declared()[4], Disk::Seeded).unwrap();
    cluster.machine(5).seed(&cluster.provisioner);
    cluster.machine(5).power_on();
    cluster.wait("a machine that was installed afterwards is ready", || cluster.machine(5).is_ready());

    assert_eq!(asks_as_provisioner(cluster, &old), 200, "the old key is still good");
    cluster.provisioner.stop();
    cluster.provisioner.must(&["key", "rotate", "--root-key", root]);
    cluster.provisioner.serve();
    cluster.wait("a node refuses the old online key", || asks_as_provisioner(cluster, &old) == 403);
    assert_eq!(asks_as_provisioner(cluster, &online_key(&cluster.provisioner)), 200);
    cluster.wait("three voters", || cluster.etcd.three_voters());
    assert_eq!(self::starts(cluster), starts, "the running nodes noticed nothing");
}

fn starts(cluster: &Watched) -> Vec<usize> {
    (1..=4).map(|n| cluster.machine(n).starts()).collect()
}

/// The status with which the worker's agent answers someone with this online key.
fn asks_as_provisioner(cluster: &Watched, key: &OnlineKey) -> u16 {
    let (trust, node) = (cluster.provisioner.trust(), seeded::key(4).public());
    let identity = Identity::provisioner(trust.cluster, key).unwrap();
    let config = client_config(&identity, &trust, Expect::Node(node)).unwrap();
    let asked = cluster.lan.provisioner().run(move || {
        let mut client = Client::new(SocketAddr::from((address(4), 7481)), config);
        block_on(client.get("/status", Duration::from_secs(60))).unwrap().status
    });
    asked.join().unwrap()
}
