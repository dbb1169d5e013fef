//! Answers the requests of agents: hello, claim and report from the boot image, and sync from running nodes.

use super::transaction::Transaction;
use super::{Core, CoreError};
use crate::api::teardown::IN_TEARDOWN;
use crate::cluster::controller::{Event, ForNode};
use crate::cluster::evidence::LastReport;
use crate::cluster::permit::Disruption;
use crate::config::checked::Os;
use crate::context::{Now, Requester};
use crate::machines::admission::{Admission, AdmissionRefusal};
use crate::machines::discovery::{describe, dismissal};
use crate::machines::former_nodes::should_set_install_aside;
use crate::machines::held_settings::hold_for_install;
use crate::machines::keys::{self, is_server};
use crate::machines::known::update;
use crate::machines::known::{machine_row, name_of, note_hardware, note_seen};
use crate::machines::manifest::{NoManifest, VALID_S, adopt, manifest, renumber_statements};
use crate::machines::orders::{self, InstallCase, InstallTarget};
use crate::machines::pinned;
use crate::machines::registries::{keep_login, logins_for};
use crate::machines::settings_rollout::{REPORT_LIFETIME_MS, SettingsRollout};
use crate::machines::{failed_updates, reinstall, secrets};
use crate::recovery::freeze::{freeze_for_foreign_number, skip_used_numbers};
use crate::status::live::SILENT_MS;
use crate::status::observed::NEWER_AGENT;
use crate::store::http_port::SavedHttpPort;
use crate::store::rows::CommandRow;
use crate::store::{StoreError, Tx, events};
use muster_protocol::capability::Capability;
use muster_protocol::etcd::{GateRecord, NodeSeen, ServerReport};
use muster_protocol::grant::{Action, Command, Grant, Start};
use muster_protocol::hello::{Answer, Hello, HighestSeen, Wait, wait};
use muster_protocol::ids::{NodeName, Number, Role};
use muster_protocol::keys::Fingerprint;
use muster_protocol::removal::RemovalNotice;
use muster_protocol::signed::Clock;
use muster_protocol::snapshot::Restored;
use muster_protocol::status::Status;
use muster_protocol::sync::{Claim, ClaimAnswer, Report, ReportReply, SyncReply, SyncRequest};
use std::sync::Arc;

/// A node that has nothing to do reports again after this.
const WAIT_MS: u32 = 5_000;
/// A node reports again after this while it installs, or while a change waits for its reports.
const BUSY_MS: u32 = 1_000;

impl Core {
    /// Answers the first message of a booting machine: boot, install or wait. A disk that was installed for this cluster
    /// is told to wait only for its reinstall.
    pub fn hello(&mut self, now: Now, requester: &Requester, hello: &Hello) -> Result<Answer, CoreError> {
        // Downloads from this address are then stored under this MAC address, so it must not be an invented one.
        if self.cx.config.declares(&hello.mac) {
            self.observed.note_agent(now, requester, hello.mac);
        }
        if self.teardown_phase()?.is_some() {
            return Ok(self.hello_in_teardown(now, requester, hello)?);
        }
        self.discovery.note_started(hello);
        if !hello.adopted {
            self.spare_restored_disk(now, requester, hello)?;
            self.release_identity_if_due(now, requester, hello)?;
        }
        let marker = hello.marker.filter(|marker| marker.cluster == self.cx.trust.cluster);
        let installed = marker.filter(|marker| marker.installed).map(|marker| marker.order);
        // This comes first, so that no admission window takes the key back.
        if let Some(order) = self.erase_order(now, requester, hello)? {
            return Ok(Answer::Erase(order));
        }
        self.write(now, |step| {
            let cx = step.cx;
            step.window.expire(step.tx, now)?;
            // A power cut would lose a key that is only in memory. The machine saves it and asks again.
            let window = step.window.current(step.tx, now)?.filter(|_| !hello.key_is_unsaved);
            let who = keys::identify(cx, step.tx, now, requester, hello, window)?;
            if let Some(name) = who.name() {
                step.observed.note_name(requester.fingerprint(), name);
                if matches!(who, Admission::Refused(_)) && !hello.adopted {
                    let found = describe(&cx.config, requester, hello);
                    step.observed.note_claimant(now, name, &machine_row(step.tx, name)?, found);
                }
                let server = matches!(who, Admission::Admitted(_)) && is_server(&cx.config, step.tx, name)?;
                let numbers = (&hello.seen, marker.map(|marker| marker.order));
                step.alarms.compare_numbers(cx, step.tx, now, name, server, numbers)?;
            } else {
                step.observed.forget_name(requester.fingerprint());
            }
            if let Some(answer) = step.answer_retired(requester, hello, &who)? {
                return Ok(answer);
            }
            if let Some(install) = installed.filter(|_| hello.supports(Capability::Erase)) {
                let key = requester.fingerprint();
                let is_invited = step.discovery.invites(step.tx, now, hello)?;
                if should_set_install_aside(step.tx, step.cluster.record(), &who, key, install, is_invited)?
                    && step.frozen()?.is_none()
                {
                    let notice = RemovalNotice { key, install, expires_at: now.unix() + VALID_S };
                    return Ok(Answer::Removed(cx.sign(&notice)));
                }
            }
            let answer = match &who {
                Admission::Refused(AdmissionRefusal::NotDeclared { .. })
                    if installed.is_none() && !hello.adopted =>
                {
                    Answer::Wait(step.discovery.hello(&cx.config, step.tx, now, requester, hello)?)
                }
                // It was answered on a port that is not declared.
                Admission::Refused(AdmissionRefusal::KeepsItsSystem { .. })
                    if step.discovery.has_booted(hello) =>
                {
                    Answer::Wait(dismissal())
                }
                Admission::Refused(refusal) => Answer::Wait(refusal.wait()),
                Admission::Admitted(name) | Admission::ByWindow(name) => {
                    admitted_hello(step, requester, hello, name, installed)?
                }
            };
            // A reinstall continues once the servers have reported etcd's members again.
            let (answer, wait) = match answer {
                Answer::Wait(told) if installed.is_some() && told.code != wait::MEMBER_STILL_LISTED => {
                    (Answer::Boot, None)
                }
                Answer::Wait(wait) => (Answer::Wait(wait.clone()), Some(wait)),
                Answer::Boot | Answer::Install(_) | Answer::Erase(_) | Answer::Removed(_) => (answer, None),
            };
            if let Some(name) = who.name()
                && let Some(live) = step.observed.live_mut(&cx.config, step.tx, now, requester, name)?
            {
                live.restarts = matches!(answer, Answer::Boot);
                live.note_hello(requester, now, hello, wait);
            }
            Ok(answer)
        })
    }

    pub fn claim(&mut self, now: Now, from: &Requester, claim: &Claim) -> Result<ClaimAnswer, CoreError> {
        self.alarms.first_reports.note_request(
            &self.cx.store,
            from.fingerprint(),
            &HighestSeen::default(),
        )?;
        if self.teardown_phase()?.is_some() {
            return Ok(ClaimAnswer::Refused { reason: IN_TEARDOWN.into() });
        }
        if let Some(clones) = self.observed.clones.find(now, from.fingerprint()) {
            return Ok(ClaimAnswer::Refused { reason: clones.to_condition().to_string() });
        }
        self.write(now, |step| match step.frozen()? {
            Some(why) => Ok(ClaimAnswer::Refused { reason: why.to_string() }),
            None => Ok(orders::claim(step.cx, step.tx, now, step.cluster, from, claim)?),
        })
    }

    /// Takes progress from the boot image. If the key is not admitted, the progress is only shown.
    pub fn report(&mut self, now: Now, from: &Requester, report: &Report) -> Result<ReportReply, CoreError> {
        self.watch_for_clone(now, from, &report.status)?;
        let Self { cx, observed, .. } = self;
        cx.store.write(|tx| {
            if let Some(name) = observed.name(tx, from)? {
                observed.note_status(&cx.config, tx, now, from, &name, &report.status)?;
            }
            let Some(name) = name_of(tx, &from.key)? else { return Ok(()) };
            if let Some(number) = report.installed {
                if let Some(live) = observed.live_mut(&cx.config, tx, now, from, &name)? {
                    live.restarts = true;
                }
                orders::close(tx, now, cx.trust.cluster, &name, from.fingerprint(), number)?;
            }
            let mut last = report.log.iter().rev().take(20).rev();
            last.try_for_each(|line| {
                events::note(tx, now.unix_ms, name.as_str(), format!("log: {line}"), None)
            })
        })?;
        Ok(ReportReply { next_ms: next_ms(&report.status) })
    }

    /// An agent sent what only a newer muster can read. Nothing changes for its machine, but the status shows it.
    pub fn note_newer_agent(&mut self, now: Now, requester: &Requester) -> Result<&'static str, CoreError> {
        let view = self.cx.store.view()?;
        if let Some(name) = self.observed.name(&view, requester)?
            && let Some(live) = self.observed.live_mut(&self.cx.config, &view, now, requester, &name)?
        {
            live.note_newer_agent(requester, now);
        }
        Ok(NEWER_AGENT)
    }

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

    fn answer_sync(
        &mut self,
        now: Now,
        from: &Requester,
        request: &SyncRequest,
    ) -> Result<SyncReply, CoreError> {
        self.watch_for_clone(now, from, &request.status)?;
        self.alarms.first_reports.note_request(&self.cx.store, from.fingerprint(), &request.seen)?;
        if self.teardown_phase()?.is_some() {
            return Ok(self.sync_in_teardown(now, from, request)?);
        }
        self.follow_later_install(now, from, request)?;
        let Some(name) = name_of(&self.cx.store.view()?, &from.key)? else {
            let retire = self.write(now, |step| {
                unadmitted_sync(step, from, request)?;
                step.reboot_retired(from, request)
            })?;
            // It is only told when to ask again, and to restart if it is retired or to be erased.
            let commands = Vec::from_iter(self.reboot_for_erase(now, from, request)?.or(retire));
            return Ok(SyncReply { next_ms: WAIT_MS, commands, ..SyncReply::default() });
        };
        self.hold_role_of_member(now, &name, request)?;
        self.backups.note_copy(&name, request.backup);
        self.observed.rosters.insert(from.fingerprint(), request.seen.roster);
        let server = self.write(now, |step| admitted_sync(step, from, request, &name))?;
        if server && !self.permit_manifest(now, &name, request)? {
            self.observed.withheld_manifests.insert(name.clone());
        } else {
            self.observed.withheld_manifests.remove(&name);
        }
        let mut reply =
            self.cx.store.write(|tx| self.reply(tx, now, from.fingerprint(), &name, request, server))?;
        if server && request.wants_restart {
            reply.postpones_restart = !self.permit_restart(now, &name)?;
        }
        if server {
            reply.workloads = self.exchange_workloads(now, &name, from.fingerprint(), request)?;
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

    fn reply(
        &self,
        tx: &mut Tx,
        now: Now,
        key: Fingerprint,
        name: &NodeName,
        request: &SyncRequest,
        server: bool,
    ) -> Result<SyncReply, StoreError> {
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
        if !self.observed.withheld_manifests.contains(name) {
            let manifest = manifest(cx, tx, now, self.cluster.record(), name, seen.manifest)?;
            reply.manifest = manifest.ok().and_then(|manifest| manifest.newer_than(seen.manifest));
        }
        // The manifest names the k3s that can read the snapshot, so it must arrive first.
        let grant = grant.filter(|(_, start)| {
            !matches!(start, Start::Restore { .. })
                || reply.manifest.is_none()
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

/// Saves what the machine says, then finds out what it may do. `installed` is the order of its finished install.
fn admitted_hello(
    step: &mut Transaction<'_>,
    requester: &Requester,
    hello: &Hello,
    name: &NodeName,
    installed: Option<Number>,
) -> Result<Answer, StoreError> {
    let (cx, now, key) = (step.cx, step.now, requester.fingerprint());
    note_seen(step.tx, now, requester, name, |row| {
        note_hardware(row, hello);
        row.installed |= installed.is_some();
    })?;
    if let Some(number) = installed {
        orders::close(step.tx, now, cx.trust.cluster, name, key, number)?;
    }
    step.observed.later_installs.identities.remove(name);
    step.handle(Event::Boots { node: name, installed, adopted: hello.adopted })?;
    if let Some(why) = step.frozen()? {
        return Ok(Answer::Wait(Wait { code: wait::FROZEN, reason: why.to_string() }));
    }
    let Some(machine) = cx.config.machine(name) else {
        let reason = NoManifest::NotDeclared(name.clone()).to_string();
        return Ok(Answer::Wait(Wait { code: wait::NOT_DECLARED, reason }));
    };
    let row = machine_row(step.tx, name)?;
    if !row.installed && (row.versions.is_none() || hello.adopted) {
        hold_for_install(step.tx, &cx.config, machine)?;
    }
    if hello.adopted {
        return adopt(step.tx, &cx.config, step.cluster.record(), machine, hello.inventory.arch);
    }
    if machine.os == Os::Keep {
        // Muster installed it before `os` was changed to "keep".
        return Ok(Answer::Boot);
    }
    if let Some(clones) = step.observed.clones.find(now, key) {
        return Ok(Answer::Wait(Wait {
            code: wait::TWO_MACHINES,
            reason: clones.to_condition().to_string(),
        }));
    }
    if reinstall::is_automatic(&cx.config, step.tx, machine, hello)? {
        step.handle(Event::LostDisk(name))?;
    }
    let target = InstallTarget { machine, key, inventory: &hello.inventory, marker: hello.marker.as_ref() };
    let answer = InstallCase::read(cx, step.tx, now, step.cluster, target)?.answer(step.tx)?;
    // In a reinstall, this means that the target disk or an image is missing. Another restart would end the same way.
    let keeps_install = installed.is_some()
        && matches!(answer, Answer::Boot | Answer::Wait(Wait { code: wait::NO_DISK | wait::NO_IMAGE, .. }));
    if keeps_install || matches!(answer, Answer::Install(_)) {
        step.handle(Event::ReachedInstaller(name))?;
    }
    Ok(answer)
}

/// Saves the report and gives it to the controller. Tells whether the node counts as a server.
fn admitted_sync(
    step: &mut Transaction<'_>,
    requester: &Requester,
    request: &SyncRequest,
    name: &NodeName,
) -> Result<bool, CoreError> {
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
    let failed_update = failed_updates::note(tx, now, name, &request.status)?;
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
            renumber_statements(tx, name)?;
        }
    }
    if is_worker && cx.config.servers().all(|it| step.cluster.servers().contains_key(&it.name)) {
        skip_used_numbers(cx, tx, request.seen.newest())?;
    }
    let report = match is_worker || is_former {
        true => {
            let k3s = request.status.evidence.k3s.as_ref();
            let unit = k3s.map_or_else(String::new, |k3s| k3s.unit.clone());
            let k3s_version = k3s.map(|k3s| k3s.version.clone());
            Some(ServerReport { unit, k3s_version, ..ServerReport::blank() })
        }
        false => request.server.clone().filter(|_| server),
    };
    let facts = (report.is_some() && !is_worker).then(|| step.facts()).transpose()?;
    let latest = report.map(|report| {
        Arc::new(LastReport {
            at_ms: now.mono_ms,
            key: requester.fingerprint(),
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
    if let Some(failed) = failed_update.filter(|it| !it.suspects.is_empty()) {
        step.handle(Event::UpdateFailed { node: name, system: failed.system })?;
    }
    step.follow_later_upgrade(name, request)?;
    step.repeat_lost_upgrade(name)?;
    let gate = request.server.as_ref().map_or(&GateRecord::Fresh, |it| &it.record);
    step.end_finished_reinstall(name, request.installed, gate)?;
    step.end_restored_change(name, |change| request.installed < Some(change.fence))?;
    let results = &request.results;
    let reaches_server = request.status.evidence.balancer == Some(true);
    step.handle(Event::Report { node: name, results, latest, facts: facts.as_ref(), reaches_server })?;
    if step.cluster.has_unbound_commands(name) {
        step.handle(Event::Fetches { node: name, boot: request.status.boot })?;
    }
    if !is_former && step.frozen()?.is_none() && !step.observed.later_installs.identities.contains_key(name) {
        let recent_status = &|name: &NodeName| step.observed.recent_status(name, now, REPORT_LIFETIME_MS);
        SettingsRollout { cx, cluster: step.cluster, now, recent_status }.advance(step.tx, name)?;
    }
    Ok(server)
}

fn unadmitted_sync(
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

fn next_ms(status: &Status) -> u32 {
    if status.step.is_some() { BUSY_MS } else { WAIT_MS }
}
