//! Measures the provisioner and `muster status` with 7 and with 70 simulated nodes.
//!
//! Each node is admitted and installed through the real API. Then it reports over its own TLS connection, as often as the
//! provisioner asks, and answers every command. Three are servers, whose reports list all Nodes. etcd's joins are skipped.

use crate::support::api::{ask, cluster_toml, hello};
use crate::support::home::{Home, agent};
use crate::support::lan::QuietLan;
use crate::support::{block_on, memory_mib, text};
use crate::{at_most, dist, percentile};
use muster::cluster::record::{Cluster, Record};
use muster::store::Store;
use muster_protocol::etcd::{ClusterIdentity, EtcdMember, GateRecord, NodeSeen, OtherMember};
use muster_protocol::grant::{Command, CommandResult};
use muster_protocol::hello::{Answer, Hello, HighestSeen, MarkerSummary};
use muster_protocol::ids::{Digest, NodeName, Number, Role};
use muster_protocol::inventory::Inventory;
use muster_protocol::keys::SecretKey;
use muster_protocol::signed::{Recipient, Signed, SignedBy, Statement, Trust};
use muster_protocol::status::{SnapshotCopy, Stage, State};
use muster_protocol::sync::{Claim, ClaimAnswer, SyncReply, SyncRequest};
use muster_protocol::wire;
use netns::Netns;
use nix::sys::resource::{UsageWho, getrusage};
use nix::sys::time::TimeValLike;
use nix::time::clock_getcpuclockid;
use rig::wait::wait;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering::Relaxed};
use std::thread::JoinHandle;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

pub(super) const SERVERS: u8 = 3;
const IDENTITY: ClusterIdentity = ClusterIdentity { ca: Digest([4; 32]), cluster_id: 2 };
const FIGURES: [&str; 4] = [
    "provisioner, CPU ms per minute",
    "provisioner, peak RSS in MiB",
    "status, median wall time in ms",
    "status, CPU ms of the command",
];

pub(super) fn measure(lan: &QuietLan) -> bool {
    // The API accepts 32 connections from one address.
    let hosts: Vec<_> = (50..54).map(|n| lan.add_host(n)).collect();
    let [few, many] = [7, 70].map(|nodes| measure_with(lan, &hosts, nodes));
    let mut met = true;
    for ((what, few), many) in FIGURES.iter().zip(few).zip(many) {
        println!("{what}: {few:.1} with 7 nodes, {many:.1} with 70");
        met &= at_most("    70 nodes / 7 nodes", many / few, 10.0);
    }
    met
}

/// What the simulated nodes share.
#[derive(Default)]
pub(super) struct Fleet {
    reports: AtomicU32,
    is_stopped: AtomicBool,
}

impl Fleet {
    pub(super) fn stop(&self, threads: Vec<JoinHandle<()>>) {
        self.is_stopped.store(true, Relaxed);
        threads.into_iter().for_each(|thread| thread.join().unwrap());
    }
}

/// The state of a cluster that is up, and the order of each node.
pub(super) fn installed(lan: &QuietLan, hosts: &[Netns], nodes: u8) -> (Home, Vec<Number>) {
    let home = Home::new(&configuration(nodes));
    home.register_images(b"boot");
    let service = home.serve_with(lan.provisioner(), &dist("muster"), &[]);
    service.must(&["admission", "open", "--for", "30m"]);
    let orders = Vec::from_iter((1..=nodes).zip(hosts.iter().cycle()).map(|(n, host)| {
        let trust = home.local.trust();
        host.run(move || block_on(install(n, &trust))).join().unwrap()
    }));
    service.stop();
    let record = wire::encode(&Record { cluster: Cluster::Up { identity: IDENTITY }, ..Record::default() });
    Store::open(&home.state().store()).unwrap().write(|tx| tx.put_signed("membership", &record)).unwrap();
    (home, orders)
}

pub(super) fn start_reports(
    home: &Home,
    hosts: &[Netns],
    orders: &[Number],
    fleet: &Arc<Fleet>,
) -> Vec<JoinHandle<()>> {
    let nodes = u8::try_from(orders.len()).unwrap();
    Vec::from_iter((1..=nodes).zip(hosts.iter().cycle()).zip(orders).map(|((n, host), &order)| {
        let (trust, fleet) = (home.local.trust(), fleet.clone());
        host.run(move || block_on(report(n, nodes, order, &trust, &fleet)))
    }))
}

pub(super) fn sleep(time: Duration) {
    block_on(async { tokio::time::sleep(time).await });
}

/// Returns the [`FIGURES`].
fn measure_with(lan: &QuietLan, hosts: &[Netns], nodes: u8) -> [f64; 4] {
    let ((home, orders), program) = (installed(lan, hosts, nodes), dist("muster"));
    let (service, fleet) = (home.serve_with(lan.provisioner(), &program, &[]), Arc::new(Fleet::default()));
    let threads = start_reports(&home, hosts, &orders, &fleet);
    let mut command = service.command(&program);
    command.arg("status");
    let mut status = || text(&command.output().unwrap().stdout);
    let is_ready = |line: &&str| line.starts_with("node-") && line.contains("  ready");
    wait("all nodes have reported three times", || fleet.reports.load(Relaxed) >= 3 * u32::from(nodes));

    let clock = clock_getcpuclockid(service.pid()).unwrap();
    let cpu_ms = || Duration::from(clock.now().unwrap()).as_secs_f64() * 1000.0;
    let (cpu_before, reports_before) = (cpu_ms(), fleet.reports.load(Relaxed));
    sleep(Duration::from_secs(60));
    let (cpu, reports) = (cpu_ms() - cpu_before, fleet.reports.load(Relaxed) - reports_before);
    println!("{nodes} nodes sent {reports} reports in a minute");
    assert!(reports >= 11 * u32::from(nodes), "the host is too busy: each node should send 12");

    let command_before = children_cpu_ms();
    let times = Vec::from_iter((0..20).map(|_| {
        let (began, table) = (Instant::now(), status());
        assert_eq!(table.lines().filter(is_ready).count(), usize::from(nodes), "{table}");
        began.elapsed().as_secs_f64() * 1000.0
    }));
    let command_cpu = (children_cpu_ms() - command_before) / 20.0;
    let memory = memory_mib(service.pid(), "VmHWM");
    fleet.stop(threads);
    [cpu, memory, percentile(times, 50), command_cpu]
}

fn children_cpu_ms() -> f64 {
    let usage = getrusage(UsageWho::RUSAGE_CHILDREN).unwrap();
    (usage.user_time() + usage.system_time()).num_microseconds() as f64 / 1000.0
}

/// Workers get their addresses by DHCP.
fn configuration(nodes: u8) -> String {
    let machine = |n: u8| {
        let server = format!("role = \"server\"\naddress = \"{}/24\"", address(n));
        let role = if n <= SERVERS { server.as_str() } else { "role = \"worker\"" };
        let (name, mac) = (name(n), hello(n, n).mac);
        format!(
            "[[machine]]\nname = \"{name}\"\nclass = \"mini-pc\"\nmac = [\"{mac}\"]\ninstall = \"auto\"\n{role}\n"
        )
    };
    cluster_toml("bench", "eth0").replace("\"single\"", "\"ha\"")
        + &(1..=nodes).map(machine).collect::<String>()
}

/// Returns the number of its order.
async fn install(n: u8, trust: &Trust) -> Number {
    let blank = hello(n, n);
    let real = include_str!("../../../agent/tests/fixtures/machines/mini-pc-thinkcentre.json");
    let mut inventory: Inventory = serde_json::from_str(real).unwrap();
    (inventory.disks, inventory.nics) = (blank.inventory.disks.clone(), blank.inventory.nics.clone());
    (inventory.dmi.serial, inventory.dmi.uuid) = (Some(format!("PF-{n}")), None);
    // The fixture has only five PCI devices.
    inventory.pci = inventory.pci.iter().cycle().take(25).cloned().collect();
    let (mut client, mut hello) = (agent(trust, &key(n)), Hello { inventory, ..blank });
    let answer: Answer = ask(&mut client, "/agent/hello", &hello).await.unwrap();
    let Answer::Install(order) = answer else { panic!("{answer:?}") };
    let order = verified(&order, trust);
    let claim = Claim { order: order.number, disk: order.disk.clone() };
    let _: ClaimAnswer = ask(&mut client, "/agent/v1/claim", &claim).await.unwrap();
    let (uki, image) = (Digest::of(b"boot"), Digest::of(b"index"));
    hello.marker =
        Some(MarkerSummary { cluster: trust.cluster, order: order.number, installed: true, uki, image });
    let answer: Answer = ask(&mut client, "/agent/hello", &hello).await.unwrap();
    assert_eq!(answer, Answer::Boot);
    order.number
}

async fn report(n: u8, nodes: u8, order: Number, trust: &Trust, fleet: &Fleet) {
    let (mut client, mut request) = (agent(trust, &key(n)), first_request(n, nodes, order));
    // Nodes do not report at the same moment.
    let mut pause = 5000 * u64::from(n - 1) / u64::from(nodes);
    while !fleet.is_stopped.load(Relaxed) {
        tokio::time::sleep(Duration::from_millis(pause)).await;
        request.status.sequence += 1;
        request.status.uptime_ms += pause;
        let reply: SyncReply = ask(&mut client, "/agent/v1/sync", &request).await.unwrap();
        fleet.reports.fetch_add(1, Relaxed);
        pause = reply.next_ms.into();
        accept(&mut request, reply, trust);
    }
}

/// The next request says that the node has taken and done all of the reply.
pub(super) fn accept(request: &mut SyncRequest, reply: SyncReply, trust: &Trust) {
    let seen = &mut request.seen;
    seen.manifest = reply.manifest.map_or(seen.manifest, |it| verified(&it, trust).number);
    seen.roster = reply.roster.map_or(seen.roster, |it| verified(&it, trust).version);
    let done = |command: &Signed<Command>| CommandResult {
        fence: verified(command, trust).fence,
        outcome: Ok("done".into()),
    };
    request.results = reply.commands.iter().map(done).collect();
    request.backup = reply.backup.map(|offer| offer.number);
}

/// The protocol's sample of a request, changed to that of a healthy node.
pub(super) fn first_request(n: u8, nodes: u8, order: Number) -> SyncRequest {
    let sample = include_str!("../../../protocol/tests/golden/0.1.0/sync-request.json");
    let mut sample: serde_json::Value = serde_json::from_str(sample).unwrap();
    let mut request: SyncRequest = serde_json::from_value(sample["value"].take()).unwrap();
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs();
    let is_server = n <= SERVERS;
    request.seen = HighestSeen { delegation: order.delegation, order, ..HighestSeen::default() };
    (request.installed, request.wants_grant, request.results) = (Some(order), false, Vec::new());

    let member = |n: u8| {
        let name = Some(format!("{}-4b786ce8", name(n)));
        EtcdMember { id: n.into(), name, peer: Some(address(n)), learner: false }
    };
    let members: Vec<_> = (1..=SERVERS).map(member).collect();
    let others = || (1..=SERVERS).filter(|other| *other != n);
    let (server, status) = (request.server.as_mut().unwrap(), &mut request.status);
    server.record =
        GateRecord::Member { identity: IDENTITY, name: member(n).name.unwrap(), address: address(n) };
    (server.granted, server.nodes) = (None, (1..=nodes).map(node_object).collect());
    server.newest_snapshot.as_mut().unwrap().unix = now;
    let (own, ca) = (server.own.as_mut().unwrap(), Some(IDENTITY.ca));
    (own.identity, own.member_id, own.members) = (Some(IDENTITY), n.into(), Ok(members.clone()));
    own.connected = others().map(u64::from).collect();
    let other = |n| OtherMember { address: address(n), peer_port: true, ca, members: Ok(members.clone()) };
    server.outside = others().map(other).collect();

    (status.node, status.key, status.address) =
        (Some(name(n)), key(n).public().fingerprint(), Some(address(n)));
    (status.state, status.step, status.reasons) = (State::Ready.into(), None, Vec::new());
    status.role = Some(if is_server { Role::Server } else { Role::Worker });
    let stage = |at: u64| Stage { step: format!("stage-{at}"), started_ms: at * 1000, ms: 900, bytes: None };
    status.stages = (0..20).map(stage).collect();
    let evidence = &mut status.evidence;
    evidence.node = Some(node_object(n));
    evidence.snapshot = Some(SnapshotCopy { taken_at: Some(now), failure: None });
    let etcd = evidence.etcd.as_mut().unwrap();
    (etcd.member_id, etcd.members) = (n.into(), members);
    if !is_server {
        (request.server, evidence.etcd) = (None, None);
    }
    request
}

fn node_object(n: u8) -> NodeSeen {
    let label = |at| (format!("node.kubernetes.io/label-{at}"), name(n).to_string());
    let runtime_handlers = ["runc", "runhcs-wcow-process", "kata-qemu-runtime-rs"].map(String::from).into();
    let (labels, kubelet_version) = ((0..10).map(label).collect(), "v1.36.3+k3s1".into());
    NodeSeen { labels, kubelet_version, runtime_handlers, ..NodeSeen::blank(name(n)) }
}

fn verified<T: Statement>(signed: &Signed<T>, trust: &Trust) -> T {
    signed.verify(SignedBy::Online(trust), &Recipient::default()).unwrap().into_inner()
}

pub(super) fn name(n: u8) -> NodeName {
    format!("node-{n}").parse().unwrap()
}

pub(super) fn address(n: u8) -> Ipv4Addr {
    Ipv4Addr::new(10, 77, 0, 10 + n)
}

pub(super) fn key(n: u8) -> SecretKey {
    SecretKey::from_seed([n; 32])
}
