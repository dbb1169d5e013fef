//! Plays sequences of states through the survey, the ordered stops and the timers.

use super::*;
use crate::alerts::ordered_stops::{OrderedStops, RunningBoot, StopKind};
use crate::alerts::survey::{Trial, survey_cluster};
use crate::api::change::{ChangeKind, ChangePart, Phase};
use crate::api::status::{ClusterStatus, MachinePart};
use crate::status::cluster_conditions::derive_cluster_conditions;
use muster_protocol::condition::ConditionCode;
use muster_protocol::ids::{InstanceId, Role};

const NAMES: [&str; 4] = ["s1", "s2", "s3", "w"];
const ALL_READY: &str = "ready ready ready ready";
const ALL_SILENT: &str = "silent silent silent silent";

#[derive(Default)]
struct Site {
    now_ms: u64,
    timers: IncidentTimers,
    open: OpenIncidents,
    stops: OrderedStops,
    boot: u8,
    trial: Option<Trial<'static>>,
    rollback: Option<String>,
    /// A condition of the last node.
    condition: Option<Condition>,
}

impl Site {
    fn new() -> Self {
        Self { now_ms: STARTUP_DELAY_MS, ..Self::default() }
    }

    /// Returns the messages of this time. `states` has a word for each node; a `*` marks a planned change.
    fn pass(&mut self, seconds: u64, states: &str) -> Vec<String> {
        let mut status = ClusterStatus::default();
        status.cluster.state = "up".into();
        status.cluster.rollout.stopped.clone_from(&self.rollback);
        status.machines = NAMES.into_iter().zip(states.split(' ')).map(build_machine).collect();
        status.cluster.conditions = derive_cluster_conditions(&status);
        // This condition alone is never posted.
        status.machines[0].conditions.add(ConditionCode::SettingsFailed.because("a sysctl"));
        status.machines.last_mut().unwrap().conditions.extend(self.condition.clone());
        let mut messages = Vec::new();
        for _ in 0..seconds / 5 {
            self.now_ms += 5_000;
            self.stops.expire(self.now_ms, |name| {
                let node = status.machines.iter().find(|it| it.name == name && !it.is_silent())?;
                Some(RunningBoot { id: InstanceId([self.boot; 8]), is_ready: node.state == "ready".into() })
            });
            let survey = survey_cluster(&status, &self.stops, self.trial);
            let lines = self.timers.handle(self.now_ms, &survey, &mut self.open);
            messages.extend((!lines.is_empty()).then(|| lines.join("\n")));
        }
        messages
    }

    #[track_caller]
    fn pass_quietly(&mut self, seconds: u64, states: &str) {
        assert_eq!(self.pass(seconds, states), [""; 0]);
    }

    #[track_caller]
    fn expect_one(&mut self, seconds: u64, states: &str) -> String {
        let [message] = self.pass(seconds, states).try_into().unwrap();
        message
    }

    fn order(&mut self, kind: StopKind, names: &[&str]) {
        names
            .iter()
            .for_each(|name| self.stops.add(self.now_ms, name, kind, Some(InstanceId([self.boot; 8]))));
    }

    fn restart_provisioner(&mut self) {
        let saved = serde_json::to_string(&(&self.open, &self.stops)).unwrap();
        let (open, stops) = serde_json::from_str(&saved).unwrap();
        *self = Self { open, stops, boot: self.boot, ..Self::default() };
    }
}

fn build_machine((name, state): (&str, &str)) -> MachinePart {
    let change = ChangePart {
        kind: ChangeKind::System.into(),
        phase: Phase::Switch.into(),
        why: String::new(),
        next: Vec::new(),
    };
    let silence =
        state.starts_with("silent").then(|| ConditionCode::Silent.because("not seen").with_hint("check it"));
    MachinePart {
        name: name.into(),
        role: Some(if name == "w" { Role::Worker } else { Role::Server }.into()),
        is_admitted: state != "unseen",
        state: state.trim_end_matches('*').into(),
        change: state.ends_with('*').then_some(change),
        conditions: silence.into_iter().collect(),
        ..MachinePart::default()
    }
}

#[test]
fn a_dead_server_and_its_return_are_one_message_each_even_across_restarts() {
    let mut site = Site::new();
    assert_eq!(
        site.expect_one(65, "ready silent ready ready"),
        "PROBLEM: 2 of 3 servers are healthy; another failure stops the cluster\nPROBLEM: s2: not seen (hint: check it)"
    );
    site.restart_provisioner();
    site.pass_quietly(100, ALL_SILENT);
    site.pass_quietly(3600, "ready silent ready ready");
    site.restart_provisioner();
    assert_eq!(site.expect_one(3600, ALL_READY), "RESOLVED: all servers are healthy\nRESOLVED: s2 is back");
}

#[test]
fn a_full_outage_and_its_end_are_one_message_each() {
    let mut site = Site::new();
    site.pass_quietly(10, "silent ready ready silent");
    let message = site.expect_one(3600, ALL_SILENT);
    assert!(message.starts_with("PROBLEM: etcd's quorum") && message.lines().count() == 5, "{message}");
    site.pass_quietly(60, "ready ready starting joining");
    assert_eq!(site.expect_one(3600, ALL_READY).matches("RESOLVED").count(), 5);
}

#[test]
fn a_second_dead_server_reports_the_quorum_but_an_election_does_not() {
    let mut site = Site::new();
    site.expect_one(65, "silent ready ready ready");
    site.pass_quietly(15, "silent degraded degraded degraded");
    site.pass_quietly(300, "silent ready ready ready");
    assert!(site.expect_one(600, "silent silent degraded degraded").contains("quorum"));
    assert!(site.expect_one(600, "silent ready ready ready").starts_with("PROBLEM: 2 of 3"));
}

#[test]
fn flapping_neither_begins_nor_ends_an_incident() {
    let mut site = Site::new();
    for lasting in ["ready ready ready silent", ALL_READY] {
        for _ in 0..20 {
            site.pass_quietly(90, ALL_READY);
            site.pass_quietly(50, "ready ready ready silent");
        }
        site.expect_one(600, lasting);
    }
}

#[test]
fn installs_updates_trials_and_removals_post_nothing() {
    let mut site = Site::new();
    for states in [
        "ready installing unseen starting",
        "ready ready joining ready",
        "silent* ready ready ready",
        "ready degraded* ready ready",
        "ready ready silent* ready",
        "ready ready unseen",
    ] {
        site.pass_quietly(600, states);
    }
    site.trial = Some(Trial { node: "s1", has_failed: false });
    site.pass_quietly(600, "silent ready ready ready");
    site.pass_quietly(3600, ALL_READY);
}

#[test]
fn a_planned_change_hides_no_other_failure_and_its_own_only_for_a_while() {
    let mut site = Site::new();
    assert_eq!(site.expect_one(65, "silent* ready ready silent"), "PROBLEM: w: not seen (hint: check it)");
    site.pass_quietly(800, "silent* ready ready silent");
    assert!(site.expect_one(60, "silent* ready ready silent").contains("s1: not seen"));
    assert_eq!(site.expect_one(600, "silent* ready ready"), "RESOLVED: w was removed from the cluster");
}

#[test]
fn a_reboot_excuses_one_absence() {
    let mut site = Site::new();
    site.order(StopKind::Restart, &["s1"]);
    site.pass_quietly(30, ALL_READY);
    site.pass_quietly(300, "silent ready ready ready");
    site.boot += 1;
    site.pass_quietly(5, ALL_READY);
    site.expect_one(65, "silent ready ready ready");
}

#[test]
fn a_stopped_cluster_is_quiet_until_a_node_misses_its_start() {
    let mut site = Site::new();
    // s3 is adopted, and stays on.
    site.order(StopKind::Shutdown, &["s1", "s2", "w"]);
    site.pass_quietly(3600, "silent silent degraded silent");
    site.restart_provisioner();
    site.pass_quietly(3600, "silent silent degraded silent");
    site.boot += 1;
    site.pass_quietly(120, "joining silent degraded silent");
    site.pass_quietly(600, "ready ready ready silent");
    assert_eq!(site.expect_one(300, "ready ready ready silent"), "PROBLEM: w: not seen (hint: check it)");
}

#[test]
fn a_shutdown_that_never_happened_excuses_no_later_failure() {
    let mut site = Site::new();
    site.order(StopKind::Shutdown, &NAMES);
    site.pass_quietly(900, ALL_READY);
    site.expect_one(65, ALL_SILENT);
}

#[test]
fn a_failed_trial_of_settings_is_posted() {
    let mut site = Site::new();
    site.trial = Some(Trial { node: "s1", has_failed: true });
    assert_eq!(site.expect_one(3600, ALL_READY), "PROBLEM: s1: a sysctl");
}

#[test]
fn a_rollback_is_posted_with_its_hint_and_its_end() {
    let mut site = Site::new();
    site.rollback = Some("s1 rolled back (hint: read its log)".into());
    assert_eq!(site.expect_one(3600, ALL_READY), "PROBLEM: s1 rolled back (hint: read its log)");
    site.rollback = None;
    assert!(site.expect_one(3600, ALL_READY).starts_with("RESOLVED"));
}

#[test]
fn a_server_that_fails_while_another_returns_is_named() {
    let mut site = Site::new();
    site.expect_one(65, "silent ready ready ready");
    site.pass_quietly(115, ALL_READY);
    let message = site.expect_one(10, "ready degraded ready ready");
    assert!(message.contains("not healthy: s2") && message.ends_with("RESOLVED: s1 is back"), "{message}");
}

#[test]
fn what_will_stop_a_running_node_is_posted_once_and_so_is_its_end() {
    use ConditionCode::*;
    for code in [CertificatesExpire, OsOutdated, Cloned, SystemDiskFull, AddressConflict, NicReset]
        .into_iter()
        .chain(ConditionCode::SICKNESSES)
    {
        let mut site = Site::new();
        let condition = Some(code.because("soon").with_hint("act"));
        site.condition.clone_from(&condition);
        assert_eq!(site.expect_one(3600, "ready ready ready degraded"), "PROBLEM: w: soon (hint: act)");
        let saved = serde_json::to_value(&site.open).unwrap();
        assert_eq!(saved["subjects"], serde_json::json!([]), "release 0.3.0 refuses an unknown subject");
        site.restart_provisioner();
        site.pass_quietly(600, "ready ready ready silent*");
        site.condition = condition;
        site.pass_quietly(3600, ALL_READY);
        site.condition = None;
        assert_eq!(
            site.expect_one(3600, ALL_READY),
            format!("RESOLVED: w no longer has the condition {code}")
        );
    }
}
