//! Upgrades k3s on one server after the other, and then on the worker, while a client writes.

use super::Lab;
use super::writer::Writer;
use crate::downloads;
use crate::machine::name;
use crate::programs;
use muster_agent::node::k3s::hold;

const OLD: &str = "v1.36.3+k3s1";
const NEW: &str = "v1.37.0+k3s1";
const LABEL: &str = "labels = { zone = \"a\" }\n";

#[test]
fn an_upgrade_goes_from_node_to_node_and_stops_if_one_does_not_become_ready() {
    let Some(mut lab) = Lab::new('e', 4) else { return };
    (1..=4).for_each(|n| lab.power_on(n));
    lab.wait("all four are ready", |lab| (1..=4).all(|n| lab.is_ready(n)));
    lab.wait("the lock is free", |lab| lab.provisioner.lock().is_none());
    let starts: Vec<usize> = (1..=4).map(|n| lab.starts(n)).collect();

    lab.provisioner.edit("role = \"worker\"\n", &format!("role = \"worker\"\n{LABEL}"));
    lab.provisioner.must(&["apply", "--yes"]);
    lab.wait("the worker's Node has its new label", |lab| has_label(lab, "zone"));
    lab.machine(1).kubectl(&["label", "node", name(4).as_str(), "mine=yes"]).unwrap();

    lab.provisioner.edit(OLD, NEW);
    lab.provisioner.edit(LABEL, "");
    let told = lab.provisioner.refused(&["apply", "--yes"]);
    assert!(told.contains(&format!("k3s {NEW} for x86_64 is not registered")), "{told}");
    downloads::register_k3s(&lab.provisioner, &programs::etcd().unwrap(), &lab.folder().join("new-k3s"), NEW);
    // An edited file and a restart change nothing.
    lab.provisioner.stop();
    lab.provisioner.serve();
    assert_eq!(lab.provisioner.json(&["status", "-o", "json"])["cluster"]["k3s"], OLD);
    let plan = lab.provisioner.must(&["apply", "--plan"]);
    assert!(plan.contains("k3s.version") && plan.contains(OLD) && plan.contains(NEW), "{plan}");

    let writer = Writer::start(&lab, "upgrade", &[1, 2, 3]);
    // So its gate refuses the new k3s.
    hold::hold(&lab.machine(2).root()).unwrap();
    lab.provisioner.must(&["apply", "--yes"]);
    lab.wait("the second server does not come back", |lab| {
        lab.provisioner.change(2) == Some(("upgrade".into(), "ready".into()))
            && lab.provisioner.reasons(2).contains(&format!("k3s {NEW} was started on mini-pc-2, and "))
    });
    assert_eq!([1, 3, 4].map(|n| version(&lab, n)), [NEW, OLD, OLD].map(|text| Some(text.to_owned())));
    lab.wait("the others carry on", |lab| lab.carry_on(&[1, 3]));
    assert_eq!((lab.starts(3), lab.starts(4)), (starts[2], starts[3]), "nobody follows");

    hold::release(&lab.machine(2).root()).unwrap();
    lab.wait("it goes on by itself", |lab| (1..=4).all(|n| version(lab, n).as_deref() == Some(NEW)));
    lab.wait("all are ready, and nothing is under way", |lab| {
        (1..=4).all(|n| lab.is_ready(n) && lab.provisioner.change(n).is_none())
    });
    lab.wait("only the label that is gone from the file is gone from the Node", |lab| {
        has_label(lab, "mine") && !has_label(lab, "zone")
    });
    let written = writer.end(&lab, &[1, 2, 3]);
    lab.note(&format!("upgrade: the longest time without a write was {:?}", written.longest));
    let events = lab.provisioner.events();
    let upgraded = events.iter().filter_map(|event| event.split_once(" is upgraded to ")).map(|(who, _)| who);
    let order: Vec<String> = (1..=4).map(|n| name(n).to_string()).collect();
    assert_eq!(upgraded.collect::<Vec<_>>(), order, "{events:#?}");
    for n in 1..=4 {
        assert_eq!(lab.starts(n), starts[usize::from(n) - 1] + 1, "{} started once more", name(n));
    }
    let told = lab.provisioner.must(&["apply", "--plan"]);
    assert_eq!(told, "", "nothing is left to do");
    lab.provisioner.edit(NEW, OLD);
    assert!(lab.provisioner.refused(&["apply", "--yes"]).contains("cannot go back"));
    lab.nothing_went_wrong();
}

fn has_label(lab: &Lab, key: &str) -> bool {
    let node = lab.machine(1).kubectl(&["get", "node", name(4).as_str(), "-o", "json"]).unwrap_or_default();
    let node: serde_json::Value = serde_json::from_str(&node).unwrap_or_default();
    node["metadata"]["labels"][key].is_string()
}

/// The version that its agent reports.
fn version(lab: &Lab, n: u8) -> Option<String> {
    Some(lab.status(n)?.evidence.k3s?.version)
}
