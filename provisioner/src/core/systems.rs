//! `muster apply --system` and `muster node rollback`: finds out which system each node gets, and starts the rollout.

use super::Core;
use super::operator::OperatorError;
use crate::api::os_update::{ApplySystem, NodeSystemPlan, READY_WITHIN_S, SystemPlan, SystemStep, UNKNOWN};
use crate::cluster::controller::Request;
use crate::cluster::phases::NewSystem;
use crate::cluster::reasons::Refusal;
use crate::cluster::record::Queued;
use crate::config::checked::MachineConfig;
use crate::context::{Now, OperatorId};
use crate::machines::known::{ignores_data_disks, machine_row, update};
use crate::machines::recipes::Registered;
use crate::machines::{failed_updates, images};
use crate::store::View;
use muster_protocol::capability::Capability;
use muster_protocol::ids::{NodeName, Role};
use muster_protocol::system::{OtherState, SystemId};

impl Core {
    pub fn apply_system(
        &mut self,
        now: Now,
        by: OperatorId,
        ask: &ApplySystem,
    ) -> Result<SystemPlan, OperatorError> {
        self.not_frozen(now)?;
        if ask.recipe.as_ref().is_some_and(|recipe| *recipe != self.cx.config.image) {
            let why = "[image] in cluster.toml has unapplied changes\nhint: muster apply";
            return Err(OperatorError::Edits(vec![why.into()]));
        }
        let view = self.cx.store.view()?;
        let mut machines: Vec<&MachineConfig> = self.cx.config.machines.iter().collect();
        machines.sort_by_key(|machine| machine.role != Role::Server);
        let failed = failed_updates::current(&view, self.cluster.record(), |node| {
            self.observed.reports_trial(node, now)
        })?;
        let (mut plan, mut queue) =
            (SystemPlan { nodes: Vec::new(), empty_dirs: Vec::new(), failed }, Vec::new());
        for machine in machines {
            let Some((node, to)) = self.newest_system(&view, machine, ask)? else { continue };
            if node.step.restarts() {
                if ignores_data_disks(&view, machine, &to.id.uki)? {
                    return Err(Refusal::IgnoresDataDisks(node.name).into());
                }
                let drained = self.observed.status(&node.name).filter(|_| !self.is_only_server(machine));
                plan.empty_dirs.extend(drained.iter().flat_map(|status| status.empty_dirs.clone()));
                queue.push(Queued { node: node.name.clone(), to, force: ask.force });
            }
            plan.nodes.push(node);
        }
        let request = Request::Rollout(&queue);
        self.cluster.may(&self.cx.moment(&view, now)?, &request)?;
        if ask
            .images
            .as_ref()
            .is_some_and(|agreed| queue.iter().any(|next| !agreed.contains(&next.to.id.image)))
        {
            return Err(Refusal::OtherImage.into());
        }
        if ask.dry_run {
            return Ok(plan);
        }
        if let Some(node) = plan.nodes.iter().find(|node| node.is_downgrade() && !ask.allow_older) {
            return Err(Refusal::OlderImage(node.name.clone()).into());
        }
        self.write(now, |step| {
            for next in &queue {
                update(step.tx, &next.node, |row| row.next_system = Some(next.to.id))?;
            }
            step.save(Some(by.key), step.cluster.request(&step.moment()?, &request)?)?;
            Ok(plan)
        })
    }

    fn is_only_server(&self, machine: &MachineConfig) -> bool {
        machine.role == Role::Server && self.cx.config.servers().count() == 1
    }

    /// `None` for a machine that Muster has not installed.
    fn newest_system(
        &self,
        view: &View,
        machine: &MachineConfig,
        ask: &ApplySystem,
    ) -> Result<Option<(NodeSystemPlan, NewSystem)>, OperatorError> {
        let row = machine_row(view, &machine.name)?;
        let marker = row.marker.filter(|marker| marker.installed && row.installed && !row.adopted);
        let (Some(marker), Some(inventory)) = (marker, &row.inventory) else { return Ok(None) };
        let newest = images::newest(view, inventory.arch)?;
        let newest = newest.map_err(|missing| OperatorError::Edits(vec![missing.with_hint()]))?;
        let (registered, wanted) = (Registered::read(view, inventory.arch)?, &self.cx.config.image);
        if let Some(behind) = registered.behind(wanted) {
            return Err(OperatorError::Edits(vec![behind]));
        }
        // Of a machine that is off, only what it ran last is known.
        let status = self.observed.status(&machine.name).filter(|status| status.is_of_a_node());
        let systems = status.and_then(|status| status.systems.as_ref());
        let has = SystemId { image: marker.image, uki: marker.uki };
        let mut id = SystemId { image: newest.index, uki: newest.uki.digest };
        let keeps = systems.and_then(|has| has.keeps_boot_image.clone()).filter(|_| has.uki != id.uki);
        let has_its_kernel =
            status.is_some_and(|status| Some(&status.kernel) == newest.kernel_release.as_ref());
        if keeps.is_some() && has_its_kernel {
            id.uki = has.uki;
        }
        let lacks_arguments = registered.of(has).unwrap_or_default().kernel_args != wanted.kernel_args;
        let step = match keeps {
            Some(why) if has == id && lacks_arguments => SystemStep::Impossible { why },
            _ if has == id => SystemStep::Current,
            Some(why) if has_its_kernel => SystemStep::NodeImageOnly { why },
            Some(why) => SystemStep::Impossible { why },
            None if status.is_some_and(|status| !status.supports(Capability::OsUpdate)) => {
                SystemStep::OldAgent
            }
            None if self.is_only_server(machine) => SystemStep::Downtime,
            None => SystemStep::Restart,
        };
        let from = systems.and_then(|has| has.running.version.clone()).unwrap_or_else(|| UNKNOWN.into());
        let node = NodeSystemPlan {
            name: machine.name.clone(),
            from,
            to: newest.version.clone(),
            from_built_at: systems
                .and_then(|has| has.running.built_at)
                .or_else(|| images::built_at(&self.cx, &has.image)),
            to_built_at: images::built_at(&self.cx, &id.image),
            image: id.image,
            step,
        };
        let ready_within_s = ask.ready_within_s.unwrap_or(READY_WITHIN_S);
        Ok(Some((
            node,
            NewSystem { id, version: newest.version, uki_bytes: Some(newest.uki.bytes), ready_within_s },
        )))
    }

    /// The system that this node ran before, if that is still on its disk.
    pub(super) fn previous_system(&self, name: &NodeName, force: bool) -> Result<Queued, Refusal> {
        let status = self.observed.status(name).ok_or_else(|| Refusal::NotHeard(name.clone()))?;
        let systems = status.systems.as_ref().filter(|has| !has.on_trial);
        let other =
            systems.and_then(|has| has.other.as_ref()).filter(|other| other.state == OtherState::Previous);
        let previous = &other.ok_or_else(|| Refusal::NoPreviousSystem(name.clone()))?.system;
        let version = previous.version.clone().unwrap_or_else(|| UNKNOWN.into());
        let to = NewSystem { id: previous.id, version, uki_bytes: None, ready_within_s: READY_WITHIN_S };
        Ok(Queued { node: name.clone(), to, force })
    }
}
