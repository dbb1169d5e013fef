//! The commands that erase a disk. As at the command line, the owner sees a plan first, and confirms what it names.

use super::requests::WINDOW;
use super::{Confirmation, ErasingCommand};
use crate::site::Site;
use crate::site::machine::{Contents, Power, mac};
use crate::site::node::Node;
use muster::api::erase::{EraseNode, ErasePlan, EraseTarget};
use muster::api::install::Install;
use muster::api::reinstall::{Reinstall, TargetDisk};
use muster::api::route::ItemRoute;
use muster::api::routes;
use muster::machines::disks::plan_of;
use muster_protocol::keys::Fingerprint;
use muster_protocol::order::PlanId;

impl Site {
    pub(super) fn read_screen(&self, at: usize) -> Fingerprint {
        match &self.machines[at].power {
            Power::Node(id) => self.nodes[*id].key.fingerprint(),
            Power::BootImage(image) => image.requester.fingerprint(),
            Power::Off | Power::Firmware { .. } => self.machines[at].firmware_key.public().fingerprint(),
        }
    }

    fn confirm(&mut self, at: usize, place: usize, command: ErasingCommand) {
        let mut disk = self.machines[at].disk;
        if let Contents::Partial(id) = disk.contents {
            disk.contents = Contents::Node(id);
        }
        self.owner.confirmations.push(Confirmation { disk, place: place % self.places(), command });
    }

    fn confirm_plan(&mut self, plan: Option<PlanId>, place: usize, command: ErasingCommand) {
        let has_plan = |at: &usize| {
            plan.is_some() && self.inspect(*at).inventory.disks.first().and_then(plan_of) == plan
        };
        (0..self.machines.len()).find(has_plan).into_iter().for_each(|at| self.confirm(at, place, command));
    }

    /// The owner gives up the install that this node has now. A clone has the same one.
    pub(super) fn confirm_install_of(&mut self, place: usize) {
        let key = self.service.row(&self.name(place)).key();
        for at in 0..self.machines.len() {
            if self.marker_on(at).is_some_and(|marker| Some(marker.key) == key) {
                self.confirm(at, place, ErasingCommand::Reinstall);
            }
        }
    }

    pub(super) fn reinstall(
        &mut self,
        place: usize,
        key: Option<Fingerprint>,
        text: Option<String>,
    ) -> Result<(), String> {
        let (name, ask) = (self.name(place), Reinstall { key, text, dry_run: true, ..Reinstall::default() });
        let wipe = match self.ask_at(routes::REINSTALL, &name, &ask)?.disk {
            TargetDisk::Chosen { disk, .. } => Some(disk.plan),
            TargetDisk::Undecided { candidates, .. } => candidates.first().map(|disk| disk.plan),
            TargetDisk::Unknown | TargetDisk::Installed { .. } => None,
        };
        if !self.ask_at(routes::REINSTALL, &name, &Reinstall { wipe, dry_run: false, ..ask })?.is_repeated {
            self.confirm_plan(wipe, place, ErasingCommand::Reinstall);
            self.confirm_install_of(place);
        }
        Ok(())
    }

    pub(super) fn order_install(&mut self, place: usize) -> Result<(), String> {
        let plans = self.ask(routes::PLAN, &())?;
        let disk = plans[place % self.places()].disks.first().filter(|disk| disk.empty == Some(false));
        let plan = disk.and_then(|disk| disk.plan_id.as_ref()?.parse().ok());
        self.ask_at(routes::INSTALL, &self.name(place), &Install { plan })?;
        self.confirm_plan(plan, place, ErasingCommand::Install);
        Ok(())
    }

    pub(super) fn remove_and_erase(&mut self, place: usize) -> Result<(), String> {
        self.order_erase(|| routes::ERASE, &self.name(place))
    }

    pub(super) fn erase_retired(&mut self) -> Result<(), String> {
        let retired = (0..self.machines.len()).find(|at| self.is_retired(*at));
        self.order_erase(|| routes::ERASE_RETIRED, &self.read_screen(retired.unwrap_or(0)))
    }

    pub(super) fn is_retired(&self, at: usize) -> bool {
        self.installed_on(at).is_some() && (0..self.places()).all(|place| self.holder(place) != at)
    }

    fn order_erase(
        &mut self,
        route: fn() -> ItemRoute<EraseNode, ErasePlan>,
        item: &impl ToString,
    ) -> Result<(), String> {
        let target = self.ask_at(route(), item, &EraseNode::default())?.target;
        self.ask_at(route(), item, &EraseNode { confirmed: Some(target.clone()), force: false })?;
        self.confirm_erase(&target, ErasingCommand::Erase);
        Ok(())
    }

    pub(super) fn confirm_erase(&mut self, target: &EraseTarget, command: ErasingCommand) {
        let place = self.find_place(target.node.as_str()).unwrap_or(0);
        for at in 0..self.machines.len() {
            if self.marker_on(at).is_some_and(|marker| marker.order == target.install) {
                self.confirm(at, place, command);
            }
        }
    }

    /// Returns a PC with somebody's data, and the place that it is for.
    pub(super) fn take_spare(&mut self, place: usize) -> Result<(usize, usize), String> {
        let place = place % self.places();
        if self.keeps_system(place) {
            return Err("it is adopted".into());
        }
        let unused = self
            .owner
            .spares
            .get(&place)
            .copied()
            .filter(|at| self.machines[*at].disk.contents == Contents::Foreign);
        let at = unused.unwrap_or_else(|| self.add_machine(true));
        self.owner.spares.insert(place, at);
        Ok((at, place))
    }

    pub(super) fn replace_machine(&mut self, place: usize) -> Result<(), String> {
        let (at, place) = self.take_spare(place)?;
        let old = self
            .service
            .row(&self.name(place))
            .inventory
            .map_or(mac(self.holder(place)), |it| it.nics[0].mac);
        self.ask(routes::RETRY_DISCOVERY, &WINDOW)?;
        self.switch_on(at);
        self.run_for(if matches!(self.machines[at].power, Power::BootImage(_)) { 0 } else { 3 });
        let admitted = self.service.row(&self.name(place)).key();
        let is_heard = |node: &Node| {
            Some(node.key.fingerprint()) == admitted
                && node.run.is_working
                && node.run.uplink.answered_at.is_some()
                && node.run.uplink.is_answering
        };
        let is_running = self.nodes.iter().any(is_heard);
        self.reinstall(place, Some(self.read_screen(at)), None)?;
        // The command edits the owner's own file, too.
        if let Some(text) = &mut self.owner.lost_file {
            *text = text.replace(&old.to_string(), &mac(at).to_string());
        }
        if is_running && self.service.row(&self.name(place)).key() != admitted {
            self.violate(format!(
                "a running node loses its key, and can no longer be stopped: {}",
                self.name(place)
            ));
        }
        Ok(())
    }
}
