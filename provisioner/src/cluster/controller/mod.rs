//! All state of the cluster, in one value without I/O.
//!
//! An event or a request goes in, with the time. An [`Unsaved`] comes out: what must be on disk, and the state after that.
//! Only [`Unsaved::saved`] makes it the present state, and only the present state gives grants and commands to nodes
//! ([`Controller::answer`]). So nothing is sent before it is saved, and a failed save changes nothing.

/// Which Nodes Muster has cordoned, so that it uncordons no others.
mod cordons;
/// What running drains wait for, and how they are cancelled.
mod drains;
/// Ends an operation before it is done.
mod ending;
/// What happens: reports, restarts, a new configuration, and time that passes.
mod events;
/// Keeps the permits up to date.
mod permits;
/// What an operator asks for.
mod requests;
/// Ends all changes for a teardown.
mod teardown;

pub use ending::CancelNote;
pub use events::{Event, Facts};
pub use requests::Request;

use super::evidence::{ClusterView, DeclaredServer, LastReport, Reports};
use super::life::SignsOfLife;
use super::maintenance;
use super::permit::{Disruption, PermitTimers};
use super::reasons::Wait;
use super::record::{Cluster, Record};
use crate::config::checked::Config;
use crate::store::rows::{CommandRow, Commands};
use muster_protocol::agent_error::AgentError;
use muster_protocol::etcd::GateRecord;
use muster_protocol::grant::{Action, Start};
use muster_protocol::ids::{NodeName, Number};
use muster_protocol::manifest::Versions;
use muster_protocol::quorum::QuorumWatch;
use std::collections::BTreeMap;
use std::sync::Arc;

#[derive(Debug, Clone, Default)]
pub struct Controller {
    record: Record,
    /// What nodes were told to do and have not answered yet.
    commands: Commands,
    /// The last report of each server since this process started.
    servers: Reports,
    /// The same of workers. They have no say in what happens to servers.
    workers: Reports,
    quorum: QuorumWatch,
    life: SignsOfLife,
    /// Who may start k3s, under which fence, and how.
    grants: Vec<(NodeName, Number, Start)>,
    /// Why nodes wait.
    waiting: BTreeMap<NodeName, Wait>,
    /// Until when a command about something is not given again, on the monotonic clock: one that fails, or whose result
    /// nobody sees, is not repeated with every report.
    tried: BTreeMap<String, u64>,
    /// The results of the last commands, for whoever gave them.
    outcomes: BTreeMap<Number, Result<String, AgentError>>,
    timers: PermitTimers,
    /// Drains that were cancelled, until their servers have stopped evicting.
    stopping: BTreeMap<Number, drains::Stopping>,
}

/// The time, the configuration in force, and the newest number that the store has given.
#[derive(Debug, Clone, Copy)]
pub struct Moment<'a> {
    /// Since this process started.
    pub now_ms: u64,
    pub now_unix: u64,
    pub config: &'a Config,
    pub newest: Number,
}

impl Moment<'_> {
    /// In the order of `cluster.toml`.
    pub fn servers(&self) -> Vec<DeclaredServer> {
        let servers = self.config.servers().filter_map(|machine| {
            Some(DeclaredServer { name: machine.name.clone(), address: machine.address?.address })
        });
        servers.collect()
    }
}

/// What must be on disk, all of it or nothing, before the state after it counts.
#[derive(Debug, Clone, Default)]
pub struct ToSave {
    /// The newest number that is in use now.
    pub newest: Number,
    pub record: Option<Record>,
    /// New commands, and `None` for those that are over.
    pub commands: BTreeMap<Number, Option<CommandRow>>,
    /// What these nodes run from now on.
    pub versions: Vec<(NodeName, Versions)>,
    /// These were removed from the cluster: their keys get nothing any more.
    pub removed: Vec<NodeName>,
    /// Tokens of an init that is abandoned must not reach the next one.
    pub forget_secrets: bool,
    /// For the event log. Without a name, it is about the cluster.
    pub events: Vec<(Option<NodeName>, String)>,
}

/// The state after an event, which does not count yet.
#[derive(Debug)]
#[must_use = "it changes nothing until it is saved"]
pub struct Unsaved {
    next: Controller,
    to_save: ToSave,
    /// The command that an operator gave.
    command: Option<Number>,
    notes: Vec<CancelNote>,
}

impl Unsaved {
    pub fn to_save(&self) -> &ToSave {
        &self.to_save
    }

    pub fn notes(&self) -> &[CancelNote] {
        &self.notes
    }

    /// Call this when all of [`to_save`](Self::to_save) is on disk. Returns the number of the command that an operator gave.
    pub fn saved(self, controller: &mut Controller) -> Option<Number> {
        *controller = self.next;
        self.command
    }

    fn after(controller: &Controller, moment: &Moment<'_>) -> Self {
        let to_save = ToSave { newest: moment.newest, ..ToSave::default() };
        let mut next = controller.clone();
        cordons::open(&mut next.record, moment);
        Self { next, to_save, command: None, notes: Vec::new() }
    }

    /// To be called last.
    fn compared_with(mut self, before: &Controller, moment: &Moment<'_>) -> Self {
        self.next.follow_permits(moment);
        self.next.record.is_unconfirmed &= !matches!(self.next.record.cluster, Cluster::Up { .. });
        cordons::close(&mut self.next.record);
        self.to_save.record = (self.next.record != before.record).then(|| self.next.record.clone());
        self
    }

    fn note(&mut self, about: Option<&NodeName>, what: impl Into<String>) {
        self.to_save.events.push((about.cloned(), what.into()));
    }

    fn number(&mut self) -> Number {
        self.to_save.newest.n += 1;
        self.to_save.newest
    }

    /// One that was not answered in time is dropped, and given again if it is still due.
    fn command(&mut self, moment: &Moment<'_>, node: NodeName, action: Action) -> Number {
        if let Action::Drain { node, .. } | Action::Uncordon { node } = &action {
            self.cancel_drain(moment, node);
        }
        let fence = self.number();
        let expires_at = moment.now_unix + maintenance::kind(&action).valid_s;
        let row = CommandRow { node, action, expires_at, boot: None };
        self.to_save.commands.insert(fence, Some(row.clone()));
        self.next.commands.insert(fence, row);
        fence
    }

    fn end_commands(&mut self, is_over: impl Fn(&CommandRow) -> bool) -> Vec<(Number, CommandRow)> {
        let over: Vec<_> = self.next.commands.extract_if(.., |_, row| is_over(row)).collect();
        self.to_save.commands.extend(over.iter().map(|(fence, _)| (*fence, None)));
        over
    }
}

/// What may be sent to a node now.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ForNode {
    pub grant: Option<(Number, Start)>,
    pub commands: Vec<(Number, CommandRow)>,
}

impl Controller {
    /// From what the store has.
    pub fn new(record: Record, commands: Commands) -> Self {
        let timers = PermitTimers {
            restore_at_start: record.restore.as_ref().map(|it| it.fence),
            ..PermitTimers::default()
        };
        Self { record, commands, timers, ..Self::default() }
    }

    pub fn record(&self) -> &Record {
        &self.record
    }

    /// As [`Record::has_begun`], or a server says so: the store may be an old copy.
    pub fn has_begun(&self) -> bool {
        let mut reports = self.servers.values().map(|latest| &latest.report);
        self.record.has_begun() || reports.any(|it| it.record != GateRecord::Fresh || it.granted.is_some())
    }

    /// Why a node waits.
    pub fn waiting(&self) -> &BTreeMap<NodeName, Wait> {
        &self.waiting
    }

    pub fn quorum(&self) -> QuorumWatch {
        self.quorum
    }

    pub fn servers(&self) -> &Reports {
        &self.servers
    }

    /// The servers' reports that are at most this old.
    pub fn recent_reports(&self, now_ms: u64, age_ms: u64) -> impl Iterator<Item = &Arc<LastReport>> {
        self.servers.values().filter(move |latest| now_ms.saturating_sub(latest.at_ms) <= age_ms)
    }

    /// The result of a command that was given lately.
    pub fn outcome(&self, command: Number) -> Option<&Result<String, AgentError>> {
        self.outcomes.get(&command)
    }

    /// Whether a command was given and is not answered yet.
    pub fn is_pending(&self, command: Number) -> bool {
        self.commands.contains_key(&command)
    }

    /// Whether this node has commands that need [`Event::Fetches`] before they are sent.
    pub fn has_unbound_commands(&self, node: &NodeName) -> bool {
        self.commands.values().any(|row| row.node == *node && row.boot.is_none())
    }

    /// Calls `look` with what a decision may look at.
    pub fn with_view<R>(&self, moment: &Moment<'_>, look: impl FnOnce(&ClusterView<'_>) -> R) -> R {
        look(&self.view(moment, &moment.servers()))
    }

    fn view<'a>(&'a self, moment: &Moment<'a>, declared: &'a [DeclaredServer]) -> ClusterView<'a> {
        ClusterView {
            now_ms: moment.now_ms,
            now_unix: moment.now_unix,
            declared,
            missing_servers: moment.config.missing_servers(),
            reports: &self.servers,
            quorum: self.quorum,
            newest: moment.newest,
            pending: &self.commands,
            promoted: moment
                .config
                .held_identities
                .iter()
                .find(|it| it.is_promotion())
                .map(|it| &it.from.name),
            timers: &self.timers,
        }
    }

    /// What this node gets with the answer to its report.
    pub fn answer(&self, moment: &Moment<'_>, node: &NodeName) -> ForNode {
        let grant = self.grants.iter().find(|(to, _, _)| to == node);
        // The evidence may have changed since a command was given, so its permit is checked again.
        let is_permitted = |row: &CommandRow| {
            let work = self.record.change_of(node).map(|change| &change.work);
            let stop = match (&row.action, &self.record.change) {
                (Action::RemoveMember { .. }, Some(lock)) => Some((&lock.node, Disruption::of(&lock.work))),
                (action, _) => Disruption::of_command(action, work).map(|kind| (node, kind)),
            };
            stop.is_none_or(|(stopped, kind)| self.may_stop(moment, stopped, kind).is_ok())
        };
        let commands = self.commands.iter().filter(|(_, row)| row.node == *node && is_permitted(row));
        ForNode {
            grant: grant.map(|(_, fence, start)| (*fence, start.clone())),
            commands: commands.map(|(fence, row)| (*fence, row.clone())).collect(),
        }
    }
}

#[cfg(test)]
impl Controller {
    pub(crate) fn record_mut(&mut self) -> &mut Record {
        &mut self.record
    }

    pub(crate) fn commands_mut(&mut self) -> &mut Commands {
        &mut self.commands
    }
}
