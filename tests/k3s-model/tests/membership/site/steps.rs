//! Random faults and requests, and an owner who follows the hints of `muster status` once they are over.

use super::Site;
use super::agent::{Agent, FATAL_ARGUMENT, FATAL_MODULE};
use super::machine::Power;
use crate::simulation::random::Random;
use k3s_model::world::Server;
use muster::api::node::NodeAction;
use muster::api::rollout::RolloutAction;
use muster::api::status::{ClusterStatus, MachineState};
use muster_protocol::condition::ConditionCode;
use muster_protocol::status::State;

/// The owner gives up after so many looks at the status.
const LOOKS: usize = 90;
/// Or after so many in which no machine has done anything.
const IDLE_LOOKS: usize = 16;
const LOOK_INTERVAL_S: u64 = 30;

/// A number is the place of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Step {
    Wait { seconds: u64 },
    Node(NodeAction, usize),
    RemoveAndErase(usize),
    NewPc(usize),
    Unlock,
    Rollout(RolloutAction),
    Upgrade,
    UpdateOs { is_bad: bool },
    AddArgument { is_fatal: bool },
    AddModule { is_fatal: bool },
    DeleteFatalValues,
    PowerOff(usize),
    PowerCycle(usize),
    Blackout,
    KillK3s(usize),
    FailProbe(usize),
    LoseReply(usize),
    CutFromPeers(usize),
    CutFromProvisioner(usize),
    SlowStops { seconds: u64 },
    KillProvisioner,
    RestartProvisioner,
    EndFaults,
}

/// So many requests and faults, with waits between them.
pub(crate) fn draw_steps(seed: u64, places: usize, count: usize) -> Vec<Step> {
    let mut random = Random::new(seed);
    let mut place = 0;
    let mut draw = |_| {
        // Steps meet more often if they are about the same node.
        place = if random.once_in(2) { place } else { random.below(places as u64) as usize };
        let is_fatal = random.once_in(3);
        let node = |action| Step::Node(action, place);
        let menu = [
            (3, node(NodeAction::Reinstall)),
            (1, node(NodeAction::Remove)),
            (3, node(NodeAction::Reboot)),
            (2, node(NodeAction::CutPower)),
            (1, node(NodeAction::Rollback)),
            (5, node(NodeAction::Cancel)),
            (1, Step::RemoveAndErase(place)),
            (2, Step::NewPc(place)),
            (1, Step::Unlock),
            (1, Step::Rollout(RolloutAction::Pause)),
            (2, Step::Rollout(RolloutAction::Resume)),
            (1, Step::Rollout(RolloutAction::Retry)),
            (2, Step::Upgrade),
            (2, Step::UpdateOs { is_bad: is_fatal }),
            (3, Step::AddArgument { is_fatal }),
            (2, Step::AddModule { is_fatal }),
            (1, Step::DeleteFatalValues),
            (2, Step::PowerOff(place)),
            (1, Step::PowerCycle(place)),
            (1, Step::Blackout),
            (1, Step::KillK3s(place)),
            (2, Step::FailProbe(place)),
            (1, Step::LoseReply(place)),
            (1, Step::CutFromPeers(place)),
            (1, Step::CutFromProvisioner(place)),
            (2, Step::SlowStops { seconds: random.below(45) }),
            (1, Step::KillProvisioner),
            (2, Step::RestartProvisioner),
            (5, Step::EndFaults),
        ];
        let weighted: Vec<Step> = menu.iter().flat_map(|(weight, step)| vec![*step; *weight]).collect();
        let longest = [1, 8, 8, 40, 40, 200][random.below(6) as usize];
        [
            weighted[random.below(weighted.len() as u64) as usize],
            Step::Wait { seconds: random.below(longest) },
        ]
    };
    (0..count).flat_map(&mut draw).collect()
}

impl Site {
    /// Returns the refusal, if the step is a request.
    pub(crate) fn take(&mut self, step: Step) -> Result<(), String> {
        // No value is declared twice.
        let id =
            format!("{}x{}", self.now / 1000, self.declared.arguments.len() + self.declared.modules.len());
        if !matches!(step, Step::Wait { .. } | Step::Node(..) | Step::Rollout(_) | Step::DeleteFatalValues) {
            self.witness.log.push(format!("{} s {step:?}", self.now / 1000));
        }
        match step {
            Step::Wait { seconds } => self.run_for(seconds),
            Step::Node(action, place) => drop(self.act(place, action)?),
            Step::RemoveAndErase(place) => self.remove_and_erase(place)?,
            Step::NewPc(place) => self.replace_machine(place)?,
            Step::Unlock => self.unlock()?,
            Step::Rollout(action) => self.act_on_rollout(action)?,
            Step::Upgrade => self.apply(|file| file.patch += 1)?,
            Step::UpdateOs { is_bad } => self.update_os(is_bad)?,
            Step::AddArgument { is_fatal } => {
                self.apply(|file| {
                    file.arguments.push(format!("{}{id}=1", if is_fatal { FATAL_ARGUMENT } else { "a" }))
                })?;
            }
            Step::AddModule { is_fatal } => {
                self.apply(|file| {
                    file.modules.push(format!("{}{id}", if is_fatal { FATAL_MODULE } else { "m" }))
                })?;
            }
            Step::DeleteFatalValues => self.apply(|file| {
                file.arguments.retain(|it| !it.starts_with(FATAL_ARGUMENT));
                file.modules.retain(|it| !it.starts_with(FATAL_MODULE));
            })?,
            Step::PowerOff(place) => self.switch_off(place),
            Step::PowerCycle(place) => self.power_cycle(place),
            Step::Blackout => {
                (0..self.machines.len()).for_each(|at| self.power_cycle(at));
                self.service.restart(self.now);
            }
            Step::KillK3s(place) | Step::FailProbe(place) | Step::LoseReply(place) => {
                let Some(agent) = self.machines[place].agent_mut() else { return Ok(()) };
                agent.memory.fails_probe |= step == Step::FailProbe(place);
                agent.memory.loses_reply |= step == Step::LoseReply(place);
                if step == Step::KillK3s(place) {
                    agent.node.kill(&mut self.world, self.now);
                }
            }
            Step::CutFromPeers(place) => {
                let rest: Vec<Server> = self.world.servers().filter(|it| it.0 != place).collect();
                self.world.partition(&[&rest], self.now);
            }
            Step::CutFromProvisioner(place) => self.machines[place].is_cut_from_provisioner = true,
            Step::SlowStops { seconds } => self.stop_delay_ms = seconds * 1_000,
            Step::KillProvisioner => self.service.is_running = false,
            Step::RestartProvisioner => self.service.restart(self.now),
            Step::EndFaults => {
                self.world.heal(self.now);
                if !self.service.is_running {
                    self.service.restart(self.now);
                }
                for at in 0..self.machines.len() {
                    self.machines[at].is_cut_from_provisioner = false;
                    self.switch_on(at);
                }
            }
        }
        Ok(())
    }

    /// Ends the faults, corrects `cluster.toml`, and follows hints until every node is ready and up to date.
    pub(crate) fn recover(&mut self) {
        self.stop_delay_ms = 0;
        self.take(Step::EndFaults).unwrap();
        let mut last_hints = Vec::new();
        let mut log_lengths = Vec::new();
        while log_lengths.len() < LOOKS && !log_lengths.ends_with(&[self.witness.log.len(); IDLE_LOOKS]) {
            log_lengths.push(self.witness.log.len());
            if self.declared.has_fatal_value() {
                let _refused = self.take(Step::DeleteFatalValues);
            }
            self.run_for(LOOK_INTERVAL_S);
            let status = self.service.status(self.now).unwrap();
            if self.witness.violation.is_some() || self.is_whole(&status) {
                return;
            }
            let mut hints = Vec::new();
            let lists = status.machines.iter().map(|it| &it.conditions).chain([&status.cluster.conditions]);
            for (place, conditions) in lists.enumerate() {
                hints.extend(
                    conditions.iter().filter_map(|it| Some((place, it.known_code(), it.hint.clone()?))),
                );
            }
            // The owner acts on what the status says twice in a row.
            for (place, code, hint) in hints.iter().filter(|hint| last_hints.contains(*hint)) {
                let _refused = self.follow(*place, *code, hint);
            }
            last_hints = hints;
            self.replace_bad_images();
        }
        self.violate("the hints do not lead to a ready cluster: the owner gives up".into());
    }

    fn follow(&mut self, place: usize, code: ConditionCode, hint: &str) -> Result<(), String> {
        let spare = self.machines.get(self.shape.places()).filter(|spare| spare.place == place);
        let words: Vec<&str> = hint.split([' ', ',', ';']).collect();
        match (code, &*words) {
            // The owner keeps none of its data, and wants the node back.
            (ConditionCode::Removed, _) => self.replace_disk(place),
            (ConditionCode::NotAdmitted, _) => {
                let (name, key) = (self.shape.name(place), self.machines[place].requester.fingerprint());
                let key = spare
                    .map(|it| it.requester.fingerprint())
                    .filter(|it| hint.contains(&it.to_string()))
                    .unwrap_or(key);
                self.ask(|core, now, by| Ok(core.approve(now, by, &name, key, false)?))?;
            }
            (ConditionCode::DiskNotEmpty | ConditionCode::StillMember, _) if spare.is_some() => {
                self.replace_machine(place)?
            }
            (_, ["power", "it", "off", ..] | ["turn", "it", "off", ..]) => self.switch_off(place),
            (_, ["muster", "rollout", "resume"]) => self.act_on_rollout(RolloutAction::Resume)?,
            // A power cut can fail the modules of a new install, and no retry covers those.
            (ConditionCode::SettingsFailed, _)
                if self.machines[place].agent().is_some_and(Agent::has_failed_first_trial) =>
            {
                self.apply(|file| file.modules.clear())?;
            }
            (ConditionCode::SettingsFailed, _) => self.act_on_rollout(RolloutAction::Retry)?,
            _ => {
                // The first action on a node that the hint names.
                let command = words.windows(4).find_map(|words| {
                    let ["muster", "node", action, name] = *words else { return None };
                    let place =
                        (0..self.shape.places()).find(|place| self.shape.name(*place).as_str() == name)?;
                    Some((place, serde_json::from_value(action.into()).ok()?))
                });
                command.map(|(place, action)| self.act(place, action)).transpose()?;
            }
        }
        Ok(())
    }

    /// An install has no trial, so it can get a bad image that no node has tried. The owner builds a good one then.
    fn replace_bad_images(&mut self) {
        for place in 0..self.shape.places() {
            let systems = self.machines[place].agent().map(|agent| &agent.node.systems);
            if systems.is_some_and(|it| it.is_bad() && !it.seen().on_trial) {
                self.build_image(false);
                let _refused = self.act(place, NodeAction::Reinstall);
            }
        }
    }

    fn is_whole(&self, status: &ClusterStatus) -> bool {
        let is_current = |place: usize| {
            let machine = &self.machines[place];
            matches!(machine.power, Power::Running { .. })
                && status.machines[place].state == MachineState::Reported(State::Ready)
                && machine.agent().is_some_and(|agent| {
                    agent.node.shown == self.declared.version()
                        && agent.trials.proven.modules == self.declared.modules
                        && self.declared.arguments.iter().all(|it| agent.has_argument(it))
                })
        };
        self.is_quiet()
            && self.cordoned.is_empty()
            && self.service.record().rollout.queue.is_empty()
            && self.count_voters() == self.shape.servers
            && (0..self.shape.places()).all(is_current)
    }
}
