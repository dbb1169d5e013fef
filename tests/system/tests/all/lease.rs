//! A worker without a declared address follows its DHCP lease. The node image's systemd-networkd talks to dnsmasq.

use rig::cluster::{Cluster, Mode};
use rig::config::Config;
use rig::lan::mac;

const WORKER: &str = "mini-pc-4";

#[test]
#[ignore = "slow; needs machines"]
fn status_name_servers_and_k3s_follow_a_new_lease() {
    let mut config = Config::new(1, 1);
    config.machine(WORKER).remove("address");
    let cluster = Cluster::new(Mode::Light, config);
    let (worker, cable) = (cluster.container(WORKER), cluster.lan.port(WORKER));
    let offer = |address: &str, dns: &str| {
        let lines = [format!("dhcp-host={},{address}", mac(4)), format!("dhcp-option=6,{dns}")];
        cluster.lan.start_dhcp(&lines).unwrap();
    };
    offer("10.77.0.150", "10.77.0.3");
    cluster.power_on();
    cluster.wait_for(WORKER, "ready", |it| it.is_ready() && it.address.as_deref() == Some("10.77.0.150"));
    assert_eq!(worker.count("starts", " agent\n"), 1);

    // The router is replaced. systemd-networkd asks again when the link is back.
    cable.link(false).unwrap();
    offer("10.77.0.163", "10.77.0.53");
    cluster.wait("no address", || !worker.netns.ip(&["address"]).unwrap().contains("10.77.0.150"));
    cable.link(true).unwrap();
    cluster.wait_for(WORKER, "the new address", |it| it.address.as_deref() == Some("10.77.0.163"));
    cluster.wait("k3s restarted", || worker.count("starts", " agent\n") > 1);
    assert_eq!(worker.count("run/muster/resolv.conf", "nameserver 10.77.0.53\n"), 1);
    assert_eq!(worker.count("run/muster/hosts", "10.77.0.163 mini-pc-4\n"), 1);
    let given = worker.run("cat /etc/rancher/k3s/config.yaml");
    assert!(given.contains("node-ip: \"10.77.0.163\"\n"), "{given}");
    let is_shown = || ["READY", "10.77.0.163"].map(|text| worker.count("run/muster/screen", text)) == [1, 1];
    cluster.wait_for(WORKER, "ready again", |it| it.is_ready() && is_shown());
    assert_eq!(worker.count("starts", " agent\n"), 2);
}
