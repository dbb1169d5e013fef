//! What the owner can ask for.

use super::ErasingCommand;
use super::edits::Harm;
use super::file::{File, MODULES};
use crate::site::Site;
use crate::site::machine::Power;
use crate::site::service::FIRST_SYSTEM;
use muster::api::admission::{AcceptDisk, Approve, OpenWindow};
use muster::api::node::{ActOnNode, DismissRestarts, NodeAction};
use muster::api::os_update::ApplySystem;
use muster::api::rollout::RolloutAction;
use muster::api::routes;
use muster::cluster::permit::Disruption;
use muster_protocol::ids::Digest;

pub(super) const WINDOW: OpenWindow = OpenWindow { minutes: 10 };
/// An argument that only this patch release of k3s and later ones know follows this.
pub(crate) const NEEDS_PATCH: &str = "since-patch-";

/// A number is the place of an entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Request {
    Node(NodeAction, usize),
    Reinstall(usize),
    Install(usize),
    RemoveAndErase(usize),
    EraseRetired,
    /// A PC with somebody's data takes this place.
    NewPc(usize),
    /// The same, but its MAC address is applied first.
    DeclareNewPc(usize),
    DismissPc,
    AddWorker {
        has_data: bool,
    },
    DeleteLastEntry,
    Adopt(usize),
    Approve(usize),
    AcceptDisk(usize),
    OpenWindows,
    CloseWindows,
    DismissRestarts,
    StopCluster,
    Unlock,
    Rollout(RolloutAction),
    Upgrade,
    UpgradeWithOption,
    UpdateOs {
        is_bad: bool,
    },
    RetryOsUpdate,
    AddArgument,
    AddModule,
    AddFatal(Harm),
    DeleteFatalValues,
    Edit {
        key: &'static str,
        place: usize,
        removes: bool,
    },
    NewGateway,
    Rename(usize),
    NewAddress(usize),
    SwapRoles(usize, usize),
    /// The first three entries become servers.
    Grow,
    Without(usize),
    Abandon(usize),
    Recovered(usize),
    Thaw,
    /// The owner switches all servers off for it. They may return with their disks.
    RestoreCluster,
    SaveBackup,
    RestoreProvisioner,
    /// Somebody copies the backup's rows over the store, without `muster restore`.
    PutStoreBack,
    EditManifests {
        is_refused: bool,
    },
    AddOperator {
        is_reader: bool,
    },
    RemoveOperator,
    Destroy,
    CancelDestroy,
    FinishDestroy,
    FollowHints,
}

impl Site {
    pub(crate) fn request(&mut self, request: Request) -> Result<(), String> {
        let outcome = self.send_request(request);
        self.log_outcome(&format!("{request:?}"), &outcome);
        outcome
    }

    pub(super) fn log_outcome(&mut self, what: &str, outcome: &Result<(), String>) {
        self.log(match outcome {
            Ok(()) => what.into(),
            Err(refusal) => format!("{what} is refused: {}", refusal.replace('\n', " ")),
        });
    }

    pub(super) fn send_request(&mut self, request: Request) -> Result<(), String> {
        let (n, places) = (self.owner.next_number(), self.places());
        let key = |place: usize, key: &str| format!("machine/{}/{key}", place % places);
        match request {
            Request::Node(action, place) => self.act(place, action).map(drop),
            Request::Reinstall(place) => self.reinstall(place, None, None),
            Request::Install(place) => self.order_install(place),
            Request::RemoveAndErase(place) => self.remove_and_erase(place),
            Request::EraseRetired => self.erase_retired(),
            Request::NewPc(place) => self.replace_machine(place),
            Request::DeclareNewPc(place) => {
                let (at, place) = self.take_spare(place)?;
                let old = self.holder(place);
                let text = self.service.config().text.clone();
                self.declare_mac(place % places, at)?;
                self.replace_machine(place).inspect_err(|_| {
                    if self.declare_mac(place % places, old).is_err() {
                        self.owner.lost_file.get_or_insert(text);
                    }
                })
            }
            Request::DismissPc => {
                let last = self.machines.len() - 1;
                self.owner.spares.retain(|_, at| *at != last);
                self.ask_at(routes::DISMISS, &self.read_screen(last), &())
            }
            Request::AddWorker { has_data } => {
                let at = self.add_machine(has_data);
                self.apply(|file| file.add_entry(at, "worker"))
            }
            // Every step is about some entry.
            Request::DeleteLastEntry if places == 1 => Err("it is the only entry".into()),
            Request::DeleteLastEntry => self.apply(|file| file.delete_entry(places - 1)),
            Request::Adopt(place) => self.adopt(place),
            Request::Approve(place) => self.ask_at(
                routes::APPROVE,
                &self.name(place),
                &Approve { key: self.read_screen(self.holder(place)), replace: false },
            ),
            Request::AcceptDisk(place) => {
                let machine = self.machines[self.holder(place)].firmware_key.public().fingerprint();
                self.ask_at(routes::ACCEPT_DISK, &self.name(place), &AcceptDisk { machine })
            }
            Request::OpenWindows => self
                .ask(routes::OPEN_WINDOW, &WINDOW)
                .and(self.ask(routes::OPEN_DISCOVERY, &WINDOW))
                .map(drop),
            Request::CloseWindows => {
                self.ask(routes::CLOSE_DISCOVERY, &()).and(self.ask(routes::CLOSE_WINDOW, &()))
            }
            Request::DismissRestarts => {
                self.ask(routes::DISMISS_RESTARTS, &DismissRestarts { nodes: Vec::new() }).map(drop)
            }
            Request::StopCluster => {
                (0..places).rev().try_for_each(|place| self.act(place, NodeAction::ShutDown).map(drop))
            }
            Request::Unlock => self.unlock(),
            Request::Rollout(action) => {
                self.ask(routes::ROLLOUT, &action)?;
                if action == RolloutAction::Retry {
                    self.witness.failed_values.clear();
                    self.witness.retries =
                        self.nodes.iter().map(|it| it.signed.get().settings.retry_before).collect();
                }
                Ok(())
            }
            Request::Upgrade => self.apply(File::raise_k3s),
            Request::UpgradeWithOption => self.apply(|file| {
                file.raise_k3s();
                file.add_argument(&format!("{NEEDS_PATCH}{}={n}", file.patch()));
            }),
            Request::UpdateOs { is_bad } => {
                self.build_image(is_bad);
                self.update_os()
            }
            Request::RetryOsUpdate => {
                self.update_os()?;
                self.owner.retried_images.extend(self.owner.last_image.map(|n| Digest([n; 32])));
                self.witness.failed_images.retain(|image| !self.owner.retried_images.contains(image));
                Ok(())
            }
            Request::AddArgument => self.apply(|file| file.add_argument(&format!("a{n}=1"))),
            Request::AddModule => self.apply(|file| file.push(MODULES, &format!("m{n}"))),
            Request::AddFatal(harm) => self.apply(|file| harm.add_to(file, n)),
            Request::DeleteFatalValues => self.apply(File::delete_fatal_values),
            Request::Edit { key, place, removes } => {
                let edited = self.edit_key(key, place, removes);
                self.apply(|file| *file = edited)
            }
            Request::NewGateway => {
                self.apply(|file| file.set("network/gateway", &format!("10.77.0.{}", 2 + n % 8)))
            }
            Request::Rename(place) => self.apply(|file| file.set(&key(place, "name"), &format!("n{n}"))),
            Request::NewAddress(place) => {
                self.apply(|file| file.set(&key(place, "address"), &format!("10.77.0.{}/24", 100 + n % 100)))
            }
            Request::SwapRoles(one, other) => {
                let roles = [(one, self.entry(other).role), (other, self.entry(one).role)];
                self.apply(|file| {
                    roles.into_iter().for_each(|(place, role)| file.set(&key(place, "role"), role.word()))
                })
            }
            Request::Grow => self.apply(|file| {
                file.set("cluster/topology", "ha");
                (0..3).for_each(|place| file.set(&key(place, "role"), "server"));
            }),
            Request::Without(place) => {
                self.owner.excepted.insert(self.name(place));
                self.ask_about(routes::WITHOUT, place)
            }
            Request::Abandon(place) => self.abandon(place),
            Request::Recovered(place) => {
                self.ask_about(routes::RECOVERED, place)?;
                // The owner has said that the other servers are lost.
                self.owner.has_confirmed_recovery = true;
                Ok(())
            }
            Request::Thaw => self
                .ask(routes::THAW, &())
                .map(|()| self.owner.confirmations.retain(|it| it.command != ErasingCommand::OldStore)),
            Request::RestoreCluster => self.restore_cluster(),
            Request::SaveBackup => {
                self.save_backup();
                Ok(())
            }
            Request::RestoreProvisioner => self.restore_provisioner(true),
            Request::PutStoreBack => self.restore_provisioner(false),
            Request::EditManifests { is_refused } => {
                let edited = self.edit_key("manifests", 0, false);
                let before =
                    std::mem::replace(&mut self.owner.manifests_version, 2 * n + u16::from(is_refused));
                self.apply(|file| *file = edited).inspect_err(|_| self.owner.manifests_version = before)
            }
            Request::AddOperator { is_reader } => self.add_colleague(is_reader),
            Request::RemoveOperator => self.remove_colleague(),
            Request::Destroy => self.confirm_teardown(),
            Request::CancelDestroy => self.cancel_teardown(),
            Request::FinishDestroy => self.finish_teardown(),
            Request::FollowHints => self.follow_hints_once(),
        }
    }

    /// Asks for a disruption of this node. A rollout chooses its nodes itself, and a join needs a server that is off.
    pub(crate) fn disrupt(&mut self, kind: Disruption, place: usize) -> Result<(), String> {
        self.request(match kind {
            Disruption::Join => {
                let spare = (self.shape.voters..self.shape.servers).find(|at| self.is_off(*at));
                return spare.map(|at| self.switch_on(at)).ok_or("no server is off".into());
            }
            Disruption::Upgrade => Request::Upgrade,
            Disruption::Settings => Request::AddArgument,
            Disruption::OsUpdate => Request::UpdateOs { is_bad: false },
            Disruption::OsRollback => Request::Node(NodeAction::Rollback, place),
            Disruption::Removal => Request::Node(NodeAction::Remove, place),
            Disruption::Defragmentation => Request::Node(NodeAction::Defragment, place),
            Disruption::PowerCut => Request::Node(NodeAction::CutPower, place),
            Disruption::Shutdown | Disruption::Teardown => Request::Node(NodeAction::ShutDown, place),
            // Any other one is the action of `muster node` with the same name.
            _ => Request::Node(serde_json::from_value(kind.word().into()).unwrap(), place),
        })
    }

    /// Returns the plan's steps, which after a cancel are its notes.
    pub(crate) fn act(&mut self, place: usize, action: NodeAction) -> Result<Vec<String>, String> {
        let (name, at, doing) = (self.name(place), self.holder(place), self.find_operation(place));
        let plan =
            self.ask_at(routes::ACT, &name, &ActOnNode { action, key: None, force: false, dry_run: false })?;
        match (action, &self.machines[at].power) {
            (NodeAction::Reinstall, _) => self.confirm_install_of(place),
            (NodeAction::Cancel, _) if doing.is_some() || plan.cancelled_drain.is_none() => {
                let is_queued = self.service.record().rollout.queue.iter().any(|next| next.node == name);
                if is_queued && doing.is_none() {
                    self.violate(format!("an OS update outlives its cancel: {name}"));
                }
                if doing.is_some() || plan.steps.iter().any(|it| it.contains("erase")) {
                    self.withdraw(place, doing);
                }
            }
            (NodeAction::CutPower, &Power::Node(id)) => {
                self.check_stop(id, "a power cut");
                self.machines[at].plug_cycles_at.get_or_insert(self.now + self.faults.stop_delay_ms);
            }
            _ => {}
        }
        Ok(plan.steps)
    }

    fn unlock(&mut self) -> Result<(), String> {
        let place = self.find_lock().and_then(|(_, holder)| self.find_place(holder.as_str()));
        let doing = place.and_then(|place| self.find_operation(place));
        self.ask(routes::UNLOCK, &())?;
        if let Some(place) = place {
            self.owner.excepted.insert(self.name(place));
            self.withdraw(place, doing);
        }
        Ok(())
    }

    fn find_operation(&self, place: usize) -> Option<Disruption> {
        self.service.record().change_of(&self.entry(place).name).map(|change| Disruption::of(&change.work))
    }

    /// The owner has cancelled what status showed for this node.
    fn withdraw(&mut self, place: usize, doing: Option<Disruption>) {
        let command = match doing {
            Some(Disruption::Reinstall) => ErasingCommand::Reinstall,
            Some(Disruption::Removal) | None => ErasingCommand::Erase,
            Some(_) => return,
        };
        let place = place % self.places();
        self.owner.last_cancel_at = self.now;
        self.owner.confirmations.retain(|it| (it.place, it.command) != (place, command));
    }

    /// k3s does not start with a bad image.
    pub(super) fn build_image(&mut self, is_bad: bool) {
        let next = (self.owner.last_image.unwrap_or(FIRST_SYSTEM) + 1).next_multiple_of(2).min(250)
            + u8::from(is_bad);
        self.owner.last_image = Some(next);
        self.service.register_system(next);
    }

    pub(super) fn update_os(&mut self) -> Result<(), String> {
        self.ask(routes::APPLY_SYSTEM, &ApplySystem { ready_within_s: Some(60), ..ApplySystem::default() })
            .map(drop)
    }
}
