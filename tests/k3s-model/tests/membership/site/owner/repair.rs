//! Gets back to a ready cluster once the faults are over. The owner repairs hardware and takes back fatal edits and images,
//! and does nothing else without a hint.

use super::file::{ARGUMENTS, MODULES};
use super::hints::{Hint, list_hints};
use super::requests::Request;
use crate::site::Site;
use crate::site::faults::Fault;
use crate::site::machine::Contents;
use crate::site::node::FATAL;
use muster::api::status::{ClusterStatus, MachineState};
use muster_protocol::condition::ConditionCode;
use muster_protocol::staged::StagedSettings;
use muster_protocol::status::State;
use std::collections::BTreeMap;

const LOOK_INTERVAL_S: u64 = 20;
/// The owner gives up after so many looks at the status.
const LOOKS: usize = 270;
/// Or after so many in which no node has stopped or joined. The longest timer of an agent takes 15 minutes.
const IDLE_LOOKS: usize = 55;

impl Site {
    pub(crate) fn recover(&mut self) {
        if self.is_over() {
            return;
        }
        self.faults.stop_delay_ms = 0;
        for at in (0..self.machines.len()).filter(|at| self.machines[*at].is_clone).collect::<Vec<_>>() {
            self.inject(Fault::DeadMachine(at));
        }
        self.inject(Fault::EndAll);
        let (mut ages, mut progress, mut lack) = (BTreeMap::<Hint, u32>::new(), Vec::new(), String::new());
        for _ in 0..LOOKS {
            progress.push((self.witness.stopped.len(), self.nodes.len(), self.count_voters()));
            // A cancel that came after all servers were erased has saved nothing.
            if self.service.is_tearing_down()
                || self.witness.teardown_at.is_some() && self.list_survivors().is_empty()
            {
                return self.complete_teardown();
            }
            let mut hints = self.repair_own_faults();
            self.run_for(LOOK_INTERVAL_S);
            let status = self.service.status().unwrap();
            match self.find_lack(&status) {
                Some(found) if self.witness.violation.is_none() => lack = found,
                Some(_) | None => return,
            }
            if progress.ends_with(&[progress[progress.len() - 1]; IDLE_LOOKS]) {
                break;
            }
            for change in self.service.record().changes() {
                self.owner.changes_seen.entry(change.fence).or_insert(self.now);
            }
            let own = hints.clone();
            hints.extend(list_hints(&status));
            ages = hints
                .into_iter()
                .map(|hint| (hint.clone(), ages.get(&hint).map_or(0, |age| age + 1)))
                .collect();
            // The owner acts on what status says twice in a row, tries again each minute, and slowly digs deeper.
            for (hint, age) in ages.iter().filter(|(_, age)| *age % 3 == 1) {
                if own.contains(hint) || list_hints(&self.service.status().unwrap()).contains(hint) {
                    self.follow(hint, 3.min(age / 6));
                }
            }
        }
        self.violate(format!("the hints do not lead to a ready cluster: {lack}"));
    }

    /// Returns what the owner would do about a hung kubelet, for which Muster can have no hint.
    fn repair_own_faults(&mut self) -> Vec<Hint> {
        if self.apply_lost_file_if_due() {
            let _refused = self.apply_lost_file();
        }
        let mut file = self.pull();
        file.delete_fatal_values();
        if self.service.config().text.contains(FATAL) || file.list(ARGUMENTS) != self.pull().list(ARGUMENTS) {
            let _refused = self.request(Request::DeleteFatalValues);
        }
        self.declare_running_machines();
        // Installs avoid the last image if its trial was cut short, and may get a bad one instead.
        let has_bad_install = |n: u8| {
            (0..self.places())
                .filter_map(|it| self.node(it))
                .any(|it| it.systems.confirmed().image.0[0] + 1 == n)
        };
        if self.owner.last_image.is_some_and(|n| n % 2 == 1 || has_bad_install(n)) {
            self.build_image(false);
        }
        let mut hints = Vec::new();
        for place in 0..self.places() {
            let (at, name) = (self.holder(place), self.name(place));
            if self.machines[at].disk.contents == Contents::Dead && self.keeps_system(place) {
                self.machines[at].is_dead = false;
                self.reset_own_system(at);
            } else if self.machines[at].is_dead
                && (self.service.row(&name).admitted.is_none()
                    || self.service.row(&name).inventory.is_none()
                    || self.count_voters() > 0 && self.list_survivors().is_empty())
            {
                // There is no node to replace, so the owner repairs the machine.
                self.machines[at].is_dead = false;
            } else if self.machines[at].disk.contents == Contents::Dead && !self.machines[at].is_dead {
                self.machines[at].disk = self.new_disk(Contents::Empty);
                self.power_cycle(at);
            }
            self.switch_on(at);
            // Without a cluster, Muster takes no commands for a node.
            match self.node(place).filter(|_| self.list_survivors().is_empty()) {
                Some(node) if node.systems.is_bad() => self.inject(Fault::DeadDisk(at)),
                Some(node) if node.run.has_hung_kubelet => self.power_cycle(at),
                Some(_) | None => {}
            }
            if self.node(place).is_some_and(|node| node.run.has_hung_kubelet) {
                hints.push(Hint { place: Some(place), text: format!("muster node reboot {name}") });
            }
        }
        hints
    }

    /// A replacement has died before the provisioner admitted it. The owner gives its entry back to the machine that works.
    fn declare_running_machines(&mut self) {
        for place in 0..self.places() {
            let admitted = self.service.row(&self.name(place)).key();
            let running = self
                .nodes
                .iter()
                .find(|node| node.run.is_working && Some(node.key.fingerprint()) == admitted);
            if let Some(at) = running.map(|node| node.at)
                && self.machines[self.holder(place)].is_dead
            {
                let _refused = self.declare_mac(place, at);
            }
        }
    }

    /// The first thing that is not as declared.
    fn find_lack(&self, status: &ClusterStatus) -> Option<String> {
        let config = self.service.config();
        let is_ready = |place: &usize| {
            self.works(*place) && status.machines[*place].state == MachineState::Reported(State::Ready)
        };
        if let Some(place) = (0..self.places()).find(|place| !is_ready(place)) {
            return Some(format!("{} is not ready", self.name(place)));
        }
        let lacks = [
            (
                status.machines.iter().any(|it| it.conditions.has(ConditionCode::ManifestKept)),
                "a node keeps its manifest",
            ),
            (!self.is_quiet(), "an operation does not end"),
            (self.lacks_manifests(status), "the manifests are not applied"),
            (
                (0..self.places())
                    .filter_map(|place| self.node(place))
                    .any(|node| self.admits_removed_operator(node)),
                "a removed operator keeps access",
            ),
            (self.has_cordons(), "a node stays cordoned"),
            (!self.service.record().rollout.queue.is_empty(), "an OS update does not end"),
            (self.count_voters() != config.servers().count(), "etcd has other voters than declared"),
            (!config.held_identities.is_empty(), "a node keeps its former identity"),
            (status.cluster.conditions.has(ConditionCode::Frozen), "the provisioner stays frozen"),
        ];
        if let Some((_, what)) = lacks.into_iter().find(|(is_so, _)| *is_so) {
            return Some(what.into());
        }
        let mut file = self.pull();
        let (arguments, modules) = (file.list(ARGUMENTS), file.list(MODULES));
        (0..self.places()).find_map(|place| {
            let node = self.node(place)?;
            let has_settings = node.trials.as_ref().is_some_and(|trials| {
                trials.proven == StagedSettings::of(node.signed.get())
                    && !status.machines[place].conditions.has(ConditionCode::SettingsPending)
                    && modules.iter().all(|it| trials.proven.modules.contains(it))
                    && arguments.iter().all(|it| node.run.k3s.1.contains(it))
            });
            let is_current =
                node.run.k3s.0 == config.k3s.version && (has_settings || node.systems.has_old_agent());
            (!is_current)
                .then(|| format!("{} lacks a version or setting; it runs {:?}", node.name(), node.run.k3s))
        })
    }
}
