//! Plans and starts a reinstall, together with the key, the disk and the edits of `cluster.toml` that belong to it.
//!
//! One transaction saves all of them. After that, the reinstall needs nothing more from the operator.

use super::Core;
use super::apply::{PlannedConfig, save_config};
use super::operator::{OperatorError, admit_key, remember_hardware};
use super::transaction::Transaction;
use crate::api::apply::Apply;
use crate::api::discovery::DiscoveredMachine;
use crate::api::node::{ActOnNode, NodeAction};
use crate::api::reinstall::{HardwareEdits, Reinstall, ReinstallPlan, TargetDisk};
use crate::cluster::controller::{Event, Request};
use crate::cluster::identities::may_change_identity;
use crate::cluster::phases::{ReplacePhase, Work};
use crate::cluster::reachable::WORKER_FRESH_MS;
use crate::cluster::reasons::Refusal;
use crate::config;
use crate::config::checked::{Config, MachineConfig};
use crate::config::edit::set_hardware;
use crate::config::held_identities::find_identity_changes;
use crate::config::identity::IdentityChange;
use crate::context::{Now, OperatorId};
use crate::machines::error::{MachineError, declared};
use crate::machines::known::{machine_row, update};
use crate::machines::reinstall::{
    can_install, check_replacement, check_same_disk, find_blocking_partitions, plan_disk,
};
use crate::machines::{keys, orders, pinned};
use crate::store::{StoreError, View};
use muster_protocol::capability::Capability;
use muster_protocol::ids::NodeName;
use muster_protocol::keys::Fingerprint;
use muster_protocol::status::State;

impl Core {
    /// `name` is the node's present name, or its new one.
    pub fn reinstall(
        &mut self,
        now: Now,
        by: OperatorId,
        name: &NodeName,
        ask: &Reinstall,
    ) -> Result<ReinstallPlan, OperatorError> {
        let view = self.cx.store.view()?;
        let renamed = self.find_renamed(&view, name)?;
        let name = renamed.as_ref().unwrap_or(name);
        let (identity, text) = self.find_new_identity(name, ask.text.as_deref());
        let name = &identity.as_ref().map_or(name, |change| &change.from.name).clone();
        let machine = declared(&self.cx.config, name)?;
        self.not_frozen(now)?;
        self.check_not_cloned(now, name)?;
        let row = machine_row(&view, name)?;
        let admitted = row.key();
        let new_key = ask.key.filter(|key| admitted != Some(*key));
        let action =
            ActOnNode { action: NodeAction::Reinstall, key: ask.key, force: ask.force, dry_run: true };
        let mut plan = ReinstallPlan {
            name: name.clone(),
            new_name: identity.as_ref().map_or(name, |change| &change.to.name).clone(),
            new_identity: identity.as_ref().map(IdentityChange::describe),
            new_machine: None,
            node: self.node_plan(&view, machine, &action)?,
            disk: TargetDisk::Unknown,
            hardware: HardwareEdits::default(),
            config: None,
            is_repeated: false,
        };
        // Without these options or the former name, a second command asks for a second install.
        let is_same_command =
            renamed.is_some() || ask.key.is_some() || ask.disk.is_some() || ask.wipe.is_some();
        let change = self.cluster.record().change_of(name);
        let is_blocked = change.is_some_and(|change| find_blocking_partitions(&row, change).is_some());
        let is_join_stuck = self.cluster.has_failed(&self.cx.moment(&view, now)?, name)
            && change.is_some_and(|it| matches!(it.work, Work::Join { .. }));
        if is_same_command
            && new_key.is_none()
            && identity.is_none()
            && !is_blocked
            && !is_join_stuck
            && self.is_installing(now, name)
        {
            check_same_disk(&view, name, ask)?;
            return Ok(ReinstallPlan { is_repeated: true, ..plan });
        }

        let installed = orders::newest_install(&view, name)?;
        let request = Request::Replace { node: name, force: ask.force, installed };
        let is_leaving =
            change.is_some_and(|it| matches!(it.work, Work::Replace { .. }) && !it.waits_for_install());
        if !is_leaving {
            self.cluster.may(&self.cx.moment(&view, now)?, &request)?;
        }
        let replacement = self.find_replacement(now, machine, new_key);
        match &replacement {
            Some(found) => plan.hardware = check_replacement(&self.cx.config, &view, machine, found)?,
            None => {
                can_install(&self.cx.config, &view, machine, ask.key)?;
                // It is off, and the entry has had another `mac` since it asked.
                let asked = row.pending.iter().find(|it| Some(it.key.fingerprint()) == new_key);
                // A running node asks without a MAC address, and is saved with that of the old machine.
                let is_unknown = |mac: &_| {
                    !self.cx.config.declares(mac)
                        && row.inventory.iter().flat_map(|it| &it.nics).all(|nic| nic.mac != *mac)
                };
                plan.hardware.macs =
                    asked.map(|it| it.mac).filter(is_unknown).map(|mac| [&[mac], &*machine.macs].concat());
            }
        }
        self.check_old_machine_is_off(now, name, new_key)?;
        plan.new_machine =
            replacement.as_ref().map(|found| format!("the machine {} ({})", found.key, found.model));
        (plan.disk, plan.hardware.disk) =
            plan_disk(&self.cx, &view, machine, replacement.as_ref(), change, ask)?;
        let config = self.plan_edits(now, &view, &plan, text, ask)?;
        self.check_identity(now, &view, config.as_ref().map_or(&self.cx.config, |it| &it.new), name)?;
        plan.config = config.as_ref().map(|config| config.plan.clone());
        if ask.dry_run {
            return Ok(plan);
        }

        let disk = match &plan.disk {
            TargetDisk::Chosen { disk, is_confirmed } => is_confirmed.then_some(disk.plan),
            TargetDisk::Unknown | TargetDisk::Installed { .. } | TargetDisk::Undecided { .. } => None,
        };
        self.write(now, |step| {
            if new_key.is_some() || !plan.hardware.is_empty() {
                remember_hardware(step, name)?;
            }
            config.iter().try_for_each(|config| save_config(step, by, config))?;
            replacement.iter().try_for_each(|found| note_replacement(step, name, found))?;
            ask.key.iter().try_for_each(|key| admit_key(step, by, name, *key))?;
            if !is_leaving {
                step.save(Some(by.key), step.cluster.request(&step.moment()?, &request)?)?;
            }
            // An earlier order would install the old identity first.
            if identity.is_some() {
                orders::withdraw_unclaimed(step.cx, step.tx, name)?;
            }
            if ask.disk.is_some() && matches!(plan.disk, TargetDisk::Installed { .. }) {
                orders::withdraw_order_for_new_disk(step.cx, step.tx, name)?;
            }
            disk.iter()
                .try_for_each(|plan| orders::supersede_unless_begun_on(step.cx, step.tx, name, *plan))?;
            Ok::<_, OperatorError>(step.handle(Event::ReinstallConfirmed {
                node: name,
                disk,
                force: ask.force,
            })?)
        })?;
        Ok(plan)
    }

    /// The present name of a node that had this one when its reinstall began.
    fn find_renamed(&self, view: &View, name: &NodeName) -> Result<Option<NodeName>, StoreError> {
        for change in self.cluster.record().changes().filter(|_| self.cx.config.machine(name).is_none()) {
            let former =
                machine_row(view, &change.node)?.former_install.filter(|former| former.name == *name);
            if former.is_some_and(|former| {
                former.before == change.fence || matches!(change.work, Work::Join { .. })
            }) {
                return Ok(Some(change.node.clone()));
            }
        }
        Ok(None)
    }

    /// The identity that this node gets, and the operator's file if it has to be applied for that.
    fn find_new_identity<'a>(
        &self,
        name: &NodeName,
        text: Option<&'a str>,
    ) -> (Option<IdentityChange>, Option<&'a str>) {
        let applied = &self.cx.config;
        let held = applied.held_identity(name).cloned();
        let file = text.and_then(|text| config::parse("cluster.toml", text).ok());
        let Some(file) = file.filter(|file| file.name == applied.name) else { return (held, None) };
        match find_identity_changes(applied, &file).into_iter().find(|change| change.has_name(name)) {
            Some(change) if Some(&change) != held.as_ref() => (Some(change), text),
            Some(_) | None => (held, None),
        }
    }

    /// Whether the node has its install order, and makes progress.
    fn is_installing(&self, now: Now, name: &NodeName) -> bool {
        let work = self.cluster.record().change_of(name).map(|change| &change.work);
        let is_stuck = self.observed.live(name).is_none_or(|live| {
            live.hello.as_ref().is_some_and(|hello| hello.wait.is_some())
                || live.status.as_ref().is_some_and(|status| status.state == State::Failed)
                || live.silent_for(now.mono_ms).is_some() && !live.restarts
        });
        matches!(work, Some(Work::Replace { phase: ReplacePhase::Install, .. } | Work::Join { .. }))
            && !is_stuck
    }

    /// The hardware of the machine with this key, if it waits in the installer.
    fn find_replacement(
        &self,
        now: Now,
        machine: &MachineConfig,
        key: Option<Fingerprint>,
    ) -> Option<DiscoveredMachine> {
        let claimant = self.observed.claimants(&machine.name, now).find(|found| Some(found.key) == key);
        claimant.or_else(|| Some(self.discovery.find(key?)?.1)).cloned()
    }

    /// A machine whose key is dropped for this one can no longer be drained or stopped.
    pub(super) fn check_old_machine_is_off(
        &self,
        now: Now,
        name: &NodeName,
        key: Option<Fingerprint>,
    ) -> Result<(), OperatorError> {
        let admitted = machine_row(&self.cx.store.view()?, name)?.key();
        let is_dropped = admitted.zip(key).is_some_and(|(old, new)| old != new);
        // Right after the provisioner's start, a running node has not reported yet.
        let is_unheard = now.mono_ms < WORKER_FRESH_MS && self.observed.live(name).is_none();
        match is_dropped && (is_unheard || self.observed.recent_status(name, now, WORKER_FRESH_MS).is_some())
        {
            true => Err(Refusal::NodeStillRuns(name.clone()).into()),
            false => Ok(()),
        }
    }

    /// New hardware is written into the applied text, so that other edits of the operator's file neither block a
    /// replacement nor come with it.
    fn plan_edits(
        &self,
        now: Now,
        view: &View,
        plan: &ReinstallPlan,
        text: Option<&str>,
        ask: &Reinstall,
    ) -> Result<Option<PlannedConfig>, OperatorError> {
        if text.is_none() && plan.hardware.is_empty() {
            return Ok(None);
        }
        // Only its MAC addresses connect a renamed entry with its node.
        if text.is_some() && plan.hardware.macs.is_some() && plan.name != plan.new_name {
            return Err(MachineError::RenamedAndReplaced(plan.name.clone()).into());
        }
        let force = text.is_none() && pinned::is_forced(view)?;
        let text = set_hardware(text.unwrap_or(&self.cx.config.text), &plan.new_name, &plan.hardware)
            .map_err(|error| OperatorError::Edits(vec![error.to_string()]))?;
        self.plan_config(
            now,
            &Apply { text, dry_run: true, force, base: ask.base, ..Apply::default() },
            Some(&plan.name),
        )
        .map(Some)
    }

    /// Checks that a reinstall can give this node the identity that `config` holds back, if there is one.
    pub(super) fn check_identity(
        &self,
        now: Now,
        view: &View,
        config: &Config,
        name: &NodeName,
    ) -> Result<(), OperatorError> {
        let is_renamed = config.held_identity(name).is_some_and(|change| change.to.name != *name);
        let status = self.observed.recent_status(name, now, WORKER_FRESH_MS);
        if let Some(later) = self.observed.later_installs.identities.get(name)
            && self.cx.config.machine(name).is_some_and(|it| it.name != later.name || it.role != later.role)
            && status.is_some_and(|it| it.evidence.etcd.is_some() || self.has_own_node(now, it))
        {
            return Err(Refusal::RunsAsOther(name.clone(), later.role, later.name.clone()).into());
        }
        if is_renamed && status.is_some_and(|status| !status.supports(Capability::Rename)) {
            return Err(MachineError::CannotRename(name.clone()).into());
        }
        let moment = self.cx.moment(view, now)?;
        Ok(self
            .cluster
            .with_view(&moment, |view| may_change_identity(config, self.cluster.record(), view, name))?)
    }
}

/// Lets the key of a discovered machine be admitted, and drops what is known about the old machine's disks.
fn note_replacement(
    step: &mut Transaction<'_>,
    name: &NodeName,
    found: &DiscoveredMachine,
) -> Result<(), MachineError> {
    if let Some(((requester, _), mac)) = step.discovery.find(found.key).zip(found.macs.first()) {
        keys::note_picked(step.tx, step.now, requester, name, (*mac, found.class))?;
    }
    Ok(update(step.tx, name, |row| {
        row.marker = None;
        row.inventory.iter_mut().for_each(|inventory| inventory.disks.clone_from(&found.disks));
    })?)
}
