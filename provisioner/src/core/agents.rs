//! Answers the requests of boot images: hello, claim and report.

use super::sync::next_ms;
use super::transaction::Transaction;
use super::{Core, CoreError};
use crate::api::teardown::IN_TEARDOWN;
use crate::cluster::controller::Event;
use crate::config::checked::Os;
use crate::context::{Now, Requester};
use crate::machines::admission::{Admission, AdmissionRefusal};
use crate::machines::discovery::{describe, dismissal};
use crate::machines::former_nodes::should_set_install_aside;
use crate::machines::held_settings::hold_for_install;
use crate::machines::keys::{self, is_server};
use crate::machines::known::{machine_row, name_of, note_hardware, note_seen};
use crate::machines::manifest::{NoManifest, VALID_S, adopt};
use crate::machines::orders::{self, InstallCase, InstallTarget};
use crate::machines::reinstall;
use crate::status::observed::NEWER_AGENT;
use crate::store::resync::set_standing;
use crate::store::{StoreError, events};
use muster_protocol::capability::Capability;
use muster_protocol::hello::{Answer, Hello, HighestSeen, Wait, wait};
use muster_protocol::ids::{NodeName, Number};
use muster_protocol::removal::RemovalNotice;
use muster_protocol::sync::{Claim, ClaimAnswer, Report, ReportReply};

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
            self.compare_hello(now, requester, hello)?;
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
            None => {
                let answer = orders::claim(step.cx, step.tx, now, step.cluster, from, claim)?;
                if !matches!(answer, ClaimAnswer::Refused { .. }) {
                    set_standing(step.tx, from.fingerprint(), None)?;
                }
                Ok(answer)
            }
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
