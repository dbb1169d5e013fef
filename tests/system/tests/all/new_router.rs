//! A new router brings another subnet, and the cluster moves there. The commands are read from docs/disaster-recovery.md.

use muster::recovery::snapshot;
use rig::cluster::{Cluster, Mode};
use rig::config::{CLUSTER, Config};
use rig::container::Container;
use rig::lan::{PROVISIONER, ROUTER, address, set_address};
use rig::programs::KUBERNETES;
use rig::provisioner::NOT_SILENT_YET;
use rig::wait::{LIMIT, clock_ms};
use std::collections::BTreeMap;
use std::fs;

const PAGE: &str = include_str!("../../../../docs/disaster-recovery.md");
const WORKER: u8 = 4;

#[test]
#[ignore = "soak: part of `make soak`"]
fn three_servers_move_to_another_subnet_with_a_secret_and_a_data_disk() {
    move_cluster(3);
}

#[test]
#[ignore = "soak: part of `make soak`"]
fn the_only_server_moves_to_another_subnet() {
    move_cluster(1);
}

fn move_cluster(servers: u8) {
    let cluster = start_cluster(servers);
    let muster = &cluster.provisioner;
    cluster.apply(include_str!("kubernetes/data_disk.yaml"));
    wait_for_file(&cluster, "echo precious >/data/file; cat /data/file");
    cluster.kubectl(&["create", "secret", "generic", "kept", "--from-literal=password=sesame"]);

    let _router = replace_router(&cluster);
    let file = fs::read_to_string(muster.config_file()).unwrap();
    fs::write(muster.config_file(), file.replace("10.77.0.", "192.168.50.")).unwrap();
    let told = muster.refused(&["apply", "--yes"]);
    assert!(told.contains("give the router the old subnet") && told.contains("A new router"), "{told}");

    let section = PAGE.split("\n## ").find(|section| section.starts_with("A new router")).unwrap();
    let began_s = clock_ms() / 1000;
    for command in section.split("```").skip(1).step_by(2).flat_map(|block| block.trim().lines()) {
        cluster.note(command);
        run_command(&cluster, command, began_s);
    }

    assert_eq!(cluster.get(&["secret", "kept"])["data"]["password"], "c2VzYW1l");
    wait_for_file(&cluster, "cat /data/file");
    let nodes = cluster.kubectl(&["get", "nodes", "-o", "wide"]);
    assert_eq!(nodes.matches("192.168.50.").count(), cluster.containers.len(), "{nodes}");
    assert!(cluster.containers.iter().all(|machine| machine.installs() == 1), "no disk was erased");
    println!("{}", muster.status_text());
}

fn start_cluster(servers: u8) -> Cluster {
    let mut config = Config::new(servers, 1);
    config.set("network", "gateway", ROUTER.to_string());
    config.set("network", "dns", vec![ROUTER.to_string()]);
    config.set("k3s", "registration", "vip:10.77.0.10");
    config.set("k3s", "move_vip", true);
    let disk = BTreeMap::from([("serial", "DATA-4"), ("mount", "/var/mnt/data")]);
    config.machine("mini-pc-4").insert("data_disks".into(), vec![disk].into());
    let cluster = Cluster::new(Mode::Full(KUBERNETES), config);
    cluster.machine(WORKER).add_data_disk("DATA-4");
    cluster.bring_up(Mode::Full(KUBERNETES));
    cluster
}

/// Returns the new router. The provisioner's host follows it, as with DHCP.
fn replace_router(cluster: &Cluster) -> netns::Netns {
    cluster.lan.port("router").link(false).unwrap();
    let router = cluster.lan.plug("new-router", "02:00:00:00:50:02").unwrap();
    set_address(&router, [192, 168, 50, 2].into()).unwrap();
    let host = cluster.lan.provisioner();
    host.ip(&["address", "flush", "dev", "eth0"]).unwrap();
    set_address(host, [192, 168, 50, 1].into()).unwrap();
    // The rig's commands call the service at its old address, which no machine may reach.
    host.ip(&["address", "add", &format!("{PROVISIONER}/32"), "dev", "lo"]).unwrap();
    netns::must(host.command("nft").arg(format!(
        "add table ip moved; add chain ip moved old {{ type filter hook input priority 0; }}; \
         add rule ip moved old iifname eth0 ip daddr {PROVISIONER} drop"
    )));
    router
}

/// Runs one command of the page, with what the text around it asks for.
fn run_command(cluster: &Cluster, command: &str, began_s: u64) {
    let muster = &cluster.provisioner;
    let servers = || cluster.containers.iter().filter(|machine| machine.n != WORKER);
    let shell = |n: u8| {
        let at = address(n).to_string();
        let mut shell = muster.command("sh");
        shell.current_dir(&cluster.dir).args(["-c", &command.replace("SERVER", &at).replace("NODE", &at)]);
        shell
    };
    match command.split(' ').collect::<Vec<_>>()[..] {
        ["muster", "cluster", "snapshots"] => cluster.wait("the server's copy is new", || {
            let id = muster.trust().cluster;
            let found = cluster.lan.provisioner().run(move || snapshot::ask(&[address(1)], id).unwrap());
            found.join().unwrap().iter().any(|copy| copy.snapshot.taken_at >= began_s)
        }),
        ["ssh", _, "poweroff"] => {
            for server in servers() {
                let _may_be_cut_off = shell(server.n).status().unwrap();
            }
            cluster.wait("the servers are off", || servers().all(Container::went_off));
            servers().for_each(Container::power_off);
        }
        ["muster", "cluster", "restore", ..] => {
            let filled = command
                .replace("/media/usb", muster.state("keys").to_str().unwrap())
                .replace("before-move", cluster.dir.join("before-move").to_str().unwrap());
            let arguments = Vec::from_iter(filled.split(' ').skip(1).chain(["--confirm", CLUSTER]));
            println!("{}", muster.check_after_refusals(&arguments, NOT_SILENT_YET, LIMIT).unwrap().stderr);
        }
        ["muster", "apply"] => println!("{}", muster.must(&["apply", "--yes"])),
        ["ssh", _, "reboot"] => {
            servers().for_each(Container::power_on);
            for machine in &cluster.containers {
                cluster.wait("a node waits for its next boot", || {
                    muster
                        .run(&["node", "show", &machine.name, "-o", "json"], LIMIT)
                        .unwrap()
                        .stdout
                        .contains("at its next boot")
                });
                cluster.wait("its SSH server runs", || {
                    muster.ssh(&format!("root@{}", address(machine.n)), "true").is_ok()
                });
            }
            println!("{}", muster.status_text());
            for machine in &cluster.containers {
                let _may_be_cut_off = shell(machine.n).status().unwrap();
            }
        }
        ["muster", "status", "--watch"] => cluster.wait("the cluster is back", || {
            let status = muster.status();
            status.is_settled() && status.cluster.state == "up"
        }),
        ["muster", "kubeconfig"] => drop(muster.kubeconfig(&[]).unwrap()),
        ["ip" | "ssh", ..] => drop(netns::must(&mut shell(1))),
        _ => panic!("the page has an unknown command: {command}"),
    }
}

fn wait_for_file(cluster: &Cluster, script: &str) {
    cluster.wait("a pod reads the file on the data disk", || {
        let output =
            cluster.kubectl_command(&["exec", "deployment/keeper", "--", "sh", "-c", script]).output();
        output.unwrap().stdout == b"precious\n"
    });
}
