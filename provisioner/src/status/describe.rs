//! Finds the state of the cluster and of each machine for `muster status`.
//!
//! An agent that is heard reports its own state. This file adds `unseen`, `starting` and `silent` for the
//! others. docs/commands.md explains all states.

use super::live::{LiveStatus, SILENT_MS};
use super::observed::{NEWER_AGENT, Observed};
use super::{activity, boot_failure, snapshots, timeline};
use crate::api::change::ChangePart;
use crate::api::os_update::{FailedUpdatePart, RolloutPart};
use crate::api::status::{
    API_VERSION, AdmissionPart, ClassFit, ClassPart, ClusterPart, ClusterStatus, EtcdPart, MachinePart,
    MachineState, OrderPart, PendingPart, ReportedPodData, StatusSource, stand_ins,
};
use crate::boot::table::BootTable;
use crate::cluster::controller::Controller;
use crate::cluster::evidence::lost_quorum;
use crate::cluster::phases::Work;
use crate::cluster::reasons::Wait;
use crate::cluster::record::{Cluster, FellBack, Rollout};
use crate::config::checked::{MachineConfig, Os};
use crate::config::read_network::networks_of_k3s;
use crate::context::{Context, Now};
use crate::machines::admission::take_over;
use crate::machines::boot_table::boot_table;
use crate::machines::discovery::Discovery;
use crate::machines::failed_updates;
use crate::machines::keys::is_server;
use crate::machines::known::machine_row;
use crate::machines::orders::newest_order;
use crate::machines::recipes;
use crate::machines::registries::registry_logins;
use crate::machines::settings;
use crate::machines::settings_rollout::{REPORT_LIFETIME_MS, SettingsRollout};
use crate::machines::window::Window;
use crate::recovery::backup::schedule::Backups;
use crate::recovery::freeze::Alarms;
use crate::recovery::snapshot_watch::SnapshotWatch;
use crate::store::rows::{BootTrace, MachineRow, OrderState, PendingKey, TIMELINES};
use crate::store::{Read, StoreError};
use muster_protocol::capability::Capability;
use muster_protocol::class::{classify, fits};
use muster_protocol::etcd::GateRecord;
use muster_protocol::ids::{NodeName, Role};
use muster_protocol::status::{State, Status};
use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::iter::successors;

/// A key that asked within this time still claims its name; the time is saved once a minute.
const CLAIMS_MS: u64 = 120_000;
/// The slowest known machines need half of this from power-on, or from a restart, to the first word of the agent.
const STARTING_MS: u64 = 300_000;

/// Everything that the status is read from.
pub struct Sources<'a> {
    pub cx: &'a Context,
    pub cluster: &'a Controller,
    pub observed: &'a Observed,
    pub window: &'a Window,
    pub discovery: &'a Discovery,
    pub alarms: &'a Alarms,
    pub backups: &'a Backups,
    pub snapshots: &'a SnapshotWatch,
}

impl Sources<'_> {
    pub fn status(&self, now: Now) -> Result<ClusterStatus, StoreError> {
        let (config, record) = (&self.cx.config, self.cluster.record());
        let view = self.cx.store.view()?;
        let table = boot_table(self.cx, record)?;
        let recent_status = &|name: &NodeName| self.observed.recent_status(name, now, REPORT_LIFETIME_MS);
        let mut new_settings = SettingsRollout { cx: self.cx, record, now, recent_status }.describe(&view)?;
        let mut machines = Vec::new();
        for machine in &config.machines {
            let row = machine_row(&view, &machine.name)?;
            let mut part = self.machine_part(now, machine, &row, &table);
            let status = self.observed.status(&machine.name);
            let runs = status.is_some_and(Status::is_of_a_node);
            if let Some(admitted) = row.admitted
                && machine.role == Role::Server
                && runs
                && !is_server(config, &view, &machine.name)?
            {
                part.reasons.push(format!(
                    "its key was admitted by an admission window, but no install is on record, so it cannot join the cluster (hint: muster node approve {} {})",
                    machine.name,
                    admitted.key.fingerprint()
                ));
            }
            part.warnings.extend(new_settings.remove(&machine.name));
            part.warnings.extend(status.and_then(|status| settings::ignored(config, machine, status)));
            let has_settings = config.kata_of(machine).is_some_and(|kata| !kata.settings.is_empty());
            let kata = status.and_then(|status| status.evidence.kata.as_ref());
            if has_settings && kata.is_some() && part.agent_lacks(Capability::KataSettings) {
                part.warnings.push(
                    "its agent is too old for the settings in [kata] (hint: muster apply --system, or muster adopt if it keeps its own OS)".into(),
                );
            }
            part.stages = view.get(TIMELINES, machine.name.as_str())?.unwrap_or_default();
            part.order = newest_order(&view, &machine.name)?.map(|row| OrderPart {
                number: row.order.number.to_string(),
                state: order_word(&row.state).into(),
                disk: row.order.disk.label().into(),
            });
            machines.push(part);
        }
        let window = self.window.current(&view, now)?;
        let copies = snapshots::copies(config, record, self.observed, now.mono_ms);
        let failed = failed_updates::current(&view, record)?;
        let behind = recipes::warnings(&view, config)?;
        Ok(ClusterStatus {
            api_version: API_VERSION.into(),
            source: StatusSource::Provisioner,
            cluster: ClusterPart {
                name: config.name.to_string(),
                id: self.cx.trust.cluster.to_string(),
                topology: config.topology.word().into(),
                state: cluster_word(&record.cluster).into(),
                missing_servers: config.missing_servers(),
                lock: record.change.as_ref().map(|change| change.node.to_string()),
                frozen: self.alarms.frozen(&view, now)?.map(|why| why.to_string()),
                unusable: config.unusable.iter().map(ToString::to_string).collect(),
                k3s: config.k3s.version.clone(),
                vip: config.k3s.moved_vip().map(|vip| vip.to_string()),
                networks: networks_of_k3s(&config.k3s.extra).map(|(_, written)| written.into()).collect(),
                registries: registry_logins(self.cx, &view)?,
                backup: Some(self.backups.report(&view, now)?),
                snapshot: self.snapshots.report(&copies, now.unix(), now.mono_ms),
                rollout: rollout_part(&record.rollout, failed, behind),
            },
            admission: AdmissionPart {
                open: window.is_some(),
                until_unix_ms: window.as_ref().map(|window| window.until_unix_ms),
                taken: window
                    .iter()
                    .flat_map(|window| window.taken.iter().map(ToString::to_string))
                    .collect(),
            },
            discovery: self.discovery.part(config, &view, now)?,
            etcd: self.etcd_part(now),
            stand_ins: stand_ins(&machines),
            unknown_machines: self.observed.unknown(config, now),
            unapplied: None,
            machines,
        })
    }

    fn machine_part(
        &self,
        now: Now,
        machine: &MachineConfig,
        row: &MachineRow,
        table: &BootTable,
    ) -> MachinePart {
        let live = self.observed.live(&machine.name);
        let detected = row.inventory.as_ref().map(|inventory| classify(inventory, &self.cx.config.hardware));
        let address = machine.address.map(|cidr| cidr.address).or(row.address);
        let mut part = MachinePart {
            name: machine.name.to_string(),
            role: Some(machine.role.into()),
            class: ClassPart {
                declared: Some(machine.class.to_string()),
                detected: detected.map(|class| class.to_string()),
                fit: detected.map(|class| match fits(machine.class, class) {
                    Ok(fit) => ClassFit::Fits(fit),
                    Err(wrong) => ClassFit::Other(wrong.to_string()),
                }),
            },
            architecture: row.inventory.as_ref().map(|inventory| inventory.arch.to_string()),
            address: address.map(|address| address.to_string()),
            macs: machine.macs.iter().map(ToString::to_string).collect(),
            keeps_system: machine.os == Os::Keep,
            is_admitted: row.admitted.is_some(),
            lost: self.cluster.record().lost.contains(&machine.name),
            state: MachineState::Unseen,
            key: row.admitted.map(|admitted| admitted.key.fingerprint().to_string()),
            pending: row.pending.iter().map(pending_part).collect(),
            taints: machine.taints.clone(),
            labels: machine.labels.iter().cloned().collect(),
            last_seen_unix_ms: Some(row.last_seen_unix_ms).filter(|at| *at > 0),
            ..MachinePart::default()
        };
        if let Some(live) = live {
            self.add_live(now, &mut part, live);
            part.pod_data = pod_data(live).filter(|_| row.admitted.is_some());
        } else if part.last_seen_unix_ms.is_some() {
            part.state = MachineState::Silent;
            part.reasons.push("not seen since the provisioner started".into());
        }
        if machine.os == Os::Keep && row.admitted.is_none() && row.pending.is_empty() {
            part.reasons = vec![not_adopted(&machine.name)];
        }
        let trace = self.observed.trace(machine, row);
        let is_unheard = matches!(part.state, MachineState::Silent | MachineState::Unseen);
        let (dhcp, heard) = (self.cx.config.provisioner.dhcp, part.last_seen_unix_ms);
        let failure = trace
            .filter(|_| is_unheard)
            .and_then(|trace| boot_failure::reason(machine, dhcp, table, trace, heard, now.unix_ms));
        if is_unheard && is_starting(now.unix_ms, trace, live) {
            part.state = MachineState::Starting;
            part.reasons = Vec::from_iter(failure.is_none().then(|| "its agent is not running yet".into()));
        }
        // From here on, the reasons are the provisioner's.
        let own = part.reasons.clone();
        part.boot_failure.clone_from(&failure);
        part.reasons.splice(..0, failure);
        let claims = |pending: &&PendingKey| now.unix_ms.saturating_sub(pending.last_unix_ms) < CLAIMS_MS;
        if let Some(other) = row.pending.iter().filter(|_| row.admitted.is_some()).find(claims) {
            let key = other.key.fingerprint();
            part.reasons.push(format!(
                "another machine claims this name with key {key} (hint: if it is the replacement, {})",
                take_over(machine, key)
            ));
        }
        part.cordoned = self.cluster.is_cordoned(now.mono_ms, &machine.name);
        part.change = self.change_part(machine);
        let work = self.cluster.record().change_of(&machine.name).map(|change| &change.work);
        let joins = matches!(work, Some(Work::Init { .. } | Work::Join { .. }));
        let leaves = part.change.as_ref().filter(|_| !joins);
        if let Some(change) = leaves {
            part.reasons.insert(0, change.reason());
        }
        // Why k3s does not start is of interest once the installed system runs.
        let runs = matches!(
            part.state,
            MachineState::Reported(State::Installed | State::Joining | State::Ready | State::Degraded)
        );
        if runs
            && leaves.is_none()
            && let Some(why) = self.cluster.waiting().get(&machine.name)
        {
            part.reasons.push(why.to_string());
        }
        if self.cluster.quorum().is_lost(now.mono_ms) && self.has_member(now, &machine.name) {
            part.reasons.insert(0, lost_quorum(self.cluster.servers(), now.mono_ms).to_string());
        }
        // An agent often repeats the reason that the provisioner gave it.
        let mut seen = BTreeSet::new();
        part.reasons.retain(|reason| seen.insert(reason.clone()));
        let wait = self.cluster.waiting().get(&machine.name);
        let told = live.and_then(|live| live.hello.as_ref()?.wait.as_ref());
        let waits_for_it = work.zip(told).is_some_and(|(work, told)| activity::waits_for(work, told));
        part.activity =
            match work.and_then(|work| activity::of_change(work, machine.role == Role::Worker, wait)) {
                Some(change) => Some(activity::with_reasons(change, &part, &own, waits_for_it)),
                None if row.is_removed() => activity::of_removed(machine, &part.state),
                None => None,
            };
        part
    }

    /// It reports, and is one of several members of etcd.
    fn has_member(&self, now: Now, name: &NodeName) -> bool {
        let heard = self
            .cluster
            .servers()
            .get(name)
            .filter(|heard| now.mono_ms.saturating_sub(heard.at_ms) <= SILENT_MS);
        let record = heard.map(|heard| &heard.report.record);
        matches!(record, Some(GateRecord::Member { .. })) && self.cx.config.servers().count() > 1
    }

    fn change_part(&self, machine: &MachineConfig) -> Option<ChangePart> {
        let (name, is_worker) = (&machine.name, machine.role == Role::Worker);
        let change = self.cluster.record().change_of(name)?;
        let (kind, phase) = (change.work.kind(), change.work.phase());
        let why = self.cluster.waiting().get(name).map(Wait::to_string);
        let why = why.unwrap_or_else(|| change.work.doing().into());
        let phases = successors(Some(change.work.clone()), |work| work.next(is_worker));
        let mut steps: Vec<String> = phases.map(|work| work.doing().into()).collect();
        steps.dedup();
        Some(ChangePart { kind: kind.into(), phase: phase.into(), why, next: steps.split_off(1) })
    }

    fn add_live(&self, now: Now, part: &mut MachinePart, live: &LiveStatus) {
        part.last_seen_unix_ms = Some(live.heard_unix_ms);
        part.key = part.key.take().or(Some(live.key.to_string()));
        let told = live.hello.as_ref().and_then(|hello| hello.wait.as_ref());
        match live.status.as_ref().filter(|_| !live.has_rebooted) {
            Some(status) => {
                part.add_status(status, now.unix_ms);
                // The hello is older than a status of the installed system.
                if !status.is_of_a_node() {
                    part.reasons.extend(told.map(|wait| wait.reason.clone()));
                }
            }
            None => {
                part.state = MachineState::Reported(told.map_or(State::Netbooted, |_| State::Waiting));
                part.reasons.extend(told.map(|wait| wait.reason.clone()));
            }
        }
        if live.newer_agent {
            part.reasons.insert(0, NEWER_AGENT.into());
        }
        if let Some(ms) = live.silent_for(now.mono_ms) {
            part.reasons.insert(0, format!("not seen for {} s; it was {}", ms / 1000, part.state));
            part.state = MachineState::Silent;
            (part.step, part.usage) = Default::default();
        }
    }

    fn etcd_part(&self, now: Now) -> EtcdPart {
        let fresh = self
            .cluster
            .servers()
            .values()
            .filter(|heard| now.mono_ms.saturating_sub(heard.at_ms) <= SILENT_MS);
        let best = fresh
            .filter_map(|heard| Some((heard.at_ms, heard.report.own.as_ref()?)))
            .filter_map(|(at, own)| Some((own.learner, Reverse(at), own, own.members.as_ref().ok()?)))
            .min_by_key(|(learner, at, _, _)| (*learner, *at));
        match best {
            Some((_, _, own, members)) => {
                EtcdPart::of(members, own.leader, own.identity.map(|identity| identity.cluster_id))
            }
            None => EtcdPart::default(),
        }
    }
}

/// What is to be done with a machine that keeps its system.
pub fn not_adopted(name: &NodeName) -> String {
    format!("it keeps its own OS and is not adopted yet (hint: muster adopt {name} --ssh USER@HOST)")
}

/// A machine without a word from its agent is starting if it announced a restart or its firmware loads a boot file.
fn is_starting(unix_ms: u64, trace: Option<&BootTrace>, live: Option<&LiveStatus>) -> bool {
    let announced = live.filter(|live| live.restarts).map(|live| live.heard_unix_ms);
    let last_heard = live.map_or(0, |live| live.heard_unix_ms);
    let firmware = trace.and_then(timeline::newest).filter(|at| *at > last_heard);
    announced.max(firmware).is_some_and(|since| unix_ms.saturating_sub(since) < STARTING_MS)
}

fn pending_part(pending: &PendingKey) -> PendingPart {
    PendingPart {
        key: pending.key.fingerprint().to_string(),
        mac: pending.mac.to_string(),
        detected: pending.detected.to_string(),
        last_unix_ms: pending.last_unix_ms,
    }
}

fn rollout_part(rollout: &Rollout, failed: Vec<FailedUpdatePart>, behind: Vec<String>) -> RolloutPart {
    let stopped = |FellBack { node, version }: &FellBack| {
        format!(
            "{node} did not become ready with the OS image {version} and rolled back \
             (hint: `journalctl -b -1` on it may say why; muster apply --system tries again)"
        )
    };
    let left = rollout.queue.iter().map(|next| next.node.to_string()).collect();
    RolloutPart { left, stopped: rollout.stopped.as_ref().map(stopped), failed, behind }
}

fn pod_data(live: &LiveStatus) -> Option<ReportedPodData> {
    let status = live.status.as_ref().filter(|it| !(it.volumes.is_empty() && it.empty_dirs.is_empty()))?;
    Some(ReportedPodData {
        reported_unix_ms: live.kernel_unix_ms.saturating_add(status.uptime_ms),
        volumes: status.volumes.clone(),
        empty_dirs: status.empty_dirs.clone(),
    })
}

fn order_word(state: &OrderState) -> &'static str {
    match state {
        OrderState::Open => "open",
        OrderState::Held { .. } => "held",
        OrderState::Done { .. } => "done",
        OrderState::Superseded { .. } => "superseded",
    }
}

fn cluster_word(cluster: &Cluster) -> &'static str {
    match cluster {
        Cluster::None => "none",
        Cluster::Initialising { .. } => "initialising",
        Cluster::Up { .. } => "up",
    }
}
