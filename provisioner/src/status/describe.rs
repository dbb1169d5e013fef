//! Finds the state of the cluster and of each machine for `muster status`.
//!
//! An agent that is heard reports its own state. `checks` adds `unseen`, `starting` and `silent` for the
//! others. docs/commands.md explains all states.

mod checks;
mod outdated_reports;
mod permits;

use super::cluster_conditions::derive_cluster_conditions;
use super::dismissed_restarts::apply_dismissal;
use super::erasures::check_erasures;
use super::live::{LiveStatus, SILENT_MS};
use super::machine_conditions::{describe_install_wait, merge_conditions};
use super::observed::Observed;
use super::{activity, snapshots};
use crate::api::activity::Activity;
use crate::api::change::ChangePart;
use crate::api::os_update::{FailedUpdatePart, RolloutPart};
use crate::api::status::{
    API_VERSION, AdmissionPart, ClassFit, ClassPart, ClusterPart, ClusterStatus, EtcdPart, MachinePart,
    MachineState, OrderPart, PendingPart, ReportedPodData, StatusSource, stand_ins,
};
use crate::cluster::controller::Controller;
use crate::cluster::reasons::Wait;
use crate::cluster::record::{Cluster, FellBack, Rollout};
use crate::config::checked::{MachineConfig, Os};
use crate::config::read_network::networks_of_k3s;
use crate::context::{Context, Now};
use crate::machines::boot_table::boot_table;
use crate::machines::discovery::Discovery;
use crate::machines::known::machine_row;
use crate::machines::orders::newest_order;
use crate::machines::registries::registry_logins;
use crate::machines::settings_rollout::{REPORT_LIFETIME_MS, SettingsRollout};
use crate::machines::window::Window;
use crate::machines::{failed_updates, recipes};
use crate::recovery::backup::schedule::Backups;
use crate::recovery::freeze::Alarms;
use crate::recovery::snapshot_watch::SnapshotWatch;
use crate::store::http_port::SavedHttpPort;
use crate::store::rows::{MachineRow, OrderState, PendingKey, TIMELINES};
use crate::store::{Read, StoreError};
use muster_protocol::class::{classify, fits};
use muster_protocol::condition::{Condition, ConditionCode, Conditions};
use muster_protocol::hint::Hinted;
use muster_protocol::ids::{NodeName, Role};
use muster_protocol::inventory::Inventory;
use muster_protocol::status::{State, Status};
use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::iter::successors;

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
    /// The nodes that `muster cluster stop` has told to power off.
    pub shutdowns: BTreeSet<&'a str>,
}

impl Sources<'_> {
    pub fn status(&self, now: Now) -> Result<ClusterStatus, StoreError> {
        let (config, record) = (&self.cx.config, self.cluster.record());
        let view = self.cx.store.view()?;
        let table = boot_table(self.cx, record)?;
        let recent_status = &|name: &NodeName| self.observed.recent_status(name, now, REPORT_LIFETIME_MS);
        let mut new_settings =
            SettingsRollout { cx: self.cx, cluster: self.cluster, now, recent_status }.describe(&view)?;
        let mut machines = Vec::new();
        for machine in &config.machines {
            let row = machine_row(&view, &machine.name)?;
            let mut part = self.machine_part(now, machine, &row);
            let mut observed = self.check_presence(now, machine, &row, &table, &mut part);
            self.correct_outdated_report(now, &machine.name, &mut part, &mut observed);
            observed.extend(self.check_membership(&view, now, machine, &row, &part)?);
            observed.extend(self.check_identity(&view, now, &machine.name, &row)?);
            observed.extend(self.check_agent(machine, &part));
            observed.extend(self.check_start(now, &machine.name));
            observed.extend(self.check_http_port(&view, machine)?);
            observed.extend(self.alarms.describe_ahead(self.cx, &view, &machine.name)?);
            observed.extend(new_settings.remove(&machine.name));
            // A reinstall of the machine that the backup knows would replace a working node.
            let has_successor = part.state == MachineState::Reported(State::Waiting)
                && self.observed.later_installs.keys.contains_key(&machine.name)
                && observed.has(ConditionCode::NameClaimed);
            if self.waits_for_own_reinstall(&view, now, &machine.name, &part)? || has_successor {
                part.conditions = Conditions::default();
            }
            if let Some((activity, condition)) = self.find_activity(now, machine, &row, &part) {
                part.activity = Some(activity);
                observed.extend(condition);
            }
            apply_dismissal(&view, now, &machine.name, &mut part)?;
            merge_conditions(&mut part, observed);
            // Scripts find the phase of a planned change among the reasons.
            let phase = part.change.as_ref().filter(|_| part.activity.is_some()).map(ChangePart::reason);
            part.reasons.splice(..0, phase);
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
        let failed = failed_updates::current(&view, record, |node| self.observed.reports_trial(node, now))?;
        let behind = recipes::warnings(&view, config)?;
        let refused = self.observed.undeclared(config).into_iter().filter(|(_, it)| !it.is_answered);
        let mut status = ClusterStatus {
            api_version: API_VERSION.into(),
            source: StatusSource::Provisioner,
            cluster: ClusterPart {
                name: config.name.to_string(),
                id: self.cx.trust.cluster.to_string(),
                topology: config.topology.word().into(),
                state: cluster_word(&record.cluster).into(),
                conditions: Conditions::default(),
                missing_servers: config.missing_servers(),
                lock: record.change.as_ref().map(|change| change.node.to_string()),
                permits: self.permits_part(&view, now)?,
                frozen: self.alarms.frozen(&view, now)?.map(|why| why.to_string()),
                unusable: config.unusable.iter().map(ToString::to_string).collect(),
                k3s: config.k3s.version.clone(),
                vip: config.k3s.moved_vip().map(|vip| vip.to_string()),
                networks: networks_of_k3s(&config.k3s.extra).map(|(_, written)| written.into()).collect(),
                has_ingress: Some(!config.disables("traefik") && !config.disables("servicelb")),
                http_port: Some(SavedHttpPort::read(&view)?.number),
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
            discovery: self.discovery.part(config, &view, now, &refused.map(|(mac, _)| mac).collect())?,
            etcd: self.etcd_part(now),
            stand_ins: stand_ins(&machines),
            unknown_machines: self.observed.unknown(config, now),
            unapplied: None,
            machines,
        };
        status.cluster.conditions = derive_cluster_conditions(&status);
        status.cluster.conditions.extend(permits::describe_permits(&status.cluster.permits));
        self.explain_stopped_cluster(&mut status);
        status.cluster.conditions.extend(check_erasures(&view)?);
        status.cluster.conditions.extend(self.observed.retired.to_conditions(&view, now)?);
        Ok(status)
    }

    fn machine_part(&self, now: Now, machine: &MachineConfig, row: &MachineRow) -> MachinePart {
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
            model: row.inventory.as_ref().and_then(describe_model),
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
        }
        part.cordoned = self.cluster.is_cordoned(now.mono_ms, &machine.name);
        part.change = self.change_part(machine);
        part
    }

    /// The machine's planned change with what holds it up, or its removal.
    fn find_activity(
        &self,
        now: Now,
        machine: &MachineConfig,
        row: &MachineRow,
        part: &MachinePart,
    ) -> Option<(Activity, Option<Condition>)> {
        // The controller does not hear the installer.
        let has_booted = matches!(part.state, MachineState::Reported(_));
        let wait = self.cluster.waiting().get(&machine.name);
        let wait = wait.filter(|wait| !(has_booted && matches!(wait, Wait::NetworkBoot)));
        let change = self.cluster.record().change_of(&machine.name);
        change
            .and_then(|change| activity::of_change(&change.work, machine.role == Role::Worker, wait))
            .or_else(|| {
                activity::of_removed(
                    machine,
                    &part.state,
                    self.observed.later_installs.keys.get(&machine.name).map(|it| &it.key),
                )
                .filter(|_| row.is_removed() && !self.has_returned(now, &machine.name))
            })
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
        let status = live.status.as_ref().filter(|_| !live.has_rebooted);
        // The hello is older than a status of the installed system.
        if !status.is_some_and(Status::is_of_a_node) {
            part.conditions.extend(told.map(describe_install_wait));
        }
        match status {
            Some(status) => part.add_status(status, now.unix_ms),
            None => part.state = MachineState::Reported(told.map_or(State::Netbooted, |_| State::Waiting)),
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
pub fn not_adopted(name: &NodeName) -> Hinted {
    Hinted::new("it keeps its own OS and is not adopted yet", format!("muster adopt {name} --ssh USER@HOST"))
}

fn describe_model(inventory: &Inventory) -> Option<String> {
    let names: Vec<&str> =
        inventory.dmi.vendor.iter().chain(&inventory.dmi.product).map(String::as_str).collect();
    (!names.is_empty()).then(|| names.join(" "))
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
        age_ms: status.volumes_age_ms,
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
