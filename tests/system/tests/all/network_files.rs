//! Network files with the node image's systemd-networkd. The fault test `node-network` covers what needs a kernel and udev.

use muster_protocol::staged::TrialVerdict::{self, Failed, Passed, Trying};
use rig::cluster::{Cluster, Mode};
use rig::config::{Config, name};

const SERVER: u8 = 1;
const WORKER: u8 = 4;
const BOOT_PORT: &str = "10-muster.network.d/port.conf";
const JUMBO: &str = "[Link]\nMTUBytes=9000\n";

#[test]
#[ignore = "soak: each change has a trial on each node"]
fn jumbo_frames_stop_at_a_switch_that_drops_them() {
    let cluster = Cluster::start(Mode::Light, Config::new(1, 1));
    let mtus =
        || [WORKER, SERVER].map(|n| cluster.machine(n).run("cat /sys/class/net/eth0/mtu").trim().to_owned());

    // The worker's peers still have 1500, so only the server can notice the switch.
    apply(&cluster, &[(BOOT_PORT, JUMBO)]);
    wait_for_trial(&cluster, WORKER, &[Trying, Passed]);
    wait_for_trial(&cluster, SERVER, &[Trying, Failed]);
    cluster.wait("the server has its old MTU", || mtus() == ["9000", "1500"]);
    wait_for_warning(&cluster, "lost packets of 9000 bytes to 10.77.0.14");

    for n in [WORKER, SERVER] {
        cluster.lan.hub().ip(&["link", "set", &name(n), "mtu", "9000"]).unwrap();
    }
    apply(&cluster, &[(BOOT_PORT, &format!("{JUMBO}Typo=1\n"))]);
    wait_for_trial(&cluster, SERVER, &[Trying]);
    cluster.provisioner.kill();
    wait_for_trial(&cluster, SERVER, &[Passed]);
    assert_eq!(mtus(), ["9000", "9000"]);
    cluster.provisioner.serve();
    wait_for_warning(&cluster, "Unknown key 'Typo'");
}

#[test]
#[ignore = "soak: each change has a trial"]
fn a_single_server_undoes_network_files_and_keeps_its_proven_ones() {
    let cluster = Cluster::start(Mode::Light, Config::new(1, 0));
    let server = cluster.machine(SERVER);
    let has_route = |text: &str| server.run("ip route").contains(text);
    let netdev = ("20-lab.netdev", "[NetDev]\nName=lab\nKind=bridge");
    let network =
        ("20-lab.network", "[Match]\nName=lab\n[Network]\nAddress=10.78.0.1/24\nConfigureWithoutCarrier=yes");
    apply(&cluster, &[netdev, network]);
    wait_for_trial(&cluster, SERVER, &[Trying, Passed]);
    assert!(has_route("10.78.0.0/24"));

    let black_hole = "[Route]\nDestination=10.77.0.0/25\nType=blackhole\n";
    apply(&cluster, &[(BOOT_PORT, black_hole)]);
    cluster.wait("it is cut off", || has_route("blackhole"));
    assert!(!server.run("ip link").contains("lab:"));
    wait_for_warning(&cluster, "could not reach 10.77.0.1 after");
    cluster.wait("the proven files are back", || has_route("10.78.0.0/24"));
    assert_eq!(server.starts(), 1);

    apply(&cluster, &[netdev, network, (BOOT_PORT, "[Network]\nAddress=10.79.0.1/24")]);
    cluster.wait("the new file is in effect", || has_route("10.79.0.0/24"));
    server.power_off();
    server.power_on();
    wait_for_warning(&cluster, "crashed or lost power");
    assert_eq!(
        server.run("cd /run/systemd/network; find * -type f"),
        "10-muster.network\n20-lab.netdev\n20-lab.network\n"
    );
}

fn apply(cluster: &Cluster, files: &[(&str, &str)]) {
    let files: toml::Table = files.iter().map(|&(name, text)| (name.into(), text.into())).collect();
    cluster.provisioner.edit(|config| config.set("node", "network_files", files));
    println!("{}", cluster.provisioner.must(&["apply", "--yes"]));
}

/// Reads the agent's own status, so it needs no provisioner.
fn wait_for_trial(cluster: &Cluster, n: u8, verdicts: &[TrialVerdict]) {
    let current = || cluster.machine(n).status()?.evidence.settings?.trial;
    for verdict in verdicts {
        cluster.wait(&format!("{}: {verdict}", name(n)), || current().is_some_and(|it| it == *verdict));
    }
}

fn wait_for_warning(cluster: &Cluster, words: &str) {
    cluster
        .wait_for(&name(SERVER), words, |it| it.evidence["settings"]["failures"].to_string().contains(words));
    println!("{}", cluster.provisioner.status_text());
}
