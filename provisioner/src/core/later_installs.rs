//! Recognises installs that are newer than the backup from which the provisioner was restored, so that nobody repeats them.
//!
//! A node's own word changes nothing here. Its name, role or address counts once `cluster.toml` declares the same.

use super::Core;
use super::transaction::Transaction;
use crate::cluster::controller::{Controller, Event};
use crate::cluster::evidence::FRESH_MS;
use crate::cluster::phases::{UpgradePhase, Work};
use crate::cluster::reasons::Wait;
use crate::cluster::record::Change;
use crate::cluster::record::Cluster;
use crate::cluster::versions::{gap, may_follow, wanted};
use crate::config::checked::MachineConfig;
use crate::config::identity::{IdentityChange, NodeIdentity};
use crate::context::{Now, Requester};
use crate::machines::held_settings::withhold_failures;
use crate::machines::identity::{note_former_install, rename_rows};
use crate::machines::images::files;
use crate::machines::keys::LaterProgress;
use crate::machines::known::{machine_row, name_of, update};
use crate::machines::manifest::read_last_manifest;
use crate::machines::orders::newest_install;
use crate::status::later_installs::{LaterIdentity, LaterKey};
use crate::store::rows::{
    FORMER_HARDWARE, HELD_IDENTITIES, HELD_IDENTITIES_KEY, ORDERS, former_hardware_key, number_key,
};
use crate::store::{Read, StoreError, events, generation};
use muster_protocol::etcd::GateRecord;
use muster_protocol::hello::Hello;
use muster_protocol::ids::{NodeName, Number, Role};
use muster_protocol::manifest::Versions;
use muster_protocol::staged::is_working;
use muster_protocol::status::Status;
use muster_protocol::sync::SyncRequest;

impl Core {
    /// Call this before a report is answered.
    pub(super) fn follow_later_install(
        &mut self,
        now: Now,
        from: &Requester,
        request: &SyncRequest,
    ) -> Result<(), StoreError> {
        if let Some((name, install)) = name_of(&self.cx.store.view()?, &from.key)?.zip(request.installed)
            && self.observed.live(&name).is_none()
        {
            self.write(now, |step| step.end_uninformed_reinstall(&name, install))?;
        }
        let (view, status) = (self.cx.store.view()?, &request.status);
        let (Some(own_name), Some(role)) = (&status.node, status.role) else {
            return Ok(());
        };
        let admitted = name_of(&view, &from.key)?;
        // A machine that was renamed and replaced has only its address in common with its entry.
        let has_address =
            |it: &&MachineConfig| admitted.is_none() && it.ip().is_some() && it.ip() == status.address;
        let machine = self.cx.config.machine(admitted.as_ref().unwrap_or(own_name));
        let Some(machine) = machine.or_else(|| self.cx.config.machines.iter().find(has_address)) else {
            return Ok(());
        };
        let name = machine.name.clone();
        let is_later = || -> Result<bool, StoreError> {
            // An adoption has no order.
            let Some(install) = request.installed else {
                return Ok(admitted.is_none()
                    && status.adopted
                    && status.manifest > read_last_manifest(&self.cx, &view, &name)?.map(|it| it.number));
            };
            is_later_install(&view, &name, install)
        };
        let has_other_node = *own_name != name && self.has_own_node(now, status);
        let later = &mut self.observed.later_installs;
        if admitted.is_none() {
            later.keys.retain(|_, it| it.key != from.fingerprint());
            if is_later()? {
                let progress = match (&status.evidence.k3s, &request.server) {
                    (Some(k3s), _) if k3s.unit == "active" => LaterProgress::Active,
                    (_, Some(server)) if server.data.is_empty() => LaterProgress::BlankServer,
                    _ => LaterProgress::Starting,
                };
                later.keys.insert(name.clone(), LaterKey { key: from.fingerprint(), progress });
                self.observed.note_name(from.fingerprint(), &name);
            }
            return Ok(());
        }
        // A restore may give the servers new addresses without an install.
        let record = self.cluster.record();
        let is_fixed = role == Role::Server
            && matches!(record.cluster, Cluster::Up { .. })
            && record.awaits(&name).is_none();
        let identity =
            LaterIdentity { name: own_name.clone(), role, address: status.address.filter(|_| is_fixed) };
        let was_later = later.identities.remove(&name).is_some();
        later.keys.retain(|_, it| it.key != status.key);
        let generation = generation(&view)?;
        let is_restored = generation > 0;
        let is_restored_later = || {
            request.server.as_ref().is_some_and(|server| match server.record {
                GateRecord::Member { identity, .. } => {
                    // `muster cluster recovered` makes its cluster the known one, and leaves its address as it is.
                    let is_member = was_later || server.own.as_ref().is_some_and(|own| own.healthy);
                    let has_moved = is_member && is_restored && *own_name == name && role == machine.role;
                    (has_moved || record.cluster != Cluster::Up { identity }) && !record.lost.contains(&name)
                }
                GateRecord::Initialising { .. } => true,
                GateRecord::Fresh | GateRecord::Joining { .. } => false,
            }) && is_fixed
                && record.change_of(&name).is_none_or(|it| it.work.upgrade_phase().is_some())
        };
        if identity.is(&machine.identity()) {
            return Ok(());
        }
        // With this report, the reinstall would have been refused: it deletes the Node of another name.
        let is_new_reinstall =
            |it: &Change| matches!(it.work, Work::Replace { .. }) && it.fence.generation == generation;
        if has_other_node && record.change_of(&name).is_some_and(is_new_reinstall) && is_later()? {
            later.identities.insert(name.clone(), identity);
            return self.write(now, |step| step.end_reinstall_of_later_install(&name));
        }
        if record.is_replacing(&name, request.installed) || !is_later()? && !is_restored_later() {
            return match request.installed.filter(|_| *own_name != name || role != machine.role) {
                Some(install) => self.cx.store.write(|tx| note_former_install(tx, &name, own_name, install)),
                None => Ok(()),
            };
        }
        let config = &self.cx.config;
        let is_name_proven = config.machine(own_name).is_none()
            && config.held_identity(own_name).is_none()
            && lists_member(&self.cluster, now, own_name, machine);
        match config.held_identity(&name).and_then(|change| identity.find_made_part(change, is_name_proven)) {
            Some(change) if self.alarms.frozen(&view, now)?.is_none() => {
                return self.accept_identity(now, &change);
            }
            Some(_) | None => later.identities.insert(name, identity),
        };
        Ok(())
    }

    /// Whether Kubernetes has a Node of this install, under the name that the install reports.
    pub(super) fn has_own_node(&self, now: Now, status: &Status) -> bool {
        // The Node of a declared name may be another machine's.
        let undeclared = status.node.as_ref().filter(|name| self.cx.config.machine(name).is_none());
        is_working(&status.evidence)
            || undeclared.is_some_and(|name| self.seen_by_servers(now, name).is_some())
    }

    /// Makes a declared worker a server again until its reinstall, if another server lists it as a member of etcd. A store
    /// that lacked its install has accepted the new role at once.
    pub(super) fn hold_role_of_member(
        &mut self,
        now: Now,
        name: &NodeName,
        request: &SyncRequest,
    ) -> Result<(), StoreError> {
        let config = &self.cx.config;
        let is_demoted =
            |it: &&MachineConfig| it.role == Role::Worker && request.status.role == Some(Role::Server);
        let Some(machine) = config.machine(name).filter(is_demoted) else { return Ok(()) };
        // A worker that has become a server since the backup is declared as one instead.
        let is_promoted = self.observed.later_installs.identities.contains_key(name)
            && newest_install(&self.cx.store.view()?, name)?.is_some();
        if !lists_member(&self.cluster, now, name, machine)
            || config.held_identity(name).is_some()
            || self.cluster.record().change_of(name).is_some()
            || is_promoted
            || self.alarms.frozen(&self.cx.store.view()?, now)?.is_some()
        {
            return Ok(());
        }
        let change = IdentityChange {
            from: NodeIdentity { role: Role::Server, ..machine.identity() },
            to: machine.identity(),
        };
        let mut new = config.clone().hold_identities(vec![change]);
        new.held_identities.extend_from_slice(&config.held_identities);
        self.write(now, |step| {
            step.tx.put(HELD_IDENTITIES, HELD_IDENTITIES_KEY, &new.held_identities)?;
            update(step.tx, name, |row| row.former_install = None)?;
            *step.new_config = Some(new);
            let what = "it is a member of etcd, so it stays a server until its reinstall";
            events::note(step.tx, now.unix_ms, name.as_str(), what, None)
        })
    }

    /// Call this before a hello of the boot image is answered.
    pub(super) fn spare_restored_disk(
        &mut self,
        now: Now,
        from: &Requester,
        hello: &Hello,
    ) -> Result<(), StoreError> {
        let Some(name) = name_of(&self.cx.store.view()?, &from.key)? else { return Ok(()) };
        let has_data = |change: &Change| {
            hello.marker.map_or(change.confirmed_disk.is_some(), |it| it.order < change.fence)
        };
        self.write(now, |step| {
            step.end_restored_change(&name, has_data)?;
            let marker = hello.marker.filter(|it| it.installed && it.cluster == step.cx.trust.cluster);
            step.end_finished_reinstall(&name, marker.map(|it| it.order), &GateRecord::Fresh)?;
            marker.map_or(Ok(()), |it| step.end_uninformed_reinstall(&name, it.order))
        })
    }

    fn accept_identity(&mut self, now: Now, change: &IdentityChange) -> Result<(), StoreError> {
        let name = &change.from.name;
        self.write(now, |step| step.handle(Event::ChangeObsolete(name)))?;
        self.write(now, |step| {
            let config = step.cx.config.clone().release_identity(change);
            step.tx.put(HELD_IDENTITIES, HELD_IDENTITIES_KEY, &config.held_identities)?;
            rename_rows(step.tx, name, &change.to.name)?;
            let what = format!("{name} already has {}", change.describe());
            events::note(step.tx, now.unix_ms, change.to.name.as_str(), what, None)?;
            *step.new_config = Some(config);
            step.handle(Event::NewIdentity { change, fence: step.moment()?.newest })
        })?;
        self.observed.forget(name);
        Ok(())
    }
}

impl Transaction<'_> {
    /// Ends a removal from the backup, or a reinstall whose machine `has_data`. The operator may have cancelled it since.
    pub(super) fn end_restored_change(
        &mut self,
        name: &NodeName,
        has_data: impl Fn(&Change) -> bool,
    ) -> Result<(), StoreError> {
        let Some(change) = self.cluster.record().change_of(name) else { return Ok(()) };
        if (matches!(change.work, Work::Remove { .. })
            || matches!(change.work, Work::Replace { .. }) && has_data(change))
            && change.fence.generation < generation(self.tx)?
        {
            let what = "its reinstall or removal was in the backup, and has ended; repeat the command if you still want it";
            events::note(self.tx, self.now.unix_ms, name.as_str(), what, None)?;
            self.handle(Event::ChangeObsolete(name))?;
        }
        Ok(())
    }

    /// Ends a reinstall from the backup that has been carried out since. It would remove or erase the new install.
    pub(super) fn end_finished_reinstall(
        &mut self,
        name: &NodeName,
        install: Option<Number>,
        gate: &GateRecord,
    ) -> Result<(), StoreError> {
        let Some((change, install)) = self.cluster.record().change_of(name).zip(install) else {
            return Ok(());
        };
        if matches!(change.work, Work::Replace { .. })
            && install > change.fence
            && change.fence.generation < generation(self.tx)?
            && (*gate != GateRecord::Fresh || is_later_install(self.tx, name, install)?)
        {
            self.tx.delete(FORMER_HARDWARE, &former_hardware_key(name))?;
            events::note(
                self.tx,
                self.now.unix_ms,
                name.as_str(),
                "its reinstall was finished after the backup",
                None,
            )?;
            let is_joining = matches!(gate, GateRecord::Joining { .. })
                && self.cx.config.servers().any(|it| it.name == *name)
                && !self.observed.later_installs.identities.contains_key(name);
            self.handle(if is_joining { Event::JoinFound(name) } else { Event::ChangeObsolete(name) })?;
        }
        Ok(())
    }

    /// Ends a reinstall if the machine's first word shows an install that the store lacks. That may have another name or
    /// role than the node which has left the cluster, and the operator has confirmed the erase without knowing that.
    fn end_uninformed_reinstall(&mut self, name: &NodeName, install: Number) -> Result<(), StoreError> {
        // The operator has then chosen this very machine for the reinstall.
        let is_just_admitted = machine_row(self.tx, name)?
            .key()
            .is_some_and(|key| !self.alarms.first_reports.was_admitted_at_start(key));
        let change = self.cluster.record().change_of(name);
        if change.is_some_and(|it| matches!(it.work, Work::Replace { .. }) && install < it.fence)
            && self.observed.live(name).is_none()
            && !is_just_admitted
            && is_later_install(self.tx, name, install)?
        {
            self.end_reinstall_of_later_install(name)?;
        }
        Ok(())
    }

    fn end_reinstall_of_later_install(&mut self, name: &NodeName) -> Result<(), StoreError> {
        let what = "it was installed after the backup, so its reinstall has ended; repeat the command if you still want it";
        events::note(self.tx, self.now.unix_ms, name.as_str(), what, None)?;
        self.handle(Event::ChangeObsolete(name))
    }

    /// Saves the k3s of a node that was installed or upgraded after the backup. With a manifest for another version, it
    /// would keep its options, even those that stop it.
    pub(super) fn follow_later_upgrade(
        &mut self,
        name: &NodeName,
        SyncRequest { status, installed, .. }: &SyncRequest,
    ) -> Result<(), StoreError> {
        let is_restored = generation(self.tx)? > 0;
        let running = status.evidence.k3s.as_ref().map(|k3s| &k3s.version);
        // An upgrade from the backup would be a downgrade now.
        if let Some(change) = self.cluster.record().change_of(name)
            && let Some((has, to)) = running.zip(change.upgrade_from(UpgradePhase::Check))
            && matches!(gap(has, &to.k3s), Some(Wait::K3sAhead(..)))
            && is_restored
        {
            self.handle(Event::ChangeObsolete(name))?;
        }
        let (config, record) = (&self.cx.config, self.cluster.record());
        if record.upgrade_of(name).is_some() || record.awaits(name).is_some() {
            return Ok(());
        }
        let row = machine_row(self.tx, name)?;
        let Some(machine) = config.machine(name) else { return Ok(()) };
        if row.versions.is_none() {
            withhold_failures(self.tx, config, machine)?;
        }
        let Some(k3s) = &status.evidence.k3s else { return Ok(()) };
        if row.versions.as_ref().is_some_and(|saved| {
            !is_restored
                || saved.k3s == k3s.version
                || may_follow(&saved.k3s, &k3s.version).is_err() && *installed <= row.order
        }) {
            return Ok(());
        }
        // Without saved versions, it would count as upgraded. Its upgrade needs no files of the old k3s.
        let awaits_upgrade =
            is_restored && row.versions.is_none() && may_follow(&k3s.version, &config.k3s.version).is_ok();
        let versions =
            Versions { k3s: k3s.version.clone(), ..row.versions.unwrap_or_else(|| wanted(config, machine)) };
        if awaits_upgrade || files(self.tx, config, machine, status.arch, &versions)?.is_ok() {
            update(self.tx, name, |row| row.versions = Some(versions))?;
        }
        Ok(())
    }
}

/// Whether a server lists an etcd member with this name at this machine's address.
fn lists_member(cluster: &Controller, now: Now, name: &NodeName, machine: &MachineConfig) -> bool {
    let servers = cluster.recent_reports(now.mono_ms, FRESH_MS).filter_map(|it| it.report.own.as_ref());
    servers
        .flat_map(|own| own.members.iter().flatten())
        .any(|it| it.node() == Some(name.as_str()) && it.peer.is_some() && it.peer == machine.ip())
}

fn is_later_install(view: &impl Read, name: &NodeName, install: Number) -> Result<bool, StoreError> {
    let row = machine_row(view, name)?;
    Ok(view.get(ORDERS, &number_key(install))?.is_none()
        && row.order < Some(install)
        && row.former_name(Some(install)).is_none())
}
