//! Tests a LAN whose prefix or subnet changes under an installed cluster.

use super::cluster::Servers;
use super::restore::order;
use super::sim::{TOML, World};
use crate::cluster::controller::Request;
use crate::cluster::record::Cluster;
use muster_identity::etcd_id::restored_cluster_id;

fn moved_file() -> String {
    TOML.replace("10.77.0.", "192.168.50.")
}

fn order_restore() -> World {
    let mut world = Servers::with_worker().0.world;
    world.pass(600_000);
    world.request(&Request::Restore(&order("s1", "v1.36.3+k3s1"))).unwrap();
    world
}

#[test]
fn a_wider_or_narrower_prefix_needs_no_reinstall() {
    for prefix in [23, 25] {
        let mut world = Servers::new().world;
        world.apply(&TOML.replace("/24", &format!("/{prefix}")), false).unwrap();
        assert_eq!(world.manifest(&"s1".parse().unwrap()).unwrap().network.address.unwrap().prefix, prefix);
    }
}

#[test]
fn a_new_subnet_is_refused_with_the_cheap_cure_first() {
    let mut world = Servers::new().world;
    let told = world.apply(&moved_file(), true).unwrap_err().to_string();
    assert!(told.contains("hint: give the router the old subnet, 10.77.0.0/24"), "{told}");
    assert!(told.contains("docs/disaster-recovery.md") && !told.contains("reinstall"), "{told}");
}

#[test]
fn before_a_restore_begins_all_nodes_get_the_new_numbers_at_once() {
    let mut world = order_restore();
    let text = moved_file()
        .replace("[k3s]", "[network]\ndns = ['192.168.50.1']\n[k3s]\nregistration = 'vip:192.168.50.10'");
    assert_eq!(world.apply(&text, false).unwrap().warnings, [""; 0]);
    for node in ["s1", "w"] {
        let manifest = world.manifest(&node.parse().unwrap()).unwrap();
        assert_eq!(manifest.k3s.servers[0].1.octets(), [192, 168, 50, 11]);
        assert_eq!(manifest.k3s.registration.vip(), Some([192, 168, 50, 10].into()));
        assert_eq!(manifest.network.dns.len(), 1);
    }
}

#[test]
fn once_a_server_has_started_from_the_snapshot_its_address_is_final_again() {
    let mut world = order_restore();
    let running = Servers::new().world.core.cluster.record().cluster.clone();
    assert!(matches!(running, Cluster::Up { .. }));
    world.core.cluster.record_mut().cluster = running;
    assert!(world.apply(&moved_file(), true).is_err());
}

#[test]
fn a_move_names_forgotten_addresses_and_repeated_etcd_ids() {
    let mut world = order_restore();
    world.core.cluster.record_mut().former_etcd_ids =
        Some([restored_cluster_id([192, 168, 50, 11].into())].into());
    let text = moved_file().replace("[k3s]", "[network]\ndns = ['10.77.0.1', '9.9.9.9']\n[k3s]");
    let told = world.apply(&text, true).unwrap().warnings.concat();
    assert!(told.contains("`dns` still has 10.77.0.1") && !told.contains("9.9.9.9"), "{told}");
    assert!(told.contains("etcd gets the same IDs"), "{told}");
}

#[test]
fn a_refusal_because_no_server_reports_names_the_router_too() {
    let mut world = Servers::new().world;
    world.pass(600_000);
    let told = world.request(&Request::Reboot(&"s1".parse().unwrap())).unwrap_err().to_string();
    assert!(told.contains("if the router is new, give it the old subnet"), "{told}");
}
