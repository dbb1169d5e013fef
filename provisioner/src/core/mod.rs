//! Holds the parts that have state, and orders the steps of requests that need several of them. None of the parts knows
//! `Core`.
//!
//! `serve` passes each request on, with the time. The answer is saved before it is returned. Nothing here waits for I/O
//! other than the store's.

/// The requests of boot images: hello, claim and report.
mod agents;
/// Connects the notifier to the status and the store.
mod alerts;
/// Applies a new `cluster.toml`.
pub mod apply;
/// Withholds orders from cloned nodes.
mod clones;
/// Corrects the store by what a node reports.
mod corrections;
/// The discovery window.
mod discovery;
/// Withdraws what an operation has left in the store.
mod ending;
/// Erases removed nodes.
mod erase;
/// Gives a node its new name, role or address.
mod identity;
/// Replaces, removes, drains and restarts nodes.
pub mod node_action;
/// The other requests of operators.
pub mod operator;
/// Adds and removes operators.
mod operators;
/// Plans and starts reinstalls.
mod reinstall;
/// Holds back and erases machines that were replaced.
mod retired;
/// Pauses, resumes and retries rollouts.
mod rollouts;
/// Answers the reports of running nodes.
mod sync;
/// Brings a new system to the nodes.
pub mod systems;
/// Begins, cancels and finishes the teardown of the cluster.
mod teardown;
/// Answers machines during a teardown.
mod teardown_replies;
/// Saves all that a request changes, and only then lets the cluster's new state count.
mod transaction;
/// Brings the files of `[[manifests]]` to a server.
mod workloads;

use crate::alerts::notifier::Notifier;
use crate::boot::event::BootEvent;
use crate::boot::table::BootTable;
use crate::cluster::controller::{Controller, Event};
use crate::context::{Context, Now};
use crate::machines::boot_table;
use crate::machines::discovery::Discovery;
use crate::machines::known::name_of;
use crate::machines::manifest::RosterCache;
use crate::machines::settings_trials::list_trials;
use crate::machines::window::Window;
use crate::recovery::backup::schedule::Backups;
use crate::recovery::freeze::Alarms;
use crate::recovery::snapshot_watch::SnapshotWatch;
use crate::status::describe::Sources;
use crate::status::dismissed_restarts::expire_dismissals;
use crate::status::observed::Observed;
use crate::status::snapshots::copies;
use crate::store::artifacts::ServedFile;
use crate::store::operators::find_access;
use crate::store::rows::{COMMANDS, COUNTERS, HOME};
use crate::store::{Read, StoreError, events};
use crate::workloads::dispatch::Dispatcher;
use muster_protocol::keys::PublicKey;
use muster_protocol::roster::Access;
use muster_protocol::signed::{Signed, Trust};
use std::net::IpAddr;

#[derive(Debug, thiserror::Error)]
pub enum CoreError {
    #[error("the store")]
    Store(#[from] StoreError),
    #[error(
        "the store belongs to a different cluster than the keys\nhint: point --state at the directory that holds both"
    )]
    OtherCluster,
    #[error("cannot get random bytes from the OS")]
    Random,
}

pub struct Core {
    cx: Context,
    cluster: Controller,
    roster: RosterCache,
    window: Window,
    discovery: Discovery,
    observed: Observed,
    alarms: Alarms,
    backups: Backups,
    snapshots: SnapshotWatch,
    notifier: Notifier,
    workloads: Dispatcher,
}

/// How often the time is remembered.
const TIME_EVERY_S: u64 = 600;

impl Core {
    pub fn open(cx: Context) -> Result<Self, CoreError> {
        let view = cx.store.view()?;
        if view.get(HOME, "home")?.is_none_or(|home| home.cluster != cx.trust.cluster) {
            return Err(CoreError::OtherCluster);
        }
        let commands = view.all(COMMANDS, "")?.into_iter();
        let commands = commands.filter_map(|(key, row)| Some((key.parse().ok()?, row))).collect();
        let mut cluster = Controller::new(view.decoded("membership")?.unwrap_or_default(), commands);
        cluster.set_trials(&list_trials(&view)?);
        let mut core = Self {
            alarms: Alarms::load(&cx, &view)?,
            notifier: Notifier::load(&view, cx.state_dir().webhook())?,
            cx,
            cluster,
            roster: RosterCache::default(),
            window: Window::admission(),
            discovery: Discovery::load(&view)?,
            observed: Observed::load(&view)?,

            backups: Backups::default(),
            snapshots: SnapshotWatch::default(),
            workloads: Dispatcher::default(),
        };
        let unix_ms = events::of(&view, events::CLUSTER)?.pop().map_or(0, |last| last.at_unix_ms);
        core.write(Now { mono_ms: 0, unix_ms, clock: false }, |step| step.end_old_changes())?;
        Ok(core)
    }

    pub fn context(&self) -> &Context {
        &self.cx
    }

    /// All parts, for questions that change nothing.
    pub fn sources(&self) -> Sources<'_> {
        let Self { cx, cluster, window, discovery, observed, alarms, backups, snapshots, .. } = self;
        let shutdowns = self.notifier.list_shutdowns();
        Sources { cx, cluster, window, discovery, observed, alarms, backups, snapshots, shutdowns }
    }

    /// Whether this key was admitted, or is an operator's.
    pub fn knows(&self, key: &PublicKey) -> Result<bool, CoreError> {
        Ok(name_of(&self.cx.store.view()?, key)?.is_some() || self.find_access(key)?.is_some())
    }

    pub fn find_access(&self, key: &PublicKey) -> Result<Option<Access>, CoreError> {
        Ok(find_access(&self.cx.store.view()?, key)?)
    }

    /// Call this once a second.
    pub fn tick(&mut self, now: Now) -> Result<(), CoreError> {
        self.observed.save(&self.cx.store)?;
        if self.teardown_phase()?.is_some() {
            return Ok(());
        }
        self.backups.tick(&self.cx, now, &self.alarms);
        let copies = copies(&self.cx.config, self.cluster.record(), &self.observed, now.mono_ms);
        self.snapshots.tick(&copies, now.unix(), now.mono_ms);
        self.queue_due_alerts(now)?;
        self.write(now, |step| {
            // A clock that later shows an earlier time is not believed.
            if now.clock && now.unix() > step.tx.get(COUNTERS, "unix")?.unwrap_or(0) + TIME_EVERY_S {
                step.tx.put(COUNTERS, "unix", &now.unix())?;
            }
            step.window.expire(step.tx, now)?;
            step.discovery.tick(step.tx, now)?;
            expire_dismissals(step.cx, step.tx, step.observed)?;
            Ok(step.handle(Event::Tick(&step.facts()?))?)
        })
    }

    /// The earliest that it can be now.
    pub fn earliest(&self) -> Result<u64, CoreError> {
        let known = self.cx.store.view()?.get(COUNTERS, "unix")?.unwrap_or(0);
        Ok(known.max(self.cx.trust.build_epoch))
    }

    pub fn boot_table(&self) -> Result<BootTable, StoreError> {
        boot_table::boot_table(&self.cx, self.cluster.record())
    }

    /// All files that machines may download.
    pub fn served(&self) -> Result<Vec<ServedFile>, StoreError> {
        Ok(boot_table::served(&self.cx, self.cluster.record())?
            .into_iter()
            .chain(self.backups.served().cloned())
            .collect())
    }

    pub fn note_boot(&mut self, event: &BootEvent) {
        self.observed.note_boot(&self.cx.config, event);
    }

    pub fn second_provisioner(&mut self, now: Now, from: IpAddr) {
        self.alarms.second_provisioner(now, from);
    }

    pub fn make_backups(&mut self, signed_trust: Signed<Trust>) {
        self.backups.enable(signed_trust);
    }
}

#[cfg(test)]
mod tests;
