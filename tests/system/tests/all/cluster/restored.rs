//! Loses the provisioner and its disk while the cluster runs, and restores it from the nodes with the recovery key.

use super::{Lab, config};
use crate::downloads;
use crate::lan::address;
use crate::machine::name;
use crate::node::Node;
use crate::programs::etcd;
use muster_agent::node::run::backup::BACKUP;
use muster_identity::http::Client;
use muster_identity::{Expect, Identity, client_config};
use muster_protocol::backup::Backup;
use muster_protocol::ids::Number;
use muster_protocol::signed::OnlineKey;
use muster_protocol::wire;
use std::fs;
use std::net::SocketAddr;
use std::time::Duration;

/// Four nodes run. A fifth is declared only after the restore.
pub(super) fn a_lost_provisioner_is_restored_from_the_nodes(lab: &mut Lab) {
    let keys = ["root", "recovery"].map(|key| {
        let offline = lab.folder().join(key);
        fs::rename(lab.provisioner.state().key(key), &offline).unwrap();
        offline.to_str().unwrap().to_owned()
    });
    let [root, recovery] = keys.each_ref().map(String::as_str);
    let file = lab.folder().join("backup");
    lab.provisioner.must(&["backup", file.to_str().unwrap()]);
    let trust = lab.provisioner.trust();
    let number =
        |bytes: Vec<u8>| -> Option<Number> { wire::decode::<Backup>(&bytes).unwrap().check(&trust, 0).ok() };
    let newest = number(fs::read(&file).unwrap());
    lab.wait("every node has a copy of the backup", |lab| {
        (1..=4).all(|n| fs::read(lab.machine(n).path(BACKUP)).is_ok_and(|bytes| number(bytes) >= newest))
    });
    let (starts, old) = (starts(lab), lab.provisioner.online_key());

    lab.provisioner.lose_everything();
    lab.provisioner.must(&["restore", "--recovery-key", recovery]);
    downloads::register(&lab.provisioner, &etcd().unwrap(), &lab.folder().join("images"));
    lab.provisioner.configure(&config(5));
    lab.provisioner.serve();
    lab.wait("the new provisioner sees four nodes that are ready", |lab| {
        let picture = lab.provisioner.json(&["status", "-o", "json"]);
        (0..4).all(|n| picture["machines"][n]["state"] == "ready")
    });
    assert_eq!((lab.provisioner.frozen(), lab.provisioner.lock()), (None, None));

    // The restored configuration stays in use until a person applies another one.
    lab.provisioner.must(&["apply", "--yes"]);
    lab.provisioner.must(&["admission", "open", "--for", "30m"]);
    let folder = lab.folder().join(name(5).as_str());
    lab.nodes.insert(5, Node::install(5, folder, lab.lan.machine(5), &lab.provisioner));
    lab.power_on(5);
    lab.wait("a machine that was installed afterwards is ready", |lab| lab.is_ready(5));

    assert_eq!(asks_as_provisioner(lab, &old), 200, "the old key is still good");
    lab.provisioner.stop();
    lab.provisioner.must(&["key", "rotate", "--root-key", root]);
    lab.provisioner.serve();
    lab.wait("a node refuses the old online key", |lab| asks_as_provisioner(lab, &old) == 403);
    assert_eq!(asks_as_provisioner(lab, &lab.provisioner.online_key()), 200);
    assert!(lab.three_voters());
    assert_eq!(self::starts(lab), starts, "the running nodes noticed nothing");
}

fn starts(lab: &Lab) -> Vec<usize> {
    (1..=4).map(|n| lab.starts(n)).collect()
}

/// The status with which the worker's agent answers somebody with this online key.
fn asks_as_provisioner(lab: &Lab, key: &OnlineKey) -> u16 {
    let (trust, node) = (lab.provisioner.trust(), crate::node::key(4).public());
    let identity = Identity::provisioner(trust.cluster, key).unwrap();
    let config = client_config(&identity, &trust, Expect::Node(node)).unwrap();
    let asked = lab.lan.provisioner().run(move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let mut client = Client::new(SocketAddr::from((address(4), 7481)), config);
        runtime.block_on(client.get("/status", Duration::from_secs(60))).unwrap().status
    });
    asked.join().unwrap()
}
