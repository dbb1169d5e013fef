//! Finds the conditions of a machine that only the provisioner knows.

use super::{Sources, not_adopted};
use crate::api::status::{MachinePart, MachineState};
use crate::boot::table::BootTable;
use crate::cluster::evidence::lost_quorum;
use crate::cluster::identities::may_change_identity;
use crate::cluster::permit::Disruption;
use crate::cluster::phases::Work;
use crate::cluster::reasons::Refusal;
use crate::config::checked::{MachineConfig, Os};
use crate::context::Now;
use crate::machines::admission::take_over;
use crate::machines::keys::is_server;
use crate::machines::orders::may_write_disk;
use crate::machines::reinstall::find_blocking_partitions;
use crate::machines::settings;
use crate::recovery::later_installs::LaterProgress;
use crate::recovery::resync::describe_standing;
use crate::status::activity::explains_membership;
use crate::status::live::{LiveStatus, SILENT_MS};
use crate::status::machine_conditions::{describe_silence, hint_for_silence};
use crate::status::observed::NEWER_AGENT;
use crate::status::{boot_failure, timeline};
use crate::store::http_port::SavedHttpPort;
use crate::store::rows::{BootTrace, MachineRow, PendingKey};
use crate::store::{Read, StoreError};
use muster_protocol::beacon::DEFAULT_HTTP_PORT;
use muster_protocol::capability::Capability;
use muster_protocol::condition::{Condition, ConditionCode, Conditions};
use muster_protocol::hint::Hinted;
use muster_protocol::ids::{NodeName, Role};
use muster_protocol::quorum::has_joined;
use muster_protocol::staged::is_working;
use muster_protocol::status::{State, Status};

/// A key that asked within this time still claims its name; the time is saved once a minute.
const CLAIMS_MS: u64 = 120_000;
/// The slowest known machines need half of this from power-on, or from a restart, to the first word of the agent.
const STARTING_MS: u64 = 300_000;
const START_DEADLINE_MS: u64 = 600_000;

impl Sources<'_> {
    /// Whether the machine is there, and if not, why. It also sets the state of a machine that does not report.
    pub(super) fn check_presence(
        &self,
        now: Now,
        machine: &MachineConfig,
        row: &MachineRow,
        table: &BootTable,
        part: &mut MachinePart,
    ) -> Conditions {
        let live = self.observed.live(&machine.name);
        let silence = match live {
            Some(live) => live.silent_for(now.mono_ms).map(|ms| describe_silence(ms, &part.state)),
            None => part.last_seen_unix_ms.map(|_| "not seen since the provisioner started".into()),
        };
        if silence.is_some() {
            part.state = MachineState::Silent;
            (part.step, part.usage) = Default::default();
        }
        let mut found = Conditions::default();
        if matches!(part.state, MachineState::Silent | MachineState::Unseen) {
            let trace = self.observed.trace(machine, row);
            let dhcp = self.cx.config.provisioner.dhcp;
            part.boot_failure = trace.and_then(|trace| {
                boot_failure::reason(machine, dhcp, table, trace, part.last_seen_unix_ms, now.unix_ms)
            });
            found.extend(part.boot_failure.iter().map(|text| ConditionCode::BootFailed.because(text)));
            // The silence is that of the old key. The new one asks again within seconds.
            let has_new_key = silence.is_some()
                && live.is_none()
                && row.admitted.is_some_and(|key| {
                    key.at_unix_ms > row.last_seen_unix_ms
                        && now.unix_ms.saturating_sub(key.at_unix_ms) < SILENT_MS
                });
            if has_new_key || is_starting(now.unix_ms, trace, live) {
                part.state = MachineState::Starting;
                part.conditions = Conditions::default();
                if found.is_empty() {
                    found.add(ConditionCode::Starting.because("its agent is not running yet"));
                }
                return found;
            }
        }
        if machine.os == Os::Keep && row.admitted.is_none() && row.pending.is_empty() {
            part.conditions = Conditions::default();
            found.add(ConditionCode::NotAdopted.hinted(not_adopted(&machine.name)));
        } else if let Some(message) = silence {
            // A failed boot has its own next step. A change explains only the silence of a restart.
            let is_overdue =
                now.mono_ms.saturating_sub(live.map_or(0, |live| live.heard_mono_ms)) >= STARTING_MS;
            let needs_hint = (part.change.is_none() || is_overdue) && found.is_empty();
            let hint = needs_hint.then(|| match live {
                None if now.mono_ms < SILENT_MS => {
                    "wait half a minute; the provisioner has just started".into()
                }
                Some(_) | None => self.hint_for_dead_node(now, machine),
            });
            found.add(Condition { hint, ..ConditionCode::Silent.because(message) });
        } else if part.state == MachineState::Unseen && found.is_empty() {
            let hint = "power it on, and let it boot from the network";
            found.add(ConditionCode::Unseen.because("not seen yet").with_hint(hint));
        }
        found
    }

    /// An install has no trial, so nothing else notices an OS image with which k3s cannot work.
    pub(super) fn check_start(&self, now: Now, name: &NodeName) -> Option<Condition> {
        let status = self.observed.recent_status(name, now, SILENT_MS)?;
        let is_overdue = status.uptime_ms > START_DEADLINE_MS
            && status.systems.as_ref().is_some_and(|it| !it.on_trial)
            && status.evidence.k3s.as_ref().is_some_and(|k3s| k3s.unit != "inactive")
            && status.stages.iter().all(|stage| stage.step != "ready")
            && !is_working(&status.evidence)
            && self.cluster.recent_reports(now.mono_ms, SILENT_MS).any(|it| it.is_serving_voter());
        is_overdue.then(|| {
            ConditionCode::StartOverdue.because("it has not become ready within ten minutes of its boot").with_hint(format!(
                "muster node logs {name} --unit k3s; if its OS image is at fault, build a better one and run muster node reinstall {name}"
            ))
        })
    }

    /// Names the command that replaces the node, once a machine waits that could take its place.
    pub(super) fn hint_for_dead_node(&self, now: Now, machine: &MachineConfig) -> String {
        let name = &machine.name;
        let mut candidates: Vec<_> = self.observed.new_claimants(name, now).collect();
        if candidates.is_empty() {
            candidates = self.discovery.waiting(&self.cx.config);
            candidates.retain(|found| !self.observed.retired.contains(found.key));
        }
        let key = match (machine.os, &*candidates) {
            (Os::Keep, _) | (_, []) => return hint_for_silence(name.as_str(), machine.os == Os::Keep),
            (Os::Muster, [only]) => only.key.to_string(),
            (Os::Muster, _) => "FINGERPRINT".into(),
        };
        format!(
            "check its power and cable; to replace it with the machine whose screen shows this key, muster node reinstall {name} --key {key}"
        )
    }

    /// Whether it waits for the reinstall that gives it its new name, role or address.
    pub(super) fn check_identity(
        &self,
        view: &impl Read,
        now: Now,
        name: &NodeName,
        row: &MachineRow,
    ) -> Result<Option<Condition>, StoreError> {
        let config = &self.cx.config;
        let record = self.cluster.record();
        if let Some(later) = self.observed.later_installs.describe_identity(name) {
            return Ok(Some(later));
        }
        // It was off during its removal, and was then adopted under another name or role.
        let adopted = self.observed.recent_status(name, now, SILENT_MS).filter(|it| it.adopted);
        if let Some((former, role)) = adopted.and_then(|it| it.node.as_ref().zip(it.role))
            && (former != name || config.machine(name).is_some_and(|it| it.role != role))
        {
            let hint = format!("run muster-agent leave on it, then muster adopt {name} --ssh USER@HOST");
            return Ok(Some(
                ConditionCode::ReinstallDue
                    .because(format!("its agent still runs as the {role} {former}"))
                    .with_hint(hint),
            ));
        }
        let message = match config.held_identity(name) {
            held if record
                .change_of(name)
                .is_some_and(|it| held.is_some() || it.work.upgrade_phase().is_none()) =>
            {
                return Ok(None);
            }
            Some(change) => format!("cluster.toml gives it {}, which needs a reinstall", change.describe()),
            None if row.former_name(row.marker.map(|marker| marker.order)).is_some() => {
                "its install has its former name, role or address, so k3s stays stopped".into()
            }
            None => return Ok(None),
        };
        let moment = self.cx.moment(view, now)?;
        let code = ConditionCode::ReinstallDue;
        Ok(Some(
            match self.cluster.with_view(&moment, |view| may_change_identity(config, record, view, name)) {
                Ok(())
                    if record.change.is_none()
                        || config.servers().any(|it| it.name == *name)
                            && self.cluster.may_begin(&moment, name, Disruption::Reinstall).is_ok() =>
                {
                    code.because(message).with_hint(format!("muster node reinstall {name}"))
                }
                Ok(()) => code.because(format!("{message}; a server is changing first")),
                Err(why @ Refusal::LostServerIdentity(_)) => {
                    code.because(format!("{message}; {}", Hinted::of_error(&why).one_line()))
                }
                // The successor has its own hint.
                Err(why) => code.because(format!("{message}; {}", Hinted::of_error(&why).message)),
            },
        ))
    }

    /// What concerns its key and its place in the cluster.
    pub(super) fn check_membership(
        &self,
        view: &impl Read,
        now: Now,
        machine: &MachineConfig,
        row: &MachineRow,
        part: &MachinePart,
    ) -> Result<Conditions, StoreError> {
        let name = &machine.name;
        let mut found = Conditions::default();
        found.extend(
            row.key().and_then(|key| self.observed.clones.find(now, key)).map(|it| it.to_condition()),
        );
        let claims = |pending: &&PendingKey| {
            now.unix_ms.saturating_sub(pending.last_unix_ms) < CLAIMS_MS
                && !self.observed.retired.contains(pending.key.fingerprint())
        };
        let later = &self.observed.later_installs;
        let claimants = row.pending.iter().filter(|_| row.admitted.is_some()).filter(claims);
        let claimants = claimants.map(|other| other.key.fingerprint());
        if let Some(key) = claimants.min_by_key(|key| later.find_progress(name, *key).is_none()) {
            let message = format!("another machine claims this name with key {key}");
            let command = later.find_approval(name, key).unwrap_or_else(|| take_over(machine, key));
            let runs_etcd = self.observed.recent_status(name, now, SILENT_MS).is_some()
                && self.cluster.servers().get(name).is_some_and(|it| it.report.own.is_some());
            let hint = match later.find_progress(name, key) {
                Some(LaterProgress::BlankServer) if runs_etcd => {
                    "turn that machine off, and declare the MAC address of this one, which runs etcd".into()
                }
                Some(_) | None => format!("if it is the replacement, {command}"),
            };
            found.add(ConditionCode::NameClaimed.because(message).with_hint(hint));
        }
        let running = self.observed.recent_status(name, now, SILENT_MS);
        if let Some(status) =
            running.filter(|_| row.admitted.is_none() && (!row.is_removed() || self.has_returned(now, name)))
        {
            let hint = format!(
                "if it has joined etcd, or if you added it after the provisioner's backup, muster node approve {name} {}",
                status.key
            );
            found.add(
                ConditionCode::NotAdmitted
                    .because("it is running, but its key is not admitted")
                    .with_hint(hint),
            );
        } else if let Some(status) = running.filter(|_| row.admitted.is_none() && part.change.is_some()) {
            let why = "it was off when it was removed, and its agent takes no commands any more";
            let hint = match status.adopted {
                true => "run muster-agent leave on it".into(),
                false => format!("muster node approve {name} {} lets the removal stop it", status.key),
            };
            found.add(ConditionCode::NotAdmitted.because(why).with_hint(hint));
        } else if running.is_some_and(|it| !it.adopted) && row.admitted.is_some() && row.inventory.is_none() {
            let why = "it gets no manifest until its boot image has reported its hardware";
            found.add(
                ConditionCode::RebootRequired.because(why).with_hint(format!("muster node reboot {name}")),
            );
        }
        if let Some(admitted) = row.admitted
            && machine.role == Role::Server
            && self.observed.status(name).is_some_and(Status::is_of_a_node)
            && !is_server(&self.cx.config, view, name)?
        {
            let message = "its key was admitted by an admission window, but no install is on record, so it cannot join the cluster";
            let hint = format!("muster node approve {name} {}", admitted.key.fingerprint());
            found.add(ConditionCode::NotAdmitted.because(message).with_hint(hint));
        }
        found.extend(running.and(self.cluster.standing(name)).and_then(describe_standing));
        let partitions =
            self.cluster.record().change_of(name).and_then(|it| find_blocking_partitions(row, it));
        found.extend(partitions.map(|why| ConditionCode::DiskNotEmpty.because(why.to_string())));
        // Why k3s does not start is of interest once the installed system runs. Other changes are shown as activities.
        let runs = matches!(
            part.state,
            MachineState::Reported(State::Installed | State::Joining | State::Ready | State::Degraded)
        );
        let work = self.cluster.record().change_of(name).map(|change| &change.work);
        // The hint for a machine that was replaced after the backup could erase its successor.
        let has_successor = later.keys.contains_key(name) && found.has(ConditionCode::NameClaimed);
        if runs && !has_successor && matches!(work, None | Some(Work::Init { .. } | Work::Join { .. })) {
            let wait = self.cluster.waiting().get(name);
            found.extend(wait.map(|wait| ConditionCode::ClusterWaits.hinted(wait.to_hinted())));
        }
        if self.cluster.quorum().is_lost(now.mono_ms) && self.has_member(now, name) {
            let advice = lost_quorum(self.cluster.servers(), now.mono_ms);
            found.add(ConditionCode::QuorumLost.hinted(advice.to_hinted()));
        }
        Ok(found)
    }

    /// Whether a node that counts as removed is in the cluster. It was installed after the backup, or was cut off during its
    /// removal and still had a grant.
    pub(super) fn has_returned(&self, now: Now, name: &NodeName) -> bool {
        let servers =
            self.cluster.recent_reports(now.mono_ms, SILENT_MS).filter_map(|it| it.report.own.as_ref());
        let is_listed =
            servers.flat_map(|own| own.members.iter().flatten()).any(|it| it.node() == Some(name.as_str()));
        self.observed.status(name).is_some_and(|it| {
            is_listed && it.evidence.etcd.is_some()
                || self.observed.later_installs.find_progress(name, it.key).is_some()
                    && is_working(&it.evidence)
        })
    }

    /// Whether its agent is too new for this provisioner, or too old for `cluster.toml`.
    pub(super) fn check_agent(&self, machine: &MachineConfig, part: &MachinePart) -> Conditions {
        let config = &self.cx.config;
        let mut found = Conditions::default();
        if self.observed.live(&machine.name).is_some_and(|live| live.newer_agent) {
            found.add(ConditionCode::AgentTooNew.because(NEWER_AGENT));
        }
        let ignored =
            self.observed.status(&machine.name).and_then(|it| settings::ignored(config, machine, it));
        found.extend(ignored.map(|why| ConditionCode::AgentTooOld.hinted(why)));
        let has_settings = config.kata_of(machine).is_some_and(|kata| !kata.settings.is_empty());
        if has_settings && part.evidence.kata.is_some() && part.agent_lacks(Capability::KataSettings) {
            let condition =
                ConditionCode::AgentTooOld.because("its agent is too old for the settings in [kata]");
            found.add(condition.with_hint("muster apply --system, or muster adopt if it keeps its own OS"));
        }
        found
    }

    /// An older agent reads the port for downloads from the beacon at boot. On an adopted machine, it assumes port 80.
    pub(super) fn check_http_port(
        &self,
        view: &impl Read,
        machine: &MachineConfig,
    ) -> Result<Option<Condition>, StoreError> {
        let is_old = |status: &Status| status.is_of_a_node() && !status.supports(Capability::HttpPort);
        let Some(live) =
            self.observed.live(&machine.name).filter(|live| live.status.as_ref().is_some_and(is_old))
        else {
            return Ok(None);
        };
        let port = SavedHttpPort::read(view)?;
        let hint = match machine.os {
            Os::Keep if port.number != DEFAULT_HTTP_PORT => "run muster adopt for it again".into(),
            Os::Muster if live.kernel_unix_ms < port.since_unix_ms => {
                format!("muster node reboot {}", machine.name)
            }
            Os::Keep | Os::Muster => return Ok(None),
        };
        let message = format!("its agent may not know that downloads have moved to port {}", port.number);
        Ok(Some(ConditionCode::AgentTooOld.because(message).with_hint(hint)))
    }

    /// Whether the installer was only told to wait until its reinstall has taken the node out of the cluster.
    pub(super) fn waits_for_own_reinstall(
        &self,
        view: &impl Read,
        now: Now,
        name: &NodeName,
        part: &MachinePart,
    ) -> Result<bool, StoreError> {
        let Some(change) = self.cluster.record().change_of(name) else { return Ok(false) };
        let has_left = may_write_disk(self.cluster, &self.cx.moment(view, now)?, name).is_ok();
        Ok(part.state == MachineState::Reported(State::Waiting)
            && part.conditions.has(ConditionCode::StillMember)
            && explains_membership(&change.work, has_left))
    }

    /// It reports, and is one of several members of etcd.
    fn has_member(&self, now: Now, name: &NodeName) -> bool {
        let heard = self
            .cluster
            .servers()
            .get(name)
            .filter(|heard| now.mono_ms.saturating_sub(heard.at_ms) <= SILENT_MS);
        heard.is_some_and(|heard| has_joined(&heard.report.record, heard.report.own.as_ref()))
            && self.cx.config.servers().count() > 1
    }
}

/// A machine without a word from its agent is starting if it announced a restart or its firmware loads a boot file.
fn is_starting(unix_ms: u64, trace: Option<&BootTrace>, live: Option<&LiveStatus>) -> bool {
    let announced = live.filter(|live| live.restarts).map(|live| live.heard_unix_ms);
    let last_heard = live.map_or(0, |live| live.heard_unix_ms);
    let firmware = trace.and_then(timeline::newest).filter(|at| *at > last_heard);
    announced.max(firmware).is_some_and(|since| unix_ms.saturating_sub(since) < STARTING_MS)
}
