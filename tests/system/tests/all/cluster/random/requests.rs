//! Runs the operator's commands in the background, so that they overlap. Each may be refused, but none may crash.

use super::steps::Request;
use super::{Counts, MODE};
use rig::child::{Child, last_lines};
use rig::cluster::Cluster;
use rig::config::{CLUSTER, Config, name};
use rig::programs::{KUBERNETES, node_image};
use std::path::PathBuf;
use std::process::Command;

/// The real kubelet does not start with it.
pub(super) const FATAL_ARGUMENT: &str = "max-podz";
/// A Node shows its value as its capacity.
pub(super) const GOOD_ARGUMENT: &str = "max-pods";
const PANIC_EXIT_CODE: i32 = 101;

pub(super) struct Requests<'a> {
    cluster: &'a Cluster,
    running: Vec<RunningCommand>,
    previous_line: String,
    pub(super) started: Counts,
    pub(super) outcomes: Counts,
}

struct RunningCommand {
    number: usize,
    request: Request,
    child: Child,
    log: PathBuf,
}

impl<'a> Requests<'a> {
    pub(super) fn new(cluster: &'a Cluster) -> Self {
        Self {
            cluster,
            running: Vec::new(),
            previous_line: "status".into(),
            started: Counts::default(),
            outcomes: Counts::default(),
        }
    }

    pub(super) fn start(&mut self, request: Request) {
        self.started.add(&format!("{request:?}"));
        let number = self.started.total();
        let log = self.cluster.dir.join(format!("request-{number}.log"));
        let child = Child::start("a request", self.prepare_command(request, number), &log).unwrap();
        self.cluster.note(&format!("#{number} {request:?}"));
        self.running.push(RunningCommand { number, request, child, log });
    }

    pub(super) fn is_idle(&self) -> bool {
        self.running.is_empty()
    }

    pub(super) fn collect_ended(&mut self) {
        for RunningCommand { number, request, child, log } in
            self.running.extract_if(.., |it| it.child.ended().is_some())
        {
            let end = child.ended().unwrap();
            // A power cut kills what runs on a node.
            let has_crashed =
                end.code().map_or(!matches!(request, Request::Snapshot(_)), |code| code == PANIC_EXIT_CODE);
            let is_mistyped = last_lines(&log, 1).contains("--help");
            assert!(!has_crashed && !is_mistyped, "#{number} has ended with {end}: {}", last_lines(&log, 40));
            let outcome = if end.success() { "succeeded" } else { "failed" };
            self.outcomes.add(outcome);
            self.cluster
                .note(&format!("    #{number} {outcome}: {}", last_lines(&log, 2).replace('\n', " | ")));
        }
    }

    /// The operator closes all terminals.
    pub(super) fn interrupt_all(&mut self) {
        self.collect_ended();
        for command in self.running.drain(..) {
            command.child.kill();
            self.outcomes.add("interrupted");
            self.cluster.note(&format!(
                "    #{} interrupted: {}",
                command.number,
                last_lines(&command.log, 1)
            ));
        }
    }

    /// Edits `cluster.toml` and registers images as the request needs. `number` makes each value a new one.
    fn prepare_command(&mut self, request: Request, number: usize) -> Command {
        let cluster = self.cluster;
        let edit = |change: &dyn Fn(&mut Config)| {
            cluster.provisioner.edit(change);
            "apply --yes".to_owned()
        };
        self.previous_line = match request {
            Request::Reboot(n) => format!("node reboot {} --yes", name(n)),
            Request::Reinstall(n) => format!("node reinstall {} --yes", name(n)),
            Request::Remove(n) => format!("node remove {} --yes", name(n)),
            Request::RemoveAndErase(n) => format!("node remove {} --erase --yes", name(n)),
            Request::Drain(n) => format!("node drain {}", name(n)),
            Request::Uncordon(n) => format!("node uncordon {}", name(n)),
            Request::Cancel(n) => format!("node cancel {}", name(n)),
            Request::Rollback(n) => format!("node rollback {} --yes", name(n)),
            Request::Snapshot(n) => {
                let mut command = cluster.machine(n).inside("k3s");
                command.args(["etcd-snapshot", "save"]);
                return command;
            }
            Request::EditLabel(n) => edit(&|config| {
                let zone = format!("zone-{number}");
                config.machine(&name(n)).extend(toml::toml! { labels = { zone = zone } });
            }),
            Request::EditSetting => {
                edit(&|config| set_argument(config, GOOD_ARGUMENT, Some(20 + number % 200)))
            }
            Request::AddFatalSetting => edit(&|config| set_argument(config, FATAL_ARGUMENT, Some(number))),
            Request::DeleteFatalSetting => edit(&|config| set_argument(config, FATAL_ARGUMENT, None)),
            Request::Upgrade => {
                // The first one brings another Kubernetes, and later ones only another release of k3s.
                let version = KUBERNETES.replace("k3s1", &format!("k3s{number}"));
                let line = edit(&|config| config.set("k3s", "version", &*version));
                cluster.register_k3s(MODE, &version);
                line
            }
            Request::UpdateOs => {
                let version = format!("update-{number}");
                cluster.register_image(
                    &node_image().unwrap(),
                    &["--image-version", &version, "--cmdline", &version],
                );
                "apply --system --yes".into()
            }
            Request::Pause => "rollout pause".into(),
            Request::Resume => "rollout resume".into(),
            Request::Retry => "rollout retry".into(),
            Request::Unlock => format!("cluster unlock --confirm {CLUSTER}"),
            Request::StopCluster => "cluster stop --yes".into(),
            Request::Repeat => self.previous_line.clone(),
        };
        cluster.provisioner.muster(&Vec::from_iter(self.previous_line.split(' ')))
    }
}

/// Sets or deletes an argument of the kubelet.
pub(super) fn set_argument(config: &mut Config, key: &str, value: Option<usize>) {
    let mut arguments = list_arguments(config);
    arguments.retain(|argument| !argument.starts_with(key));
    arguments.extend(value.map(|value| format!("{key}={value}")));
    config.set(
        "k3s",
        "extra",
        if arguments.is_empty() {
            toml::Table::new()
        } else {
            toml::toml! { kubelet-arg = arguments }
        },
    );
}

pub(super) fn find_argument(config: &Config, key: &str) -> Option<String> {
    list_arguments(config)
        .iter()
        .find_map(|argument| Some(argument.strip_prefix(key)?.strip_prefix('=')?.into()))
}

fn list_arguments(config: &Config) -> Vec<String> {
    let list = config.get("k3s", "extra").and_then(|extra| extra.get("kubelet-arg"));
    list.map(|list| list.clone().try_into().unwrap()).unwrap_or_default()
}
