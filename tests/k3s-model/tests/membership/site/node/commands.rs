//! Carries out the provisioner's commands. Those that stop the node take a while, and the node reports meanwhile.

use super::unit::Unit;
use crate::site::Site;
use anyhow::{Context, anyhow, ensure};
use k3s_model::ids::MemberId;
use k3s_model::world::ActionRefused;
use muster::cluster::maintenance::kind;
use muster_agent::node::run::commands::log::Arrival;
use muster_protocol::grant::{Action, Command};
use muster_protocol::signed::Signed;

/// How long a switch waits for the other servers.
const QUORUM_TIMEOUT_MS: u64 = 60_000;
/// An agent that has uninstalled itself reports that first.
const LEAVE_MS: u64 = 12_000;

impl Site {
    pub(super) fn start_next_command(&mut self, id: usize, sent: &[Signed<Command>]) {
        let node = &mut self.nodes[id];
        let arrival = Arrival { boot: node.info.boot.boot, unix_s: Some(self.service.clock().unix()) };
        let next = node.run.log.choose(&node.numbers, &node.local, sent, arrival);
        let Some(verified) = next.filter(|_| node.run.stop.is_none()) else { return };
        node.numbers.command = verified.accepted();
        node.run.log.note_running(&verified);
        let command = verified.into_inner();
        let Command { fence, ref action, .. } = command;
        if !matches!(
            action,
            Action::StopK3s
                | Action::Defragment
                | Action::SwitchVersions { .. }
                | Action::SwitchSystem { .. }
        ) {
            let outcome = self.carry_out(id, action);
            self.nodes[id].run.log.finished(fence, outcome);
            self.nodes[id].run.next_round = self.now;
        }
        match action {
            Action::ShutDown | Action::Leave => self.note_stop(id, kind(action).word),
            Action::Reboot { .. }
            | Action::StopK3s
            | Action::Defragment
            | Action::SwitchVersions { .. }
            | Action::SwitchSystem { .. } => {
                self.check_stop(id, kind(action).word);
            }
            _ => return,
        }
        let delay_ms = if *action == Action::Leave { LEAVE_MS } else { self.faults.stop_delay_ms };
        self.nodes[id].run.stop = Some((self.now + delay_ms, command));
    }

    pub(super) fn stop_if_due(&mut self, id: usize) {
        let (at, node) = (self.nodes[id].at, &mut self.nodes[id]);
        let Some((due, command)) = node.run.stop.take_if(|(due, _)| *due <= self.now) else { return };
        let outcome = match (&command.action, node.run.seen.may_stop_for_change(&node.local)) {
            (Action::Leave, _) => return self.reset_own_system(at),
            (Action::ShutDown, _) => return self.shut_down(id),
            (Action::Reboot { .. }, _) => {
                self.shut_down(id);
                return self.switch_on(at);
            }
            (action @ Action::StopK3s, _) | (action, Ok(_)) => self.carry_out(id, action),
            (_, Err(why)) if self.now >= due + QUORUM_TIMEOUT_MS => Err(why.into()),
            (_, Err(_)) => return node.run.stop = Some((due, command)),
        };
        self.nodes[id].run.log.finished(command.fence, outcome);
    }

    fn carry_out(&mut self, id: usize, action: &Action) -> anyhow::Result<String> {
        let (now, unix_s) = (self.now, self.unix_s(self.nodes[id].at));
        let (node, world) = (&mut self.nodes[id], &mut self.world);
        let refused = |why: ActionRefused| anyhow!("{why:?}");
        match action {
            Action::Snapshot { .. } => {
                let via = node.slot;
                self.save_snapshot(via).context("k3s does not answer")?;
                self.nodes[id].snapshot_taken = Some(unix_s);
            }
            Action::Drain { .. } | Action::Uncordon { .. } | Action::Label { .. } | Action::Apply { .. } => {
                ensure!(world.is_ready(node.slot), "k3s does not answer");
                return self
                    .edit_object(action)
                    .context("Error from server (NotFound): the node is not found");
            }
            Action::DeleteNode { node: name } => {
                match world.delete_node(node.slot, name.as_str(), now) {
                    Ok(_) | Err(ActionRefused::NoSuchNode) => self.objects.remove(name),
                    Err(why) => return Err(refused(why)),
                };
                for node in self.nodes.iter_mut().filter(|node| node.name() == name) {
                    (node.is_registered, node.was_deleted) = (false, true);
                }
            }
            Action::MoveLeader { to } => {
                world.transfer_leadership(node.slot, MemberId(*to), now).map_err(refused)?
            }
            Action::RemoveMember { id: member, name, .. } => {
                let (via, member) = (node.slot, MemberId(*member));
                let list = world.member_list_as_seen_by(via).map_err(|why| anyhow!(why.text()))?;
                if list.iter().any(|it| it.id == member && it.name == *name) {
                    self.check_removal(member);
                    self.world.remove_member(via, member, now).map_err(refused)?;
                }
            }
            Action::StopK3s | Action::Leave => {
                node.is_held = true;
                node.end_k3s(world, Unit::Inactive);
            }
            Action::StartK3s => (node.is_held, node.run.is_held_until_boot) = (false, false),
            Action::SwitchVersions { to } => {
                ensure!(
                    node.manifest().versions() == *to && node.downloaded.as_ref() == Some(to),
                    "it has another manifest"
                );
                node.run.memory.install_again();
                node.end_k3s(world, Unit::Due(now));
                let before = std::mem::replace(&mut node.version, to.clone());
                self.check_switch(id, &before);
            }
            Action::WriteSystem { to, .. } => node.systems.write(*to)?,
            Action::SwitchSystem { to, .. } if node.systems.seen().running.id == *to => {}
            Action::SwitchSystem { to, ready_within_s } => {
                node.systems.arm(*to, *ready_within_s)?;
                self.check_image(to.image);
                self.shut_down(id);
                self.switch_on(self.nodes[id].at);
            }
            Action::Reboot { reinstall } => {
                node.systems.has_rolled_back |= node.systems.is_on_trial();
                node.marker.iter_mut().for_each(|marker| marker.reinstall_pending |= *reinstall);
            }
            Action::ShutDown => node.run.is_held_until_boot = true,
            Action::Defragment => ensure!(world.is_running(node.slot), "etcd does not answer"),
            // No pod uses a volume here.
            Action::EndVolumeUsers { .. } | Action::Unknown => {}
        }
        Ok(String::new())
    }

    /// `None` if there is no such Node.
    fn edit_object(&mut self, action: &Action) -> Option<String> {
        match action {
            Action::Drain { node, .. } => {
                let before = self.objects.get_mut(node)?.cordoned.replace(true);
                return Some(format!(
                    "node/{node} {}cordoned",
                    if before == Some(true) { "already " } else { "" }
                ));
            }
            Action::Uncordon { node } => self.objects.get_mut(node)?.cordoned = Some(false),
            Action::Label { node, labels, taints, .. } => {
                let object = self.objects.get_mut(node)?;
                (object.labels, object.taints) = (labels.clone(), taints.clone());
            }
            _ => {}
        }
        Some(String::new())
    }
}
