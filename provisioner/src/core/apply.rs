//! The configuration that is in force: the `cluster.toml` that was applied last. Only `muster apply` changes it.

use super::Core;
use super::operator::OperatorError;
use crate::api::apply::{Apply, ApplyPlan, Difference, When};
use crate::api::spelling::counted;
use crate::cluster::controller::Event;
use crate::cluster::edits;
use crate::cluster::phases::UpgradePhase;
use crate::cluster::reasons::Refusal;
use crate::cluster::record::Record;
use crate::cluster::versions::etcd_warnings;
use crate::config::checked::Config;
use crate::config::{self, ConfigError};
use crate::context::{Now, OperatorId};
use crate::machines::images::{Missing, missing_files};
use crate::machines::{data_disks, ineffective, keys, pinned, recipes, registries, settings_rollout};
use crate::store::rows::{APPLIED, AppliedRow};
use crate::store::{Read, Store, StoreError, events};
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
    let file = Config { provisioner: config.provisioner.clone(), ..file };
    if !edits::edits(&config, &file).is_empty() {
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
    let text = view.get(APPLIED, "config")?.map_or_else(String::new, |row| row.text);
    Ok(Digest::of(text.as_bytes()))
}

impl Core {
    /// Unlike a dry run, this refuses nothing if the file has no changes, not even while the provisioner is frozen.
    pub fn compare(&mut self, now: Now, by: OperatorId, text: String) -> Result<Difference, OperatorError> {
        let old = &self.cx.config;
        let edits = match config::parse("cluster.toml", &text)
            .and_then(|new| new.usable("cluster.toml", &old.unusable))
        {
            Ok(new) => edits::edits(old, &new),
            Err(faults) => return Ok(Difference { edits: Vec::new(), refusal: Some(faults.to_string()) }),
        };
        if edits.iter().all(|edit| edit.when == When::Serve) {
            return Ok(Difference { edits, refusal: None });
        }
        match self.apply(now, by, &Apply { text, dry_run: true, force: false, base: None }) {
            Err(error @ OperatorError::Store(_)) => Err(error),
            planned => Ok(Difference { edits, refusal: planned.err().map(|error| error.to_string()) }),
        }
    }

    /// Compares a new configuration with the one in force, and takes it unless this is a dry run.
    pub fn apply(&mut self, now: Now, by: OperatorId, ask: &Apply) -> Result<ApplyPlan, OperatorError> {
        let (old, view) = (&self.cx.config, self.cx.store.view()?);
        let new = config::parse("cluster.toml", &ask.text)?.usable("cluster.toml", &old.unusable)?;
        self.not_frozen(now)?;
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
        let mut warnings = edits::warnings(&edits, &installed);
        warnings.extend(etcd_warnings(&new, &installed));
        warnings.extend(recipes::warnings(&view, &new)?);
        warnings.extend(data_disks::warnings(old, &new));
        warnings.extend(ineffective::new_warnings(old, &new));
        if has_begun && only.is_some_and(|only| edits.iter().any(|edit| edit.restarts_k3s_on(only))) {
            warnings.push("the Kubernetes API is unavailable while the only server restarts k3s".into());
        }
        let plan = ApplyPlan { edits, base: digest(&view)?, empty_dirs, warnings };
        if ask.base.is_some_and(|base| base != plan.base) {
            return Err(OperatorError::OtherBase);
        }
        for change in self.cluster.record().changes() {
            let to = change.upgrade_from(UpgradePhase::Switch);
            installed.extend(to.map(|to| (change.node.clone(), to.clone())));
        }
        // `muster node remove` needs a cluster. While servers are missing, no k3s has run, and a machine can simply go.
        let is_dropped =
            |name: &NodeName| !has_begun && old.missing_servers() > 0 && new.machine(name).is_none();
        let dropped: Vec<_> = installed.extract_if(.., |name, _| is_dropped(name)).collect();
        let mut refusals = edits::refusals(old, &new, &installed);
        refusals.extend(missing_files(&view, &new)?.iter().map(Missing::with_hint));
        refusals.extend(data_disks::refusals(&view, self.cluster.record(), old, &new)?);
        if !refusals.is_empty() {
            return Err(OperatorError::Edits(refusals));
        }
        if ask.dry_run {
            return Ok(plan);
        }
        self.write(now, |step| {
            let row = AppliedRow { text: ask.text.clone(), at_unix_ms: now.unix_ms, by: Some(by.key) };
            step.tx.put(APPLIED, "config", &row)?;
            registries::forget_old(step.tx, &new)?;
            pinned::pin_all(step.tx, &step.cx.config)?;
            settings_rollout::hold_current(step.tx, &step.cx.config, &new, step.cluster.record())?;
            for (name, _) in &dropped {
                keys::forget(step.tx, name)?;
                // Its last report must not count if the name is declared again.
                step.handle(Event::NewKey(name))?;
            }
            pinned::force(step.tx, ask.force)?;
            let what = format!("applied a new cluster.toml: {}", counted(plan.edits.len(), "change"));
            events::note(step.tx, now.unix_ms, events::CLUSTER, what, Some(by.key))?;
            step.handle(Event::Configured { new: &new, force: ask.force })
        })?;
        // That section is read from the file when `muster serve` starts.
        self.cx.config = Config { provisioner: self.cx.config.provisioner.clone(), ..new };
        Ok(plan)
    }
}
