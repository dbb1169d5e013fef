//! Seven machines are stopped and started, and lose their power all at once.
//!
//! A container has no network card that could wake it. The test listens in its place, and switches it on.

use super::Watched;
use rig::lan::mac;
use rig::wait::LIMIT;
use std::net::UdpSocket;
use std::time::Instant;

fn seven() -> std::ops::RangeInclusive<u8> {
    1..=7
}

#[test]
#[ignore = "soak: part of `make soak`"]
fn a_cluster_comes_back_after_a_stop_and_after_power_cuts() {
    let cluster = Watched::new(3, 4);
    seven().for_each(|n| cluster.machine(n).power_on());
    cluster.wait("all are ready", || is_whole(&cluster));
    cluster.wait("status says where Wake-on-LAN cannot work", || {
        cluster.provisioner.status_text().contains("no Wake-on-LAN for mini-pc-1, mini-pc-2")
    });
    stop(&cluster);
    start(&cluster);
    assert_eq!(unclean_restarts(&cluster), [0; 7], "all were shut down");
    for cut in 1..=5 {
        // No machine may see another one go.
        seven().for_each(|n| cluster.machine(n).freeze());
        cluster.provisioner.kill();
        seven().for_each(|n| cluster.machine(n).power_off());
        cluster.note(&format!("power cut {cut}"));
        // In another order each time. The provisioner stays off until they are back.
        seven().for_each(|n| cluster.machine((n + cut) % 7 + 1).power_on());
        cluster.wait("all are ready again", || {
            cluster.etcd.three_voters() && seven().all(|n| cluster.machine(n).is_ready())
        });
        cluster.provisioner.serve();
        assert_eq!(unclean_restarts(&cluster), [u32::from(cut); 7]);
    }
    cluster.wait("status counts them", || {
        let text = cluster.provisioner.status_text();
        let line = text.lines().find(|line| line.contains("5 unclean restarts this week"));
        line.is_some_and(|line| line.matches("mini-pc-").count() == 7)
    });
    cluster.nothing_went_wrong();
}

fn is_whole(cluster: &Watched) -> bool {
    cluster.etcd.three_voters()
        && seven().all(|n| cluster.machine(n).is_ready())
        && cluster.provisioner.lock().is_none()
}

fn unclean_restarts(cluster: &Watched) -> Vec<u32> {
    seven().map(|n| cluster.machine(n).status().unwrap().evidence.health.unclean_restarts.unwrap()).collect()
}

fn stop(cluster: &Watched) {
    assert!(cluster.provisioner.refused(&["cluster", "stop"]).contains("not confirmed"));
    let mut stop = cluster.provisioner.muster(&["cluster", "stop", "--yes"]).spawn().unwrap();
    let is_off = |cluster: &Watched, n| cluster.machine(n).went_off();
    cluster.wait("the workers are off", || {
        let (servers_run, are_off) =
            ((1..=3).all(|n| !is_off(cluster, n)), (4..=7).all(|n| is_off(cluster, n)));
        assert!(servers_run, "a server went first");
        are_off
    });
    assert!(stop.wait().unwrap().success());
    cluster.wait("the servers are off", || seven().all(|n| is_off(cluster, n)));
    seven().for_each(|n| cluster.machine(n).power_off());
}

fn start(cluster: &Watched) {
    let listen = |n| cluster.machine(n).netns.run(|| UdpSocket::bind("0.0.0.0:9").unwrap()).join().unwrap();
    let cards: Vec<(u8, UdpSocket)> = seven().map(|n| (n, listen(n))).collect();
    let mut start = cluster.provisioner.muster(&["cluster", "start"]).spawn().unwrap();
    for (n, card) in cards.into_iter().take(6) {
        let (mut packet, end) = ([0; 102], Instant::now() + LIMIT);
        card.set_read_timeout(Some(LIMIT)).unwrap();
        while packet[96..] != mac(n).0 {
            assert!(card.recv(&mut packet).is_ok() && Instant::now() < end, "{n} is not woken");
        }
        cluster.machine(n).power_on();
    }
    cluster.wait("six are ready", || (1..=6).all(|n| cluster.machine(n).is_ready()));
    let said = cluster.provisioner.refused(&["cluster", "start", "--timeout", "30s"]);
    assert!(said.contains("mini-pc-7: missing") && said.contains("after 30 s: mini-pc-7\n"), "{said}");
    assert!(start.try_wait().unwrap().is_none(), "it waits for the last one");
    cluster.machine(7).power_on();
    assert!(start.wait().unwrap().success());
    cluster.wait("all are ready after the start", || is_whole(cluster));
}
