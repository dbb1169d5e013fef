//! Carries out commands as a node's agent does, and installs the node at the end of a replacement.

use super::history::History;
use super::invariants::Violation;
use super::node::Node;
use super::provisioner::BootAnswer;
use k3s_model::ids::MemberId;
use k3s_model::world::{ActionRefused, World};
use muster::store::rows::CommandRow;
use muster_protocol::agent_error::AgentError;
use muster_protocol::grant::{Action, CommandResult};
use muster_protocol::ids::Number;

/// From a restart until the boot image has asked the provisioner.
const BOOT_MS: u64 = 5_000;
const INSTALL_MS: u64 = 15_000;

impl Node {
    /// What a command does to k3s and to this node. The caller restarts the machine.
    pub(crate) fn carry_out(
        &mut self,
        world: &mut World,
        action: &Action,
        now: u64,
    ) -> Result<(), AgentError> {
        let machine = self.machine;
        let refused = |why: ActionRefused| AgentError(format!("{why:?}"));
        let is_ready = world.is_ready(machine);
        match action {
            Action::Snapshot { .. } if is_ready => self.snapshot = Some(now / 1000),
            Action::Drain { .. } if is_ready => {}
            Action::Snapshot { .. } | Action::Drain { .. } => return Err("k3s does not answer".into()),
            Action::DeleteNode { node } => match world.delete_node(machine, node.as_str(), now) {
                Ok(_) | Err(ActionRefused::NoSuchNode) => {}
                Err(why) => return Err(refused(why)),
            },
            Action::MoveLeader { to } => {
                world.transfer_leadership(machine, MemberId(*to), now).map_err(refused)?;
            }
            Action::RemoveMember { id, name, .. } => {
                let list = world.member_list_as_seen_by(machine).map_err(|why| why.text().to_owned())?;
                if list.iter().any(|member| member.id.0 == *id && member.name == *name) {
                    world.remove_member(machine, MemberId(*id), now).map_err(refused)?;
                }
            }
            Action::StopK3s => {
                self.held = true;
                self.kill(world, now);
            }
            Action::StartK3s => self.held = false,
            Action::SwitchVersions { to: wanted } => {
                if self.prepared != *wanted {
                    return Err("its files are not there".into());
                }
                self.version.clone_from(wanted);
                self.kill(world, now);
            }
            Action::WriteSystem { to: system, .. } => self.systems.write(*system)?,
            Action::SwitchSystem { .. }
            | Action::Reboot { .. }
            | Action::Apply { .. }
            | Action::Label { .. }
            | Action::Uncordon { .. }
            | Action::Leave
            | Action::ShutDown
            | Action::EndVolumeUsers { .. }
            | Action::Unknown => {}
        }
        Ok(())
    }
}

impl History {
    /// The agent of this node receives the answer to its report. It carries out one command after the other, each once.
    pub(super) fn receive_commands(&mut self, to: usize, reported: u64, sent: Vec<(Number, CommandRow)>) {
        let node = &mut self.nodes[to];
        if !node.powered {
            return;
        }
        // What the provisioner no longer sends, it has got.
        let is_sent = |fence| sent.iter().any(|(sent, _)| *sent == fence);
        node.results.retain(|(since, result)| *since >= reported || is_sent(result.fence));
        for (fence, command) in sent {
            let node = &mut self.nodes[to];
            if node.results.iter().any(|(_, result)| result.fence == fence) {
                continue;
            }
            let outcome = if fence <= node.last_command {
                Err("the agent restarted while this command ran, so its result is unknown".into())
            } else {
                node.last_command = fence;
                self.carry_out(to, &command.action).map(|()| String::new())
            };
            let node = &mut self.nodes[to];
            node.results.push((node.sequence, CommandResult { fence, outcome }));
        }
    }

    fn carry_out(&mut self, to: usize, action: &Action) -> Result<(), AgentError> {
        self.nodes[to].carry_out(&mut self.world, action, self.now)?;
        match action {
            Action::DeleteNode { node } => {
                self.nodes
                    .iter_mut()
                    .filter(|left| left.server.name == *node)
                    .for_each(|left| left.has_left = true);
            }
            Action::SwitchSystem { to: system, .. } => self.switch_system(to, *system)?,
            Action::Reboot { .. } => self.restart(to),
            _ => {}
        }
        Ok(())
    }

    /// The machine restarts into its boot image.
    pub(super) fn restart(&mut self, at: usize) {
        self.nodes[at].go_down(&mut self.world, self.now);
        self.disconnect(at);
        self.nodes[at].boots_at = Some(self.now + BOOT_MS);
    }

    /// The boot image asks the provisioner whether to install, and otherwise boots the disk.
    pub(super) fn boot(&mut self, at: usize) -> Result<(), Violation> {
        if self.nodes[at].boots_at.is_none_or(|due| self.now < due) {
            return Ok(());
        }
        self.nodes[at].boots_at = None;
        let reached = self.provisioner.alive && self.reaches_provisioner[at];
        let answer = match reached {
            true => self.provisioner.answer_boot(&self.nodes[at], self.now),
            false => BootAnswer::Boot,
        };
        match answer {
            BootAnswer::Install(number) => self.install(at, number)?,
            BootAnswer::Wait => self.nodes[at].boots_at = Some(self.now + BOOT_MS),
            BootAnswer::Boot => (self.nodes[at].powered, self.nodes[at].start_at) = (true, self.now),
        }
        Ok(())
    }

    fn install(&mut self, at: usize, number: Number) -> Result<(), Violation> {
        let node = &self.nodes[at];
        if node.is_worker && !node.has_left && self.has_node(node)
            || is_listed(&self.world, &self.nodes, node)
        {
            return Err(Violation::WipedMember { node: node.server.name.to_string() });
        }
        self.world.wipe(node.machine, self.now);
        let version = self.provisioner.version_of_install(&node.server.name);
        let fresh = Node::new(node.machine, node.server.clone(), version, node.is_worker);
        let Node { sequence, has_left, .. } = *node;
        let (start_at, installation) = (self.now + INSTALL_MS, number);
        self.nodes[at] = Node { sequence, has_left, start_at, next_report: start_at, installation, ..fresh };
        self.seen[at] = Number::default();
        Ok(())
    }

    fn has_node(&self, node: &Node) -> bool {
        let nodes = self.nodes.iter().find_map(|by| self.world.nodes(by.machine));
        nodes.is_some_and(|nodes| nodes.contains_key(node.server.name.as_str()))
    }
}

/// Whether a server with a quorum lists this node as a member now.
fn is_listed(world: &World, nodes: &[Node], node: &Node) -> bool {
    let address = node.server.address.to_string();
    nodes.iter().any(|by| {
        world
            .member_list_as_seen_by(by.machine)
            .is_ok_and(|list| list.iter().any(|m| k3s_model::config::url_host(&m.peer_url) == address))
    })
}
