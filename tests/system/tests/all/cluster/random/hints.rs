//! An operator who only switches machines on, and does what the hints of `muster status -o json` say.

use super::faults::ensure_power;
use super::requests::{FATAL_ARGUMENT, GOOD_ARGUMENT, find_argument, set_argument};
use super::{Counts, Etcd, MACHINES};
use muster::api::status::{ClusterStatus, MachinePart, MachineState, StatusSource};
use muster_protocol::condition::{Condition, ConditionCode, Severity};
use muster_protocol::status::State;
use rig::cluster::Cluster;
use rig::config::{Config, name};
use rig::operator::Operator;
use rig::wait::{LIMIT, poll_every};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

const STATUS_INTERVAL: Duration = Duration::from_secs(4);
/// How long the status must show a hint before it is followed. Many go away by themselves.
const HINT_DELAY: Duration = Duration::from_secs(15);
/// The same for a hint that was followed before, or is about something in progress.
const LONG_HINT_DELAY: Duration = Duration::from_secs(90);
/// A round can leave reinstalls, an upgrade, an OS update and a fatal setting to be finished.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(25 * 60);

pub(super) fn follow_until_ready(cluster: &Cluster, etcd: &Etcd, followed: &mut Counts) {
    let began = Instant::now();
    let mut due_times = BTreeMap::new();
    let outcome = poll_every(STATUS_INTERVAL, || {
        anyhow::ensure!(began.elapsed() < RECOVERY_TIMEOUT, "the hints do not lead to a ready cluster");
        MACHINES.into_iter().for_each(|n| ensure_power(cluster, n));
        let Some(status) = read_status(cluster) else { return Ok(None) };
        if is_settled(&status) && etcd.three_voters() && nodes_match_the_file(cluster) {
            return Ok(Some(()));
        }
        let hints = list_hints(&status);
        due_times.retain(|key, _| hints.contains_key(key));
        for (key, condition) in hints {
            let (subject, hint) = &key;
            let due = due_times.entry(key.clone()).or_insert_with(|| {
                cluster.note(&format!("    {subject}: {condition}"));
                Instant::now()
                    + if condition.severity == Severity::Progress { LONG_HINT_DELAY } else { HINT_DELAY }
            });
            if *due <= Instant::now() {
                *due = Instant::now() + LONG_HINT_DELAY;
                if follow_hint(cluster, subject, hint) {
                    followed.add(condition.code.as_str());
                    // The other hints may be outdated now.
                    break;
                }
            }
        }
        Ok(None)
    });
    rig::or_panic(outcome);
    cluster.note(&format!("all are ready after {:.0?}", began.elapsed()));
}

/// `None` if the provisioner was too slow.
fn read_status(cluster: &Cluster) -> Option<ClusterStatus> {
    cluster.provisioner.check_running().unwrap();
    let output = cluster.provisioner.run(&["status", "-o", "json"], LIMIT).unwrap();
    serde_json::from_str(&output.stdout)
        .ok()
        .filter(|it: &ClusterStatus| it.source == StatusSource::Provisioner)
}

/// The conditions that have a hint, by the name of their machine or cluster, and by that hint.
fn list_hints(status: &ClusterStatus) -> BTreeMap<(String, String), &Condition> {
    let of_machines = status.machines.iter().map(|it| (&it.name, &it.conditions));
    let lists = of_machines.chain([(&status.cluster.name, &status.cluster.conditions)]);
    lists
        .flat_map(|(subject, list)| {
            list.iter().filter_map(|it| Some(((subject.clone(), it.hint.clone()?), it)))
        })
        .collect()
}

/// Returns whether there was something to do. A command may be refused, for example while another server joins.
fn follow_hint(cluster: &Cluster, subject: &str, hint: &str) -> bool {
    // All machines have both, and none is to be replaced.
    if hint.contains("check its power and cable") {
        return false;
    }
    let mut operator = Operator::new(&cluster.provisioner).preferring("to add it again");
    if hint.contains("fix cluster.toml") && find_argument(&read_config(cluster), FATAL_ARGUMENT).is_some() {
        cluster.provisioner.edit(|config| set_argument(config, FATAL_ARGUMENT, None));
    } else {
        // The file is right, so a fault has failed the trial.
        operator = operator.preferring("retry");
    }
    let commands = operator.read_commands(hint);
    for command in &commands {
        cluster.note(&format!("following the hint for {subject}"));
        operator.run(match command.as_str() {
            // The operator agrees with the plan.
            "muster apply --plan" => "muster apply",
            // It would wait for machines that need another hint.
            "muster cluster start" => "muster cluster start --timeout 10s",
            command => command,
        });
    }
    let machine =
        cluster.containers.iter().find(|it| it.name == subject && hint.contains("boot it from the network"));
    if let Some(machine) = machine {
        machine.power_off();
        machine.netboot();
        machine.power_on();
    }
    machine.is_some() || !commands.is_empty()
}

fn is_settled(status: &ClusterStatus) -> bool {
    let is_ready = |machine: &MachinePart| {
        machine.shown_state() == MachineState::Reported(State::Ready)
            && machine.change.is_none()
            && !machine.conditions.has(ConditionCode::SettingsPending)
            && !machine.conditions.has(ConditionCode::SettingsFailed)
    };
    status.machines.iter().all(is_ready)
        && status.unapplied.is_none()
        && status.cluster.lock.is_none()
        && status.cluster.permits.is_empty()
        && status.cluster.rollout.left.is_empty()
}

/// Whether Kubernetes itself says that each node takes pods, with the declared version, setting and label.
fn nodes_match_the_file(cluster: &Cluster) -> bool {
    let mut config = read_config(cluster);
    let capacity = find_argument(&config, GOOD_ARGUMENT).unwrap_or("110".into());
    find_argument(&config, FATAL_ARGUMENT).is_none()
        && MACHINES.into_iter().all(|n| {
            let node = cluster.get(&["node", &name(n), "--request-timeout=20s"]);
            let mut conditions = node["status"]["conditions"].as_array().into_iter().flatten();
            conditions.any(|it| it["type"] == "Ready" && it["status"] == "True")
                && node["spec"]["unschedulable"] != true
                && node["status"]["capacity"]["pods"] == capacity
                && node["status"]["nodeInfo"]["kubeletVersion"] == config.text("k3s", "version").unwrap()
                && node["metadata"]["labels"]["zone"].as_str()
                    == config.machine(&name(n)).get("labels").and_then(|it| it["zone"].as_str())
        })
}

fn read_config(cluster: &Cluster) -> Config {
    Config::read(&cluster.provisioner.config_file()).unwrap()
}
