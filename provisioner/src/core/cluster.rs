//! Gives events and requests to the cluster's controller, and saves what it decides before that counts.

use crate::cluster::controller::{Controller, Event, Facts, Moment, Request, ToSave, Unsaved};
use crate::cluster::evidence::ClusterView;
use crate::cluster::labels;
use crate::cluster::maintenance::{self, Addon};
use crate::cluster::record::{LabelsAndTaints, Record};
use crate::config::meant::MachineConfig;
use crate::core::nodes::manifest::roster_changed;
use crate::core::nodes::versions;
use crate::core::operator::{OperatorError, OperatorId};
use crate::core::{Core, CoreError, Now, events, machine_row};
use crate::store::rows::{BOXES, COMMANDS, COUNTERS, Commands, KEYS, MACHINES, MachineRow, number_key};
use crate::store::{Read, StoreError, Tx, highest};
use muster_protocol::gpu::GpuSeen;
use muster_protocol::ids::{NodeName, Number};
use muster_protocol::keys::Fingerprint;
use muster_protocol::wire;

/// What the store has of the controller.
pub(super) fn load(view: &impl Read) -> Result<Controller, CoreError> {
    let record = match view.signed("membership")? {
        Some(bytes) => wire::decode(&bytes).map_err(CoreError::Record)?,
        None => Record::default(),
    };
    let rows = view.all(COMMANDS, "")?;
    let commands: Commands =
        rows.into_iter().filter_map(|(key, row)| Some((key.parse().ok()?, row))).collect();
    Ok(Controller::new(record, commands))
}

/// Saves the result of an event. `by` is the operator who asked for it.
pub(super) fn save(
    tx: &mut Tx,
    now: Now,
    by: Option<Fingerprint>,
    unsaved: &Unsaved,
) -> Result<(), StoreError> {
    let ToSave { newest, record, commands, versions, removed, forget_boxes, events } = unsaved.to_save();
    if tx.get(COUNTERS, "n")?.unwrap_or(0) < newest.n {
        tx.put(COUNTERS, "n", &newest.n)?;
    }
    if let Some(record) = record {
        tx.put_signed("membership", &wire::encode(record))?;
    }
    for (fence, row) in commands {
        match row {
            Some(row) => tx.put(COMMANDS, &number_key(*fence), row)?,
            None => tx.delete(COMMANDS, &number_key(*fence))?,
        }
    }
    for (node, versions) in versions {
        let versions = Some(versions.clone());
        let row = machine_row(tx, node)?;
        tx.put(MACHINES, node.as_str(), &MachineRow { versions, ..row })?;
    }
    removed.iter().try_for_each(|node| forget_key(tx, node))?;
    if *forget_boxes {
        for (key, _) in tx.all(BOXES, "")? {
            tx.delete(BOXES, &key)?;
        }
    }
    for (about, what) in events {
        events::note(tx, now.unix_ms, about.as_ref().map_or(events::CLUSTER, NodeName::as_str), what, by)?;
    }
    Ok(())
}

/// Forgets the key of a machine that was removed: from now on it gets nothing.
fn forget_key(tx: &mut Tx, name: &NodeName) -> Result<(), StoreError> {
    let mut row = machine_row(tx, name)?;
    if let Some(known) = row.admitted.take() {
        tx.delete(KEYS, &known.key.fingerprint().to_string())?;
    }
    (row.order, row.installed, row.marker, row.versions) = (None, false, None, None);
    (row.adopted, row.moved_to) = (false, None);
    tx.put(MACHINES, name.as_str(), &row)?;
    roster_changed(tx)
}

impl Core {
    pub(super) fn moment(&self, now: Now, newest: Number) -> Moment<'_> {
        Moment { now_ms: now.mono_ms, now_unix: now.unix(), config: &self.config, newest }
    }

    /// The moment of a question that changes nothing.
    pub(super) fn present(&self, now: Now) -> Moment<'_> {
        // Without the store there is no newest number; then every number heard is newer, which stops everything.
        let newest = self.store.view().and_then(|view| highest(&view, self.online.number));
        self.moment(now, newest.unwrap_or_default())
    }

    pub(in crate::core) fn with_view<R>(&self, now: Now, look: impl FnOnce(&ClusterView<'_>) -> R) -> R {
        self.cluster.with_view(&self.present(now), look)
    }

    /// Something happened to the cluster.
    pub(in crate::core) fn happens(&mut self, now: Now, event: Event<'_>) -> Result<(), CoreError> {
        self.decide(now, None, |cluster, moment| Ok(cluster.handle(moment, event))).map(drop)
    }

    /// An operator asks for something. Returns the number of the command that was given.
    pub fn request(
        &mut self,
        now: Now,
        by: OperatorId,
        request: &Request<'_>,
    ) -> Result<Option<Number>, OperatorError> {
        self.not_frozen(now)?;
        self.decide(now, Some(by), |cluster, moment| Ok(cluster.request(moment, request)?))
    }

    fn decide<E: From<StoreError>>(
        &mut self,
        now: Now,
        by: Option<OperatorId>,
        decide: impl FnOnce(&Controller, &Moment<'_>) -> Result<Unsaved, E>,
    ) -> Result<Option<Number>, E> {
        let unsaved = self.store.write(|tx| -> Result<Unsaved, E> {
            let moment = self.moment(now, highest(tx, self.online.number)?);
            let unsaved = decide(&self.cluster, &moment)?;
            save(tx, now, by.map(|by| by.key), &unsaved)?;
            Ok(unsaved)
        })?;
        Ok(unsaved.saved(&mut self.cluster))
    }

    /// What a decision about the cluster needs to know.
    pub(in crate::core) fn facts(&self, now: Now) -> Result<Facts, CoreError> {
        let mut nonce = [0; 16];
        getrandom::fill(&mut nonce).map_err(|_| CoreError::Random)?;
        let view = self.store.view()?;
        let (labels, addons) = self.wanted();
        Ok(Facts {
            frozen: self.frozen(now)?,
            nonce,
            versions: versions::installed(&view, &self.config)?,
            force: versions::is_forced(&view)?,
            labels,
            addons,
        })
    }

    /// What Nodes and cluster should carry.
    fn wanted(&self) -> (Vec<LabelsAndTaints>, Vec<Addon>) {
        let evidence =
            |machine: &MachineConfig| Some(&self.live.get(&machine.name)?.status.as_ref()?.evidence);
        // A Node that was joined by hand has the name, but no Kata: pods for sandboxes must not get there.
        let has_kata = |machine: &MachineConfig| {
            let kata = evidence(machine).and_then(|evidence| evidence.kata.as_ref());
            kata.is_some_and(|kata| kata.files && kata.handler)
        };
        let has_gpu = |machine: &MachineConfig| {
            let gpu = evidence(machine).and_then(|evidence| evidence.gpu.as_ref());
            gpu.is_some_and(GpuSeen::is_usable)
        };
        let machines = &self.config.machines;
        let runs_sandboxes = |machine: &MachineConfig| self.config.kata_of(machine).is_some();
        let gpu = machines.iter().any(has_gpu).then_some(maintenance::DEVICE_PLUGIN);
        let kata = machines.iter().any(runs_sandboxes).then_some(maintenance::RUNTIME_CLASS);
        let dns = (self.config.servers().count() > 1).then_some(maintenance::DNS_REPLICAS);
        let labels = labels::of_nodes(&self.config, has_kata, has_gpu);
        (labels, kata.into_iter().chain(dns).chain(gpu).collect())
    }
}
