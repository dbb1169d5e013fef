//! Saves all that a request changes in one transaction of the store, together with what the cluster's controller decides.

use super::{Core, CoreError};
use crate::cluster::controller::{Controller, Event, Facts, Moment, ToSave, Unsaved};
use crate::cluster::{labels, maintenance};
use crate::config::checked::{Config, MachineConfig};
use crate::context::{Context, Now};
use crate::machines::discovery::Discovery;
use crate::machines::held_settings::{hold_upgraded, list_behind};
use crate::machines::known::update;
use crate::machines::settings_trials::list_trials;
use crate::machines::window::Window;
use crate::machines::{keys, pinned};
use crate::recovery::freeze::{Alarms, Frozen};
use crate::status::observed::Observed;
use crate::store::resync::list_standings;
use crate::store::rows::{COMMANDS, COUNTERS, SEALED_SECRETS, number_key};
use crate::store::{Read, StoreError, Tx, events};
use muster_protocol::gpu::GpuSeen;
use muster_protocol::ids::{NodeName, Number};
use muster_protocol::keys::Fingerprint;
use muster_protocol::wire;

pub(super) struct Transaction<'a> {
    pub(super) cx: &'a Context,
    pub(super) now: Now,
    pub(super) tx: &'a mut Tx,
    /// A copy, with all that `tx` has so far. Grants and commands never come from it.
    pub(super) cluster: &'a mut Controller,
    pub(super) window: &'a mut Window,
    pub(super) discovery: &'a mut Discovery,
    pub(super) observed: &'a mut Observed,
    pub(super) alarms: &'a mut Alarms,
    /// Comes into force once the transaction is saved.
    pub(super) new_config: &'a mut Option<Config>,
}

impl Core {
    /// Returns the result of `act` once its changes are on disk. After an error, store and controller are as before.
    pub(super) fn write<R, E: From<StoreError>>(
        &mut self,
        now: Now,
        act: impl FnOnce(&mut Transaction<'_>) -> Result<R, E>,
    ) -> Result<R, E> {
        let Self { cx, cluster, window, discovery, observed, alarms, .. } = self;
        let mut next = cluster.clone();
        let new_config = &mut None;
        let result = cx.store.write(|tx| {
            let cluster = &mut next;
            let result = act(&mut Transaction {
                cx,
                now,
                tx,
                cluster,
                window,
                discovery,
                observed,
                alarms,
                new_config,
            })?;
            next.set_trials(&list_trials(tx)?);
            next.set_standings(list_standings(tx)?);
            Ok::<_, E>(result)
        })?;
        *cluster = next;
        if let Some(new) = new_config.take() {
            // That section is read from the file when `muster serve` starts.
            cx.config = Config { provisioner: cx.config.provisioner.clone(), ..new };
        }
        Ok(result)
    }
}

impl<'a> Transaction<'a> {
    pub(super) fn moment(&self) -> Result<Moment<'a>, StoreError> {
        self.cx.moment(self.tx, self.now)
    }

    pub(super) fn frozen(&self) -> Result<Option<Frozen>, StoreError> {
        self.alarms.frozen(self.tx, self.now)
    }

    /// Gives an event to the controller.
    pub(super) fn handle(&mut self, event: Event<'_>) -> Result<(), StoreError> {
        self.save(None, self.cluster.handle(&self.moment()?, event)).map(drop)
    }

    /// Saves what the controller decided. Returns the number of the command that the operator `by` gave.
    pub(super) fn save(
        &mut self,
        by: Option<Fingerprint>,
        unsaved: Unsaved,
    ) -> Result<Option<Number>, StoreError> {
        let (tx, now) = (&mut *self.tx, self.now);
        let ToSave { newest, record, commands, versions, removed, forget_secrets, events } =
            unsaved.to_save();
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
            hold_upgraded(tx, &self.cx.config, self.cluster.record(), node)?;
            update(tx, node, |row| row.versions = Some(versions.clone()))?;
        }
        removed.iter().try_for_each(|node| keys::forget(tx, node))?;
        if *forget_secrets {
            tx.delete_all(SEALED_SECRETS, "")?;
        }
        for (about, what) in events {
            let about = about.as_ref().map_or(events::CLUSTER, NodeName::as_str);
            events::note(tx, now.unix_ms, about, what, by)?;
        }
        record.iter().try_for_each(|record| self.tidy_ended_changes(record))?;
        Ok(unsaved.saved(self.cluster))
    }

    /// What a decision about the cluster needs to know.
    pub(super) fn facts(&self) -> Result<Facts, CoreError> {
        let mut nonce = [0; 16];
        getrandom::fill(&mut nonce).map_err(|_| CoreError::Random)?;
        let config = &self.cx.config;
        let evidence = |machine: &MachineConfig| Some(&self.observed.status(&machine.name)?.evidence);
        let lacks_kvm = |machine: &MachineConfig| {
            let kata = evidence(machine).and_then(|evidence| evidence.kata.as_ref());
            kata.zip(config.kata_of(machine))
                .is_some_and(|(kata, wanted)| kata.missing_device(wanted.require).is_some())
        };
        // A Node that was joined by hand has the name, but no Kata: pods for sandboxes must not get there.
        let has_kata = |machine: &MachineConfig| {
            let kata = evidence(machine).and_then(|evidence| evidence.kata.as_ref());
            kata.is_some_and(|kata| kata.files && kata.handler) && !lacks_kvm(machine)
        };
        let has_gpu = |machine: &MachineConfig| {
            let gpu = evidence(machine).and_then(|evidence| evidence.gpu.as_ref());
            gpu.is_some_and(GpuSeen::is_usable)
        };
        let machines = &config.machines;
        let runs_sandboxes = |machine: &MachineConfig| config.kata_of(machine).is_some();
        let gpu = machines.iter().any(has_gpu).then_some(maintenance::DEVICE_PLUGIN);
        let kata = machines
            .iter()
            .any(runs_sandboxes)
            .then_some([maintenance::RUNTIME_CLASS, maintenance::RUNTIME_CLASS_ALIAS]);
        let dns = (config.servers().count() > 1 && !config.disables("coredns"))
            .then_some(maintenance::DNS_REPLICAS);
        let mut labels = labels::of_nodes(config, has_kata, has_gpu);
        labels.retain(|it| self.cluster.standing(&it.node).is_none());
        Ok(Facts {
            frozen: self.frozen()?.map(|why| why.to_string()),
            nonce,
            has_pending_settings: !list_behind(self.tx, config)?.is_empty(),
            versions: pinned::installed(self.tx, config)?,
            force: pinned::is_forced(self.tx)?,
            labels,
            addons: kata.into_iter().flatten().chain(dns).chain(gpu).collect(),
            without_kvm: machines
                .iter()
                .filter(|machine| lacks_kvm(machine))
                .map(|machine| machine.name.clone())
                .collect(),
        })
    }
}
