//! Runs the commands of the provisioner in the background, and keeps their results. Only drains run beside other commands.

/// Puts an add-on into the cluster.
mod addon;
/// Names the pods and budgets that hold up a drain.
mod blockers;
/// Checks the quorum before a command stops k3s.
mod clearance;
/// Waits until Kubernetes' controller manager has a leader.
mod controllers;
/// Shrinks etcd's database.
mod defragment;
/// Evicts the pods of a node.
mod drain;
/// Executes a command.
mod execute;
/// How far an adopted machine has come in leaving the cluster.
mod leaving;
/// Accepts each signed command once.
pub mod log;
/// Writes an OS update, and reboots into it.
mod os_update;
/// Takes a node out of the cluster.
mod removal;
/// Ends the pods and switches the machine off.
mod shutdown;
/// Switches to other versions of k3s and Kata.
mod upgrade;
/// Takes this node's pods out of their Services before a reboot.
mod withdraw;

use crate::clock::uptime_ms;
use crate::node::adopted::journal::is_adopted;
use crate::node::adopted::leave;
use crate::node::k3s::units::unit;
use crate::node::run::file_installer::FileInstaller;
use crate::node::run::node_state::NodeState;
use crate::node::run::problems::Topic;
use crate::node::run::round::Memory;
use crate::tasks::Task;
use crate::update::systems::Systems;
use execute::CommandContext;
use leaving::Leaving;
use log::{Arrival, CommandLog};
use muster_protocol::etcd::RunningDrain;
use muster_protocol::grant::{Action, Command, CommandResult};
use muster_protocol::ids::{NodeName, Number};
use muster_protocol::signed::{Signed, Trust};
use std::net::SocketAddr;
use tokio::sync::watch;
use tokio::time::Instant;

const REFUSAL_SHOWN_MS: u64 = 600_000;

/// The fence of a command, and how the command ended.
type Outcome = (Number, anyhow::Result<String>);

/// Dropping it kills kubectl.
#[derive(Debug)]
struct Drain {
    fence: Number,
    node: NodeName,
    task: Task<anyhow::Result<String>>,
    waits_for: watch::Receiver<Option<String>>,
}

#[derive(Debug, Default)]
pub(super) struct CommandRunner {
    pub(super) task: Task<Outcome>,
    drains: Vec<Drain>,
    log: CommandLog,
    refused_at_ms: u64,
    /// The running command changes the versions of k3s and Kata.
    is_switching: bool,
    leaving: Option<Leaving>,
    /// `None` if Muster has not installed this machine.
    systems: Option<Systems>,
}

impl CommandRunner {
    pub(super) fn new(systems: Option<Systems>) -> Self {
        Self { systems, ..Self::default() }
    }

    /// Starts the oldest new command of those that were `sent`, unless it must wait. `now` is the provisioner's
    /// Unix time, if it is known.
    pub(super) fn start_next(
        &mut self,
        node: &mut NodeState,
        installer: &mut FileInstaller,
        artifacts: Option<SocketAddr>,
        sent: &[Signed<Command>],
        now: Option<u64>,
    ) {
        let arrival = Arrival { boot: node.machine.boot.boot, unix_s: now };
        let next = self.log.next(&node.root, &node.local, sent, arrival);
        self.show_refusal(&mut node.memory, matches!(next, Ok(Some(_))));
        let Command { fence, action, .. } = match next {
            Ok(Some(command)) => command,
            Ok(None) => return,
            Err(error) => return node.memory.problems.error(Topic::Numbers, &error),
        };
        tracing::info!(%fence, "running a command");
        self.is_switching |= matches!(action, Action::SwitchVersions { .. });
        if let Action::Drain { node, .. } | Action::Uncordon { node } = &action {
            self.cancel_drains(|drain| drain.node == *node);
        }
        let (mut installing, mut copies) = (Task::default(), None);
        if action == Action::Leave && is_adopted(&node.root) {
            self.leaving = Some(Leaving { fence, done: None, is_reported: false });
            // The wait for the install can take minutes, and this service could be restarted meanwhile.
            node.memory.problems.check(Topic::Leaving, leave::begin(&node.root));
            installing = std::mem::take(&mut installer.task);
            copies = Some(node.shared.copies.clone());
        }
        let nodes = node.seen.nodes.clone();
        let context = CommandContext {
            root: node.root.clone(),
            unit: unit(node.local.manifest.get().role),
            cluster: node.local.trust.cluster,
            slot: node.machine.boot.slot.clone(),
            quorum: node.quorum.subscribe(),
            systems: self.systems.clone(),
            artifacts,
            waits_for: watch::Sender::default(),
        };
        if let Action::Drain { node, .. } = &action {
            let (node, waits_for) = (node.clone(), context.waits_for.subscribe());
            let task = Task::start(async move { execute::run(&context, &action, &nodes).await });
            return self.drains.push(Drain { fence, node, task, waits_for });
        }
        self.task = Task::start(async move {
            if let Some(copies) = copies {
                copies.close().await;
            }
            if installing.is_busy() {
                // It would go on writing what is being removed. How it ends does not matter.
                let _ended = installing.join().await;
            }
            (fence, execute::run(&context, &action, &nodes).await)
        });
    }

    /// Most commands of the operator do not wait for their result, so the status shows a refusal for a while.
    fn show_refusal(&mut self, memory: &mut Memory, has_begun_another: bool) {
        if let Some(refusal) = self.log.refusal.take() {
            self.refused_at_ms = uptime_ms();
            memory.problems.update_hinted(Topic::Command, Some(refusal));
        } else if has_begun_another || uptime_ms() > self.refused_at_ms + REFUSAL_SHOWN_MS {
            memory.problems.update(Topic::Command, None);
        }
    }

    /// Records how the task ended; `None` if it panicked. Returns whether there is a new result to report.
    pub(super) fn finish(&mut self, done: Option<Outcome>, memory: &mut Memory) -> bool {
        if std::mem::take(&mut self.is_switching) {
            // Looks again at which versions are in use.
            memory.install_again();
        }
        let Some((fence, outcome)) = done else { return false };
        if let Some(leaving) = self.leaving.as_mut().filter(|leaving| leaving.fence == fence) {
            leaving.done = outcome.is_ok().then(Instant::now);
        }
        self.log.finished(fence, outcome);
        true
    }

    /// Records the results of the drains that have ended, and returns the others.
    pub(super) async fn poll_drains(&mut self) -> Vec<RunningDrain> {
        for drain in &mut self.drains {
            if let Some(ended) = drain.task.try_join().await {
                self.log.finished(drain.fence, ended.unwrap_or_else(|panic| Err(panic.into())));
            }
        }
        self.drains.retain(|drain| drain.task.is_busy());
        let running = |drain: &Drain| RunningDrain {
            fence: drain.fence,
            waits_for: drain.waits_for.borrow().clone().map(log::cut),
        };
        self.drains.iter().map(running).collect()
    }

    fn cancel_drains(&mut self, is_meant: impl Fn(&Drain) -> bool) {
        for drain in self.drains.extract_if(.., |drain| is_meant(drain)) {
            self.log.finished(drain.fence, Err(anyhow::anyhow!("the drain was cancelled")));
        }
    }

    /// The results for the next report.
    pub(super) fn results(&self) -> Vec<CommandResult> {
        self.log.results()
    }

    /// Notes that the provisioner has received the `reported` results, and has answered with the commands in `sent`.
    /// A drain that it no longer sends is cancelled.
    pub(super) fn acknowledge(
        &mut self,
        reported: &[CommandResult],
        sent: &[Signed<Command>],
        trust: &Trust,
    ) {
        let still_sent = log::fences(sent, trust);
        self.log.forget_reported(reported, &still_sent);
        self.cancel_drains(|drain| !still_sent.contains(&drain.fence));
        if let Some(leaving) = &mut self.leaving {
            leaving.is_reported |= reported.iter().any(|result| result.fence == leaving.fence);
        }
    }

    /// Whether a command has begun and has no result yet.
    pub(super) fn is_busy(&self) -> bool {
        self.log.is_busy()
    }

    /// Whether a command has begun to remove Muster from this adopted machine.
    pub(super) fn is_leaving(&self) -> bool {
        self.leaving.is_some()
    }

    /// Whether only the agent itself is left to remove.
    pub(super) fn has_left(&self) -> bool {
        self.leaving.is_some_and(Leaving::is_over)
    }
}
