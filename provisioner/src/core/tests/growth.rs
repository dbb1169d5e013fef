//! Tests how a running cluster grows from one server to three.

use super::cluster::Servers;
use super::incomplete::{file, single};
use crate::cluster::controller::Request;
use crate::cluster::growth::GROWTH_WARNING;
use crate::cluster::phases::Work;
use crate::cluster::record::Change;
use muster_protocol::grant::{Action, Start};
use muster_protocol::ids::Number;
use muster_protocol::manifest::Versions;

#[test]
fn the_first_join_waits_for_both_machines_and_for_a_new_snapshot() {
    let mut servers = Servers::only_first();
    servers.snapshot = Some(servers.world.pass(1_000).unix());
    servers.world.pass(600_000);
    let plan = servers.world.apply(&file(&[1, 2, 3]), false).unwrap();
    assert!(plan.warnings.contains(&GROWTH_WARNING.into()));

    servers.install_next();
    assert_eq!(servers.asks(2), None);
    let reasons = servers.world.part("s2").reasons.join("; ");
    assert!(reasons.contains("s3 has not reported") && !reasons.contains("--without"), "{reasons}");

    servers.install_next();
    assert_eq!([3, 2, 2].map(|n| servers.asks(n)), [None, None, None], "the snapshot is ten minutes old");
    servers.first_is_well();
    assert!(servers.ordered.iter().any(|(_, action)| matches!(action, Action::Snapshot { .. })));

    servers.snapshot = Some(servers.world.now.unix());
    servers.first_is_well();
    let grant = servers.asks(2).or_else(|| servers.asks(2)).unwrap();
    assert!(matches!(grant.start, Start::Join { .. }));
    assert_eq!(servers.asks(3), None);
}

#[test]
fn declared_servers_do_not_count_as_voters_and_can_be_taken_back() {
    let mut servers = Servers::only_first();
    servers.world.apply(&file(&[1, 2, 3]), false).unwrap();
    servers.first_is_well();
    let node = &"s1".parse().unwrap();
    for request in [
        Request::Replace { node, force: true, installed: None },
        Request::Remove { node, force: true, adopted: false },
    ] {
        assert!(servers.world.request(&request).is_err());
    }
    servers.world.apply(&single(&[1]), false).unwrap();
}

#[test]
fn too_few_servers_are_refused_with_the_command_that_adds_them() {
    let mut world = Servers::only_first().world;
    for text in [file(&[1]), file(&[1, 2]), single(&[1, 2])] {
        let refused = world.apply(&text, true).unwrap_err().to_string();
        assert!(refused.contains("muster cluster grow"), "{refused}");
    }
}

#[test]
fn a_cluster_does_not_grow_while_its_server_is_upgraded() {
    let mut world = Servers::only_first().world;
    let upgrade = Work::upgrade(Versions { k3s: "v1.36.3+k3s1".into(), kata: None });
    world.core.cluster.record_mut().change =
        Some(Change::new("s1".parse().unwrap(), Number::default(), upgrade));
    assert!(world.apply(&file(&[1, 2, 3]), true).is_err());
    world.core.cluster.record_mut().change = None;
    world.apply(&file(&[1, 2, 3]), true).unwrap();
}
