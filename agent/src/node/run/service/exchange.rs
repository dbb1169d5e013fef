//! Reports to the provisioner, and handles its replies.

use super::{Leaving, Service};
use crate::clock::{unix_ms, uptime_ms};
use crate::node::adopted::journal::is_adopted;
use crate::node::adopted::{boot_record, leave};
use crate::node::k3s::gate::registries::Registries;
use crate::node::k3s::pods;
use crate::node::k3s::units::unit;
use crate::node::run::accept;
use crate::node::run::commands::execute::{self, CommandContext};
use crate::node::run::problems::Topic;
use crate::node::run::uplink::{Exchange, server_report};
use crate::tasks::Task;
use muster_protocol::grant::{self, Command};
use muster_protocol::status::Status;
use muster_protocol::sync::{SyncReply, SyncRequest};
use std::time::Duration;

impl Service {
    /// Sends a report, unless a request is under way or no provisioner is known.
    pub(super) fn report(&mut self, status: Status) {
        if !self.uplink.is_free() {
            return;
        }
        let (root, local, memory) = (&self.root, &self.local, &mut self.memory);
        let seen = match root.numbers() {
            Ok(numbers) => numbers.seen(),
            Err(error) => return memory.problems.error(Topic::Numbers, &error),
        };
        let registries = Registries::new(root, local);
        let (sealed_tokens, logins, recipients) = match self.shared.roster() {
            // Other nodes get tokens after this server's own ones are complete.
            Some(roster) if memory.tokens_complete => {
                let sealed = self.uplink.sealed_tokens(root, local, &roster, uptime_ms());
                let (sealed_tokens, recipients) = sealed.unwrap_or_else(|error| {
                    memory.problems.error(Topic::Token, &error);
                    Default::default()
                });
                let logins = registries.for_others(&roster, &recipients);
                (sealed_tokens, memory.problems.check(Topic::Logins, logins).unwrap_or_default(), recipients)
            }
            Some(_) | None => Default::default(),
        };
        self.shared.set_newest(seen.newest());
        let mut nonce = [0; 16];
        let request = SyncRequest {
            status,
            seen,
            installed: self.machine.boot.order,
            server: server_report(root, local, &self.seen, memory, self.clocks.offset_ms),
            wants_grant: memory.wants_grant,
            // After this report Kubernetes starts the pods elsewhere, so none may be left here.
            held: self.seen.is_held && self.seen.unit.is_down() && pods::left(root).is_empty(),
            prepared: memory.has_files.then(|| local.manifest.get().versions()),
            results: self.command_log.results(),
            boxes: sealed_tokens,
            lacks_logins: registries.lacking().is_ok_and(|lacking| !lacking.is_empty()),
            logins,
            backup: Some(self.backup.kept.unwrap_or_default()),
            clock_nonce: getrandom::fill(&mut nonce).is_ok().then_some(nonce),
        };
        let mac = self.machine.boot.mac;
        let hello = self.unsent_inventory.as_ref().map(|inventory| boot_record::hello(inventory, seen, mac));
        if let Err(error) = self.uplink.send(hello, request, recipients, local) {
            memory.problems.error(Topic::Provisioner, &error);
        }
    }

    /// Handles the end of a request. Returns whether the next round should start at once.
    pub(super) fn answered(&mut self, exchange: Exchange) -> bool {
        let (problems, was_away) = (&mut self.memory.problems, self.uplink.failures > 0);
        let ended = self.uplink.ended(exchange, &self.local.trust, uptime_ms());
        let Some((request, reply, clock)) = problems.check(Topic::Provisioner, ended) else { return false };
        self.unsent_inventory = None;
        if let Some(sample) = clock {
            let (runs, adopted) = (!self.seen.unit.is_down(), self.machine.boot.adopted);
            problems.check(Topic::Clock, self.clocks.compare(sample, runs, adopted));
        }
        if was_away {
            self.memory.retry_now();
        }
        self.memory.acknowledged = request.server.map(|server| server.record);
        self.memory.pause = Some(Duration::from_millis(reply.next_ms.into()));
        self.seen.node_elsewhere = reply.node.clone().or(self.seen.node_elsewhere.take());
        self.command_log.forget_reported(&request.results, &reply.commands, &self.local.trust);
        if let Some(leaving) = &mut self.leaving {
            leaving.is_reported |= request.results.iter().any(|result| result.fence == leaving.fence);
        }
        self.backup.is_current = reply.backup_is_current.or(self.backup.is_current);
        if let Some(offer) = reply.backup {
            let from = self.uplink.artifacts();
            self.backup.offered(offer, from, &self.root, &self.local.trust, uptime_ms());
        }
        let now = Some(unix_ms() / 1000).filter(|now| *now >= self.local.trust.build_epoch);
        let (local, memory) = (&mut self.local, &mut self.memory);
        let changed = accept::reply(&self.root, &self.machine, local, memory, &self.shared, &reply, now);
        self.run_command(&reply, now);
        changed
    }

    /// Runs the oldest new command of a reply.
    pub(super) fn run_command(&mut self, reply: &SyncReply, now: Option<u64>) {
        let nodes = self.seen.nodes.clone();
        let context = CommandContext {
            root: self.root.clone(),
            unit: unit(self.local.manifest.get().role),
            cluster: self.local.trust.cluster,
            slot: self.machine.boot.slot.clone(),
            own: self.own.subscribe(),
            systems: self.system.systems.clone(),
            artifacts: self.uplink.artifacts(),
        };
        match self.command_log.next(&self.root, &self.local, &reply.commands, now) {
            Ok(Some(Command { fence, action, .. })) => {
                tracing::info!(%fence, "running a command");
                self.is_switching = matches!(action, grant::Action::SwitchVersions { .. });
                let mut installing = Task::default();
                if action == grant::Action::Leave && is_adopted(&self.root) {
                    self.leaving = Some(Leaving { fence, done: None, is_reported: false });
                    // The wait for the install can take minutes, and this service could be restarted meanwhile.
                    self.memory.problems.check(Topic::Leaving, leave::begin(&self.root));
                    installing = std::mem::take(&mut self.installing);
                }
                let work = async move {
                    if installing.is_busy() {
                        // It would go on writing what is being removed. How it ends does not matter.
                        let _ended = installing.join().await;
                    }
                    (fence, execute::run(&context, &action, &nodes).await)
                };
                self.running = Task::start(work);
            }
            Ok(None) => {}
            Err(error) => self.memory.problems.error(Topic::Numbers, &error),
        }
    }
}
