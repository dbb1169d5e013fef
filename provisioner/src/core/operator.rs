//! Carries out an operator's requests: approve a key, order an install, and the commands of `muster cluster`.
//! Each is saved with the operator's key, and shown in the machine's events.

use super::Core;
use super::transaction::Transaction;
use crate::api::admission::WindowRow;
use crate::api::operators::BadOperatorName;
use crate::api::recovery::EtcdIds;
use crate::api::teardown::{IN_TEARDOWN, TEARDOWN_HINT};
use crate::cluster::controller::{Event, Request};
use crate::cluster::phases::Work;
use crate::cluster::reasons::Refusal;
use crate::cluster::record::Cluster;
use crate::cluster::restore;
use crate::cluster::temporary::is_temporary;
use crate::config::checked::Os;
use crate::config::faults::Faults;
use crate::context::{Now, OperatorId};
use crate::machines::error::{MachineError, declared};
use crate::machines::keys;
use crate::machines::known::{machine_row, update};
use crate::machines::manifest::renumber_roster;
use crate::machines::orders::{InstallCase, InstallTarget};
use crate::recovery::backup::report::failure_text;
use crate::recovery::backup::{BackupError, higher};
use crate::recovery::freeze::{Frozen, thaw};
use crate::store::keys::KeyError;
use crate::store::rows::{FORMER_HARDWARE, FormerHardware, former_hardware_key};
use crate::store::{Read, StoreError, highest};
use muster_protocol::ids::{NodeName, Number, Role};
use muster_protocol::keys::Fingerprint;
use muster_protocol::order::{PlanId, Wipe};

/// Why an operator's request is not done.
#[derive(Debug, thiserror::Error)]
pub enum OperatorError {
    #[error(transparent)]
    Machine(#[from] MachineError),
    #[error("{0}")]
    Cluster(#[from] Refusal),
    /// The next reports may end this refusal.
    #[error("{0}")]
    Temporary(Refusal),
    #[error("{0}")]
    Config(#[from] Faults),
    #[error("another configuration was applied in the meantime\nhint: muster apply shows the new changes")]
    OtherBase,
    /// One text for each change of `cluster.toml` that cannot be made.
    #[error("{}", .0.join("\n"))]
    Edits(Vec<String>),
    #[error("the provisioner is frozen: {0}")]
    Frozen(Frozen),
    #[error("the provisioner is not frozen because of an old copy of the store")]
    NotFrozen,
    #[error("{}", BackupError::NoTrust)]
    NoBackups,
    #[error("{}", failure_text(.0))]
    Backup(BackupError),
    #[error("cannot save the webhook\nhint: check the free space and permissions of the state directory")]
    WebhookFile(#[from] KeyError),
    #[error(transparent)]
    OperatorName(#[from] BadOperatorName),
    #[error(
        "the operator `{0}` exists already\nhint: choose another name; for a new key, first run muster operator remove {0}"
    )]
    OperatorExists(String),
    #[error("a cluster can have at most {0} operators\nhint: muster operator remove NAME")]
    TooManyOperators(usize),
    #[error("no operator has the key {0}\nhint: muster operator list")]
    NoSuchOperator(Fingerprint),
    #[error("`{0}` is the last administrator\nhint: first add another one with muster operator add NAME")]
    LastAdministrator(String),
    #[error("{IN_TEARDOWN}\nhint: {TEARDOWN_HINT}")]
    InTeardown,
    #[error("the cluster is not being destroyed")]
    NoTeardown,
    #[error("the machines have changed since they were listed\nhint: muster cluster destroy asks again")]
    TeardownChanged,
    #[error("the cluster is destroyed\nhint: muster up creates a new one")]
    Destroyed,
    #[error(transparent)]
    Store(#[from] StoreError),
}

impl Core {
    /// Asks the cluster's controller for something. Returns the number of the command that was given.
    pub fn request(
        &mut self,
        now: Now,
        by: OperatorId,
        request: &Request<'_>,
    ) -> Result<Option<Number>, OperatorError> {
        self.not_frozen(now)?;
        let keeper = matches!(request, Request::Abandon(_)).then(|| self.find_snapshot_keeper()).flatten();
        self.write(now, |step| {
            let unsaved = step.cluster.request(&step.moment()?, request)?;
            if matches!(request, Request::Unlock | Request::Pause(_)) {
                renumber_roster(step.tx)?;
            }
            match keeper {
                Some(worker) => Err(Refusal::Restorable(worker).into()),
                None => Ok(step.save(Some(by.key), unsaved)?),
            }
        })
    }

    /// A worker with a snapshot of a cluster of several servers. Scripts rely on abandoning a single server without an option.
    fn find_snapshot_keeper(&self) -> Option<NodeName> {
        let config = &self.cx.config;
        if config.servers().count() < 2 || !matches!(self.cluster.record().cluster, Cluster::Up { .. }) {
            return None;
        }
        config.machines.iter().filter(|it| it.role == Role::Worker).find_map(|worker| {
            let copy = self.observed.status(&worker.name)?.evidence.snapshot.as_ref()?;
            copy.taken_at.map(|_| worker.name.clone())
        })
    }

    /// Marks the error of a request about `node` as [`OperatorError::Temporary`], if it is.
    pub fn mark_temporary(&self, now: Now, node: &NodeName, error: OperatorError) -> OperatorError {
        let OperatorError::Cluster(refusal) = error else { return error };
        match self.cx.store.view().and_then(|view| self.cx.moment(&view, now)) {
            Ok(moment) if self.cluster.with_view(&moment, |view| is_temporary(&refusal, view, node)) => {
                OperatorError::Temporary(refusal)
            }
            Ok(_) => refusal.into(),
            Err(error) => error.into(),
        }
    }

    pub fn etcd_ids(&self, now: Now) -> Result<EtcdIds, StoreError> {
        let moment = self.cx.moment(&self.cx.store.view()?, now)?;
        Ok(self.cluster.with_view(&moment, |view| restore::etcd_ids(self.cluster.record(), view)))
    }

    /// The operator compared this fingerprint on the machine's console.
    pub fn approve(
        &mut self,
        now: Now,
        by: OperatorId,
        name: &NodeName,
        key: Fingerprint,
        replace: bool,
    ) -> Result<(), MachineError> {
        self.write(now, |step| {
            // A machine that was declared a moment ago has not asked under its name yet.
            let macs = &declared(&step.cx.config, name)?.macs;
            if let Some((requester, found)) = step.discovery.find(key)
                && let Some(mac) = found.macs.iter().find(|mac| macs.contains(mac))
            {
                keys::note_picked(step.tx, now, requester, name, (*mac, found.class))?;
            }
            let later = step.observed.later_installs.find_progress(name, key);
            keys::may_replace(step.tx, step.cluster, &step.moment()?, name, key, replace, later)?;
            // A reinstall was confirmed for the other machine's disk, not for this install.
            if later.is_some() {
                update(step.tx, name, |row| row.former_install = None)?;
                if step
                    .cluster
                    .record()
                    .change_of(name)
                    .is_some_and(|it| matches!(it.work, Work::Replace { .. }))
                {
                    step.handle(Event::ChangeObsolete(name))?;
                }
            }
            admit_key(step, by, name, key)
        })
    }

    /// Orders an install, whatever order there was before.
    pub fn install(
        &mut self,
        now: Now,
        by: OperatorId,
        name: &NodeName,
        plan: Option<PlanId>,
    ) -> Result<(Number, Wipe), OperatorError> {
        let machine = declared(&self.cx.config, name)?;
        if machine.os == Os::Keep {
            return Err(MachineError::KeepsItsSystem(name.clone()).into());
        }
        self.not_frozen(now)?;
        self.cx.store.write(|tx| {
            let row = machine_row(tx, name)?;
            let key = row.key().ok_or_else(|| MachineError::NotAdmitted(name.clone()))?;
            let inventory = row.inventory.as_ref().ok_or_else(|| MachineError::NoInventory(name.clone()))?;
            let target = InstallTarget { machine, key, inventory, marker: row.marker.as_ref() };
            Ok(InstallCase::read(&self.cx, tx, now, &self.cluster, target)?.order(tx, by, plan)?)
        })
    }

    pub fn open_window(&mut self, now: Now, by: OperatorId, minutes: u64) -> Result<WindowRow, MachineError> {
        self.window.open(&self.cx.store, now, by, minutes)
    }

    pub fn close_window(&mut self, now: Now, by: OperatorId) -> Result<(), MachineError> {
        self.window.close(&self.cx.store, now, by)
    }

    pub fn cluster_thaw(&mut self, now: Now, by: OperatorId) -> Result<(), OperatorError> {
        let own = highest(&self.cx.store.view()?, self.cx.online.number)?;
        let (ahead, age_s) =
            (self.alarms.list_generations_ahead(own), now.unix().saturating_sub(self.cx.trust.build_epoch));
        let needed = (!ahead.is_empty()).then(|| higher(own.generation, &ahead, age_s));
        self.write(now, |step| match thaw(step.tx, now, by, needed)? {
            true => Ok(step.end_old_changes()?),
            false => Err(OperatorError::NotFrozen),
        })
    }

    pub fn backup(&mut self, now: Now) -> Result<Vec<u8>, OperatorError> {
        self.not_frozen(now)?;
        self.backups.make(&self.cx, now).map_err(|error| match error {
            BackupError::NoTrust => OperatorError::NoBackups,
            error => OperatorError::Backup(error),
        })
    }

    /// Nothing may be decided on what an old copy of the store knows.
    pub(super) fn not_frozen(&self, now: Now) -> Result<(), OperatorError> {
        self.alarms.frozen(&self.cx.store.view()?, now)?.map_or(Ok(()), |why| Err(OperatorError::Frozen(why)))
    }
}

/// Call this before a reinstall gives the node another machine or disk, so that a cancel can undo that.
pub(super) fn remember_hardware(step: &mut Transaction<'_>, name: &NodeName) -> Result<(), StoreError> {
    let key = former_hardware_key(name);
    if step.cluster.waits_for_install(name) || step.tx.get(FORMER_HARDWARE, &key)?.is_some() {
        return Ok(());
    }
    let former = FormerHardware { row: machine_row(step.tx, name)?, config: step.cx.config.text.clone() };
    step.tx.put(FORMER_HARDWARE, &key, &former)
}

/// Admits a key in place of the one before, and forgets what the old one has reported.
pub(super) fn admit_key(
    step: &mut Transaction<'_>,
    by: OperatorId,
    name: &NodeName,
    key: Fingerprint,
) -> Result<(), MachineError> {
    keys::approve(step.cx, step.tx, step.now, step.cluster.record(), by, name, key)?;
    if !step.observed.status(name).is_some_and(|it| it.key == key && it.is_of_a_node()) {
        step.observed.forget(name);
    }
    Ok(step.handle(Event::NewKey(name))?)
}
