//! `muster-agent node`: a loop that observes the node, carries out the actions that `round::next` decides, and
//! reports to the provisioner.
//!
//! Slow work (installing files, commands, requests to the provisioner) runs in tasks beside the loop,
//! one of each kind.

/// Carries out the actions of a round.
mod actions;
/// Reports to the provisioner and handles its replies.
mod exchange;
/// The node's two systems, and the end of a trial boot.
mod system;

use crate::clock::{unix_ms, uptime_ms};
use crate::node::adopted::boot_record;
use crate::node::adopted::leave;
use crate::node::boot_info::MachineInfo;
use crate::node::k3s::certificates;
use crate::node::k3s::gate::local::{LocalState, ask_gate};
use crate::node::k3s::gate::registries::Registries;
use crate::node::kata;
use crate::node::notify::notify;
use crate::node::probe::Prober;
use crate::node::report::health::{HealthWatch, restarts};
use crate::node::report::lan::metrics::Extra;
use crate::node::report::lan::{self, SharedStatus};
use crate::node::report::nvidia_smi::Gpus;
use crate::node::report::stages::{BootStages, begins};
use crate::node::report::volumes::Volumes;
use crate::node::run::backup::BackupCopy;
use crate::node::run::commands::leaving::Leaving;
use crate::node::run::commands::log::CommandLog;
use crate::node::run::health::status;
use crate::node::run::host_files;
use crate::node::run::lease::{LeaseWatch, node_ip};
use crate::node::run::prepare::{Meter, PrepareError, Prepared};
use crate::node::run::problems::Topic;
use crate::node::run::round::{Memory, Seen, next};
use crate::node::run::screen::{Consoles, Page};
use crate::node::run::snapshot::{self, GrantedSnapshot};
use crate::node::run::time_sync::Samples;
use crate::node::run::uplink::{Uplink, listen_for_beacons};
use crate::node::vip::Keepalived;
use crate::state::{BOOT, Root, STATUS};
use crate::tasks::Task;
use crate::update::systems::Systems;
use crate::{console, detect};
use anyhow::Context;
use muster_identity::clock::is_synchronised;
use muster_protocol::etcd::OwnMember;
use muster_protocol::hint::in_one_line;
use muster_protocol::ids::Number;
use muster_protocol::inventory::Inventory;
use muster_protocol::signed::Trust;
use muster_protocol::status::{State, Status};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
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

pub(super) struct Service {
    root: Root,
    pub(super) local: LocalState,
    machine: MachineInfo,
    shared: Arc<SharedStatus>,
    lease: LeaseWatch,
    prober: Prober,
    seen: Seen,
    memory: Memory,
    pub(super) clocks: Samples,
    uplink: Uplink,
    command_log: CommandLog,
    running: Task<(Number, anyhow::Result<String>)>,
    /// The newest state of this server's etcd, for commands that take long.
    own: watch::Sender<Option<OwnMember>>,
    /// The running command changes the versions of k3s and Kata.
    is_switching: bool,
    meter: Meter,
    volumes: Volumes,
    gpus: Gpus,
    keepalived: Keepalived,
    system: system::SystemWatch,
    health: HealthWatch,
    /// Installs the files of the manifest with this number.
    installing: Task<(Number, Result<Prepared, PrepareError>)>,
    backup: BackupCopy,
    granted_snapshot: GrantedSnapshot,
    leaving: Option<Leaving>,
    /// The hardware of an adopted machine, until the provisioner knows it. Others report it from the boot image.
    unsent_inventory: Option<Inventory>,
}

/// Runs until the service is stopped.
pub async fn run(options: ServiceOptions) -> anyhow::Result<()> {
    let mut consoles = Consoles::find(&options.root);
    let (mut service, trust) = start(&options).await.inspect_err(|error| {
        consoles.show_last(&Page::of_failed_agent(&in_one_line(error.as_ref(), None)));
    })?;
    let (_beacon_task, mut beacons) = listen_for_beacons(trust);
    let (tell_lan, lan) = watch::channel(BTreeMap::new());
    let _lan_task = Task::start(lan::serve(service.shared.clone(), tell_lan));
    let mut snapshot_task = snapshot::start(service.shared.clone(), &service.local).await;
    let mut stop = signal(SignalKind::terminate()).context("watching for SIGTERM")?;
    let mut told_ready = false;
    let mut next = Instant::now();
    loop {
        tokio::select! {
            _ = stop.recv() => break,
            () = tokio::time::sleep_until(next) => {
                let failed = lan.borrow().values().cloned().collect::<Vec<String>>().join("; ");
                service.memory.problems.update(Topic::Lan, Some(failed).filter(|failed| !failed.is_empty()));
                let pause = service.round().await;
                next = Instant::now() + pause;
                if let Some(status) = service.shared.status() {
                    consoles.show(&Page::of_node(service.local.manifest.get(), &status), uptime_ms());
                }
                if !told_ready {
                    told_ready = true;
                    let started_ms = service.memory.started_ms;
                    service.memory.timeline.add(&service.root, "node", started_ms, uptime_ms());
                    notify("READY=1\n");
                }
                notify(&format!("STATUS={}\nWATCHDOG=1\n", service.headline()));
            }
            Some(found) = beacons.recv() => service.uplink.handle_beacon(found, &service.root, &service.local),
            (found, Ok(_)) = service.uplink.attempts.next() => {
                if service.uplink.found(found) {
                    service.memory.retry_now();
                }
            }
            exchange = service.uplink.asking.join() => {
                if let Ok(exchange) = exchange && service.answered(exchange) {
                    next = Instant::now();
                }
            }
            done = service.installing.join() => {
                if let Ok((manifest, done)) = done {
                    service.installed(manifest, &done);
                    next = Instant::now();
                }
            }
            done = service.running.join() => {
                if std::mem::take(&mut service.is_switching) {
                    // Looks again at which versions are in use.
                    service.memory.install_again();
                }
                if let Ok((fence, outcome)) = done {
                    if let Some(leaving) = service.leaving.as_mut().filter(|leaving| leaving.fence == fence) {
                        leaving.done = outcome.is_ok().then(Instant::now);
                    }
                    service.command_log.finished(fence, outcome);
                    next = Instant::now();
                }
            }
            done = service.backup.download.join() => {
                if let Ok(done) = done {
                    service.backup.ended(done, &service.root, &service.shared, uptime_ms());
                }
            }
        }
        if service.leaving.is_some() {
            snapshot_task.stop();
        }
        if service.leaving.is_some_and(|leaving| leaving.is_over()) {
            leave::end_service(&service.root).await?;
            break;
        }
    }
    notify("STOPPING=1\n");
    consoles.show_last(&Page::of_stopped_agent(service.local.manifest.get()));
    restarts::service_stops(&service.root);
    Ok(())
}

async fn start(options: &ServiceOptions) -> anyhow::Result<(Service, Trust)> {
    let started_ms = uptime_ms();
    let root = options.root.clone();
    begins(&root, "node");
    let inventory = detect::inventory(root.as_path());
    let local = LocalState::read(&root).context("reading this node's files")?;
    let path = options.boot.clone().unwrap_or_else(|| root.path(BOOT));
    let machine = MachineInfo::read(&root, &path, &inventory).context("reading the boot record")?;
    let roster = root.roster(&local.trust).context("reading the roster")?.map(|roster| roster.into_inner());
    host_files::write(&root, local.manifest.get(), &machine.boot).context("writing hosts and keys")?;
    if local.manifest.get().kata.is_some() {
        kata::load_modules(&root).await;
    }
    let gpus = Gpus::new(&inventory.pci);
    let unsent_inventory = machine.boot.adopted.then(|| inventory.clone());
    let shared = Arc::new(SharedStatus::new(root.clone(), local.trust.clone(), local.key.clone(), inventory));
    if let Some(roster) = roster {
        shared.set_roster(roster);
    }
    let trust = local.trust.clone();
    tracing::info!(node = %local.manifest.get().node, role = %local.manifest.get().role, "node service starts");
    let service = Service {
        prober: Prober::new(root.clone()).context("setting up probes")?,
        lease: LeaseWatch::default(),
        seen: Seen::default(),
        memory: Memory { started_ms, timeline: BootStages::load(&root, &machine.boot), ..Memory::default() },
        clocks: Samples::default(),
        uplink: Uplink::new(options.provisioner.or(machine.boot.provisioner), machine.boot.http_port),
        command_log: CommandLog::default(),
        system: system::SystemWatch::new(Systems::read(
            &root,
            &machine.boot,
            machine.arch,
            local.trust.cluster,
        )),
        running: Task::default(),
        own: watch::Sender::default(),
        is_switching: false,
        meter: Meter::default(),
        volumes: Volumes::default(),
        gpus,
        keepalived: Keepalived::find(&root),
        health: HealthWatch::default(),
        installing: Task::default(),
        backup: BackupCopy::load(&root, &local.trust, &shared),
        granted_snapshot: GrantedSnapshot::default(),
        leaving: None,
        unsent_inventory,
        root,
        local,
        machine,
        shared,
    };
    Ok((service, trust))
}

impl Service {
    /// Observes the node, takes the next actions, publishes the status and reports to the provisioner.
    /// Returns the pause until the next round.
    async fn round(&mut self) -> Duration {
        let began = Instant::now();
        self.follow_address().await;
        self.seen.observe(&self.root, &mut self.local, &mut self.prober, &mut self.memory).await;
        self.own.send_replace(self.seen.own.clone());
        self.seen.is_installing = self.installing.is_busy();
        self.seen.is_in_command = self.running.is_busy();
        self.seen.clock_is_right = self.clocks.are_right();
        let (now_ms, manifest) = (uptime_ms(), self.local.manifest.get());
        self.memory.problems.check(Topic::ClockFile, self.clocks.save(&self.root, now_ms));
        self.seen.certificates_end = certificates::end(&self.root, manifest.role);
        let is_turn = |end| certificates::is_turn(end, manifest, unix_ms() / 1000);
        self.seen.may_renew =
            self.seen.certificates_end.is_some_and(is_turn) && ask_gate(&self.root, &self.local).is_ok();
        self.seen.disk_use = self.volumes.look(&self.root, now_ms);
        self.seen.gpu = self.gpus.look(&self.root, now_ms);
        self.seen.health = self.health.look(&self.root, &self.machine.boot, now_ms);
        let registries = Registries::new(&self.root, &self.local).problem(self.seen.unit.active == "active");
        match registries {
            Ok(problem) => self.memory.problems.update(Topic::Registries, problem),
            Err(error) => self.memory.problems.error(Topic::Registries, &error),
        }
        let followed = self.keepalived.follow(&self.root, manifest, self.seen.unit.active == "active").await;
        self.memory.problems.check(Topic::Vip, followed);
        if self.leaving.is_none() {
            for action in next(&self.local, &self.seen, &mut self.memory, now_ms) {
                self.carry_out(action, now_ms).await;
            }
        }
        let wanted = self.seen.has_grant.then(|| self.local.missing_snapshot(&self.root)).flatten();
        self.granted_snapshot
            .fetch(&self.root, wanted, self.uplink.artifacts(), &mut self.memory.problems)
            .await;
        let mut status = self.status();
        self.watch_system(&mut status).await;
        let is_busy = self.command_log.is_busy();
        let pause = self.memory.pause(self.local.manifest.get().role, &status, is_busy, began.elapsed());
        if let Ok(json) = serde_json::to_vec(&status) {
            // An error does no harm: the next round writes the file again.
            let _lost = self.root.publish(STATUS, &json);
        }
        let extra = Extra {
            clock_synchronized: is_synchronised(),
            clock_offset_ms: self.clocks.best(now_ms).map(|best| best.offset_ms),
            certificates_end: self.seen.certificates_end,
            runs_sandboxes: self.local.manifest.get().kata.is_some(),
            backup_is_current: self.backup.is_current,
            snapshot_taken: self.shared.snapshot().map(|kept| kept.snapshot.taken_at),
        };
        self.shared.publish(status.clone(), &extra);
        self.report(status);
        pause
    }

    /// Finds this node's address, and whether k3s has it.
    async fn follow_address(&mut self) {
        let (root, boot, manifest) = (&self.root, &mut self.machine.boot, self.local.manifest.get());
        let problems = &mut self.memory.problems;
        match boot.adopted {
            true => problems.update(Topic::Address, boot_record::refresh(root, boot, manifest)),
            false => self.lease.follow(root, boot, manifest, problems, uptime_ms()).await,
        }
        let declared = manifest.network.address.map(|cidr| cidr.address);
        let found = boot.address.map(|cidr| cidr.address).filter(|_| !self.lease.is_lost());
        self.seen.address = declared.or(found);
        self.seen.has_outdated_node_ip =
            declared.is_none() && found.is_some_and(|found| node_ip::is_outdated(root, found, boot.adopted));
    }

    fn installed(&mut self, manifest: Number, done: &Result<Prepared, PrepareError>) {
        if manifest != self.local.manifest.get().number {
            tracing::info!("there is a newer manifest; preparing its files");
            return;
        }
        if let Ok(Prepared { kata, k3s, .. }) = done {
            for (step, span) in kata.iter().map(|kata| ("kata", kata)).chain([("k3s", k3s)]) {
                self.memory.timeline.add(&self.root, step, span.started_ms, span.ended_ms);
            }
        }
        if let Some(line) = self.memory.installed(done, uptime_ms()) {
            console::say(self.root.as_path(), &line);
        }
    }

    /// The line that `systemctl status` shows.
    fn headline(&self) -> String {
        let status = self.shared.status();
        let line = status.map(|status| match status.reasons.first() {
            Some(reason) => format!("{}: {reason}", status.state),
            None => status.state.to_string(),
        });
        line.unwrap_or_else(|| "starting".into()).replace('\n', " ")
    }

    fn status(&mut self) -> Status {
        let (memory, now_ms) = (&mut self.memory, uptime_ms());
        memory.has_kata_files |= self.meter.has_kata();
        let mut status = status(&self.root, &self.machine, &self.local, &self.seen, memory, now_ms);
        status.step = self.meter.read();
        if status.state == State::Ready && !memory.was_ready {
            memory.was_ready = true;
            let since = memory.timeline.end_of("joined").unwrap_or(now_ms);
            memory.timeline.add(&self.root, "ready", since, now_ms);
            status.stages = memory.timeline.stages().to_vec();
        }
        status
    }
}

#[cfg(test)]
mod tests;
