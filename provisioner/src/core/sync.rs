//! Answers the regular report of a running node.

use super::transaction::Transaction;
use super::{Core, CoreError};
use crate::cluster::controller::{Event, ForNode};
use crate::cluster::evidence::LastReport;
use crate::cluster::permit::Disruption;
use crate::context::{Now, Requester};
use crate::machines::held_settings::hold_for_install;
use crate::machines::keys::{self, is_server};
use crate::machines::known::update;
use crate::machines::known::{machine_row, name_of, note_seen};
use crate::machines::manifest::{manifest, renumber_roster};
use crate::machines::orders::{self};
use crate::machines::pinned;
use crate::machines::registries::{keep_login, logins_for};
use crate::machines::settings_rollout::{REPORT_LIFETIME_MS, SettingsRollout};
use crate::machines::{failed_updates, secrets};
use crate::recovery::freeze::{freeze_for_foreign_number, skip_used_numbers};
use crate::status::live::SILENT_MS;
use crate::store::http_port::SavedHttpPort;
use crate::store::resync::Standing;
use crate::store::rows::CommandRow;
use crate::store::{StoreError, Tx, events};
use muster_protocol::etcd::{NodeSeen, ServerReport};
use muster_protocol::grant::{Action, Command, Grant, Start};
use muster_protocol::ids::{NodeName, Number, Role};
use muster_protocol::keys::Fingerprint;
use muster_protocol::signed::Clock;
use muster_protocol::snapshot::Restored;
use muster_protocol::status::Status;
use muster_protocol::sync::{SyncReply, SyncRequest};
use std::sync::Arc;

/// A node that has nothing to do reports again after this.
const WAIT_MS: u32 = 5_000;
/// A node reports again after this while it installs, or while a change waits for its reports.
const BUSY_MS: u32 = 1_000;

/// The admitted node from which a report comes.
struct Sender {
    name: NodeName,
    key: Fingerprint,
    /// Its word about etcd counts.
    is_server: bool,
    is_worker: bool,
    /// Its install has a former name, role or address.
    is_former: bool,
}

impl Core {
    /// Answers the regular report of a running node, with new manifests, grants and commands.
    pub fn sync(
        &mut self,
        now: Now,
        from: &Requester,
        request: &SyncRequest,
    ) -> Result<SyncReply, CoreError> {
        let mut reply = self.answer_sync(now, from, request)?;
        // Expiry is judged by the clock that has set it, whether or not that clock is right.
        if reply.clock.is_none() && (reply.manifest.is_some() || !reply.commands.is_empty()) {
            reply.unconfirmed_clock =
                request.clock_nonce.map(|nonce| self.cx.sign(&Clock { unix_ms: now.unix_ms, nonce }));
        }
        Ok(reply)
    }

    /// The store is corrected before anything is decided on it, and all is saved before the reply.
    fn answer_sync(
        &mut self,
        now: Now,
        from: &Requester,
        request: &SyncRequest,
    ) -> Result<SyncReply, CoreError> {
        let name = match self.identify(now, from, request)? {
            _ if self.teardown_phase()?.is_some() => return Ok(self.sync_in_teardown(now, from, request)?),
            None => return self.answer_unadmitted(now, from, request),
            Some(name) => self.compare_report(now, from.fingerprint(), name, request)?,
        };
        let sender = self.write(now, |step| {
            let sender = record(step, from, request, name)?;
            decide(step, &sender, request).map(|()| sender)
        })?;
        self.reply(now, &sender, request)
    }

    /// The node as which this key is admitted.
    fn identify(
        &mut self,
        now: Now,
        from: &Requester,
        request: &SyncRequest,
    ) -> Result<Option<NodeName>, StoreError> {
        self.watch_for_clone(now, from, &request.status)?;
        self.alarms.first_reports.note_request(&self.cx.store, from.fingerprint(), &request.seen)?;
        name_of(&self.cx.store.view()?, &from.key)
    }

    /// It is only told when to ask again, and to restart if it is retired or to be erased.
    fn answer_unadmitted(
        &mut self,
        now: Now,
        from: &Requester,
        request: &SyncRequest,
    ) -> Result<SyncReply, CoreError> {
        let retire = self.write(now, |step| {
            step.note_later_key(from.fingerprint(), request)?;
            record_unadmitted(step, from, request)?;
            step.reboot_retired(from, request)
        })?;
        let commands = Vec::from_iter(self.reboot_for_erase(now, from, request)?.or(retire));
        Ok(SyncReply { next_ms: WAIT_MS, commands, ..SyncReply::default() })
    }

    fn reply(&mut self, now: Now, sender: &Sender, request: &SyncRequest) -> Result<SyncReply, CoreError> {
        self.backups.note_copy(&sender.name, request.backup);
        let mut reply = self.cx.store.write(|tx| self.sign_reply(tx, now, sender, request))?;
        if sender.is_server {
            reply.postpones_restart = request.wants_restart && !self.permit_restart(now, &sender.name)?;
            reply.workloads = self.exchange_workloads(now, &sender.name, sender.key, request)?;
        }
        Ok(reply)
    }

    /// Returns whether this server may restart k3s now. If so, it holds the permit.
    fn permit_restart(&mut self, now: Now, name: &NodeName) -> Result<bool, StoreError> {
        self.write(now, |step| match step.cluster.may_begin(&step.moment()?, name, Disruption::Reboot) {
            Ok(()) => step.handle(Event::Restarts(name)).map(|()| true),
            Err(_) => Ok(false),
        })
    }

    fn sign_reply(
        &self,
        tx: &mut Tx,
        now: Now,
        sender: &Sender,
        request: &SyncRequest,
    ) -> Result<SyncReply, StoreError> {
        let &Sender { ref name, key, is_server: server, .. } = sender;
        let (cx, seen) = (&self.cx, &request.seen);
        let nonce = request.clock_nonce.filter(|_| now.clock);
        // Each step of a server's change needs a new report from every server.
        let is_awaited = server && self.cluster.record().change.is_some();
        let mut reply = SyncReply {
            next_ms: if is_awaited { BUSY_MS } else { next_ms(&request.status) },
            clock: nonce.map(|nonce| cx.sign(&Clock { unix_ms: now.unix_ms, nonce })),
            node: self.seen_by_servers(now, name),
            http_port: Some(SavedHttpPort::read(tx)?.number),
            ..SyncReply::default()
        };
        let ForNode { grant, mut commands } = self.cluster.answer(&cx.moment(tx, now)?, name);
        if self.is_cloned(now, key) {
            commands.retain(|(_, row)| row.action != Action::Reboot { reinstall: true });
        }
        let sign = |(fence, CommandRow { node, action, expires_at, boot }): (Number, CommandRow)| {
            cx.sign(&Command { fence, node, key, action, expires_at, boot })
        };
        if self.alarms.frozen(tx, now)?.is_some() {
            // For `muster cluster stop --force`. Nothing drops expired commands while frozen.
            let is_due = |row: &CommandRow| {
                matches!(row.action, Action::ShutDown | Action::EndVolumeUsers { .. })
                    && row.expires_at >= now.unix_ms / 1000
            };
            reply.commands = commands.into_iter().filter(|(_, row)| is_due(row)).map(sign).collect();
            return Ok(reply);
        }
        // The removal of an operator must also reach the nodes that get no manifest.
        reply.roster = self.roster.newer_than(cx, tx, seen.roster)?;
        // An install with another name, role or address gets no manifest. It can only be sent back to the installer.
        let later = self.observed.later_installs.identities.get(name).map(|it| &it.name);
        // The quorum was not checked for a member that the store does not know as one.
        if later.is_some_and(|later| later != name || !server)
            && request.server.as_ref().is_some_and(|it| it.own.is_some() || it.unit == "active")
        {
            return Ok(reply);
        }
        if let Some(former) = machine_row(tx, name)?.former_name(request.installed).or(later) {
            let allowed = commands.into_iter().filter(|(_, row)| {
                matches!(row.action, Action::StopK3s | Action::Reboot { .. } | Action::ShutDown)
            });
            reply.commands = allowed
                .map(|(fence, row)| sign((fence, CommandRow { node: former.clone(), ..row })))
                .collect();
            return Ok(reply);
        }
        reply.restored =
            self.cluster.record().restore.as_ref().map(|last| cx.sign(&Restored { fence: last.fence }));
        reply.backup = self.backups.offered();
        reply.backup_is_current = Some(self.backups.report(tx, now)?.warning.is_none());
        reply.may_restart_k3s = self.cluster.may_restart_k3s(&cx.moment(tx, now)?, name);
        let standing = self.cluster.standing(name);
        if standing.is_some_and(Standing::is_unheard) {
            (reply.wants_manifest, reply.next_ms) = (true, BUSY_MS);
        } else if standing.is_none() {
            let manifest = manifest(cx, tx, now, self.cluster.record(), name, seen.manifest)?;
            reply.manifest = manifest.ok().and_then(|manifest| manifest.newer_than(seen.manifest));
        }
        // The manifest names the k3s that can read the snapshot, so it must arrive first.
        let grant = grant.filter(|(_, start)| {
            !matches!(start, Start::Restore { .. })
                || reply.manifest.is_none() && standing.is_none()
                || request.status.manifest.is_none()
        });
        reply.grant = grant.map(|(fence, start)| cx.sign(&Grant { fence, node: name.clone(), key, start }));
        reply.commands = commands.into_iter().map(sign).collect();
        if request.lacks_logins {
            reply.logins = logins_for(tx, &cx.config, key)?;
        }
        // A k3s that runs has its tokens on disk, so they need not be sent again.
        if request.status.evidence.k3s.as_ref().is_none_or(|k3s| k3s.unit != "active") {
            reply.boxes = secrets::for_node(tx, key, server)?;
        }
        Ok(reply)
    }

    /// This machine's Node, from the newest report of a server that lists it.
    pub(super) fn seen_by_servers(&self, now: Now, name: &NodeName) -> Option<NodeSeen> {
        let mut fresh: Vec<_> = self.cluster.recent_reports(now.mono_ms, SILENT_MS).collect();
        fresh.sort_by_key(|latest| std::cmp::Reverse(latest.at_ms));
        fresh.iter().find_map(|latest| latest.report.nodes.iter().find(|node| node.name == *name)).cloned()
    }
}

/// Saves what the report says about its node.
fn record(
    step: &mut Transaction<'_>,
    requester: &Requester,
    request: &SyncRequest,
    node: NodeName,
) -> Result<Sender, StoreError> {
    let (name, key) = (&node, requester.fingerprint());
    step.observed.rosters.insert(key, request.seen.roster);
    let (cx, now, tx) = (step.cx, step.now, &mut *step.tx);
    step.observed.note_status(&cx.config, tx, now, requester, name, &request.status)?;
    note_seen(tx, now, requester, name, |row| {
        row.installed |=
            request.installed.is_some() || request.status.adopted && request.status.manifest.is_some();
        row.adopted = request.status.adopted;
        // Its next network boot gets this boot image, so one that is still on trial does not count.
        let kept = request.status.systems.as_ref().filter(|has| !has.on_trial).map(|has| has.running.id);
        if let (Some(marker), Some(kept)) = (&mut row.marker, kept) {
            (marker.uki, marker.image) = (kept.uki, kept.image);
        }
    })?;
    if let Some((versions, machine)) =
        pinned::take_former(tx, requester.fingerprint())?.zip(cx.config.machine(name))
    {
        hold_for_install(tx, &cx.config, machine)?;
        update(tx, name, |row| row.versions = Some(versions))?;
    }
    if let Some(number) = request.installed {
        orders::close(tx, now, cx.trust.cluster, name, requester.fingerprint(), number)?;
    }
    let is_former = machine_row(tx, name)?.former_name(request.installed).is_some();
    let server = !is_former && is_server(&cx.config, tx, name)?;
    if server {
        request.boxes.iter().try_for_each(|sealed| secrets::keep(cx, tx, now, requester, name, sealed))?;
        request.logins.iter().try_for_each(|login| keep_login(cx, tx, requester, login))?;
    } else if !request.boxes.is_empty() {
        let what = "its sealed secrets were not relayed: only installed servers generate tokens";
        events::note(tx, now.unix_ms, name.as_str(), what, None)?;
    }
    step.alarms.compare_numbers(cx, tx, now, name, server, (&request.seen, request.installed))?;
    let is_worker = cx.config.machine(name).is_some_and(|machine| machine.role == Role::Worker);
    if (server || is_worker)
        && let Some(foreign) = step.alarms.first_reports.take_foreign_number(requester.fingerprint())
    {
        if server {
            freeze_for_foreign_number(tx, now, name, foreign)?;
        } else {
            skip_used_numbers(cx, tx, foreign.heard)?;
            renumber_roster(tx)?;
        }
    }
    if is_worker && cx.config.servers().all(|it| step.cluster.servers().contains_key(&it.name)) {
        skip_used_numbers(cx, tx, request.seen.newest())?;
    }
    Ok(Sender { name: node, key, is_server: server, is_worker, is_former })
}

/// Gives the report to the controller, and then to the rollout of settings.
fn decide(step: &mut Transaction<'_>, sender: &Sender, request: &SyncRequest) -> Result<(), CoreError> {
    let &Sender { ref name, key, is_server, is_worker, is_former } = sender;
    let (cx, now) = (step.cx, step.now);
    let report = match is_worker || is_former {
        true => {
            let k3s = request.status.evidence.k3s.as_ref();
            let unit = k3s.map_or_else(String::new, |k3s| k3s.unit.clone());
            let k3s_version = k3s.map(|k3s| k3s.version.clone());
            Some(ServerReport { unit, k3s_version, ..ServerReport::blank() })
        }
        false => request.server.clone().filter(|_| is_server),
    };
    let facts = (report.is_some() && !is_worker).then(|| step.facts()).transpose()?;
    let latest = report.map(|report| {
        Arc::new(LastReport {
            at_ms: now.mono_ms,
            key,
            boot: request.status.boot,
            report,
            wants_grant: request.wants_grant && !is_former,
            held: request.held,
            prepared: request.prepared.clone(),
            systems: request.status.systems.clone(),
            installation: request.installed.unwrap_or_default(),
            is_former,
            seen_fence: request.seen.fence,
            faults: request.status.conditions().into_iter().filter(|it| it.is_blocking()).collect(),
        })
    });
    if let Some(failed) =
        failed_updates::note(step.tx, now, name, &request.status)?.filter(|it| !it.suspects.is_empty())
    {
        step.handle(Event::UpdateFailed { node: name, system: failed.system })?;
    }
    step.repeat_lost_upgrade(name)?;
    let results = &request.results;
    let reaches_server = request.status.evidence.balancer == Some(true);
    step.handle(Event::Report { node: name, results, latest, facts: facts.as_ref(), reaches_server })?;
    if step.cluster.has_unbound_commands(name) {
        step.handle(Event::Fetches { node: name, boot: request.status.boot })?;
    }
    let is_in_doubt = step.cluster.standing(name).is_some_and(Standing::is_unheard)
        || step.observed.later_installs.identities.contains_key(name);
    if !is_former && !is_in_doubt && step.frozen()?.is_none() {
        let recent_status = &|name: &NodeName| step.observed.recent_status(name, now, REPORT_LIFETIME_MS);
        SettingsRollout { cx, cluster: step.cluster, now, recent_status }.advance(step.tx, name)?;
    }
    Ok(())
}

fn record_unadmitted(
    step: &mut Transaction<'_>,
    requester: &Requester,
    request: &SyncRequest,
) -> Result<(), StoreError> {
    let (cx, now, tx) = (step.cx, step.now, &mut *step.tx);
    let claimed = request.status.node.clone().filter(|name| cx.config.machine(name).is_some());
    let known = step.observed.name(tx, requester)?.filter(|name| cx.config.machine(name).is_some());
    // Its entry may have been renamed since. Then it runs at the address of an admitted node.
    let rival =
        match cx.config.machines.iter().find(|it| it.ip().is_some() && it.ip() == request.status.address) {
            Some(machine) => machine_row(tx, &machine.name)?.admitted.map(|_| machine.name.clone()),
            None => None,
        };
    let Some(name) = claimed.or(known).or(rival) else { return Ok(()) };
    step.alarms.compare_numbers(cx, tx, now, &name, false, (&request.seen, request.installed))?;
    if let Some(mac) = cx.config.machine(&name).and_then(|machine| machine.macs.first()) {
        let why = "it is running, but its key is not admitted here";
        keys::note_pending(tx, now, requester, &name, (*mac, request.status.detected), why)?;
    }
    step.observed.note_name(requester.fingerprint(), &name);
    // A machine that waits in the installer has the declared MAC address, so the status is about that one.
    if step.observed.claimants(&name, now).any(|it| it.key != requester.fingerprint()) {
        return Ok(());
    }
    step.observed.note_status(&cx.config, tx, now, requester, &name, &request.status)
}

pub(super) fn next_ms(status: &Status) -> u32 {
    if status.step.is_some() { BUSY_MS } else { WAIT_MS }
}
