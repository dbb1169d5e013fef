//! A script creates a cluster without a terminal, and gets none of the interactive defaults.
//!
//! `MUSTER_PROGRAM` runs the same script with the `muster` of an earlier release.

use super::{WINDOWS, add_machines, install_on_provisioner, muster_command};
use rig::cluster::{Cluster, Mode};
use rig::config::{Config, K3S};
use rig::lan::address;
use rig::wait::LIMIT;
use std::fs;

#[test]
#[ignore = "soak: part of `make soak`"]
fn a_script_gets_only_what_it_asks_for() {
    Mode::Light.requirements().unwrap();
    let mut cluster = Cluster::temporary();
    add_machines(&mut cluster, None);
    cluster.machine(WINDOWS).empty_disk();
    cluster.machine(4).put("sys/class/dmi/id/product_name", b"UNLISTED");
    let _mirror = install_on_provisioner(&cluster, K3S);
    if let Some(program) = std::env::var_os("MUSTER_PROGRAM") {
        // The old file is a hard link to this build.
        fs::remove_file(cluster.dir.join("dist/muster")).unwrap();
        fs::copy(program, cluster.dir.join("dist/muster")).unwrap();
    }
    let muster = &cluster.provisioner;
    let run_line = |line: &str, code| {
        let args: Vec<&str> = line.split(' ').collect();
        let output = muster.finish(line, muster_command(&cluster, &args), LIMIT).unwrap();
        println!("$ muster {line}\n{}{}", output.stdout, output.stderr);
        assert_eq!(output.code, Some(code));
    };

    let options = format!("--name lab --local-clock --k3s {K3S}");
    let up = format!("up --yes --no-verify --no-doctor {options}");
    run_line(&format!("init {options}"), 0);
    // It starts the provisioner, and then lacks servers.
    run_line(&up, 2);
    run_line("discovery open", 0);
    for machine in &cluster.containers {
        machine.netboot();
        machine.power_on();
        let find_key =
            || muster.json(&["discovery", "list", "-o", "json"])[0]["key"].as_str().map(String::from);
        cluster.wait("a machine is discovered", || find_key().is_some());
        let fixed = if machine.n <= 3 { format!(" --address {}", address(machine.n)) } else { String::new() };
        run_line(&format!("node add {} --key {}{fixed}", machine.name, find_key().unwrap()), 0);
    }
    run_line("discovery close", 0);
    run_line(&up, 0);
    run_line(&format!("{up} --kata"), 0);
    run_line("status", 0);

    let text = fs::read_to_string(muster.config_file()).unwrap();
    println!("$ cat cluster.toml\n{text}");
    let config = Config::read(&muster.config_file()).unwrap();
    assert!(config.get("kata", "version").is_none() && config.get("k3s", "registration").is_none());
    assert!(!text.contains("sandbox"));
    assert_eq!(muster.status().etcd.unwrap().members.len(), 3);
}
