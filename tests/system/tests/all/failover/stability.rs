//! What `fast_failover` costs: needless failovers on a busy host, and the risk of switching it.

use super::events::Event;
use super::read_number;
use super::site::{SERVERS, Site};
use rig::wait::poll_every;
use std::io::Write;
use std::path::Path;
use std::time::{Duration, Instant};

/// As much as a large layer of a container image.
const BURST_MIB: u64 = 256;

/// It writes to the disk itself. Start a build beside it. `MUSTER_MINUTES` (default 20) shortens it.
#[test]
#[ignore = "soak: a benchmark, which `make bench` runs"]
fn count_needless_failovers() {
    let site = Site::start(true);
    let minutes = read_number("MUSTER_MINUTES", 20);
    let end = Instant::now() + Duration::from_secs(60 * minutes);
    let before = count_failovers(&site);
    let mut bursts = Vec::new();
    while Instant::now() < end {
        bursts.push(write_burst(&site.cluster.dir));
    }
    let gibibytes = bursts.len() as u64 * BURST_MIB / 1024;
    let slowest = bursts.iter().max().unwrap();
    println!("{minutes} min with the k3s stand-in, {gibibytes} GiB written, slowest flush {slowest:.1?}:");
    site.wait_until_healthy();
    for ((what, before), (_, after)) in before.into_iter().zip(count_failovers(&site)) {
        println!("  {what}: {}", after - before);
    }
}

/// Writes to the file system that holds the servers' disks. Returns how long the flush took.
fn write_burst(dir: &Path) -> Duration {
    let mut file = tempfile::tempfile_in(dir).unwrap();
    let mebibyte = vec![0xa5; 1 << 20];
    (0..BURST_MIB).for_each(|_| file.write_all(&mebibyte).unwrap());
    let began = Instant::now();
    file.sync_all().unwrap();
    began.elapsed()
}

fn count_failovers(site: &Site) -> [(&'static str, usize); 4] {
    let on_servers = |count: &dyn Fn(u8) -> usize| SERVERS.map(count).iter().sum();
    let takeovers = on_servers(&|n| {
        site.cluster.machine(n).run("journalctl -u muster-vip").matches("Entering MASTER").count()
    });
    assert!(takeovers > 0, "keepalived logs the first takeover");
    let events = site.read("/api/v1/events?fieldSelector=reason%3DNodeNotReady,involvedObject.kind%3DNode");
    let not_ready =
        events["items"].as_array().unwrap().iter().map(|it| it["count"].as_u64().unwrap_or(1) as usize);
    [
        ("etcd elections", site.read_etcd_status(1)["raftTerm"].as_str().unwrap().parse().unwrap()),
        ("takeovers of the virtual IP", takeovers),
        ("nodes that became NotReady", not_ready.sum()),
        ("starts of k3s on servers", on_servers(&|n| site.cluster.machine(n).starts())),
    ]
}

#[test]
#[ignore = "soak: part of `make soak`"]
fn switching_the_timers_keeps_the_quorum_and_one_holder_and_a_new_server_gets_them() {
    let site = Site::start(false);
    switch_timers(&site, true);
    Event::Reinstall.measure(&site, 1);
    assert!(has_timers(&site, true), "the reinstalled server has the cluster's timers");
    site.wait_until_healthy();
    let reboot = Event::Reboot.measure(&site, 1);
    assert_eq!(reboot.calls[0].failed, 0, "a node leaves its Services before it reboots: {reboot:?}");
    switch_timers(&site, false);
}

fn switch_timers(site: &Site, is_fast: bool) {
    let cluster = &site.cluster;
    let api = rig::clients::api_pause::ApiClient::start(site.cluster.lan.provisioner(), &site.api);
    cluster.provisioner.edit(|config| config.set("k3s", "fast_failover", is_fast));
    cluster.provisioner.must(&["apply", "--yes"]);
    let began = Instant::now();
    let watch = || {
        // One look at three servers can see the address before and after a move.
        let holders = [cluster.vip_holders(), cluster.vip_holders()];
        assert!(holders.iter().any(|look| look.len() <= 1), "these servers have the address: {holders:?}");
        let members = SERVERS.iter().filter(|n| site.read_etcd_status(**n)["raftTerm"].is_string()).count();
        assert!(members >= 2, "etcd has lost its quorum");
        assert!(began.elapsed() < 2 * rig::wait::LIMIT, "the timers do not change");
        Ok((members == 3 && has_timers(site, is_fast)).then_some(()))
    };
    poll_every(Duration::from_millis(500), watch).unwrap();
    site.wait_until_healthy();
    assert_eq!(cluster.vip_holders().len(), 1);
    cluster.note(&format!("fast_failover = {is_fast}; the API paused {:.2?}", api.end()));
}

/// Whether all kubelets, etcd members and keepaliveds have this set of timers.
fn has_timers(site: &Site, is_fast: bool) -> bool {
    let (lease_seconds, lines) = match is_fast {
        true => (10, ["election-timeout: 1000", "advert_int 0.5"]),
        false => (40, ["election-timeout: 5000", "advert_int 1"]),
    };
    let leases = site.read("/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases");
    leases["items"]
        .as_array()
        .unwrap()
        .iter()
        .all(|lease| lease["spec"]["leaseDurationSeconds"] == lease_seconds)
        && SERVERS.into_iter().all(|n| {
            let files = "cat /var/lib/rancher/k3s/server/db/etcd/config /run/muster/keepalived.conf";
            let text = site.cluster.machine(n).run(files);
            lines.iter().all(|line| text.contains(line))
        })
}
