//! Carries out an operator's requests: approve a key, order an install, and the commands of `muster cluster`.
//! Each is saved with the operator's key, and shown in the machine's events.

use crate::cluster::admission::take_over;
use crate::cluster::change::reachable;
use crate::cluster::controller::Event;
use crate::cluster::install_rules::{self, Situation};
use crate::cluster::reasons::Refusal;
use crate::cluster::record::Cluster;
use crate::config::faults::Faults;
use crate::config::meant::Os;
use crate::core::install::orders::{NewOrder, newest_order};
use crate::core::nodes::manifest::image;
use crate::core::{Core, CoreError, Now, admit, events, machine_row};
use crate::store::artifacts;
use crate::store::rows::{
    ARTIFACTS, AdmissionMethod, AdmittedKey, ArtifactRow, KEYS, MACHINES, MachineRow, ORDERS, OrderState,
    number_key,
};
use crate::store::{Read, StoreError};
use muster_protocol::ids::{NodeName, Number};
use muster_protocol::keys::Fingerprint;
use muster_protocol::order::{PlanId, Wipe};
use std::fmt::Display;

/// The operator who asks.
#[derive(Debug, Clone, Copy)]
pub struct OperatorId {
    pub key: Fingerprint,
}

/// Why an operator's request is not done.
#[derive(Debug, thiserror::Error)]
pub enum OperatorError {
    #[error("{}", no_such_machine(.0))]
    NoSuchMachine(NodeName),
    #[error("key {key} has not asked to be `{name}`\nhint: muster node show {name} lists the keys that have")]
    NoSuchKey { name: NodeName, key: Fingerprint },
    #[error("key {key} is admitted as `{other}` already")]
    KeyOfAnother { key: Fingerprint, other: NodeName },
    #[error("`{name}` is installed under key {admitted}\nhint: {hint}")]
    Installed { name: NodeName, admitted: Fingerprint, hint: String },
    #[error(
        "`{0}` keeps its own system: nothing is installed on it\nhint: muster adopt {0} --ssh USER@HOST; or write os = \"muster\" in cluster.toml and muster apply, to give that system up"
    )]
    KeepsItsSystem(NodeName),
    #[error("`{0}` is not admitted yet\nhint: muster node approve {0} FINGERPRINT")]
    NotAdmitted(NodeName),
    #[error("the hardware of `{0}` is not known yet\nhint: it must boot from the network once")]
    NoInventory(NodeName),
    #[error("{0}")]
    Order(#[from] install_rules::InstallRefused),
    #[error("{0}")]
    Cluster(#[from] Refusal),
    #[error("{0}")]
    Refused(String),
    #[error("{0}")]
    Config(#[from] Faults),
    #[error("nothing is handed out now: {0}")]
    Frozen(String),
    #[error("nothing is frozen because of an old copy of the store")]
    NotFrozen,
    #[error("a window can be open for 1 minute to 24 hours")]
    WindowLength,
    #[error("no window is open")]
    NoWindow,
    #[error(
        "`trust.signed` is missing in keys/ of the state directory\nhint: put a copy of it back and restart muster; without one, move the state directory away and run muster restore, which brings it back"
    )]
    NoBackups,
    #[error(transparent)]
    Core(#[from] CoreError),
}

pub fn no_such_machine(name: impl Display) -> String {
    format!(
        "the applied cluster.toml has no machine `{name}`\nhint: if you have added it, run muster apply; muster node list shows all"
    )
}

impl From<StoreError> for OperatorError {
    fn from(error: StoreError) -> Self {
        Self::Core(error.into())
    }
}

impl Core {
    fn declared(&self, name: &NodeName) -> Result<&crate::config::meant::MachineConfig, OperatorError> {
        self.config.machine(name).ok_or_else(|| OperatorError::NoSuchMachine(name.clone()))
    }

    /// The operator compared this fingerprint on the machine's console.
    pub fn approve(
        &mut self,
        now: Now,
        by: OperatorId,
        name: &NodeName,
        print: Fingerprint,
        replace: bool,
    ) -> Result<(), OperatorError> {
        let machine = self.declared(name)?;
        let row = machine_row(&self.store.view()?, name)?;
        let asks = row.pending.iter().any(|pending| pending.key.fingerprint() == print);
        let old = row.admitted.filter(|old| row.installed && old.key.fingerprint() != print && asks);
        if let Some(old) = old {
            let is_up = matches!(self.cluster.record().cluster, Cluster::Up { .. });
            let new_disk = take_over(machine, print);
            if is_up && self.has_old_node(now, name) {
                return Err(OperatorError::Refused(format!(
                    "Kubernetes still has the Node of the old `{name}`, and refuses another key for it\nhint: {new_disk}"
                )));
            }
            if !replace {
                let same_disk = format!("muster node approve {name} {print} --replace-key");
                let hint = match is_up {
                    true => format!("{new_disk}; if it runs as that node already, {same_disk}"),
                    false => format!("if that key is lost for good, {same_disk}"),
                };
                return Err(OperatorError::Installed {
                    name: name.clone(),
                    admitted: old.key.fingerprint(),
                    hint,
                });
            }
        }
        self.admit_key(now, by, name, print)
    }

    /// Its machine is gone, but its Node is there. With it, k3s keeps the node's password, which comes from the node key.
    fn has_old_node(&self, now: Now, name: &NodeName) -> bool {
        self.with_view(now, |view| {
            let nodes = reachable::helper(view, None).map(|(_, nodes)| nodes);
            nodes.is_some_and(|nodes| nodes.iter().any(|seen| seen.name == *name && !seen.ready))
        })
    }

    /// Admits a key in place of the one before.
    pub(super) fn admit_key(
        &mut self,
        now: Now,
        by: OperatorId,
        name: &NodeName,
        print: Fingerprint,
    ) -> Result<(), OperatorError> {
        // Another key on an adopted machine means another disk. On others, the order of its install tells that.
        let is_first =
            matches!(&self.cluster.record().cluster, Cluster::Initialising { node, .. } if node == name);
        let has_begun = self.declared(name)?.os == Os::Keep && is_first;
        let done = self.store.write(|tx| -> Result<Result<(), OperatorError>, StoreError> {
            let mut row = machine_row(tx, name)?;
            if let Some(known) = &mut row.admitted
                && known.key.fingerprint() == print
            {
                if known.how == AdmissionMethod::Window {
                    known.how = AdmissionMethod::Approved { by: by.key };
                    tx.put(MACHINES, name.as_str(), &row)?;
                    let what = format!("key {print} approved");
                    events::note(tx, now.unix_ms, name.as_str(), what, Some(by.key))?;
                }
                return Ok(Ok(()));
            }
            if let Some(other) = tx.get(KEYS, &print.to_string())? {
                return Ok(Err(OperatorError::KeyOfAnother { key: print, other: other.name }));
            }
            let Some(pending) =
                row.pending.iter().find(|pending| pending.key.fingerprint() == print).copied()
            else {
                return Ok(Err(OperatorError::NoSuchKey { name: name.clone(), key: print }));
            };
            if row.admitted.is_some() && has_begun {
                return Ok(Err(OperatorError::Refused(format!(
                    "`{name}` began to make the cluster with another key\nhint: muster cluster init --abandon {name}"
                ))));
            }
            if let Some(old) = row.admitted {
                // What was promised to the old key is void.
                let fence = tx.next_number(self.online.number)?;
                if let Some(mut order) = newest_order(tx, name)?
                    && order.state.is_open()
                {
                    order.state = OrderState::Superseded { by: fence };
                    tx.put(ORDERS, &number_key(order.order.number), &order)?;
                }
                (row.order, row.installed, row.adopted) = (None, false, false);
                let what = format!("key {} is replaced", old.key.fingerprint());
                events::note(tx, now.unix_ms, name.as_str(), what, Some(by.key))?;
            }
            let how = AdmissionMethod::Approved { by: by.key };
            admit(tx, name, &mut row, AdmittedKey { key: pending.key, at_unix_ms: now.unix_ms, how })?;
            tx.put(MACHINES, name.as_str(), &row)?;
            events::note(tx, now.unix_ms, name.as_str(), format!("key {print} approved"), Some(by.key))?;
            Ok(Ok(()))
        })?;
        if done.is_ok() {
            self.live.remove(name);
            // What a lost key said of etcd concerns nobody any more.
            self.happens(now, Event::NewKey(name))?;
        }
        done
    }

    /// An operator has moved this node's disk to the machine with this key in its firmware. Without this, k3s does not
    /// start there.
    pub fn accept_disk(
        &self,
        now: Now,
        by: OperatorId,
        name: &NodeName,
        machine: Fingerprint,
    ) -> Result<(), OperatorError> {
        self.declared(name)?;
        self.store.write(|tx| {
            let row = machine_row(tx, name)?;
            tx.put(MACHINES, name.as_str(), &MachineRow { moved_to: Some(machine), ..row })?;
            let what = format!("its disk may run in the machine with key {machine}");
            events::note(tx, now.unix_ms, name.as_str(), what, Some(by.key))?;
            Ok(())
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
        let machine = self.declared(name)?.clone();
        if machine.os == Os::Keep {
            return Err(OperatorError::KeepsItsSystem(name.clone()));
        }
        self.not_frozen(now)?;
        let member = self.member_gate(now, &machine);
        self.store.write(|tx| {
            let row = machine_row(tx, name)?;
            let admitted = row.admitted.ok_or_else(|| OperatorError::NotAdmitted(name.clone()))?;
            let inventory = row.inventory.as_ref().ok_or_else(|| OperatorError::NoInventory(name.clone()))?;
            let image = image(tx, &self.config, &machine, inventory.arch)?;
            let order = newest_order(tx, name)?;
            let situation = Situation {
                cluster: self.trust.cluster,
                key: admitted.key.fingerprint(),
                machine: &machine,
                inventory,
                marker: row.marker.as_ref(),
                order: order.as_ref(),
                image: image.as_ref().map(|image| image.index).map_err(String::as_str),
                member: member.as_ref().map(|_| ()).map_err(String::as_str),
                replacement: None,
                now_unix: now.unix(),
            };
            let (disk, wipe) = install_rules::on_request(&situation, plan)?;
            let image = image.map_err(|missing| install_rules::InstallRefused::NoImage { missing })?;
            let new = NewOrder {
                machine: &machine,
                key: admitted.key.fingerprint(),
                disk,
                wipe,
                replaces: None,
                image,
                by: Some(by.key),
            };
            self.issue(tx, now, new)?;
            Ok((machine_row(tx, name)?.order.unwrap_or_default(), wipe))
        })
    }

    pub fn register(&mut self, now: Now, by: Option<OperatorId>, row: &ArtifactRow) -> Result<(), CoreError> {
        self.store.write(|tx| {
            artifacts::register(tx, &self.artifacts, row)?;
            let what = format!("{} {} for {} registered", row.kind, row.version, row.arch);
            events::note(tx, now.unix_ms, events::CLUSTER, what, by.map(|person| person.key))
        })?;
        Ok(())
    }

    pub fn artifacts(&self) -> Result<Vec<ArtifactRow>, CoreError> {
        Ok(self.store.view()?.all(ARTIFACTS, "")?.into_iter().map(|(_, row)| row).collect())
    }

    /// What an old copy knows of the cluster is nothing to decide on.
    pub(in crate::core) fn not_frozen(&self, now: Now) -> Result<(), OperatorError> {
        self.frozen(now)?.map_or(Ok(()), |why| Err(OperatorError::Frozen(why)))
    }
}
