//! Gathers what `recovery::compare` needs, and saves its corrections.

use super::Core;
use super::transaction::Transaction;
use crate::cluster::controller::Event;
use crate::cluster::evidence::FRESH_MS;
use crate::config::checked::{Config, MachineConfig};
use crate::context::{Now, Requester};
use crate::machines::held_settings::{hold_shown, withhold_failures};
use crate::machines::identity::{note_former_install, rename_rows};
use crate::machines::images::files;
use crate::machines::known::{machine_row, name_of, update};
use crate::machines::manifest::{read_last_manifest, save_shown_manifest, verify_manifest};
use crate::machines::orders::newest_install;
use crate::recovery::compare::{Comparison, Correction, Known, compare, would_reinstall};
use crate::recovery::later_installs::LaterKey;
use crate::recovery::resync::{OldChanges, note_unknown_manifest, take_old_changes};
use crate::store::resync::set_standing;
use crate::store::rows::{HELD_IDENTITIES, HELD_IDENTITIES_KEY, ORDERS, number_key};
use crate::store::{Read, StoreError, events};
use muster_protocol::hello::Hello;
use muster_protocol::ids::{NodeName, Number};
use muster_protocol::keys::Fingerprint;
use muster_protocol::manifest::{Manifest, Versions};
use muster_protocol::staged::is_working;
use muster_protocol::status::Status;
use muster_protocol::sync::SyncRequest;

/// One report needs each kind of correction at most once.
const MAX_COMPARISONS: usize = 7;

impl Core {
    /// Corrects the store until it agrees with this report, or conflicts with it. Returns the node's name after that.
    pub(super) fn compare_report(
        &mut self,
        now: Now,
        key: Fingerprint,
        mut name: NodeName,
        report: &SyncRequest,
    ) -> Result<NodeName, StoreError> {
        if let Some(has) = report.status.manifest.filter(|_| !self.observed.rosters.contains_key(&key)) {
            self.write(now, |step| {
                let made = read_last_manifest(step.cx, step.tx, &name)?.filter(|it| it.key == key);
                note_unknown_manifest(step.tx, key, has, made.map(|it| it.number))
            })?;
        }
        self.observed.later_installs.forget(&name, key);
        for _ in 0..MAX_COMPARISONS {
            let manifest = self.find_shown_manifest(&name, key, report)?;
            match self.compare_once(now, &name, key, report, manifest.as_ref())? {
                Comparison::Corrected(correction)
                    if self.alarms.frozen(&self.cx.store.view()?, now)?.is_none() =>
                {
                    self.write(now, |step| step.correct(&name, key, &correction, report, manifest.as_ref()))?;
                    if let Correction::Identity(change) = correction {
                        self.observed.forget(&name);
                        name = change.to.name;
                    }
                }
                Comparison::Conflict(identity) => {
                    self.observed.later_installs.identities.insert(name.clone(), identity);
                    break;
                }
                Comparison::Confirmed | Comparison::Corrected(_) => break,
            }
        }
        Ok(name)
    }

    /// The manifest that this node runs, if it has shown it now or before.
    fn find_shown_manifest(
        &self,
        name: &NodeName,
        key: Fingerprint,
        report: &SyncRequest,
    ) -> Result<Option<Manifest>, StoreError> {
        let manifest = match (self.cluster.standing(name), &report.manifest) {
            (None, _) => None,
            (Some(_), Some(signed)) => verify_manifest(&self.cx, signed),
            (Some(_), None) => read_last_manifest(&self.cx, &self.cx.store.view()?, name)?,
        };
        Ok(manifest.filter(|it| it.key == key && Some(it.number) >= report.status.manifest))
    }

    fn compare_once(
        &self,
        now: Now,
        name: &NodeName,
        key: Fingerprint,
        report: &SyncRequest,
        manifest: Option<&Manifest>,
    ) -> Result<Comparison, StoreError> {
        let (config, view, status) = (&self.cx.config, self.cx.store.view()?, &report.status);
        let Some(machine) = config.machine(name) else { return Ok(Comparison::Confirmed) };
        let (row, standing) = (&machine_row(&view, name)?, self.cluster.standing(name));
        let has_k3s_files = match &status.evidence.k3s {
            Some(k3s) if row.versions.as_ref().is_none_or(|it| it.k3s != k3s.version) => files(
                &view,
                config,
                machine,
                status.arch,
                &Versions { k3s: k3s.version.clone(), kata: None },
            )?
            .is_ok_and(|(k3s, _)| !k3s.any_version),
            Some(_) | None => false,
        };
        let servers =
            self.cluster.recent_reports(now.mono_ms, FRESH_MS).filter_map(|it| it.report.own.as_ref());
        let lacks_install = lacks_install(&view, name, report.installed)?;
        let known = Known {
            config,
            record: self.cluster.record(),
            machine,
            row,
            standing,
            manifest,
            members: servers.flat_map(|own| own.members.iter().flatten()).collect(),
            lacks_install,
            has_earlier_install: lacks_install && newest_install(&view, name)?.is_some(),
            is_first_word: self.is_first_word(name, key),
            has_own_node: self.has_own_node(now, status),
            has_k3s_files,
        };
        Ok(compare(&known, report))
    }

    /// A key that was admitted since the start is one that the operator has chosen.
    fn is_first_word(&self, name: &NodeName, key: Fingerprint) -> bool {
        self.observed.live(name).is_none() && self.alarms.first_reports.was_admitted_at_start(key)
    }

    /// Whether Kubernetes has a Node of this install, under the name that the install reports.
    pub(super) fn has_own_node(&self, now: Now, status: &Status) -> bool {
        // The Node of a declared name may be another machine's.
        let undeclared = status.node.as_ref().filter(|name| self.cx.config.machine(name).is_none());
        is_working(&status.evidence)
            || undeclared.is_some_and(|name| self.seen_by_servers(now, name).is_some())
    }

    /// A boot image shows only its disk's install, so [`Correction::EndReinstall`] is all that can follow.
    pub(super) fn compare_hello(
        &mut self,
        now: Now,
        from: &Requester,
        hello: &Hello,
    ) -> Result<(), StoreError> {
        let view = self.cx.store.view()?;
        let install =
            hello.marker.filter(|it| it.installed && it.cluster == self.cx.trust.cluster).map(|it| it.order);
        if let Some(name) = name_of(&view, &from.key)?
            && self.is_first_word(&name, from.fingerprint())
            && would_reinstall(self.cluster.record(), &name, install)
            && lacks_install(&view, &name, install)?
        {
            self.write(now, |step| step.end_reinstall(&name))?;
        }
        Ok(())
    }
}

impl Transaction<'_> {
    /// Call this at the start, and after a thaw.
    pub(super) fn end_old_changes(&mut self) -> Result<(), StoreError> {
        let Some(OldChanges { kept_from, dropped }) = take_old_changes(self.tx, self.cx.online.number)?
        else {
            return Ok(());
        };
        for line in dropped {
            events::note(self.tx, self.now.unix_ms, events::CLUSTER, line, None)?;
        }
        self.handle(Event::Restored { kept_from })
    }

    /// Remembers an unadmitted key that runs as a declared node, with an install that the store lacks.
    pub(super) fn note_later_key(
        &mut self,
        key: Fingerprint,
        report: &SyncRequest,
    ) -> Result<(), StoreError> {
        let (config, status) = (&self.cx.config, &report.status);
        let Some(own_name) = &status.node else { return Ok(()) };
        // A machine that was renamed and replaced has only its address in common with its entry.
        let has_address = |it: &&MachineConfig| it.ip().is_some() && it.ip() == status.address;
        let Some(MachineConfig { name, .. }) =
            config.machine(own_name).or_else(|| config.machines.iter().find(has_address))
        else {
            return Ok(());
        };
        self.observed.later_installs.keys.retain(|_, it| it.key != key);
        // An adoption has no order.
        if lacks_install(self.tx, name, report.installed)?
            || status.adopted
                && status.manifest > read_last_manifest(self.cx, self.tx, name)?.map(|it| it.number)
        {
            self.observed.later_installs.keys.insert(name.clone(), LaterKey::new(key, report));
            self.observed.note_name(key, name);
        }
        Ok(())
    }

    fn correct(
        &mut self,
        name: &NodeName,
        key: Fingerprint,
        correction: &Correction,
        report: &SyncRequest,
        manifest: Option<&Manifest>,
    ) -> Result<(), StoreError> {
        let config = &self.cx.config;
        match correction {
            Correction::EndReinstall => self.end_reinstall(name),
            Correction::Identity(change) => {
                self.handle(Event::ChangeObsolete(name))?;
                let new = self.new_config.take().unwrap_or_else(|| config.clone()).release_identity(change);
                rename_rows(self.tx, name, &change.to.name)?;
                self.save_identities(
                    new,
                    &change.to.name,
                    &format!("{name} already has {}", change.describe()),
                )?;
                self.handle(Event::NewIdentity { change, fence: self.moment()?.newest })
            }
            Correction::StaysServer(change) => {
                let mut new = config.clone().hold_identities(vec![change.clone()]);
                new.held_identities.extend_from_slice(&config.held_identities);
                update(self.tx, name, |row| row.former_install = None)?;
                self.save_identities(
                    new,
                    name,
                    "it is a member of etcd, so it stays a server until its reinstall",
                )
            }
            Correction::FormerInstall { name: own, install } => {
                note_former_install(self.tx, name, own, *install)
            }
            Correction::Versions(versions) => {
                update(self.tx, name, |row| row.versions = Some(versions.clone()))
            }
            Correction::Heard(standing) => {
                let Some(machine) = config.machine(name) else { return Ok(()) };
                match manifest.zip(report.manifest.as_ref()) {
                    Some((manifest, signed)) => {
                        hold_shown(self.tx, config, self.cluster.record(), machine, manifest)?;
                        save_shown_manifest(self.tx, name, signed)?;
                    }
                    None if standing.is_some() => withhold_failures(self.tx, config, machine)?,
                    None => {}
                }
                set_standing(self.tx, key, *standing)
            }
        }
    }

    fn save_identities(&mut self, new: Config, node: &NodeName, event: &str) -> Result<(), StoreError> {
        self.tx.put(HELD_IDENTITIES, HELD_IDENTITIES_KEY, &new.held_identities)?;
        *self.new_config = Some(new);
        events::note(self.tx, self.now.unix_ms, node.as_str(), event, None)
    }

    fn end_reinstall(&mut self, name: &NodeName) -> Result<(), StoreError> {
        let what = "it was installed after the backup, so its reinstall has ended; repeat the command if you still want it";
        events::note(self.tx, self.now.unix_ms, name.as_str(), what, None)?;
        self.handle(Event::ChangeObsolete(name))
    }
}

fn lacks_install(view: &impl Read, name: &NodeName, install: Option<Number>) -> Result<bool, StoreError> {
    let row = machine_row(view, name)?;
    match install.filter(|_| row.order < install && row.former_name(install).is_none()) {
        Some(install) => Ok(view.get(ORDERS, &number_key(install))?.is_none()),
        None => Ok(false),
    }
}
