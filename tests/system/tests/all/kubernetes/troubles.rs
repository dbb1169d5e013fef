//! Ordinary troubles are caused on one cluster. The status must name each, and its hints must lead back to a running pod.

use crate::rows::select_rows;
use crate::sick_disk::{ABORT_VAR, damage_var};
use netns::Netns;
use rig::cluster::{Cluster, Mode};
use rig::config::{Config, name};
use rig::container::Container;
use rig::lan::address;
use rig::operator::Operator;
use serde_json::json;
use std::time::{Duration, Instant};

/// Nobody reacts at once. Meanwhile, leases expire and other symptoms appear.
const OWNER_DELAY: Duration = Duration::from_secs(90);
const ETCD_QUOTA: &str = "quota-backend-bytes=33554432";
const IDLE: &str = "trap exit TERM; sleep 99999 & wait";
const USE_ALL_INODES: &str = "mkdir /var/hoard; cd /var/hoard
    for n in $(seq 999); do mkdir $n && (cd $n; seq 20000 | xargs touch) || break; done 2>/dev/null";

struct Site {
    cluster: Cluster,
    /// Another host on the LAN.
    printer: Netns,
}

struct Trouble {
    name: &'static str,
    cause: fn(&Site),
    /// The condition that must appear, and words of its message.
    code: &'static str,
    words: &'static str,
    repair: Repair,
}

enum Repair {
    /// The hints lead to exactly one command, which starts like this.
    Command(&'static str),
    /// What the owner does when the status shows these words.
    ByHand(&'static str, fn(&Site)),
}

/// Only the first two run outside `make soak`.
const TROUBLES: [Trouble; 8] = [
    Trouble {
        name: "read-only",
        cause: |site| damage_var(site.worker(), ABORT_VAR),
        code: "system-disk-unusable",
        words: "/var has",
        repair: Repair::Command("muster node reboot"),
    },
    Trouble {
        name: "deleted-node",
        cause: |site| drop(site.cluster.kubectl(&["delete", "node", &site.worker().name])),
        code: "node-deleted",
        words: "no Node",
        repair: Repair::Command("muster node reboot"),
    },
    Trouble {
        name: "etcd-quota",
        cause: fill_etcd,
        code: "etcd-full",
        words: "quota",
        repair: Repair::Command("muster cluster defrag"),
    },
    Trouble {
        name: "crashing-k3s",
        cause: misspell_option,
        code: "k3s-crashing",
        words: "unknown flag: --max-pod",
        repair: Repair::ByHand("k3s has logged", |site| {
            site.apply_extra(toml::toml! { etcd-arg = [ETCD_QUOTA] })
        }),
    },
    Trouble {
        name: "stopped-containerd",
        cause: |site| drop(site.worker().run("kill -STOP $(pidof containerd)")),
        code: "runtime-hung",
        words: "containerd",
        repair: Repair::Command("muster node reboot"),
    },
    Trouble {
        name: "address-conflict",
        cause: |site| site.change_printer_address("add"),
        code: "address-conflict",
        words: "also",
        repair: Repair::ByHand("another address", |site| site.change_printer_address("delete")),
    },
    Trouble {
        name: "full",
        cause: |site| hoard(site, "mkdir /var/hoard; fallocate -l 1T /var/hoard/large || true"),
        code: "system-disk-unusable",
        words: "/var is full",
        repair: Repair::ByHand("du -xhd4", |site| delete_hoard(site, "du -xhd4 /var | sort -h")),
    },
    Trouble {
        name: "no-inodes",
        cause: |site| hoard(site, USE_ALL_INODES),
        code: "system-disk-unusable",
        words: "no inodes",
        repair: Repair::ByHand("--inodes", |site| delete_hoard(site, "du -xd4 --inodes /var | sort -n")),
    },
];

#[test]
#[ignore = "slow; needs kubernetes"]
fn a_sick_node_names_its_trouble_and_the_hints_lead_to_a_running_pod() {
    let (servers, troubles) = if rig::is_soak() { (3, &TROUBLES[..]) } else { (1, &TROUBLES[..2]) };
    let mut config = Config::new(servers, 1);
    config.set("k3s", "extra", toml::toml! { etcd-arg = [ETCD_QUOTA] });
    let cluster = Cluster::start(Mode::Full(super::OLD), config);
    let site = Site { printer: cluster.lan.host("printer", address(40)).unwrap(), cluster };
    for trouble in select_rows(troubles, |row| row.name) {
        (trouble.cause)(&site);
        let node = await_diagnosis(&site.cluster, trouble);
        if rig::is_soak() {
            netns::stop::pause(OWNER_DELAY).unwrap();
        }
        follow_hints(&site, trouble, &node);
        site.cluster.run_pod(trouble.name, &node, IDLE);
        site.cluster.kubectl(&["delete", "pod", trouble.name, "--wait=false"]);
    }
    site.cluster.containers.iter().for_each(|machine| assert_eq!(machine.installs(), 1));
}

/// Returns the node that reports the trouble.
fn await_diagnosis(cluster: &Cluster, trouble: &Trouble) -> String {
    let began = Instant::now();
    let mut found = None;
    cluster.wait(&format!("the status names the trouble {}", trouble.name), || {
        found = cluster.provisioner.status().machines.into_iter().find_map(|machine| {
            let condition = machine.find_condition(trouble.code)?;
            condition.message.contains(trouble.words).then(|| (machine.name.clone(), condition.clone()))
        });
        found.is_some()
    });
    let (node, condition) = found.unwrap();
    cluster.note(&format!("{} was named after {} s: {condition:?}", trouble.name, began.elapsed().as_secs()));
    // With a rival for its address, a node still runs pods.
    if trouble.code != "address-conflict" {
        let waited =
            cluster.provisioner.run(&["status", "--wait", "--timeout", "1"], rig::wait::LIMIT).unwrap();
        assert_ne!(waited.code, Some(0), "{waited:?}");
        let mut curl = cluster.provisioner.command("curl");
        let url = format!("http://{}:7482/metrics", address(cluster.container(&node).n));
        let metrics = netns::must(curl.args(["-fsS", "--noproxy", "*", &url]));
        assert!(metrics.contains(trouble.code) && metrics.contains("muster_node_ready 0"), "{metrics}");
    }
    node
}

fn follow_hints(site: &Site, trouble: &Trouble, node: &str) {
    let provisioner = &site.cluster.provisioner;
    let mut operator = Operator::new(provisioner);
    if let Repair::ByHand(words, work) = trouble.repair {
        operator = operator.when_told(words, move || work(site));
    }
    let commands = operator.follow_hints_until(node, || {
        let status = provisioner.status();
        status.is_settled() && status.machines.iter().all(|it| it.find_condition(trouble.code).is_none())
    });
    match trouble.repair {
        Repair::Command(start) => {
            assert!(matches!(&commands[..], [one] if one.starts_with(start)), "{commands:?}")
        }
        Repair::ByHand(..) => assert!(commands.is_empty(), "{commands:?}"),
    }
}

impl Site {
    fn worker(&self) -> &Container {
        self.cluster.containers.last().unwrap()
    }

    fn apply_extra(&self, extra: toml::Table) {
        self.cluster.provisioner.edit(|config| config.set("k3s", "extra", extra));
        self.cluster.provisioner.must(&["apply", "--yes"]);
    }

    fn change_printer_address(&self, verb: &str) {
        self.printer
            .ip(&["address", verb, &format!("{}/32", address(self.worker().n)), "dev", "lo"])
            .unwrap();
    }
}

/// Rewrites one large object until etcd refuses, as a faulty controller does.
fn fill_etcd(site: &Site) {
    let is_refused = |round: u32| {
        let data = json!({"round": round.to_string(), "padding": "x".repeat(900_000)});
        let object =
            json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "large"}, "data": data});
        let mut kubectl =
            site.cluster.kubectl_command(&["apply", "--server-side", "--validate=false", "-f", "-"]);
        let output = kubectl.stdin(rig::child::input(&object.to_string())).output().unwrap();
        String::from_utf8_lossy(&output.stderr).contains("database space exceeded")
    };
    assert!((0..200).any(is_refused));
}

fn misspell_option(site: &Site) {
    // k3s logs to the journal, as on a real machine.
    site.worker().run(
        "sed -i /^StandardOutput/d /run/systemd/system/k3s-agent.service.d/log.conf; systemctl daemon-reload",
    );
    let starts = site.worker().starts();
    site.apply_extra(toml::toml! {
        etcd-arg = [ETCD_QUOTA]
        kubelet-arg = ["max-pod=200"]
    });
    site.cluster.wait("the worker tries the option", || site.worker().starts() > starts);
}

/// A kubelet under pressure deletes unused images, which it could not pull again here. A critical pod keeps ours in use.
fn hoard(site: &Site, script: &str) {
    let container =
        json!({"name": "keeper", "image": "muster.test/busybox:1", "command": ["sh", "-c", IDLE]});
    let spec = json!({"nodeName": site.worker().name, "priorityClassName": "system-node-critical", "containers": [container]});
    site.cluster.apply(
        &json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "keeper"}, "spec": spec}).to_string(),
    );
    site.cluster.kubectl(&["wait", "pod/keeper", "--for=condition=Ready", "--timeout=300s"]);
    damage_var(site.worker(), script);
}

/// `search` is the command in the hint.
fn delete_hoard(site: &Site, search: &str) {
    let (provisioner, worker) = (&site.cluster.provisioner, site.worker().n);
    provisioner.must(&["node", "logs", &name(worker)]);
    let largest = provisioner
        .ssh(&format!("root@{}", address(worker)), &format!("{search} | tail -n 2; rm -r /var/hoard"));
    assert!(largest.as_ref().is_ok_and(|lines| lines.contains("/var/hoard")), "{largest:?}");
}
