//! The provisioner around Muster's own controller: it saves first, then answers. A restart loses its memory, but not its
//! store.

use super::node::Node;
use muster::cluster::change::disk_write::may_install;
use muster::cluster::controller::{Controller, Event, Facts, ForNode, Moment, Request, ToSave};
use muster::cluster::evidence::{LastReport, old_store};
use muster::cluster::maintenance::DNS_REPLICAS;
use muster::cluster::phases::{JoinPhase, Work};
use muster::cluster::record::Record;
use muster::cluster::versions::{of_new_node, wanted};
use muster::config;
use muster::config::checked::Config;
use muster::store::rows::Commands;
use muster_protocol::grant::{Action, CommandResult, Start};
use muster_protocol::ids::{NodeName, Number};
use muster_protocol::manifest::Versions;
use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

/// Three servers and a worker.
const TOML: &str = include_str!("cluster.toml");

/// The configuration after so many upgrades. Each brings the next minor version.
pub(crate) fn config(upgrades: u32) -> Config {
    static FIRST: OnceLock<Config> = OnceLock::new();
    let mut config = FIRST.get_or_init(|| config::parse("cluster.toml", TOML).unwrap()).clone();
    config.k3s.version = format!("v1.{}.0+k3s1", 36 + upgrades);
    config
}

/// The data on the provisioner's disk.
#[derive(Debug, Clone, Default)]
pub(crate) struct Store {
    pub(crate) record: Record,
    pub(crate) newest: Number,
    commands: Commands,
    versions: BTreeMap<NodeName, Versions>,
    /// Nodes that were removed. Their keys are no longer known.
    removed: Vec<NodeName>,
    /// How many new versions of k3s the operator has applied.
    upgrades: u32,
}

impl Store {
    fn save(&mut self, to_save: &ToSave) {
        self.newest = to_save.newest;
        if let Some(record) = &to_save.record {
            self.record = record.clone();
        }
        for (fence, command) in &to_save.commands {
            match command {
                Some(command) => drop(self.commands.insert(*fence, command.clone())),
                None => drop(self.commands.remove(fence)),
            }
        }
        self.versions.extend(to_save.versions.iter().cloned());
        self.removed.extend(to_save.removed.iter().cloned());
    }
}

/// A bug that is added to the provisioner, to test the invariants.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ProvisionerBug {
    None,
    /// Answers before it has saved, so a crash in between loses the lock.
    SendBeforeSave,
    /// Sends the grant to join to all servers.
    GrantsToAll,
    /// Releases the lock as soon as its holder is listed.
    ReleasesEarly,
    /// Starts again at number zero when its store is lost.
    NumbersRestart,
    /// Stops or upgrades k3s on a second server too.
    StopsTwo,
    /// Lets a server be installed before it has left the cluster.
    InstallsEarly,
}

#[derive(Debug)]
pub(crate) struct Provisioner {
    pub(crate) store: Store,
    pub(crate) alive: bool,
    pub(crate) controller: Controller,
    config: Config,
    sequences: BTreeMap<NodeName, u64>,
    pub(crate) bug: ProvisionerBug,
}

fn is_listed(work: &Work) -> bool {
    matches!(work, Work::Join { phase: JoinPhase::Listed | JoinPhase::Started })
}

/// The answer to a boot image.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum BootAnswer {
    Boot,
    /// Ask again.
    Wait,
    Install(Number),
}

impl Provisioner {
    pub(crate) fn new(bug: ProvisionerBug) -> Self {
        Self {
            store: Store::default(),
            alive: true,
            controller: Controller::default(),
            config: config(0),
            sequences: BTreeMap::new(),
            bug,
        }
    }

    /// Starts again after SIGKILL. The memory is lost, but not the store.
    pub(crate) fn restart(&mut self) {
        self.controller = Controller::new(self.store.record.clone(), self.store.commands.clone());
        self.config = config(self.store.upgrades);
        self.sequences.clear();
        self.alive = true;
    }

    fn moment(&self, now: u64) -> Moment<'_> {
        Moment { now_ms: now, now_unix: now / 1000, config: &self.config, newest: self.store.newest }
    }

    fn facts(&self, random: u64) -> Facts {
        let mut nonce = [0; 16];
        nonce[..8].copy_from_slice(&random.to_le_bytes());
        Facts { nonce, versions: self.store.versions.clone(), addons: vec![DNS_REPLICAS], ..Facts::default() }
    }

    fn happens(&mut self, now: u64, event: Event<'_>) {
        let unsaved = self.controller.handle(&self.moment(now), event);
        self.store.save(unsaved.to_save());
        unsaved.saved(&mut self.controller);
    }

    /// An operator asks for something. Muster may refuse it.
    pub(crate) fn request(&mut self, now: u64, request: &Request<'_>) {
        let moment = self.moment(now);
        if !self.alive || self.controller.with_view(&moment, |view| old_store(view).is_some()) {
            return;
        }
        if let Ok(unsaved) = self.controller.request(&moment, request) {
            self.store.save(unsaved.to_save());
            unsaved.saved(&mut self.controller);
        }
    }

    /// Answers a report. With `crash` the provisioner fails after it has saved and before it has answered.
    pub(crate) fn sync(
        &mut self,
        node: &NodeName,
        sequence: u64,
        (latest, results): (LastReport, &[CommandResult]),
        random: u64,
        crash: bool,
    ) -> ForNode {
        let last = self.sequences.entry(node.clone()).or_default();
        // One that is older than the last one, or arrives twice, is no news.
        if sequence <= *last || self.store.removed.contains(node) {
            return ForNode::default();
        }
        *last = sequence;
        let now = latest.at_ms;
        let before = (self.bug == ProvisionerBug::SendBeforeSave).then(|| self.store.clone());
        let is_server = self.config.servers().any(|server| server.name == *node);
        let facts = is_server.then(|| self.facts(random));
        self.happens(
            now,
            Event::Report {
                node,
                results,
                latest: Some(Arc::new(latest)),
                facts: facts.as_ref(),
                reaches_server: false,
            },
        );
        if self.bug == ProvisionerBug::ReleasesEarly
            && self.store.record.change.as_ref().is_some_and(|change| is_listed(&change.work))
        {
            self.request(now, &Request::Unlock);
        }
        self.alive = !crash;
        match before {
            _ if !crash => self.answer(now, node),
            Some(before) => {
                let sent = self.answer(now, node);
                self.store = before;
                sent
            }
            None => ForNode::default(),
        }
    }

    fn answer(&self, now: u64, node: &NodeName) -> ForNode {
        let moment = self.moment(now);
        let mut sent = self.controller.answer(&moment, node);
        if self.bug == ProvisionerBug::GrantsToAll
            && let Some(change) = &self.store.record.change
        {
            let other = self.controller.answer(&moment, &change.node).grant;
            sent.grant = sent.grant.or(other.filter(|(_, start)| matches!(start, Start::Join { .. })));
        }
        let stops = |action: &Action| matches!(action, Action::StopK3s | Action::SwitchVersions { .. });
        if self.bug == ProvisionerBug::StopsTwo {
            let others = self.store.commands.iter().filter(|(_, command)| stops(&command.action));
            sent.commands.extend(others.map(|(fence, command)| (*fence, command.clone())));
        }
        sent
    }

    /// The boot image of this node asks. Its disk was installed under the order `installation`.
    pub(crate) fn answer_boot(&mut self, node: &Node, now: u64) -> BootAnswer {
        let (name, installation) = (&node.server.name, node.installation);
        self.happens(now, Event::Boots { node: name, installed: Some(installation), adopted: false });
        let is_early = self.bug == ProvisionerBug::InstallsEarly;
        let is_due = self.store.record.change_of(name).is_some_and(|change| {
            let is_replaced = is_early && matches!(change.work, Work::Replace { .. });
            installation < change.fence && (change.waits_for_install() || is_replaced)
        });
        if !is_due {
            return BootAnswer::Boot;
        }
        let moment = self.moment(now);
        let may =
            self.controller.with_view(&moment, |view| may_install(&self.store.record, view, &node.server));
        if may.is_err() && !node.is_worker && !is_early {
            return BootAnswer::Wait;
        }
        self.happens(now, Event::ReachedInstaller(name));
        self.store.newest.n += 1;
        BootAnswer::Install(self.store.newest)
    }

    /// What an install of this node begins with.
    pub(crate) fn version_of_install(&mut self, node: &NodeName) -> Versions {
        let machine = self.config.machine(node).unwrap();
        let others = self.config.servers().filter(|server| server.name != *node);
        let others = others.filter_map(|server| self.store.versions.get(&server.name).cloned());
        let versions = of_new_node(wanted(&self.config, machine), others);
        self.store.versions.insert(node.clone(), versions.clone());
        versions
    }

    /// What the manifest of this node says.
    pub(crate) fn version_of(&self, node: &NodeName) -> Option<&Versions> {
        self.store.record.upgrade_of(node).or_else(|| self.store.versions.get(node))
    }

    /// An operator applies the next version of k3s, once all nodes have the last one.
    pub(crate) fn order_upgrade(&mut self, now: u64) {
        let version = self.wanted();
        if self.alive && self.store.versions.values().all(|has| has.k3s == version) {
            let new = config(self.store.upgrades + 1);
            self.happens(now, Event::Configured { new: &new, force: false });
            (self.config, self.store.upgrades) = (new, self.store.upgrades + 1);
        }
    }

    pub(crate) fn wanted(&self) -> &str {
        &self.config.k3s.version
    }
}
