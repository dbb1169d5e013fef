//! Reports and replies, on a network that may lose, delay and repeat them.

use super::Node;
use crate::site::Site;
use crate::site::service::{TRUST, sign_again, through_wire};
use muster::context::Requester;
use muster_agent::node::k3s::gate::decide::StartMode;
use muster_agent::node::run::commands::log::fences;
use muster_protocol::etcd::ServerReport;
use muster_protocol::signed::{Accepted, Recipient, Signed, SignedBy, Statement, Verified};
use muster_protocol::status::Status;
use muster_protocol::sync::{SyncReply, SyncRequest};
use std::collections::BTreeSet;
use std::time::Duration;

/// A message that takes longer is lost with its connection.
pub(crate) const LONGEST_DELAY_MS: u64 = 8_000;

#[derive(Clone, Default)]
pub(crate) struct Uplink {
    pub(crate) is_answering: bool,
    /// When the provisioner last had a report of it as an admitted node.
    pub(crate) answered_at: Option<u64>,
    pub(super) clock_offset_ms: Option<i64>,
    pub(crate) loses_next_reply: bool,
    /// How far a restored snapshot of its memory has set the numbers of its reports back.
    pub(crate) rewound_ms: u64,
    /// These arrive at that time. Nobody waits for the reply to a late report.
    late_report: Option<(u64, Box<SyncRequest>)>,
    late_reply: Option<(u64, Box<(SyncRequest, SyncReply)>)>,
    /// What the provisioner knew when it sent that reply.
    known_failures: BTreeSet<String>,
}

impl Site {
    pub(super) fn report(&mut self, id: usize, status: Status) {
        if self.nodes[id].run.uplink.late_reply.is_some() {
            return;
        }
        let request = self.build_report(id, status);
        let [is_lost, is_repeated, loses_reply, delays_reply] =
            [(); 4].map(|()| self.faults.is_lossy && self.random.once_in(8));
        let due = self.now + self.random.below(LONGEST_DELAY_MS);
        let reply = if is_lost { None } else { self.send(id, &request) };
        let uplink = &mut self.nodes[id].run.uplink;
        if is_repeated {
            uplink.late_report = Some((due, Box::new(request.clone())));
        }
        match reply.filter(|_| !std::mem::take(&mut uplink.loses_next_reply) && !loses_reply) {
            Some(reply) if delays_reply => {
                uplink.known_failures.clone_from(&self.witness.failed_values);
                uplink.late_reply = Some((due, Box::new((request, reply))))
            }
            reply => self.handle_reply(id, request, reply),
        }
    }

    pub(super) fn deliver_late_messages(&mut self, id: usize) {
        if let Some((_, request)) = self.nodes[id].run.uplink.late_report.take_if(|(due, _)| *due <= self.now)
        {
            self.witness.last_delay_at = Some(self.now);
            self.send(id, &through_wire(&request));
        }
        if let Some((_, exchange)) = self.nodes[id].run.uplink.late_reply.take_if(|(due, _)| *due <= self.now)
        {
            self.witness.last_delay_at = Some(self.now);
            let known = &self.witness.failed_values & &self.nodes[id].run.uplink.known_failures;
            let all = std::mem::replace(&mut self.witness.failed_values, known);
            self.handle_reply(id, exchange.0, Some(through_wire(&exchange.1)));
            self.witness.failed_values = all;
        }
    }

    fn build_report(&self, id: usize, mut status: Status) -> SyncRequest {
        let node @ Node { run, .. } = &self.nodes[id];
        status.sequence -= run.uplink.rewound_ms;
        let granted = run
            .grant
            .as_ref()
            .and_then(|_| node.ask_gate(&self.world).ok())
            .filter(|it| it.mode != StartMode::Resume);
        let server = run.seen.before.clone().map(|(record, data)| ServerReport {
            data,
            record,
            granted: granted.map(|allowed| allowed.to_save.fence),
            unit: run.seen.unit.active.clone(),
            own: run.seen.own.clone(),
            outside: run.seen.outside.clone(),
            newest_snapshot: run.seen.newest_snapshot.clone(),
            clock_offset_ms: run.uplink.clock_offset_ms,
            k3s_version: run.memory.k3s_version.clone(),
            nodes: run.seen.nodes.clone(),
            runtime_classes: None,
            drains: (!node.systems.has_old_agent()).then(Vec::new),
        });
        SyncRequest {
            installed: node.info.boot.order,
            server,
            wants_grant: run.memory.wants_grant,
            wants_restart: run.memory.wants_restart,
            held: run.seen.is_held && run.seen.unit.is_down(),
            prepared: run.memory.has_files.then(|| node.manifest().versions()),
            manifest: (run.memory.shows_manifest && !node.systems.has_old_agent())
                .then(|| sign_again(node.signed.get())),
            results: run.log.results(),
            workloads: run.applier.report.clone(),
            ..SyncRequest::new(status, node.numbers.seen())
        }
    }

    fn send(&mut self, id: usize, request: &SyncRequest) -> Option<SyncReply> {
        let node = &self.nodes[id];
        let from = self
            .reaches_provisioner(node.at)
            .then(|| Requester { key: node.key, address: node.address().into() })?;
        let reply = self.service.call(|core, now| core.sync(now, &from, request).unwrap())?;
        self.nodes[id].run.uplink.answered_at = reply.backup_is_current.map(|_| self.now);
        self.note_witness_of_cancels(id);
        if reply.may_restart_k3s {
            self.check_quorum_without(id, "a permit to restart k3s");
        }
        self.note_failures(id, &request.status, &reply);
        // It has saved, and does not live to answer.
        self.service.is_running = !std::mem::take(&mut self.faults.crashes_provisioner);
        self.service.is_running.then_some(reply)
    }

    fn handle_reply(&mut self, id: usize, request: SyncRequest, reply: Option<SyncReply>) {
        let Node { run, at, has_token, .. } = &mut self.nodes[id];
        run.uplink.is_answering = reply.is_some();
        run.memory.pause = reply.as_ref().map(|reply| Duration::from_millis(reply.next_ms.into()));
        if let Some(runner) = &mut run.runner {
            runner.permitted_at_ms =
                reply.as_ref().filter(|it| it.may_restart_k3s).map(|_| request.status.uptime_ms);
        }
        let Some(reply) = reply else { return };
        // A clock is not set back while k3s runs.
        let offset_s = &mut self.machines[*at].clock_offset_s;
        if self.service.has_clock {
            *offset_s = if run.unit.runs() { 0.max(*offset_s) } else { 0 };
            run.uplink.clock_offset_ms = Some(*offset_s * -1000);
        }
        *has_token |= self.world.count_clusters() > 0;
        run.memory.note_reply(&request, &reply);
        run.seen.note_relayed_node(reply.node.clone(), run.uptime_ms);
        if !request.results.is_empty() {
            run.log.forget_reported(&request.results, &fences(&reply.commands, &TRUST));
        }
        self.accept(id, &reply);
        self.take_job(id, &request, &reply);
        if !reply.commands.is_empty() {
            self.start_next_command(id, &reply.commands);
        }
    }

    fn accept(&mut self, id: usize, reply: &SyncReply) {
        let unix_s = Some(self.service.clock().unix());
        let node = &mut self.nodes[id];
        if let Some(roster) = node.verify(&reply.roster, node.numbers.roster, None) {
            node.numbers.roster = roster.accepted();
            node.roster = Some(roster.into_inner());
        }
        if self.service.record().restore.as_ref().is_some_and(|last| last.fence > node.local.restored)
            && let Some(restored) = node.verify(&reply.restored, None, None)
        {
            node.local.restored = node.local.restored.max(restored.get().fence);
        }
        if let Some(grant) = node.verify(&reply.grant, node.numbers.grant, None)
            && (node.run.memory.is_removed || node.ask_gate(&self.world).is_err_and(|it| it.wants_grant))
        {
            (node.numbers.grant, node.run.next_round) = (grant.accepted(), self.now);
            node.run.grant = Some(grant.into_inner());
        }
        if let Some(new) = node
            .verify(&reply.manifest, node.numbers.manifest, unix_s)
            .filter(|it| it.get().role == node.role())
        {
            node.numbers.note_manifest(&new);
            (node.local.moved_to, node.run.next_round) = (node.numbers.moved_to, self.now);
            let old = std::mem::replace(&mut node.signed, new.clone());
            node.read_manifest();
            node.run.memory.install_again();
            self.check_settings(new.get(), Some(old.get()));
        }
    }
}

impl Node {
    pub(crate) fn verify<T: Statement>(
        &self,
        signed: &Option<Signed<T>>,
        accepted: Option<Accepted>,
        now: Option<u64>,
    ) -> Option<Verified<T>> {
        let recipient =
            Recipient { me: Some((self.name(), self.manifest().key)), accepted, now, ..Recipient::default() };
        signed.as_ref()?.verify(SignedBy::Online(&TRUST), &recipient).ok()
    }
}
