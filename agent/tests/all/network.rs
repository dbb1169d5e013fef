//! Tests the DHCP client, ARP, netlink and beacons on a veth pair in a network namespace, with dnsmasq at the other
//! end. Needs root, `unshare`, `ip` and `dnsmasq`. Without them the tests say so and pass.

use crate::cluster::Cluster;
use crate::support::tools::in_own_namespace;
use muster_agent::net::arp;
use muster_agent::net::dhcp::{self, LeaseEvent};
use muster_agent::net::find::Beacons;
use muster_agent::net::link::Links;
use muster_protocol::beacon::{Beacon, BeaconMessage, PORT};
use muster_protocol::ids::{Cidr, InstanceId, Mac};
use muster_protocol::wire;
use std::net::{Ipv4Addr, UdpSocket};
use std::process::{Child, Command, Stdio};
use std::time::Duration;
use tempfile::TempDir;
use tokio::sync::mpsc;
use tokio::time::timeout;

const LIMIT: Duration = Duration::from_secs(30);

fn ip(line: &str) -> String {
    let output = Command::new("ip").args(line.split(' ')).output().unwrap();
    assert!(output.status.success(), "ip {line}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

fn wire_up() {
    ip("link set lo up");
    ip("link add name port0 address 02:00:00:00:00:0a type veth peer name far0");
    ip("address add 10.77.0.1/24 dev far0");
    ip("link set far0 up");
    ip("link set port0 up");
}

/// A running dnsmasq, with the temporary directory of its leases.
struct Dnsmasq {
    child: Child,
    _folder: TempDir,
}

impl Drop for Dnsmasq {
    fn drop(&mut self) {
        let _gone = self.child.kill();
        let _reaped = self.child.wait();
    }
}

fn dnsmasq() -> Dnsmasq {
    let folder = tempfile::tempdir().unwrap();
    let child = Command::new("dnsmasq")
        .args([
            "--no-daemon",
            "--port=0",
            "--conf-file=/dev/null",
            "--interface=far0",
            "--bind-interfaces",
            "--no-ping",
        ])
        .args([
            "--dhcp-authoritative",
            "--dhcp-range=10.77.0.100,10.77.0.110,255.255.255.0,2h",
            "--user=root",
        ])
        .args(["--dhcp-option=option:router,10.77.0.1", "--dhcp-option=option:dns-server,10.77.0.1"])
        .args(["--dhcp-option=121,0.0.0.0/0,10.77.0.66"])
        .arg(format!("--dhcp-leasefile={}", folder.path().join("leases").display()))
        .stderr(Stdio::null())
        .spawn()
        .expect("starting dnsmasq");
    Dnsmasq { child, _folder: folder }
}

#[tokio::test]
#[ignore = "needs namespaces, dnsmasq"]
async fn a_lease_from_dnsmasq_becomes_address_and_route() {
    if !in_own_namespace("--net") {
        return;
    }
    wire_up();
    let _server = dnsmasq();
    let interface = nix::net::if_::if_nametoindex("port0").unwrap();
    let (tell, mut heard) = mpsc::channel(4);
    let client = tokio::spawn(dhcp::run(interface, Mac([2, 0, 0, 0, 0, 0x0a]), 7, tell));
    let (_, event) = timeout(LIMIT, heard.recv()).await.expect("no lease in time").unwrap();
    let LeaseEvent::Bound(lease) = event else { panic!("{event:?}") };
    assert!(lease.address >= Ipv4Addr::new(10, 77, 0, 100) && lease.prefix == 24, "{lease:?}");

    let links = Links::open().unwrap();
    let cidr = Cidr { address: lease.address, prefix: lease.prefix };
    ip("address add 192.168.9.9/24 dev port0");
    // Twice: a renewed lease is configured again.
    for _ in 0..2 {
        links.configure(interface, cidr, lease.routers.first().copied(), 1024).await.unwrap();
    }
    let (addresses, routes) = (ip("-4 -o address show dev port0"), ip("-4 route"));
    assert!(addresses.contains(&cidr.to_string()) && !addresses.contains("192.168.9.9"), "{addresses}");
    assert!(routes.contains("default via 10.77.0.1 dev port0"), "{routes}");
    links.clear(interface, None).await.unwrap();
    assert_eq!(ip("-4 -o address show dev port0"), "");
    client.abort();
}

#[tokio::test]
#[ignore = "needs namespaces"]
async fn an_address_that_another_machine_has_is_found() {
    if !in_own_namespace("--net") {
        return;
    }
    wire_up();
    ip("link set far0 address 02:00:00:00:00:0b");
    let interface = nix::net::if_::if_nametoindex("port0").unwrap();
    let (own, other) = (Mac([2, 0, 0, 0, 0, 0x0a]), Mac([2, 0, 0, 0, 0, 0x0b]));
    let holder =
        async |last| arp::other_holder(interface, &[own], Ipv4Addr::new(10, 77, 0, last)).await.unwrap();
    assert_eq!(holder(1).await, Some(other));
    assert_eq!(holder(11).await, None);
}

#[tokio::test]
#[ignore = "needs namespaces"]
async fn a_beacon_is_heard_before_there_is_an_address() {
    if !in_own_namespace("--net") {
        return;
    }
    wire_up();
    let cluster = Cluster::new();
    let beacon = Beacon { instance: InstanceId([3; 8]), sequence: 1, api_port: PORT, http_port: 80 };
    let call = wire::encode(&BeaconMessage::Beacon(cluster.sign(&beacon)));
    let beacons = Beacons::listen(Ipv4Addr::UNSPECIFIED).unwrap();
    let sender = UdpSocket::bind("10.77.0.1:0").unwrap();
    sender.set_broadcast(true).unwrap();
    // An invalid packet first: after it, the agent must still listen.
    sender.send_to(b"noise", ("255.255.255.255", PORT)).unwrap();
    sender.send_to(&call, ("255.255.255.255", PORT)).unwrap();
    let found = timeout(LIMIT, beacons.next(&cluster.trust, 0)).await.expect("no beacon in time").unwrap();
    assert_eq!(found.api.to_string(), "10.77.0.1:7480");
}
