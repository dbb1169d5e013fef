//! Tests of the text that `muster status` prints.

use super::*;
use crate::api::recovery::{BackupPart, SnapshotPart};
use crate::api::registry::RegistryPart;
use crate::api::status::ClusterPart;
use muster_protocol::status::Progress;

#[test]
fn the_table_shows_what_a_person_needs() {
    let machine = MachinePart {
        name: "mini-pc-1".into(),
        role: Some("server".into()),
        state: "installing".into(),
        step: Some(Progress { step: "write".into(), done: 50, total: 200 }),
        reasons: vec!["first".into(), "second\x1b[2J".into()],
        ..MachinePart::default()
    };
    let gpu = MachinePart {
        name: "rtx-host".into(),
        state: "degraded".into(),
        reasons: vec!["the GPU has no driver".into()],
        gpu: Some("NVIDIA GPU 10de:2684, no driver".into()),
        cannot_wake: Some("it is off".into()),
        warnings: vec!["disk nvme0\x1b is worn".into()],
        ..MachinePart::default()
    };
    let cluster = ClusterPart {
        name: "lab".into(),
        topology: "ha".into(),
        state: "none".into(),
        unusable: vec!["`tls_san = x` in k3s.extra".into()],
        registries: vec![RegistryPart { host: "ghcr.io".into(), ..RegistryPart::default() }],
        ..ClusterPart::default()
    };
    let status = ClusterStatus { cluster, machines: vec![machine, gpu], ..ClusterStatus::default() };
    let text = text(&status, 0);
    assert!(text.starts_with("cluster lab (ha): none\nwarning: `tls_san = x` in k3s.extra\n"), "{text}");
    assert!(text.contains("write 25 %  first (+1)"), "{text}");
    assert!(text.contains("degraded") && text.contains("the GPU has no driver"), "{text}");
    assert!(text.contains("\ngpu of rtx-host: NVIDIA GPU 10de:2684, no driver\n"), "{text}");
    assert!(text.contains("\nwarning for rtx-host: disk nvme0\u{fffd} is worn\n"), "{text}");
    assert!(text.contains("\nno Wake-on-LAN for rtx-host: it is off\n"), "{text}");
    assert!(text.ends_with("no password for ghcr.io (hint: muster registry login ghcr.io)\n"), "{text}");
    assert!(!text.contains('\x1b'), "{text}");
}

#[test]
fn a_planned_change_is_shown_in_place_of_its_symptoms() {
    let (name, doing) = ("reinstalling".into(), "stopping k3s".into());
    let activity = Some(Activity { name, step: 5, steps: 9, doing, reasons: Vec::new() });
    let reasons = vec!["etcd does not answer".into()];
    let machine = MachinePart { state: "degraded".into(), reasons, activity, ..MachinePart::default() };
    assert_eq!(row(&machine)[5..], ["reinstalling", "", "step 5 of 9: stopping k3s"]);
    assert_eq!(row(&MachinePart { state: "failed".into(), ..machine })[5], "failed");
}

#[test]
fn a_removed_machine_has_no_hints_below_the_table() {
    let activity = Some(Activity { name: Activity::REMOVED.into(), ..Activity::default() });
    let machines = vec![MachinePart { needs_restart: true, activity, ..MachinePart::default() }];
    let text = text(&ClusterStatus { machines, ..ClusterStatus::default() }, 0);
    assert!(text.contains("removed") && !text.contains("hint"), "{text}");
}

#[test]
fn the_age_of_the_backup_is_below_the_table_and_so_is_what_is_wrong() {
    let shown = |made_unix_ms, warning: Option<&str>| {
        let backup = BackupPart { made_unix_ms, copies: Some(3), warning: warning.map(Into::into) };
        let cluster = ClusterPart { backup: Some(backup), ..ClusterPart::default() };
        let text = text(&ClusterStatus { cluster, ..ClusterStatus::default() }, 7 * 3_600_000);
        text.lines().skip(2).map(ToString::to_string).collect::<Vec<_>>()
    };
    assert_eq!(shown(Some(0), None), ["backup: 7 h old, on 3 nodes"]);
    assert_eq!(shown(Some(0), Some("it is old")), ["backup: 7 h old, on 3 nodes", "it is old"]);
    assert_eq!(shown(None, Some("there is none")), ["there is none"]);
}

#[test]
fn the_age_of_the_snapshot_is_below_the_table_and_so_is_its_warning() {
    let snapshot = SnapshotPart { taken_unix_ms: Some(0), copies: 3, warning: Some("it is old".into()) };
    let cluster = ClusterPart { snapshot: Some(snapshot), ..ClusterPart::default() };
    let text = text(&ClusterStatus { cluster, ..ClusterStatus::default() }, 7 * 3_600_000);
    assert!(text.ends_with("etcd snapshot: 7 h old, on 3 nodes\nwarning: it is old\n"), "{text}");
}

#[test]
fn unknown_machines_get_one_line() {
    for (count, start) in [
        (0, ""),
        (1, "1 unknown machine asked to boot: MAC (hint: muster up adds it;"),
        (2, "2 unknown machines asked to boot: MAC, ... (hint: muster up adds them;"),
        (1024, "at least 1024 unknown machines"),
    ] {
        let line = unknown(&UnknownMachines { count, macs: vec!["MAC".into()] }).unwrap_or_default();
        assert!(line.starts_with(start) && line.is_empty() == start.is_empty(), "{line}");
    }
}
