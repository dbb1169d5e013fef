//! Replaces, removes, drains and restarts nodes when an operator orders it. The cluster's controller decides about it.

use super::node_action::{ActOnNode, CommandPart, CommandState, NodeAction, NodePlan};
use super::{OperatorError, OperatorId};
use crate::cluster::controller::Request;
use crate::cluster::disks;
use crate::cluster::phases::Work;
use crate::config::meant::{MachineConfig, Os};
use crate::core::install::orders::installed_disk;
use crate::core::nodes::manifest::image;
use crate::core::{Core, CoreError, Now, machine_row};
use muster_protocol::ids::{NodeName, Number, Role};
use muster_protocol::keys::Fingerprint;
use std::iter::successors;

impl Core {
    pub fn act_on_node(
        &mut self,
        now: Now,
        by: OperatorId,
        name: &NodeName,
        ask: &ActOnNode,
    ) -> Result<NodePlan, OperatorError> {
        let machine = self.config.machine(name).cloned();
        let machine = machine.ok_or_else(|| OperatorError::NoSuchMachine(name.clone()))?;
        self.not_frozen(now)?;
        let row = machine_row(&self.store.view()?, name)?;
        let force = ask.force;
        let request = match ask.action {
            NodeAction::Reinstall => {
                let marker = row.marker.filter(|marker| marker.installed);
                Request::Replace { node: name, force, installed: marker.map(|marker| marker.order) }
            }
            NodeAction::Remove => Request::Remove { node: name, force, adopted: row.adopted },
            NodeAction::Drain => Request::Drain { node: name, force },
            NodeAction::Uncordon => Request::Uncordon(name),
            NodeAction::Reboot => Request::Reboot(name),
            NodeAction::Cancel => Request::Cancel(name),
        };
        self.cluster.may(&self.present(now), &request)?;
        let plan = self.node_plan(&machine, ask)?;
        if ask.action == NodeAction::Reinstall {
            self.can_install(&machine, ask.key)?;
        }
        if ask.dry_run {
            return Ok(plan);
        }
        if let Some(key) = ask.key.filter(|_| ask.action == NodeAction::Reinstall) {
            self.admit_key(now, by, name, key)?;
        }
        let command = self.request(now, by, &request)?.map(|fence| fence.to_string());
        Ok(NodePlan { command, ..plan })
    }

    /// Everything that its install needs is there, so that no node is taken out of the cluster in vain.
    fn can_install(&self, machine: &MachineConfig, key: Option<Fingerprint>) -> Result<(), OperatorError> {
        let name = &machine.name;
        if machine.os == Os::Keep {
            return Err(OperatorError::KeepsItsSystem(name.clone()));
        }
        let view = self.store.view()?;
        let row = machine_row(&view, name)?;
        let is_same = key.is_none_or(|key| row.admitted.is_some_and(|known| known.key.fingerprint() == key));
        if row.adopted && is_same {
            return Err(OperatorError::Refused(format!(
                "`{name}` still runs its own system, and would only start that again\nhint: muster node remove {name} gives it back; then boot it from the network"
            )));
        }
        let asks = |key: Fingerprint| row.pending.iter().any(|pending| pending.key.fingerprint() == key);
        match key {
            Some(key) if !asks(key) && row.admitted.is_none_or(|known| known.key.fingerprint() != key) => {
                return Err(OperatorError::NoSuchKey { name: name.clone(), key });
            }
            None if row.admitted.is_none() => return Err(OperatorError::NotAdmitted(name.clone())),
            Some(_) | None => {}
        }
        let Some(inventory) = &row.inventory else { return Ok(()) };
        let image = image(&view, &self.config, machine, inventory.arch)?;
        image
            .map(|_| ())
            .map_err(|missing| crate::cluster::install_rules::InstallRefused::NoImage { missing }.into())
    }

    /// The disk that the machine with this name has. Nothing is known about the disks of another machine, which takes
    /// over the name with its own `key`.
    fn lost_disk(
        &self,
        machine: &MachineConfig,
        key: Option<Fingerprint>,
    ) -> Result<Option<String>, CoreError> {
        let view = self.store.view()?;
        let row = machine_row(&view, &machine.name)?;
        let is_same = key.is_none_or(|key| row.admitted.is_some_and(|known| known.key.fingerprint() == key));
        let marker = row.marker.filter(|marker| marker.cluster == self.trust.cluster);
        let installed = installed_disk(&view, &machine.name, marker.as_ref())?;
        let inventory = row.inventory.filter(|_| is_same && !row.adopted);
        let disk = inventory
            .as_ref()
            .and_then(|inventory| disks::to_reinstall(&machine.disk, &inventory.disks, installed.as_ref()));
        Ok(disk.map(ToString::to_string))
    }

    fn node_plan(&self, machine: &MachineConfig, ask: &ActOnNode) -> Result<NodePlan, CoreError> {
        let (name, action) = (&machine.name, ask.action);
        let status = self.live.get(name).and_then(|live| live.status.as_ref());
        let keeps_system = action == NodeAction::Remove && machine_row(&self.store.view()?, name)?.adopted;
        let volumes = status.filter(|status| status.data_free.is_some()).map(|status| status.volumes.clone());
        let is_drained = matches!(action, NodeAction::Reinstall | NodeAction::Remove | NodeAction::Drain);
        let empty_dirs =
            status.filter(|_| is_drained).map(|status| status.empty_dirs.clone()).unwrap_or_default();
        let steps: Vec<String> = match action {
            NodeAction::Reinstall if self.cluster.waits_for_install(name) => {
                vec!["it has left the cluster already: it restarts and is installed".into()]
            }
            NodeAction::Reinstall | NodeAction::Remove => {
                let is_worker = machine.role == Role::Worker;
                let first = match action {
                    NodeAction::Remove => Work::remove(keeps_system),
                    _ => Work::replace(false),
                };
                let phases = successors(Some(first), |work| work.next(is_worker));
                // A worker begins with the second one.
                let mut steps: Vec<_> =
                    phases.skip(usize::from(is_worker)).map(|work| work.doing().to_owned()).collect();
                steps.dedup();
                steps
            }
            NodeAction::Drain => vec!["its pods are evicted".into()],
            NodeAction::Uncordon => vec!["new pods may start on it".into()],
            NodeAction::Reboot => vec!["the machine restarts".into()],
            NodeAction::Cancel => Vec::new(),
        };
        let is_lost = matches!(action, NodeAction::Reinstall | NodeAction::Remove);
        let volumes = if is_lost { volumes } else { Some(Vec::new()) };
        let disk = if is_lost { self.lost_disk(machine, ask.key)? } else { None };
        let role = machine.role.to_string();
        Ok(NodePlan { role, steps, keeps_system, disk, volumes, empty_dirs, command: None })
    }

    pub fn command(&self, number: Number) -> CommandPart {
        let (state, text) = match self.cluster.outcome(number) {
            Some(Ok(text)) => (CommandState::Done, text.clone()),
            Some(Err(why)) => (CommandState::Failed, why.to_string()),
            None if self.cluster.is_pending(number) => (CommandState::Pending, String::new()),
            None => (CommandState::Unanswered, String::new()),
        };
        CommandPart { state, text }
    }
}
