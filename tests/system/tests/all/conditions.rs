//! One troubled cluster, as every display shows it: a server is off, no server holds the API's address, and one node
//! cannot write its SSH keys and has a full data disk.

use rig::child::Child;
use rig::cluster::{Cluster, Mode};
use rig::config::{Config, name};
use rig::lan::address;
use serde_json::Value;
use std::io::{BufRead, BufReader};

const KEYS: &str = "/var/lib/muster/ssh/authorized_keys";
/// The codes that the first server reports itself.
const OF_NODE: &[&str] = &["host-files", "data-disk-full"];

#[test]
#[ignore = "slow; needs machines, curl"]
fn every_display_shows_the_same_conditions() {
    let cluster = start_troubled_cluster();
    let muster = &cluster.provisioner;
    let expected = [&["redundancy-lost", "vip-unheld"], OF_NODE, &[], &["silent"]];
    let read_status = || muster.json(&["status", "-o", "json"]);
    cluster.wait("the provisioner knows all troubles", || list_codes(&read_status()) == expected);

    assert_eq!(list_codes(&muster.json(&["status", "--lan", "-o", "json"])), expected);
    for command in [&["status", "--verbose"][..], &["status", "--lan", "--verbose"]] {
        let text = muster.must(command);
        cluster.note(&format!("muster {}\n{text}", command.join(" ")));
        assert!(expected.concat().iter().all(|code| text.contains(&format!("[{code}]"))), "{text}");
    }

    let (_ui, output) =
        Child::start_piped("ui", muster.muster(&["ui", "--no-open"]), &cluster.dir.join("ui.log")).unwrap();
    let url = BufReader::new(output).lines().next().unwrap().unwrap();
    let page: Value = serde_json::from_str(&download(&cluster, &format!("{url}status"))).unwrap();
    assert_eq!(list_codes(&page["status"]), expected);

    let metrics = download(&cluster, &format!("http://{}:7482/metrics", address(1)));
    let series: Vec<&str> =
        metrics.lines().filter(|line| line.starts_with("muster_node_condition{")).collect();
    cluster.note(&series.join("\n"));
    assert!(OF_NODE.iter().all(|code| series.concat().contains(code)) && series.len() == OF_NODE.len());

    let read_screen = || cluster.machine(1).run("cat /run/muster/screen");
    cluster.wait("the node's screen warns", || read_screen().matches("| warning").count() == OF_NODE.len());
    cluster.note(&format!("\n{}", read_screen()));

    cluster.machine(1).run(&format!("rmdir {KEYS}"));
    cluster.wait("the keys are written", || !list_codes(&read_status())[1].contains(&"host-files"));
}

fn start_troubled_cluster() -> Cluster {
    let mut config = Config::new(3, 0);
    config.set("k3s", "registration", format!("vip:{}", address(0)));
    config.set("k3s", "move_vip", true);
    config
        .machine(&name(1))
        .extend(toml::toml! { data_disks = [{ serial = "DATA-1", mount = "/mnt/data" }] });
    let cluster = Cluster::new(Mode::Light, config);
    cluster.machine(1).add_data_disk("DATA-1");
    cluster.bring_up(Mode::Light);
    // This reserves all blocks without writing them, and then fails.
    cluster.machine(1).run("! fallocate --length 1T /mnt/data/large");
    cluster.machine(3).power_off();
    (1..=2).for_each(|n| drop(cluster.machine(n).run("systemctl stop muster-vip")));
    cluster.machine(1).run(&format!("rm {KEYS} && mkdir {KEYS}"));
    // Any new manifest makes the node write its keys.
    let labels = toml::toml! { rack = "a" };
    cluster.provisioner.edit(|config| drop(config.machine(&name(1)).insert("labels".into(), labels.into())));
    cluster.provisioner.must(&["apply", "--yes"]);
    cluster
}

/// The codes of the cluster, then those of each machine. Notes are left out, and so is the age of the rig's cached image.
fn list_codes(status: &Value) -> Vec<Vec<&str>> {
    fn codes_of(subject: &Value) -> Vec<&str> {
        let conditions = subject["conditions"].as_array().unwrap().iter();
        let faults = conditions.filter(|it| it["severity"] != "info" && it["code"] != "os-outdated");
        faults.map(|it| it["code"].as_str().unwrap()).collect()
    }
    [&status["cluster"]].into_iter().chain(status["machines"].as_array().unwrap()).map(codes_of).collect()
}

fn download(cluster: &Cluster, url: &str) -> String {
    let output =
        cluster.provisioner.command("curl").args(["--fail", "--noproxy", "*", url]).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}
