//! Tests of the text that `muster status` prints.

use super::*;
use crate::api::recovery::{BackupPart, SnapshotPart};
use crate::api::registry::RegistryPart;
use crate::api::status::ClusterPart;
use crate::status::cluster_conditions::derive_cluster_conditions;
use muster_protocol::condition::ConditionCode;
use muster_protocol::status::Progress;

fn machine(name: &str, state: &str) -> MachinePart {
    let mut machine = MachinePart { name: name.into(), state: state.into(), ..MachinePart::default() };
    (machine.role, machine.class.declared) = (Some("server".into()), Some("mini-pc".into()));
    (machine.architecture, machine.address) = (Some("x86_64".into()), Some("10.77.0.11".into()));
    machine
}

fn cluster(machines: Vec<MachinePart>) -> ClusterStatus {
    let cluster = ClusterPart {
        name: "lab".into(),
        topology: "ha".into(),
        state: "up".into(),
        ..ClusterPart::default()
    };
    ClusterStatus { source: StatusSource::Provisioner, cluster, machines, ..ClusterStatus::default() }
}

#[test]
fn a_healthy_cluster_is_only_a_table_and_verbose_adds_the_rest() {
    let mut status = cluster(vec![machine("pc-1", "ready")]);
    (status.machines[0].gpu, status.machines[0].cannot_wake) = (Some("RTX".into()), Some("it is off".into()));
    status.etcd.members =
        vec![EtcdMemberPart { name: "pc-1-1a2b3c4d".into(), id: "1".into(), learner: false }];
    status.cluster.backup = Some(BackupPart { made_unix_ms: Some(0), copies: Some(3), warning: None });
    status.cluster.snapshot = Some(SnapshotPart { taken_unix_ms: Some(0), copies: 3, warning: None });
    let short = text(&status, 0, false);
    assert_eq!(short.lines().count(), 3, "{short}");
    let verbose = text(&status, 7 * 3_600_000, true);
    let more: Vec<&str> = verbose.lines().skip(4).collect();
    assert_eq!(
        more,
        [
            "etcd: pc-1-1a2b3c4d",
            "GPU of pc-1: RTX",
            "no Wake-on-LAN for pc-1: it is off",
            "backup: 7 h old, on 3 nodes",
            "etcd snapshot: 7 h old, on 3 nodes",
        ]
    );
}

#[test]
fn conditions_of_the_cluster_are_above_the_table_and_those_of_machines_below() {
    let mut status = cluster(vec![machine("pc-1", "installing"), machine("pc-2", "degraded")]);
    status.machines[0].step = Some(Progress { step: "write".into(), done: 50, total: 200 });
    let reasons = ["first\x1b[2J", "second", "third"].map(|text| ConditionCode::K3sDown.because(text));
    status.machines[1].conditions.extend(reasons);
    status.machines[1].conditions.add(ConditionCode::DiskHealth.because("disk nvme0 is worn"));
    status.stand_ins = vec!["Kata".into()];
    let part = &mut status.cluster;
    (part.state, part.unusable) = ("none".into(), vec!["`tls_san = x` in k3s.extra".into()]);
    part.registries = vec![RegistryPart { host: "ghcr.io".into(), ..RegistryPart::default() }];
    part.backup = Some(BackupPart { made_unix_ms: None, copies: None, warning: Some("no backup".into()) });
    part.snapshot =
        Some(SnapshotPart { taken_unix_ms: Some(0), copies: 3, warning: Some("it is old".into()) });
    status.cluster.conditions = derive_cluster_conditions(&status);
    let shown = text(&status, 0, false);
    let above = "\
cluster lab (ha): not created yet
warning: `tls_san = x` in k3s.extra
warning: it is old
warning: no backup
warning: no password for ghcr.io
  hint: muster registry login ghcr.io
NAME ";
    assert!(shown.starts_with(above), "{shown}");
    let below = "\
pc-1: at step `write`, 25%
pc-2: first\u{fffd}[2J
pc-2: 2 more reasons
  hint: muster node show pc-2
warning for pc-2: disk nvme0 is worn
note: stand-ins are in use
  hint: muster status --verbose lists them
";
    assert_eq!(shown.split_once("\n\n").unwrap().1, below);
    let verbose = text(&status, 0, true);
    assert!(
        verbose.contains("\npc-2: [k3s-down] third\n") && verbose.ends_with("\nstand-in: Kata\n"),
        "{verbose}"
    );
    assert!(!verbose.contains("backup: "), "{verbose}");
}

#[test]
fn long_names_and_reasons_fit_80_columns() {
    for length in 1..=63 {
        let mut long = machine(&"n".repeat(length), "a-state-of-a-newer-agent");
        long.conditions.add(ConditionCode::K3sDown.because(format!(
            "{} (hint: muster node show {})",
            "word ".repeat(60),
            long.name
        )));
        long.conditions.add(ConditionCode::DiskHealth.because("x".repeat(300)));
        let shown = text(&cluster(vec![long]), 0, true);
        assert!(shown.lines().all(|line| line.len() <= 80), "{shown}");
    }
}

#[test]
fn the_table_is_the_same_with_and_without_the_provisioner() {
    let machines = vec![machine("pc-10", "silent"), machine("rtx", "ready"), machine("pc-2", "degraded")];
    let mut lan = cluster(machines.iter().rev().cloned().collect());
    lan.source = StatusSource::Lan;
    let [with, without] = [cluster(machines), lan].map(|status| text(&status, 0, false));
    assert!(with.lines().skip(1).eq(without.lines().skip(1)), "{with}{without}");
    assert!(with.find("pc-2") < with.find("pc-10") && with.find("pc-10") < with.find("rtx"), "{with}");
}

#[test]
fn a_planned_change_is_shown_in_place_of_its_symptoms() {
    let (name, doing) = ("reinstalling".into(), "stopping k3s".into());
    let activity = Some(Activity { name, step: 5, steps: 9, doing, reasons: Vec::new() });
    let symptoms = vec!["etcd does not answer".into()];
    let machine = MachinePart { reasons: symptoms, activity, ..machine("pc-1", "degraded") };
    assert_eq!(row(&machine)[5], "reinstalling");
    assert_eq!(reasons(&machine, true), ["reinstalling, step 5 of 9: stopping k3s"]);
    assert_eq!(row(&MachinePart { state: "failed".into(), ..machine })[5], "failed");
}

#[test]
fn a_join_shows_its_cause_and_asks_nothing_of_the_operator() {
    let mut joining = machine("pc-1", "joining");
    joining.conditions.extend(["first", "second", "third"].map(|text| ConditionCode::K3sDown.because(text)));
    assert_eq!(reasons(&joining, false), ["first"]);
}
