//! This node's metrics as Prometheus text (exposition format 0.0.4).
//! They are public, so they must contain no secrets.
//!
//! Unknown values are left out. `docs/alerting.md` lists all metrics; alert rules depend on them.

use muster_protocol::health::{DiskHealth, GpuReadings, Health, Slow};
use muster_protocol::ids::Role;
use muster_protocol::status::{Evidence, State, Status};
use std::collections::BTreeSet;
use std::fmt::{Display, Write};

/// The content type of the metrics.
pub(crate) const PROMETHEUS: &str = "text/plain; version=0.0.4; charset=utf-8";

/// Values for metrics that are not in the status.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Extra {
    pub clock_synchronized: bool,
    /// The provisioner's time minus ours. `None` if they were not compared recently.
    pub clock_offset_ms: Option<i64>,
    /// When k3s's certificates end, as Unix time.
    pub certificates_end: Option<u64>,
    /// This node should have Kata Containers.
    pub runs_sandboxes: bool,
    /// Whether the provisioner's backup is current, as the provisioner said last.
    pub backup_is_current: Option<bool>,
    /// When the snapshot of etcd was taken that this node keeps, as Unix time.
    pub snapshot_taken: Option<u64>,
}

pub(crate) fn text(status: &Status, extra: &Extra) -> String {
    let mut text = Text::default();
    node(&mut text, status);
    write_conditions(&mut text, status);
    let synchronized = u8::from(extra.clock_synchronized);
    text.one(
        "muster_clock_synchronized",
        "Whether the kernel reports the clock as synchronized.",
        Some(synchronized),
    );
    text.one(
        "muster_clock_offset_seconds",
        "The provisioner's time minus this node's time.",
        extra.clock_offset_ms.map(|ms| ms as f64 / 1e3),
    );
    k3s(&mut text, status);
    text.one(
        "muster_k3s_certificates_end_timestamp_seconds",
        "When k3s's certificates expire. k3s renews them at startup.",
        extra.certificates_end,
    );
    if extra.runs_sandboxes {
        kata(&mut text, &status.evidence);
    }
    text.one(
        "muster_gpu_usable",
        "Whether pods can use this machine's NVIDIA GPUs.",
        status.evidence.gpu.as_ref().map(|gpu| u8::from(gpu.is_usable())),
    );
    gpus(&mut text, &status.evidence);
    disks(&mut text, &status.evidence.health);
    text.one(
        "muster_provisioner_backup_current",
        "Whether nodes hold a current backup of the provisioner.",
        extra.backup_is_current.map(u8::from),
    );
    text.one(
        "muster_snapshot_copy_timestamp_seconds",
        "When this node's copy of the etcd snapshot was taken.",
        extra.snapshot_taken,
    );
    text.head("muster_boot_stage_seconds", "Duration of each stage of this boot.");
    for stage in &status.stages {
        text.sample("muster_boot_stage_seconds", &[("stage", &stage.step)], stage.ms as f64 / 1e3);
    }
    text.0
}

fn node(text: &mut Text, status: &Status) {
    let word = |word: Option<String>| word.unwrap_or_default();
    text.head("muster_node_info", "Node metadata.");
    text.sample(
        "muster_node_info",
        &[
            ("node", &word(status.node.as_ref().map(ToString::to_string))),
            ("role", &word(status.role.map(|role| role.to_string()))),
            ("class", &word(status.declared.map(|class| class.to_string()))),
            ("arch", &status.arch.to_string()),
            ("version", &status.agent_version),
            ("kernel", &status.kernel),
        ],
        1,
    );
    text.head("muster_node_state", "1 for the node's current state.");
    for state in State::ALL {
        text.sample("muster_node_state", &[("state", state.word())], u8::from(status.state == *state));
    }
    let ready = u8::from(status.state == State::Ready);
    let known = |bytes: u64| Some(bytes).filter(|bytes| *bytes > 0);
    text.one("muster_node_ready", "Whether the node passes its agent's readiness checks.", Some(ready));
    text.one(
        "muster_node_problems",
        "Number of reasons in the node's status. A ready node can have some.",
        Some(status.reasons.len()),
    );
    text.one("muster_node_uptime_seconds", "Time since boot.", Some(status.uptime_ms as f64 / 1e3));
    text.one("muster_node_memory_bytes", "Total memory.", known(status.memory_total));
    text.one("muster_node_memory_available_bytes", "Available memory.", known(status.memory_available));
    text.one("muster_node_data_free_bytes", "Free space on the data partition.", status.data_free);
    text.one(
        "muster_system_build_timestamp_seconds",
        "When the running node image was built.",
        status.systems.as_ref().and_then(|systems| systems.running.built_at),
    );
    text.one(
        "muster_node_unclean_restarts",
        "Unclean restarts in the last seven days.",
        status.evidence.health.unclean_restarts,
    );
}

/// Messages are left out, because the metrics are public.
fn write_conditions(text: &mut Text, status: &Status) {
    const NAME: &str = "muster_node_condition";
    let conditions = status.conditions();
    let series: BTreeSet<_> = conditions.iter().map(|it| (it.code.as_str(), it.severity.word())).collect();
    text.head(NAME, "1 for each condition that the node has.");
    for (code, severity) in series {
        // Alert rules set a label `severity` of their own.
        text.sample(NAME, &[("code", code), ("level", severity)], 1);
    }
}

fn k3s(text: &mut Text, status: &Status) {
    let k3s = status.evidence.k3s.as_ref();
    let up = k3s.is_some_and(|k3s| k3s.unit == "active");
    text.one("muster_k3s_up", "Whether the k3s unit is active.", Some(u8::from(up)));
    text.one(
        "muster_k3s_restarts_total",
        "Automatic restarts of the k3s unit since boot.",
        Some(k3s.map_or(0, |k3s| k3s.restarts)),
    );
    if status.role != Some(Role::Server) {
        return;
    }
    let etcd = status.evidence.etcd.as_ref();
    text.one(
        "muster_etcd_voter",
        "Whether this server is a voting etcd member.",
        etcd.map(|etcd| u8::from(etcd.voter)),
    );
    text.one(
        "muster_etcd_has_leader",
        "Whether this etcd member has a leader.",
        etcd.map(|etcd| u8::from(etcd.leader.is_some())),
    );
    // A member's list contains at least itself, so an empty one means "unknown".
    let members = etcd.map(|etcd| etcd.members.len()).filter(|members| *members > 0);
    text.one("muster_etcd_members", "Number of members that this server's etcd lists.", members);
    text.one(
        "muster_api_server_ready",
        "Whether this API server is ready.",
        Some(u8::from(etcd.is_some_and(|etcd| etcd.ready))),
    );
}

fn kata(text: &mut Text, evidence: &Evidence) {
    let kata = evidence.kata.as_ref();
    text.one(
        "muster_kata_installed",
        "Whether Kata is installed and unmodified.",
        Some(u8::from(kata.is_some_and(|kata| kata.files))),
    );
    text.one("muster_kvm_available", "Whether /dev/kvm is usable.", kata.map(|kata| u8::from(kata.kvm)));
}

fn gpus(text: &mut Text, evidence: &Evidence) {
    if let Some(seen) =
        evidence.gpu.as_ref().filter(|seen| seen.driver.is_some() || seen.driver_fault.is_some())
    {
        let used = seen.gpus.iter().filter(|gpu| !gpu.is_ignored);
        let failing =
            used.map(|gpu| (&*gpu.slot, f64::from(gpu.fault.is_some() || seen.driver_fault.is_some())));
        text.each("muster_gpu_failing", "Whether the GPU or its driver has failed.", "gpu", failing);
    }
    let all = evidence.gpu.iter().flat_map(|seen| &seen.gpus);
    let all: Vec<_> = all.filter_map(|gpu| Some((gpu.slot.as_str(), gpu.readings?))).collect();
    let mut gauge = |name, help, value: fn(&GpuReadings) -> Option<f64>| {
        let values = all.iter().filter_map(|(slot, readings)| Some((*slot, value(readings)?)));
        text.each(name, help, "gpu", values);
    };
    gauge("muster_gpu_temperature_celsius", "GPU temperature.", |gpu| gpu.celsius.map(f64::from));
    gauge("muster_gpu_power_watts", "GPU power draw.", |gpu| gpu.watts.map(f64::from));
    gauge("muster_gpu_clock_hertz", "GPU core clock.", |gpu| Some(f64::from(gpu.clock_mhz?) * 1e6));
    gauge("muster_gpu_busy_ratio", "GPU utilization.", |gpu| Some(f64::from(gpu.busy_percent?) / 100.0));
    if !all.is_empty() {
        text.head("muster_gpu_slow", "1 for the reason why a busy GPU is throttled.");
    }
    for (slot, readings) in &all {
        for reason in Slow::ALL {
            let is_so = u8::from(readings.slow() == Some(*reason));
            text.sample("muster_gpu_slow", &[("gpu", slot), ("reason", reason.word())], is_so);
        }
    }
}

fn disks(text: &mut Text, Health { disks, unread_disks, .. }: &Health) {
    let dead = unread_disks.iter().filter(|disk| disk.is_failing).map(|disk| (&*disk.name, 1.0));
    let failing = disks.iter().map(|disk| (&*disk.name, f64::from(disk.is_failing()))).chain(dead);
    text.each("muster_disk_failing", "Whether the disk is failing or unresponsive.", "disk", failing);
    let mut metric = |name, help, value: fn(&DiskHealth) -> Option<f64>| {
        text.each(
            name,
            help,
            "disk",
            disks.iter().filter_map(|disk| Some((disk.name.as_str(), value(disk)?))),
        );
    };
    metric("muster_disk_wear_ratio", "Fraction of the disk's rated life used.", |disk| {
        Some(f64::from(disk.used_percent) / 100.0)
    });
    metric("muster_disk_temperature_celsius", "Disk temperature.", |disk| disk.celsius.map(f64::from));
    metric("muster_disk_media_errors_total", "Uncorrectable media errors.", |disk| {
        Some(disk.media_errors.into())
    });
}

#[derive(Default)]
struct Text(String);

impl Text {
    /// Writes a metric without labels. Writes nothing if the value is unknown.
    fn one(&mut self, name: &str, help: &str, value: Option<impl Display>) {
        if let Some(value) = value {
            self.head(name, help);
            self.sample(name, &[], value);
        }
    }

    /// Writes one series for each value of the label. Writes nothing if there are none.
    fn each<'a>(&mut self, name: &str, help: &str, label: &str, all: impl Iterator<Item = (&'a str, f64)>) {
        for (at, (which, value)) in all.enumerate() {
            if at == 0 {
                self.head(name, help);
            }
            self.sample(name, &[(label, which)], value);
        }
    }

    fn head(&mut self, name: &str, help: &str) {
        let kind = if name.ends_with("_total") { "counter" } else { "gauge" };
        // Writing to a String has no error path.
        let _ok = write!(self.0, "# HELP {name} {help}\n# TYPE {name} {kind}\n");
    }

    fn sample(&mut self, name: &str, labels: &[(&str, &str)], value: impl Display) {
        let labels: Vec<String> =
            labels.iter().map(|(key, text)| format!("{key}=\"{}\"", escaped(text))).collect();
        let labels = if labels.is_empty() { String::new() } else { format!("{{{}}}", labels.join(",")) };
        let _ok = writeln!(self.0, "{name}{labels} {value}");
    }
}

fn escaped(text: &str) -> String {
    text.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{a_kata, a_status};
    use muster_protocol::etcd::EtcdMember;
    use muster_protocol::gpu::{Gpu, GpuSeen};
    use muster_protocol::ids::Digest;
    use muster_protocol::status::Stage;
    use muster_protocol::system::{SystemId, SystemSeen, SystemsSeen};

    /// A ready server that knows everything about itself.
    fn full() -> (Status, Extra) {
        let mut status = a_status(1);
        status.state = State::Ready.into();
        status.reasons.clear();
        status.stages = vec![Stage { step: "kernel".into(), started_ms: 0, ms: 1234, bytes: None }];
        let member = |id| EtcdMember { id, name: None, peer: None, learner: false };
        if let Some(etcd) = &mut status.evidence.etcd {
            (etcd.leader, etcd.ready, etcd.members) = (Some(1), true, [1, 2, 3].map(member).into());
        }
        status.evidence.kata = Some(a_kata());
        let id = SystemId { image: Digest([1; 32]), uki: Digest([2; 32]) };
        let running = SystemSeen { id, version: None, built_at: Some(1_795_478_400) };
        status.systems = Some(SystemsSeen { running, on_trial: false, other: None, keeps_boot_image: None });
        let readings = GpuReadings {
            celsius: Some(44),
            clock_mhz: Some(611),
            max_clock_mhz: Some(3003),
            watts: Some(30),
            busy_percent: Some(96),
            ..GpuReadings::default()
        };
        let (slot, model) = ("000f:01:00.0".into(), "NVIDIA GB10".into());
        let gpus = vec![Gpu { slot, model, readings: Some(readings), ..Gpu::default() }];
        status.evidence.gpu = Some(GpuSeen { gpus, driver: Some("580.95.05".into()), ..GpuSeen::default() });
        let disk =
            DiskHealth { name: "nvme0".into(), used_percent: 93, celsius: Some(42), ..Default::default() };
        (status.evidence.health.disks, status.evidence.health.unclean_restarts) = (vec![disk], Some(3));
        let extra = Extra {
            clock_synchronized: true,
            clock_offset_ms: Some(-1344),
            certificates_end: Some(1_797_724_800),
            runs_sandboxes: true,
            backup_is_current: Some(true),
            snapshot_taken: Some(1_795_000_000),
        };
        (status, extra)
    }

    /// `MUSTER_BLESS=1` updates the recorded file. `tests/ops/metrics` checks it with promtool.
    #[test]
    fn a_server_tells_what_is_recorded() {
        let recorded = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures/server.prom");
        let (status, extra) = full();
        let text = text(&status, &extra);
        if std::env::var_os("MUSTER_BLESS").is_some() {
            std::fs::write(&recorded, &text).unwrap();
        }
        assert_eq!(text, std::fs::read_to_string(&recorded).unwrap());
    }

    #[test]
    fn what_is_not_known_has_no_series() {
        let mut status = full().0;
        status.evidence = Evidence::default();
        (status.memory_total, status.data_free, status.systems) = (0, None, None);
        let server = text(&status, &Extra::default());
        for absent in ["clock_offset", "certificates", "memory_bytes", "data_free", "etcd_", "kata_"] {
            assert!(!server.contains(absent), "{absent}: {server}");
        }
        for absent in ["kvm_", "gpu_", "backup_", "system_", "disk_", "unclean_"] {
            assert!(!server.contains(absent), "{absent}: {server}");
        }
        assert!(server.contains("\nmuster_k3s_up 0\n") && server.contains("\nmuster_api_server_ready 0\n"));
        let sandboxes = Extra { runs_sandboxes: true, ..Extra::default() };
        assert!(text(&status, &sandboxes).contains("\nmuster_kata_installed 0\n"), "known to be missing");
        status.role = Some(Role::Worker);
        assert!(!text(&status, &Extra::default()).contains("api_server"));
    }

    #[test]
    fn a_hostile_label_stays_a_label() {
        let mut status = a_status(1);
        status.kernel = "6.12 \"x\\\n# HELP".into();
        let text = text(&status, &Extra::default());
        assert!(text.contains(r#"kernel="6.12 \"x\\\n# HELP"} 1"#), "{text}");
    }
}
