//! `muster-agent node`: a loop that observes the node, carries out the actions that `round::next` decides, and
//! reports to the provisioner.
//!
//! Slow work (installing files, commands, requests to the provisioner) runs in tasks beside the loop, one of each
//! kind. The loop waits for those whose result it needs at once. The others are polled by their owners in each round.

use crate::clock::uptime_ms;
use crate::node::adopted::leave;
use crate::node::notify::notify;
use crate::node::report::health::restarts;
use crate::node::report::lan;
use crate::node::report::lan::metrics::Extra;
use crate::node::run::backup::BackupCopy;
use crate::node::run::commands::CommandRunner;
use crate::node::run::disk_watch::SystemDiskWatch;
use crate::node::run::file_installer::FileInstaller;
use crate::node::run::kernel_args::{check_boot_entry, check_kernel_args};
use crate::node::run::nic_watch::NicWatch;
use crate::node::run::node_state::NodeState;
use crate::node::run::observe::Observer;
use crate::node::run::os_update_watch::OsUpdateWatch;
use crate::node::run::port_watch::PortWatch;
use crate::node::run::problems::Topic;
use crate::node::run::screen::{Consoles, Page};
use crate::node::run::settings::AppliedSettings;
use crate::node::run::settings_watch::SettingsWatch;
use crate::node::run::snapshot::{self, GrantedSnapshot};
use crate::node::run::time_sync::Samples;
use crate::node::run::uplink::{Exchange, Uplink, listen_for_beacons};
use crate::node::run::workloads::WorkloadRunner;
use crate::node::run::{accept, actions, round};
use crate::node::vip::Keepalived;
use crate::state::{BOOT, Root, STATUS};
use crate::tasks::Task;
use crate::update::systems::Systems;
use anyhow::Context;
use muster_identity::clock::is_synchronised;
use muster_protocol::condition::Condition;
use muster_protocol::hint::in_one_line;
use muster_protocol::staged::is_working;
use muster_protocol::status::Status;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::watch;
use tokio::time::Instant;

/// The options of the command line.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServiceOptions {
    pub root: Root,
    pub boot: Option<PathBuf>,
    /// The first provisioner to try, for networks without broadcasts and for tests.
    pub provisioner: Option<SocketAddr>,
}

/// Holds the parts of the service, and calls them in order.
struct Service {
    node: NodeState,
    observer: Observer,
    system_disk: SystemDiskWatch,
    nic_watch: NicWatch,
    port_watch: PortWatch,
    clocks: Samples,
    settings: AppliedSettings,
    settings_watch: SettingsWatch,
    boot_warnings: Vec<Condition>,
    keepalived: Keepalived,
    installer: FileInstaller,
    granted_snapshot: GrantedSnapshot,
    os_update: OsUpdateWatch,
    uplink: Uplink,
    commands: CommandRunner,
    workloads: WorkloadRunner,
    backup: BackupCopy,
}

/// Runs until the service is stopped.
pub async fn run(options: ServiceOptions) -> anyhow::Result<()> {
    let mut consoles = Consoles::find(&options.root);
    let mut service = Service::start(&options).await.inspect_err(|error| {
        consoles.show_last(&Page::of_failed_agent(&in_one_line(error.as_ref(), None)));
    })?;
    let (_beacon_task, mut beacons) = listen_for_beacons(service.node.local.trust.clone());
    let (tell_lan, lan) = watch::channel(BTreeMap::new());
    let _lan_task = Task::start(lan::serve(service.node.shared.clone(), tell_lan));
    let mut snapshot_task = snapshot::start(service.node.shared.clone(), &service.node.local).await;
    let _address_task = super::left_address::start_watch(&service.node);
    let mut stop = signal(SignalKind::terminate()).context("installing the SIGTERM handler")?;
    let mut told_ready = false;
    let mut next = Instant::now();
    loop {
        tokio::select! {
            _ = stop.recv() => break,
            () = tokio::time::sleep_until(next) => {
                let failed = lan.borrow().values().cloned().collect::<Vec<String>>().join("; ");
                service.node.memory.problems.update(Topic::Lan, Some(failed).filter(|failed| !failed.is_empty()));
                let pause = service.round().await;
                next = Instant::now() + pause;
                let NodeState { root, local, shared, memory, .. } = &mut service.node;
                if let Some(status) = shared.status() {
                    consoles.show(&Page::of_node(local.manifest.get(), &status), uptime_ms());
                }
                if !told_ready {
                    told_ready = true;
                    memory.timeline.add(root, "node", memory.started_ms, uptime_ms());
                    notify("READY=1\n");
                }
                notify(&format!("STATUS={}\nWATCHDOG=1\n", headline(shared.status())));
            }
            Some(found) = beacons.recv() => {
                service.uplink.handle_beacon(found, &service.node.root, &service.node.local);
            }
            (found, Ok(_)) = service.uplink.attempts.next() => {
                if service.uplink.found(found) {
                    service.node.memory.retry_now();
                }
            }
            exchange = service.uplink.asking.join() => {
                if let Ok(exchange) = exchange && service.handle_reply(exchange) {
                    next = Instant::now();
                }
            }
            done = service.installer.task.join() => {
                if let Ok((manifest, done)) = done {
                    FileInstaller::finish(&mut service.node, manifest, &done);
                    next = Instant::now();
                }
            }
            done = service.commands.task.join() => {
                if service.commands.finish(done.ok(), &mut service.node.memory) {
                    next = Instant::now();
                }
            }
            done = service.workloads.task.join() => {
                service.workloads.finish(done.unwrap_or_else(|panic| Err(panic.into())));
                next = Instant::now();
            }
            done = service.backup.download.join() => {
                if let Ok(done) = done {
                    service.backup.ended(done, &service.node.root, &service.node.shared, uptime_ms());
                }
            }
        }
        if service.commands.is_leaving() {
            snapshot_task.stop();
            service.workloads.task.stop();
        }
        if service.commands.has_left() {
            leave::end_service(&service.node.root).await?;
            break;
        }
    }
    notify("STOPPING=1\n");
    consoles.show_last(&Page::of_stopped_agent(service.node.local.manifest.get()));
    service.settings_watch.stop(&service.node.root);
    restarts::service_stops(&service.node.root);
    Ok(())
}

impl Service {
    async fn start(options: &ServiceOptions) -> anyhow::Result<Self> {
        let boot_record = options.boot.clone().unwrap_or_else(|| options.root.path(BOOT));
        let node = NodeState::start(options.root.clone(), &boot_record).await?;
        let NodeState { root, local, machine, shared, .. } = &node;
        let observer = Observer::new(&node)?;
        let systems = Systems::read(root, &machine.boot, machine.arch, local.trust.cluster);
        Ok(Self {
            observer,
            system_disk: SystemDiskWatch::default(),
            nic_watch: NicWatch::default(),
            port_watch: PortWatch::default(),
            clocks: Samples::default(),
            settings: AppliedSettings::default(),
            settings_watch: SettingsWatch::start(&node),
            boot_warnings: check_kernel_args(root, &machine.boot)
                .into_iter()
                .chain(check_boot_entry(root))
                .collect(),
            keepalived: Keepalived::find(root),
            installer: FileInstaller::default(),
            granted_snapshot: GrantedSnapshot::default(),
            os_update: OsUpdateWatch::new(systems.clone()),
            uplink: Uplink::new(&node, options.provisioner),
            commands: CommandRunner::new(systems),
            workloads: WorkloadRunner::default(),
            backup: BackupCopy::load(root, &local.trust, shared),
            node,
        })
    }

    /// Observes the node, takes the next actions, publishes the status and reports to the provisioner.
    /// Returns the pause until the next round.
    async fn round(&mut self) -> Duration {
        let began = Instant::now();
        self.apply_settings().await;
        let now_ms = self.observe().await;
        self.act(now_ms).await;
        let status = self.build_status().await;
        let role = self.node.local.manifest.get().role;
        let pause = self.node.memory.pause(role, &status, self.commands.is_busy(), began.elapsed());
        self.publish(&status, now_ms);
        self.report(status);
        pause
    }

    async fn apply_settings(&mut self) {
        let is_connected = self.uplink.is_answering();
        if self.commands.is_leaving() {
            return;
        }
        if self.settings_watch.runner.prepare(&mut self.node, is_connected, uptime_ms()) {
            self.settings.follow(&self.node.root, self.node.local.manifest.get()).await;
        }
        self.settings_watch.follow_network(&self.node, self.uplink.artifacts()).await;
    }

    /// Updates `node.seen`. Returns the uptime after the slow probes, which is the time of this round's decisions.
    async fn observe(&mut self) -> u64 {
        let node = &mut self.node;
        if !self.commands.is_leaving() {
            self.system_disk.follow(node, uptime_ms());
        }
        self.nic_watch.follow(node, uptime_ms()).await;
        self.port_watch.follow(node, uptime_ms()).await;
        self.observer.follow_address(node).await;
        self.observer.follow_data_disks(node);
        self.settings_watch.follow_heartbeat(node, &self.observer.prober).await;
        self.observer.observe_k3s(node).await;
        node.seen.drains = self.commands.poll_drains().await;
        node.quorum.send_replace(node.seen.quorum_view(&node.local));
        node.seen.is_installing = self.installer.task.is_busy();
        node.seen.is_in_command = self.commands.task.is_busy();
        self.observer.follow_kata(node).await;
        let problem = self.clocks.follow_ntp(&node.root, node.gather_clock_facts()).await;
        node.memory.problems.update_hinted(Topic::Ntp, problem);
        node.seen.clock_is_right = self.clocks.are_right();
        let now_ms = uptime_ms();
        node.memory.problems.check(Topic::ClockFile, self.clocks.save(&node.root, now_ms));
        // Only a reply of the provisioner measures the clock, and that may be off.
        if is_synchronised() {
            node.memory.problems.update(Topic::Clock, None);
        }
        node.retry_host_files();
        self.observer.observe_health(node, now_ms);
        now_ms
    }

    async fn act(&mut self, now_ms: u64) {
        let (node, artifacts) = (&mut self.node, self.uplink.artifacts());
        let runs_k3s = node.seen.unit.active == "active";
        let followed = self.keepalived.follow(&node.root, node.local.manifest.get(), runs_k3s).await;
        node.memory.problems.check(Topic::Vip, followed);
        if !self.commands.is_leaving() {
            for action in round::next(&node.local, &node.seen, &mut node.memory, now_ms) {
                actions::carry_out(action, node, &mut self.installer, artifacts, now_ms).await;
            }
            self.port_watch.restart_k3s_on_new_port(node).await;
        }
        let wanted = node.seen.has_grant.then(|| node.local.missing_snapshot(&node.root)).flatten();
        self.granted_snapshot.fetch(&node.root, wanted, artifacts, &mut node.memory.problems).await;
    }

    /// A trial boot and new settings are judged by the status, so this also confirms them or rolls them back.
    async fn build_status(&mut self) -> Status {
        let mut status = self.node.build_status(&self.installer.meter);
        let mut settings = self.settings.seen.clone();
        if !self.commands.is_leaving() {
            self.settings_watch.runner.sickness =
                status.conditions().into_iter().find(Condition::is_sickness);
            let is_working = is_working(&status.evidence);
            let is_connected = self.uplink.is_answering();
            self.settings_watch
                .evaluate(&mut self.node, is_working, is_connected, uptime_ms(), &mut settings)
                .await;
        }
        status.evidence.settings = Some(settings);
        self.os_update
            .watch(&mut self.node, &self.observer.prober, self.uplink.is_answering(), &mut status)
            .await;
        let mut warnings = status.derive_warnings();
        warnings.extend(self.boot_warnings.clone());
        warnings.extend(self.settings_watch.runner.describe_next_boot(&self.node));
        warnings.extend(self.port_watch.describe_wait(&self.node));
        warnings.extend(self.nic_watch.describe_resets(&self.node.local.manifest.get().node));
        status.conditions.get_or_insert_default().extend(warnings);
        status
    }

    /// Gives the status to `muster-agent status` and to the LAN.
    fn publish(&self, status: &Status, now_ms: u64) {
        let NodeState { root, local, shared, seen, .. } = &self.node;
        if let Ok(json) = serde_json::to_vec(status) {
            // An error does no harm: the next round writes the file again.
            let _lost = root.publish(STATUS, &json);
        }
        let extra = Extra {
            clock_synchronized: is_synchronised(),
            clock_offset_ms: self.clocks.best(now_ms).map(|best| best.offset_ms),
            certificates_end: seen.certificates_end,
            runs_sandboxes: local.manifest.get().kata.is_some(),
            backup_is_current: self.backup.is_current,
            snapshot_taken: shared.snapshot().map(|kept| kept.snapshot.taken_at),
        };
        shared.publish(status.clone(), &extra);
        if let Some(provisioner) = self.uplink.artifacts() {
            shared.set_provisioner(provisioner.ip());
        }
    }

    fn report(&mut self, status: Status) {
        let results = self.commands.results();
        let workloads = self.workloads.report.clone();
        self.uplink.report(
            &mut self.node,
            status,
            results,
            workloads,
            self.backup.kept,
            self.clocks.offset_ms,
        );
    }

    /// Passes each part of the provisioner's reply to its owner. Returns whether the next round should start at once.
    fn handle_reply(&mut self, exchange: Exchange) -> bool {
        let (node, was_unreachable) = (&mut self.node, self.uplink.has_failed());
        let former_artifacts = self.uplink.artifacts();
        let ended = self.uplink.ended(exchange, &node.local.trust, uptime_ms());
        // Frequent reports end when the provisioner that asked for them stops answering.
        node.memory.pause = None;
        let permitted = ended.as_ref().ok().filter(|(_, reply, _)| reply.may_restart_k3s);
        self.settings_watch.runner.permitted_at_ms = permitted.map(|(request, ..)| request.status.uptime_ms);
        let problems = &mut node.memory.problems;
        let Some((request, reply, clock)) = problems.check(Topic::Provisioner, ended) else { return false };
        if let Some(sample) = clock {
            let compared = self.clocks.compare(sample, node.gather_clock_facts());
            node.memory.problems.check(Topic::Clock, compared);
        }
        if was_unreachable || self.uplink.artifacts() != former_artifacts {
            node.memory.retry_now();
        }
        node.memory.note_reply(&request, &reply);
        node.memory.pause = Some(Duration::from_millis(reply.next_ms.into()));
        node.seen.note_relayed_node(reply.node.clone(), uptime_ms());
        self.commands.acknowledge(&request.results, &reply.commands, &node.local.trust);
        self.backup.is_current = reply.backup_is_current.or(self.backup.is_current);
        let artifacts = self.uplink.artifacts();
        if let Some(offer) = reply.backup {
            self.backup.offered(offer, artifacts, &node.shared, uptime_ms());
        }
        let now = accept::read_reply_time(&node.local.trust, &request, &reply);
        let changed = accept::reply(node, &reply, now);
        self.commands.start_next(node, &mut self.installer, artifacts, &reply.commands, now);
        self.workloads.handle_reply(node, request.workloads.as_ref(), reply.workloads);
        changed
    }
}

/// The line that `systemctl status` shows.
fn headline(status: Option<Status>) -> String {
    let line = status.map(|status| match status.conditions().most_relevant() {
        Some(reason) => format!("{}: {reason}", status.state),
        None => status.state.to_string(),
    });
    line.unwrap_or_else(|| "starting".into()).replace('\n', " ")
}

#[cfg(test)]
mod tests;
