//! The configuration that is in force: the `cluster.toml` that was applied last. Only `muster apply` changes it.

use super::Core;
use super::operator::OperatorError;
use super::transaction::Transaction;
use super::workloads::PlannedWorkloads;
use crate::api::apply::{Apply, ApplyPlan, Difference, When};
use crate::api::spelling::counted;
use crate::cluster::controller::Event;
use crate::cluster::file_history::{recognise_older, remember_applied};
use crate::cluster::growth::{GROWTH_WARNING, check_growth, is_growth};
use crate::cluster::identities::{check_identity_changes, describe_pending};
use crate::cluster::phases::UpgradePhase;
use crate::cluster::reasons::Refusal;
use crate::cluster::record::{Cluster, Record};
use crate::cluster::versions::{etcd_warnings, runs, wanted};
use crate::cluster::{edits, subnet_move};
use crate::config::checked::{Config, Os};
use crate::config::{self, ConfigError};
use crate::context::{Now, OperatorId};
use crate::machines::held_settings::{describe_failures, hold_current};
use crate::machines::images::{Missing, missing_files};
use crate::machines::known::machine_row;
use crate::machines::settings_rollout::FAILURE_HINT;
use crate::machines::upgrade_options::note_upgrade_options;
use crate::machines::{data_disks, ineffective, keys, pinned, recipes, registries};
use crate::recovery::resync;
use crate::store::rows::{APPLIED, AppliedRow, HELD_IDENTITIES, HELD_IDENTITIES_KEY};
use crate::store::{Read, Store, StoreError, events};
use crate::workloads::stored::StoredWorkloads;
use muster_protocol::grant::Action;
use muster_protocol::hint::Hinted;
use muster_protocol::ids::{Digest, NodeName};

#[derive(Debug, thiserror::Error)]
pub enum InForceError {
    #[error(transparent)]
    File(#[from] ConfigError),
    #[error(
        "cluster.toml is for the cluster `{file}`, but `muster init` generated the keys for `{keys}`\nhint: write name = \"{keys}\" there; or move the state directory away and run muster init again"
    )]
    OtherName { file: NodeName, keys: String },
    #[error(
        "the last applied configuration cannot be read\nhint: start the version of muster that applied it"
    )]
    Applied(#[source] config::faults::Faults),
    #[error(transparent)]
    Refused(#[from] Refusal),
    #[error(transparent)]
    Store(#[from] StoreError),
}

/// The configuration in force when `muster serve` starts. The first start takes the whole file, later ones only its
/// `[provisioner]` section, which is about this host. `cluster` is the name in the trust file.
pub fn in_force(
    store: &Store,
    cluster: &str,
    file: Result<Config, ConfigError>,
    unix_ms: u64,
) -> Result<Config, InForceError> {
    let Some(applied) = store.view()?.get(APPLIED, "config")? else {
        let config = file?.usable("cluster.toml", &[]).map_err(ConfigError::Faulty)?;
        // From then on the name could not be changed back.
        if config.name.as_str() != cluster {
            return Err(InForceError::OtherName { file: config.name, keys: cluster.into() });
        }
        // The first release did not save the applied configuration.
        if store.view()?.decoded::<Record>("membership")?.is_some_and(|record| record.has_begun()) {
            has_all_servers(&config)?;
        }
        let text = config.text.clone();
        store.write(|tx| tx.put(APPLIED, "config", &AppliedRow { text, at_unix_ms: unix_ms, by: None }))?;
        return Ok(config);
    };
    let config = config::parse("the applied cluster.toml", &applied.text).map_err(InForceError::Applied)?;
    let config =
        config.hold_identities(store.view()?.get(HELD_IDENTITIES, HELD_IDENTITIES_KEY)?.unwrap_or_default());
    for unusable in &config.unusable {
        tracing::warn!("{unusable}");
    }
    let file = match file {
        Ok(file) => file,
        Err(error) => {
            tracing::warn!("ignoring cluster.toml and using the last applied configuration: {error}");
            return Ok(config);
        }
    };
    let provisioner = file.provisioner.clone();
    let file = Config { provisioner: config.provisioner.clone(), ..file }
        .hold_identities(config.held_identities.clone());
    if recognise_older(&store.view()?, &file.text)?.is_some() {
        tracing::warn!("cluster.toml is older than the applied one (hint: muster config pull)");
    } else if !edits::edits(&config, &file).is_empty() {
        tracing::warn!("cluster.toml has unapplied changes (hint: muster apply --plan)");
    }
    Ok(Config { provisioner, ..config })
}

fn has_all_servers(config: &Config) -> Result<(), Refusal> {
    match config.missing_servers() {
        0 => Ok(()),
        _ => Err(Refusal::TooFewServers(config.topology, config.servers().count())),
    }
}

fn digest(view: &impl Read) -> Result<Digest, StoreError> {
    let mut text = view.get(APPLIED, "config")?.map_or_else(String::new, |row| row.text);
    text.extend(StoredWorkloads::read(view)?.files.iter().map(|file| file.digest.to_string()));
    Ok(Digest::of(text.as_bytes()))
}

/// A configuration that has passed all checks, and is not saved yet.
pub(super) struct PlannedConfig {
    pub(super) new: Config,
    pub(super) plan: ApplyPlan,
    /// Machines that are no longer declared, and never were in a cluster.
    dropped: Vec<NodeName>,
    force: bool,
    releases: bool,
    workloads: Option<PlannedWorkloads>,
}

impl Core {
    /// Unlike a dry run, this refuses nothing if the file has no changes, not even while the provisioner is frozen.
    pub fn compare(&mut self, now: Now, by: OperatorId, text: String) -> Result<Difference, OperatorError> {
        let older = recognise_older(&self.cx.store.view()?, &text)?;
        let old = &self.cx.config;
        let edits = match config::parse("cluster.toml", &text)
            .and_then(|new| new.usable("cluster.toml", &old.unusable))
        {
            Ok(new) => edits::edits(old, &self.hold_installed_identities(new, None)?),
            Err(faults) => {
                return Ok(Difference { edits: Vec::new(), refusal: Some(faults.to_string()), older });
            }
        };
        if edits.iter().all(|edit| edit.when == When::Serve) {
            return Ok(Difference { edits, refusal: None, older });
        }
        match self.apply(now, by, &Apply { text, dry_run: true, ..Apply::default() }) {
            Err(error @ OperatorError::Store(_)) => Err(error),
            planned => Ok(Difference { edits, refusal: planned.err().map(|error| error.to_string()), older }),
        }
    }

    /// Compares a new configuration with the one in force, and takes it unless this is a dry run.
    pub fn apply(&mut self, now: Now, by: OperatorId, ask: &Apply) -> Result<ApplyPlan, OperatorError> {
        let planned = self.plan_config(now, ask, None)?;
        if !ask.dry_run {
            self.write(now, |step| save_config(step, by, &planned))?;
        }
        Ok(planned.plan)
    }

    /// Checks a new configuration. `reinstalled` is the node whose reinstall applies it.
    pub(super) fn plan_config(
        &self,
        now: Now,
        ask: &Apply,
        reinstalled: Option<&NodeName>,
    ) -> Result<PlannedConfig, OperatorError> {
        let old = &self.cx.config;
        let view = self.cx.store.view()?;
        let new = config::parse("cluster.toml", &ask.text)?.usable("cluster.toml", &old.unusable)?;
        self.not_frozen(now)?;
        let left_subnet = subnet_move::find_left_subnet(old, &new);
        let mut warnings = subnet_move::list_warnings(old, &new, self.cluster.record());
        let new = self.hold_installed_identities(new, reinstalled)?;
        // A reinstall may move one of several servers, because a router can connect both subnets.
        let is_reinstall = reinstalled.is_some() && old.servers().count() > 1;
        let is_applied = !old.held_identities.is_empty() && old.held_identities == new.held_identities;
        if let Some(left) = left_subnet
            && matches!(self.cluster.record().cluster, Cluster::Up { .. })
            && !is_reinstall
            && !is_applied
        {
            return Err(OperatorError::Edits(vec![subnet_move::describe_refusal(left)]));
        }
        let is_made = |change: &_| self.observed.later_installs.has_made(change);
        check_identity_changes(old, &new, self.cluster.record(), reinstalled, is_made)?;
        check_growth(old, &new, self.cluster.record())?;
        let has_begun = self.cluster.has_begun();
        if has_begun {
            has_all_servers(&new)?;
        }
        let edits = edits::edits(old, &new);
        let upgrades = edits.iter().any(|edit| matches!(edit.when, When::Upgrade | When::Downtime));
        // The pods of the only server stay.
        let only = new.servers().next().filter(|_| new.servers().count() == 1).map(|server| &server.name);
        let mut installed = pinned::installed(&view, old)?;
        let drained = installed.keys().filter(|name| upgrades && Some(*name) != only);
        let drained = drained.filter_map(|name| self.observed.status(name));
        let empty_dirs = drained.flat_map(|status| status.empty_dirs.clone()).collect();
        warnings.extend(edits::warnings(old, &new, &edits, &installed));
        let waiting = new.held_identities.iter().filter(|held| {
            !self.observed.later_installs.has_made(held)
                && reinstalled != Some(&held.from.name)
                && self.cluster.record().change_of(&held.from.name).is_none()
        });
        warnings.extend(waiting.map(describe_pending));
        warnings.extend(is_growth(old, &new, self.cluster.record()).then(|| GROWTH_WARNING.into()));
        warnings.extend(etcd_warnings(&new, &installed));
        warnings.extend(recipes::warnings(&view, &new)?);
        warnings.extend(data_disks::warnings(old, &new));
        warnings.extend(ineffective::new_warnings(old, &new));
        let hinted = |message, hint: &str| Hinted { message, hint: Some(hint.into()) }.one_line();
        for failure in describe_failures(&view, &new)?.into_iter().flatten() {
            warnings.push(hinted(format!("{failure}, so no other node gets it"), FAILURE_HINT));
        }
        for paused in &self.cluster.record().pauses.rollouts {
            warnings.push(hinted(format!("the rollout stays paused: {paused}"), "muster rollout resume"));
        }
        if has_begun && only.is_some_and(|only| edits.iter().any(|edit| edit.restarts_k3s_on(only))) {
            warnings.push("the Kubernetes API is unavailable while the only server restarts k3s".into());
        }
        let mut plan = ApplyPlan { edits, base: digest(&view)?, empty_dirs, warnings };
        if ask.base.is_some_and(|base| base != plan.base) {
            return Err(OperatorError::OtherBase);
        }
        for change in self.cluster.record().changes() {
            let to = change.upgrade_from(UpgradePhase::Switch);
            installed.extend(to.map(|to| (change.node.clone(), to.clone())));
        }
        // A cancel may have come too late.
        for (node, stop) in &self.cluster.record().stops {
            if let Some((_, Action::SwitchVersions { to })) = &stop.command {
                installed.insert(node.clone(), to.clone());
            }
        }
        // `muster node remove` needs a cluster. While servers are missing, no k3s has run, and a machine can simply go.
        let is_dropped =
            |name: &NodeName| !has_begun && old.missing_servers() > 0 && new.machine(name).is_none();
        let mut dropped: Vec<_> =
            installed.extract_if(.., |name, _| is_dropped(name)).map(|(name, _)| name).collect();
        // Its key must be free for its new name.
        for name in old.machines.iter().map(|it| &it.name).filter(|name| new.machine(name).is_none()) {
            let row = machine_row(&view, name)?;
            dropped.extend((row.admitted.is_some() && !row.installed).then(|| name.clone()));
        }
        // An install that has begun has its name, role and address already.
        let renamed = self.observed.later_installs.find_changes(old, &new);
        for name in new
            .machines
            .iter()
            .map(|it| &it.name)
            .chain(renamed.iter().map(|it| &it.from.name).filter(|name| !is_dropped(name)))
        {
            if let Some(versions) = machine_row(&view, name)?.versions {
                installed.entry(name.clone()).or_insert(versions);
            }
        }
        let moved = subnet_move::with_free_addresses(old, &new, self.cluster.record());
        let mut refusals = edits::refusals(&moved, &new, &installed);
        refusals.extend(missing_files(&view, &new)?.iter().map(Missing::with_hint));
        refusals.extend(data_disks::refusals(&view, self.cluster.record(), old, &new)?);
        if !refusals.is_empty() {
            return Err(OperatorError::Edits(refusals));
        }
        let is_deleted = |name: &NodeName| old.machine(name).is_some() && new.machine(name).is_none();
        if let Some(change) = self.cluster.record().changes().find(|it| is_deleted(&it.node)) {
            return Err(Refusal::Changing(change.node.clone(), change.work.clone()).into());
        }
        let workloads = self.plan_workloads(now, &new, ask, &mut plan)?;
        let releases = ask.overwrite.applies_to(&plan.edits);
        plan.warnings.extend(resync::warn_of_kept_manifests(&view, &new, releases)?);
        Ok(PlannedConfig { new, plan, dropped, force: ask.force, releases, workloads })
    }

    /// Lets the nodes that a reinstall can change keep their identities. `edits::refusals` decides about the others.
    fn hold_installed_identities(
        &self,
        new: Config,
        reinstalled: Option<&NodeName>,
    ) -> Result<Config, StoreError> {
        let old = &self.cx.config;
        let record = self.cluster.record();
        let view = self.cx.store.view()?;
        let mut held = Vec::new();
        for change in self.observed.later_installs.find_changes(old, &new) {
            let name = &change.from.name;
            let row = machine_row(&view, name)?;
            // The reinstall of a removed node admits a key under its present name.
            let is_held = old.held_identities.contains(&change)
                && (row.admitted.is_some() || reinstalled == Some(name));
            let can_reinstall = matches!(record.cluster, Cluster::Up { .. })
                && (row.installed || record.change_of(name).is_some())
                && !row.adopted
                && [old.machine(name), new.machine(&change.to.name)]
                    .iter()
                    .flatten()
                    .all(|it| it.os == Os::Muster);
            held.extend((is_held || can_reinstall).then_some(change));
        }
        Ok(new.hold_identities(held))
    }
}

pub(super) fn save_config(
    step: &mut Transaction<'_>,
    by: OperatorId,
    planned: &PlannedConfig,
) -> Result<(), StoreError> {
    let PlannedConfig { new, plan, dropped, force, releases, workloads } = planned;
    let unix_ms = step.now.unix_ms;
    remember_applied(step.tx)?;
    step.tx.put(
        APPLIED,
        "config",
        &AppliedRow { text: new.text.clone(), at_unix_ms: unix_ms, by: Some(by.key) },
    )?;
    step.tx.put(HELD_IDENTITIES, HELD_IDENTITIES_KEY, &new.held_identities)?;
    if let Some(PlannedWorkloads { next, contents }) = workloads {
        next.save(step.tx, contents)?;
    }
    registries::forget_old(step.tx, new)?;
    pinned::pin_all(step.tx, &step.cx.config)?;
    hold_current(step.tx, &step.cx.config, new, step.cluster.record())?;
    let moment = step.moment()?;
    note_upgrade_options(step.tx, &step.cx.config, new, step.cluster.record(), |name| {
        let k3s = step.observed.status(name).and_then(|status| status.evidence.k3s.as_ref());
        // A k3s that waits for the quorum has accepted its options.
        let own = step.cluster.servers().get(name).and_then(|latest| latest.report.own.as_ref());
        own.is_none_or(|own| own.healthy)
            && k3s.is_some_and(|k3s| k3s.unit == "activating")
            && step.cluster.has_failed(&moment, name)
    })?;
    for name in dropped {
        keys::forget_undeclared(step.tx, name)?;
        // Its last report must not count if the name is declared again.
        step.handle(Event::NewKey(name))?;
    }
    if *releases {
        resync::release(step.tx)?;
    }
    pinned::force(step.tx, *force)?;
    let what = format!("applied a new cluster.toml: {}", counted(plan.edits.len(), "change"));
    events::note(step.tx, unix_ms, events::CLUSTER, what, Some(by.key))?;
    for (name, has) in pinned::installed(step.tx, &step.cx.config)? {
        let is_early = step.cluster.record().change_of(&name).is_some_and(|change| {
            change.upgrade_from(UpgradePhase::Check).is_some()
                && change.upgrade_from(UpgradePhase::Switch).is_none()
        });
        if is_early && new.machine(&name).is_some_and(|machine| runs(&has, &wanted(new, machine))) {
            step.handle(Event::ChangeObsolete(&name))?;
        }
    }
    *step.new_config = Some(new.clone());
    step.handle(Event::Configured { new, force: *force })
}
