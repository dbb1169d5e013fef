//! What the owner can ask for. Each request returns the provisioner's refusal as text.

use super::machine::{Disk, Machine, Power};
use super::service::FIRST_SYSTEM;
use super::{Shape, Site, address};
use muster::api::apply::Apply;
use muster::api::artifacts::ArtifactKind;
use muster::api::erase::EraseNode;
use muster::api::node::{ActOnNode, NodeAction};
use muster::api::os_update::ApplySystem;
use muster::api::reinstall::Reinstall;
use muster::api::rollout::RolloutAction;
use muster::cluster::controller::Request;
use muster::cluster::permit::Disruption;
use muster::context::{Now, OperatorId};
use muster::core::Core;
use muster::core::operator::OperatorError;
use muster::machines::disks::plan_of;
use muster_protocol::keys::Fingerprint;

/// The part of `cluster.toml` that the owner edits.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Declared {
    /// Of k3s.
    pub(crate) patch: u8,
    pub(crate) arguments: Vec<String>,
    pub(crate) modules: Vec<String>,
    /// How many further OS images were built.
    images: u8,
}

impl Declared {
    pub(super) fn first_file(shape: Shape) -> String {
        let topology = if shape.servers == 1 { "single" } else { "ha" };
        let mut text =
            format!("[cluster]\nname = 'lab'\ntopology = '{topology}'\n[provisioner]\ninterface = 'lo'\n");
        for place in 0..shape.places() {
            let role = if place < shape.servers { "server" } else { "worker" };
            text += &format!(
                "[[machine]]\nname = '{}'\nclass = 'generic'\nrole = '{role}'\nmac = ['02:00:00:00:00:{:02x}']\n\
                 address = '{}/24'\ninstall = 'auto'\n",
                shape.name(place),
                place + 1,
                address(place)
            );
        }
        text + &Self::default().to_text()
    }

    pub(crate) fn version(&self) -> String {
        format!("v1.36.{}+k3s1", self.patch)
    }

    pub(super) fn has_fatal_value(&self) -> bool {
        self.to_text().contains("fatal")
    }

    fn to_text(&self) -> String {
        let extra =
            (!self.arguments.is_empty()).then(|| format!("extra.kubelet-arg = {:?}\n", self.arguments));
        format!(
            "[k3s]\nversion = '{}'\n{}[node]\nmodules = {:?}\n",
            self.version(),
            extra.unwrap_or_default(),
            self.modules
        )
    }
}

impl Site {
    pub(crate) fn ask<R>(
        &mut self,
        request: impl FnOnce(&mut Core, Now, OperatorId) -> Result<R, OperatorError>,
    ) -> Result<R, String> {
        let by = OperatorId { key: Fingerprint([0xa1; 10]) };
        let answer = self.service.call(self.now, |core, now| request(core, now, by));
        answer.ok_or("the provisioner is off")?.map_err(|error| error.to_string())
    }

    /// Asks for a disruption of this node. A rollout chooses its nodes itself, and a join needs a server that is off.
    pub(crate) fn disrupt(&mut self, kind: Disruption, place: usize) -> Result<(), String> {
        let action = match kind {
            Disruption::Join => {
                let spare =
                    (self.shape.voters..self.shape.servers).find(|at| self.machines[*at].power == Power::Off);
                return spare.map(|at| self.switch_on(at)).ok_or("no server is off".into());
            }
            Disruption::Upgrade => return self.apply(|file| file.patch += 1),
            Disruption::Settings => {
                return self.apply(|file| file.arguments.push(format!("a{}=1", file.arguments.len())));
            }
            Disruption::OsUpdate => return self.update_os(false),
            Disruption::OsRollback => NodeAction::Rollback,
            Disruption::Removal => NodeAction::Remove,
            Disruption::PowerCut => NodeAction::CutPower,
            Disruption::Shutdown => NodeAction::ShutDown,
            // Any other one is the action of `muster node` with the same name.
            _ => serde_json::from_value(kind.word().into()).unwrap(),
        };
        self.act(place, action).map(drop)
    }

    /// Returns the plan's steps, which after a cancel are its notes.
    pub(crate) fn act(&mut self, place: usize, action: NodeAction) -> Result<Vec<String>, String> {
        let (name, ask) =
            (self.shape.name(place), ActOnNode { action, key: None, force: false, dry_run: false });
        let steps = self.ask(|core, now, by| core.act_on_node(now, by, &name, &ask))?.steps;
        self.log(place, format!("accepted {action:?}"));
        match action {
            NodeAction::Reinstall => self.machines[place].may_be_erased = true,
            NodeAction::Cancel => self.withdraw_confirmations(place),
            NodeAction::CutPower if matches!(self.machines[place].power, Power::Running { .. }) => {
                self.check_stop(place, "a power cut");
                self.machines[place].plug_cycles_at.get_or_insert(self.now + self.stop_delay_ms);
            }
            _ => {}
        }
        Ok(steps)
    }

    pub(crate) fn unlock(&mut self) -> Result<(), String> {
        let holder = self.service.record().change.as_ref().map(|lock| lock.node.clone());
        self.ask(|core, now, by| core.request(now, by, &Request::Unlock))?;
        let place = (0..self.shape.servers).find(|place| Some(self.shape.name(*place)) == holder).unwrap();
        self.log(place, "unlocked");
        self.withdraw_confirmations(place);
        Ok(())
    }

    fn withdraw_confirmations(&mut self, place: usize) {
        self.machines.iter_mut().filter(|it| it.place == place).for_each(|it| it.may_be_erased = false);
    }

    pub(crate) fn apply(&mut self, edit: impl FnOnce(&mut Declared)) -> Result<(), String> {
        let mut declared = self.declared.clone();
        edit(&mut declared);
        self.service.register(ArtifactKind::K3s, &declared.version(), declared.patch);
        let text = self.service.applied_text().replace(&self.declared.to_text(), &declared.to_text());
        self.ask(|core, now, by| {
            core.apply(now, by, &Apply { text, dry_run: false, force: false, base: None })
        })?;
        self.declared = declared;
        Ok(())
    }

    pub(crate) fn act_on_rollout(&mut self, action: RolloutAction) -> Result<(), String> {
        self.ask(|core, now, by| core.act_on_rollout(now, by, action))?;
        self.witness.failed_values.retain(|_| action != RolloutAction::Retry);
        Ok(())
    }

    /// k3s does not start with a bad image.
    pub(super) fn build_image(&mut self, is_bad: bool) {
        self.declared.images += 1;
        self.service.register_system(FIRST_SYSTEM + 2 * self.declared.images + u8::from(is_bad));
    }

    pub(crate) fn update_os(&mut self, is_bad: bool) -> Result<(), String> {
        self.build_image(is_bad);
        self.ask(|core, now, by| core.apply_system(now, by, &ApplySystem::default())).map(drop)
    }

    pub(crate) fn remove_and_erase(&mut self, place: usize) -> Result<(), String> {
        let name = self.shape.name(place);
        let target = self.ask(|core, now, by| core.erase_node(now, by, &name, &EraseNode::default()))?.target;
        self.ask(|core, now, by| {
            core.erase_node(now, by, &name, &EraseNode { confirmed: Some(target), force: false })
        })?;
        self.machines[place].may_be_erased = true;
        Ok(())
    }

    /// Boots a PC with somebody's data, and lets it take this node's place. There is one such PC at a time.
    pub(crate) fn replace_machine(&mut self, place: usize) -> Result<(), String> {
        let at = self.shape.places();
        if self.machines.len() == at {
            let seed = self.machines.iter().map(|machine| machine.seed).max().unwrap() + 1;
            self.machines.push(Machine { disk: Disk::Foreign, ..Machine::new(seed, place) });
            self.run_boot_image(at);
        }
        let spare = &self.machines[at];
        let (key, wipe) = (Some(spare.requester.fingerprint()), plan_of(&spare.hello().inventory.disks[0]));
        let name = self.shape.name(spare.place);
        self.ask(|core, now, by| {
            core.reinstall(now, by, &name, &Reinstall { key, wipe, ..Reinstall::default() })
        })?;
        self.machines[at].may_be_erased = true;
        self.log(self.machines[at].place, "accepted a new PC");
        Ok(())
    }
}
