//! Carries out the provisioner's commands. Those that stop the node take a while, and the node reports meanwhile.

use super::Site;
use muster::cluster::maintenance::kind;
use muster_protocol::agent_error::AgentError;
use muster_protocol::grant::{Action, Command, CommandResult};
use muster_protocol::staged::StagedSettings;

impl Site {
    pub(super) fn receive(&mut self, at: usize, command: Command) {
        let agent = self.machines[at].agent_mut().unwrap();
        let Command { fence, ref action, .. } = command;
        if agent.memory.stop.is_some() {
            return;
        }
        if fence <= agent.node.last_command {
            return agent
                .memory
                .results
                .push(CommandResult { fence, outcome: Err("its result is unknown".into()) });
        }
        (agent.node.last_command, agent.seen.fence) = (fence, agent.seen.fence.max(fence));
        let reboots =
            matches!(action, Action::Reboot { .. } | Action::SwitchSystem { .. } | Action::ShutDown);
        if !reboots && !matches!(action, Action::StopK3s | Action::SwitchVersions { .. }) {
            let outcome = self.carry_out(at, action);
            return self.machines[at]
                .agent_mut()
                .unwrap()
                .memory
                .results
                .push(CommandResult { fence, outcome });
        }
        // systemd accepts a reboot at once.
        agent.memory.results.extend(reboots.then(|| CommandResult { fence, outcome: Ok(String::new()) }));
        match action {
            Action::ShutDown => self.note_shutdown(at),
            _ => self.check_stop(at, kind(action).word),
        }
        self.machines[at].agent_mut().unwrap().memory.stop = Some((self.now + self.stop_delay_ms, command));
    }

    pub(super) fn stop_if_due(&mut self, at: usize) {
        let agent = self.machines[at].agent_mut().unwrap();
        let Some((_, Command { fence, action, .. })) = agent.memory.stop.take_if(|(due, _)| *due <= self.now)
        else {
            return;
        };
        match action {
            Action::Reboot { .. } | Action::ShutDown | Action::SwitchSystem { .. } => {
                // The service stops cleanly, so an open trial starts over.
                agent.trials.unfinished_starts = 0;
                self.switch_off(at);
                if let Action::SwitchSystem { to, .. } = action {
                    let systems = &mut self.machines[at].agent_mut().unwrap().node.systems;
                    if systems.can_switch_to(to) {
                        systems.begin_trial(self.now);
                    }
                }
                if action != Action::ShutDown {
                    self.switch_on(at);
                }
            }
            _ => {
                if agent.awaits_upgrade()
                    && action == (Action::SwitchVersions { to: agent.manifest.versions() })
                {
                    agent.trials.accept_k3s_settings(&StagedSettings::of(&agent.manifest));
                }
                let outcome =
                    agent.node.carry_out(&mut self.world, &action, self.now).map(|()| String::new());
                agent.memory.results.push(CommandResult { fence, outcome });
            }
        }
    }

    fn carry_out(&mut self, at: usize, action: &Action) -> Result<String, AgentError> {
        self.machines[at].agent_mut().unwrap().node.carry_out(&mut self.world, action, self.now)?;
        match action {
            Action::Drain { node, .. } if !self.cordoned.insert(node.clone()) => {
                return Ok(format!("node/{node} already cordoned"));
            }
            Action::Uncordon { node } | Action::DeleteNode { node } => drop(self.cordoned.remove(node)),
            _ => {}
        }
        Ok(String::new())
    }
}
