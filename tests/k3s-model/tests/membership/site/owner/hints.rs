//! Does what a hint says. A hint offers choices, separated by `;`. The owner takes the first one whose condition is true,
//! and knows for that which hardware is dead.

use super::requests::{Request, WINDOW};
use crate::site::Site;
use crate::site::faults::Fault;
use crate::site::machine::mac;
use crate::site::node::FATAL;
use crate::site::node::Node;
use muster::api::admission::Approve;
use muster::api::apply::Overwrite;
use muster::api::node::NodeAction;
use muster::api::rollout::RolloutAction;
use muster::api::routes;
use muster::api::status::ClusterStatus;
use muster_protocol::keys::Fingerprint;

/// A hint, and the place of the node for which status shows it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Hint {
    pub(super) place: Option<usize>,
    pub(super) text: String,
}

/// `None`: this choice does not apply, or needs no action.
type Followed = Option<Result<(), String>>;

pub(super) fn list_hints(status: &ClusterStatus) -> Vec<Hint> {
    let of_machines =
        status.machines.iter().enumerate().map(|(place, machine)| (Some(place), &machine.conditions));
    let lists = of_machines.chain([(None, &status.cluster.conditions)]);
    lists
        .flat_map(|(place, list)| {
            list.iter().filter_map(move |it| Some(Hint { place, text: it.hint.clone()? }))
        })
        .collect()
}

impl Site {
    /// An impatient owner, in the middle of the faults.
    pub(super) fn follow_hints_once(&mut self) -> Result<(), String> {
        list_hints(&self.service.status().ok_or("the provisioner is off")?)
            .iter()
            .for_each(|hint| self.follow(hint, 0));
        Ok(())
    }

    /// If a command is refused, the owner follows that refusal's hint, up to `depth` times.
    pub(super) fn follow(&mut self, hint: &Hint, depth: u32) {
        for choice in hint.text.split(';').map(str::trim) {
            let Some(outcome) = self.take_choice(hint.place, choice, depth) else { continue };
            let about = hint.place.map_or("the cluster".into(), |place| self.name(place).to_string());
            self.log_outcome(&format!("for {about}, the hint `{choice}`"), &outcome);
            let Err(refusal) = outcome else { return };
            if let Some((_, text)) = refusal.split_once("hint: ").filter(|_| depth > 0) {
                self.follow(&Hint { place: hint.place, text: text.trim_end_matches(')').into() }, depth - 1);
            }
        }
    }

    fn take_choice(&mut self, place: Option<usize>, choice: &str, depth: u32) -> Followed {
        let words: Vec<&str> = choice.split([' ', ',']).filter(|word| !word.is_empty()).collect();
        let named = words.iter().find_map(|word| self.find_place(word)).or(place);
        let says = |phrase: &str| choice.contains(phrase);
        if says("fix cluster.toml") {
            return self
                .service
                .config()
                .text
                .contains(FATAL)
                .then(|| self.request(Request::DeleteFatalValues));
        } else if says("muster-agent recover") && !says("recovered") {
            return self.has_lost_majority().then(|| self.recover_on_survivor());
        } else if says("to replace the machine") {
            return named
                .filter(|it| self.machines[self.holder(*it)].is_dead)
                .map(|place| self.replace_machine(place));
        } else if says("turn it off") {
            (0..self.machines.len())
                .filter(|at| self.is_retired(*at) && !self.is_admitted(*at))
                .collect::<Vec<_>>()
                .into_iter()
                .for_each(|at| self.switch_off(at));
        } else if says("turn that machine off") {
            let key = self.service.row(&self.name(named?)).key()?;
            let at = (0..self.machines.len()).find(|at| self.read_screen(*at) == key)?;
            self.declare_mac(named?, at).ok()?;
            return self.take_choice(place, "turn it off", depth);
        } else if says("power it off") {
            let (name, holder) = (self.name(named?), self.holder(named?));
            let address = self.entry(named?).address.map(|it| it.address);
            let running = self
                .nodes
                .iter()
                .filter(|node| node.run.is_on && (*node.name() == name || Some(node.address()) == address));
            self.switch_off(
                running
                    .filter(|node| node.at != holder || !says("or wait"))
                    .min_by_key(|node| node.at == holder)?
                    .at,
            );
        } else if says("connect a system disk") && self.machines[self.holder(named?)].is_dead {
            // The entry already names another machine, so the owner replaces both.
            return Some(self.replace_machine(named?));
        } else if says("correct `disk`") {
            let key = format!("machine/{}/disk", place?);
            return Some(self.apply(|file| file.remove(&key)));
        } else if says("add a [[machine]]") {
            let at = self.add_machine(false);
            return Some(self.apply(|file| file.add_entry(at, "server")));
        } else if says("muster-agent leave") {
            self.reset_own_system(self.holder(named?));
        } else if says("restore them in cluster.toml") {
            let (place, entry) = (named?, self.entry(named?).clone());
            let all = self.service.config().machines.clone();
            // A swap of roles can only be undone as a whole.
            return Some(
                self.apply(|file| file.set_identity(place, &entry.name, entry.role, entry.address)).or_else(
                    |_| {
                        self.apply(|file| {
                            all.iter().enumerate().for_each(|(place, it)| {
                                file.set_identity(place, &it.name, it.role, it.address)
                            })
                        })
                    },
                ),
            );
        } else if says("if it has a fresh OS") && self.node(named?).is_some() {
            return None;
        } else if says("muster apply --overwrite") {
            return Some(self.apply_as(Overwrite::Always, |_| {}));
        } else if says("muster apply with your newest cluster.toml") {
            return self.owner.lost_file.is_some().then(|| self.apply_lost_file());
        } else if says("if its OS image is at fault") {
            let is_bad = self.node(named?)?.systems.is_bad();
            return is_bad.then(|| self.send_request(Request::Reinstall(named.unwrap())));
        } else if says("muster apply with the newest file") || says("muster apply on the host") {
            return Some(self.apply(|_| {}));
        } else if says("raise `version`") {
            return Some(self.send_request(Request::Upgrade));
        } else if says("declare it so") {
            return Some(self.declare_installs());
        } else if says("for another machine") {
            return self.admit_another_machine(named?);
        } else if says("power-cycle it") || says("let it boot from the network") {
            self.power_cycle(self.holder(named?));
        } else if says("systemctl restart") {
            self.inject(Fault::KillK3s(self.holder(named?)));
        } else if says("start the other servers") {
            let off = self.list_survivors().iter().find(|node| self.is_off(node.at))?.at;
            self.switch_on(off);
        } else if says("muster discovery open") {
            self.power_cycle(self.holder(named?));
            return Some(self.ask(routes::OPEN_DISCOVERY, &WINDOW).map(drop));
        } else if (says("cancel it") || says("cancels it") || says("withdraws"))
            && (depth < 2 || self.is_change_young(named))
        {
            // The owner waits first.
            return None;
        } else {
            let commands = words.split(|word| *word == "muster").skip(1);
            return commands
                .filter_map(|command| self.run_command(command, named, depth))
                .reduce(Result::and);
        }
        Some(Ok(()))
    }

    /// The owner's own file has the later installs, unless it has changed again.
    fn declare_installs(&mut self) -> Result<(), String> {
        let own = self.owner.lost_file.is_some().then(|| self.apply_lost_file());
        if own == Some(Ok(())) {
            return Ok(());
        }
        let mut edited = self.pull();
        for place in 0..self.places() {
            let entry = self.entry(place);
            let is_other = |node: &&Node| {
                (node.name(), node.role(), node.manifest().network.address)
                    != (&entry.name, entry.role, entry.address)
            };
            let Some(node) = self.node(place).filter(is_other) else { continue };
            edited.set_identity(place, node.name(), node.role(), node.manifest().network.address);
        }
        self.apply(|file| *file = edited).or_else(|refusal| own.unwrap_or(Err(refusal)))
    }

    pub(super) fn declare_mac(&mut self, place: usize, at: usize) -> Result<(), String> {
        self.apply(|file| file.set_toml(&format!("machine/{place}/mac"), &format!("['{}']", mac(at))))
    }

    fn is_change_young(&self, place: Option<usize>) -> bool {
        let record = self.service.record();
        let change = place.and_then(|place| record.change_of(&self.name(place))).or(record.change.as_ref());
        change
            .is_some_and(|it| self.owner.changes_seen.get(&it.fence).is_none_or(|at| self.now < at + 240_000))
    }

    fn admit_another_machine(&mut self, place: usize) -> Followed {
        if self.machines[self.holder(place)].is_dead {
            let (at, _) = self.take_spare(place).ok()?;
            self.declare_mac(place, at).ok()?;
            self.run_for(15);
        }
        let (name, key) = (self.name(place), self.read_screen(self.holder(place)));
        (self.service.row(&name).key() != Some(key))
            .then(|| self.ask_at(routes::APPROVE, &name, &Approve { key, replace: true }))
    }

    fn run_command(&mut self, words: &[&str], place: Option<usize>, depth: u32) -> Followed {
        let request = match words {
            ["node", "reinstall", _, "--key", key, ..] => {
                let (place, at) = (place?, self.holder(place?));
                if !self.machines[at].is_dead {
                    let key = key.parse().ok().filter(|key| *key == self.read_screen(at))?;
                    self.check_need(place);
                    return Some(self.reinstall(place, Some(key), None));
                }
                Request::NewPc(place)
            }
            ["node", "reinstall", ..] => {
                self.check_need(place?);
                Request::Reinstall(place?)
            }
            ["node", "approve", name, key, "--replace-key", ..] => {
                let key = key.parse().ok()?;
                if !self.is_in_own_file(key) {
                    // A cancel has put the earlier machine back into the file, but this one has joined.
                    let (place, at) =
                        (place?, self.list_survivors().iter().find(|it| it.key.fingerprint() == key)?.at);
                    self.declare_mac(place, at).ok()?;
                }
                return Some(self.ask_at(routes::APPROVE, name, &Approve { key, replace: true }));
            }
            ["node", "approve", ..] => Request::Approve(place?),
            ["node", "install", ..] | ["plan", ..] => Request::Install(place?),
            ["node", "accept-disk", ..] => Request::AcceptDisk(place?),
            ["node", "remove", _, "--erase", ..] => Request::RemoveAndErase(place?),
            ["node", action, ..] => {
                Request::Node(serde_json::from_value::<NodeAction>((*action).into()).ok()?, place?)
            }
            ["adopt", ..] => Request::Adopt(place?),
            ["rollout", "resume", ..] => Request::Rollout(RolloutAction::Resume),
            ["rollout", "retry", ..] => Request::Rollout(RolloutAction::Retry),
            ["image", "build", ..]
                if words.contains(&"--fresh") || self.service.record().rollout.queue.is_empty() =>
            {
                self.build_image(false);
                return Some(Ok(()));
            }
            ["apply", "--system", ..] if self.service.record().rollout.queue.is_empty() => {
                match self.owner.last_image {
                    Some(n) if n % 2 == 1 => Request::UpdateOs { is_bad: false },
                    Some(_) | None => Request::RetryOsUpdate,
                }
            }
            ["cluster", "unlock", ..] => Request::Unlock,
            ["cluster", "thaw", ..] => Request::Thaw,
            ["cluster", "recovered", ..] => Request::Recovered(place?),
            ["cluster", "init", "--without", ..] if self.node(place?).is_none() => Request::Without(place?),
            ["cluster", "init", "--abandon", ..]
                if self.list_survivors().is_empty() && (self.owner.snapshot.is_none() || depth > 2) =>
            {
                Request::Abandon(place?)
            }
            ["cluster", "restore", ..] if self.list_survivors().is_empty() => Request::RestoreCluster,
            _ => return None,
        };
        Some(self.send_request(request))
    }

    /// No hint calls such a machine retired, even if a restored `cluster.toml` lacks its MAC address.
    pub(super) fn is_admitted(&self, at: usize) -> bool {
        (0..self.places())
            .any(|place| self.service.row(&self.name(place)).key() == Some(self.read_screen(at)))
    }

    /// The owner knows which of two machines is the replacement.
    fn is_in_own_file(&self, key: Fingerprint) -> bool {
        let mut files = self.owner.lost_file.iter().chain([&self.service.config().text]);
        let at = (0..self.machines.len()).find(|at| self.read_screen(*at) == key);
        at.is_some_and(|at| files.any(|text| text.contains(&mac(at).to_string())))
    }

    /// Call this before a hint's reinstall.
    fn check_need(&mut self, place: usize) {
        let entry = self.entry(place);
        let is_as_declared = self.node(place).is_some_and(|node| {
            // The Node with its name then belongs to the later install.
            let is_replaced = !node.is_registered
                && self.nodes[node.slot.0 + 1..]
                    .iter()
                    .any(|it| it.name() == node.name() && it.is_registered);
            *node.name() == entry.name && node.role() == entry.role && node.has_kubelet() && !is_replaced
        });
        let is_planned = self.service.config().held_identity(&entry.name).is_some()
            || self.service.record().change_of(&entry.name).is_some()
            || self.service.row(&entry.name).former_install.is_some();
        if self.works(place) && is_as_declared && !is_planned {
            self.violate(format!("a hint erases a node needlessly: {}", entry.name));
        }
    }
}
