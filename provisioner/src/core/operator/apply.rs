//! The configuration that is in force: the `cluster.toml` that was applied last. Only `muster apply` changes it.

use super::{OperatorError, OperatorId};
use crate::cluster::controller::Event;
use crate::cluster::edits::{self, Edit, When};
use crate::cluster::phases::UpgradePhase;
use crate::cluster::versions::wanted;
use crate::config::meant::Config;
use crate::config::{self, ConfigError};
use crate::core::cluster::save;
use crate::core::nodes::{manifest, registries, versions};
use crate::core::{Core, Now, machine_row};
use crate::store::events;
use crate::store::rows::{APPLIED, AppliedRow};
use crate::store::{Read, Store, StoreError, Tx, highest};
use muster_protocol::ids::{Digest, NodeName};
use muster_protocol::status::LocalVolume;
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Apply {
    /// The whole `cluster.toml`.
    pub text: String,
    /// Only tell what would change.
    #[serde(default)]
    pub dry_run: bool,
    /// Upgrades evict also pods that no controller starts again.
    #[serde(default)]
    pub force: bool,
    /// The plan that the operator agreed to was made for this configuration. Refused if another one is in force.
    #[serde(default)]
    pub base: Option<Digest>,
}

/// What changes, or would.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ApplyPlan {
    pub edits: Vec<Edit>,
    /// The configuration in force, before the change.
    pub base: Digest,
    /// Pods that lose what they keep in `emptyDir` volumes, because upgrades move them away.
    #[serde(default)]
    pub empty_dirs: Vec<LocalVolume>,
}

#[derive(Debug, thiserror::Error)]
pub enum InForceError {
    #[error(transparent)]
    File(#[from] ConfigError),
    #[error(
        "cluster.toml is for the cluster `{file}`, but `muster init` made the keys of `{keys}`\nhint: write name = \"{keys}\" there; or move the state directory away and run muster init again"
    )]
    OtherName { file: NodeName, keys: String },
    #[error("the configuration that was applied last cannot be read\nhint: start the muster that applied it")]
    Applied(#[source] config::faults::Faults),
    #[error(transparent)]
    Store(#[from] StoreError),
}

/// The configuration in force when `muster serve` starts. The first start takes the whole file, later ones only its
/// `[provisioner]` section, which is about this computer. `cluster` is the name in the trust file.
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
            tracing::warn!("cluster.toml is not used, the configuration that was applied last is: {error}");
            return Ok(config);
        }
    };
    let provisioner = file.provisioner.clone();
    let file = Config { provisioner: config.provisioner.clone(), ..file };
    if !edits::edits(&config, &file).is_empty() {
        tracing::warn!("cluster.toml has changes that are not applied (hint: muster apply --plan)");
    }
    Ok(Config { provisioner, ..config })
}

fn digest(view: &impl Read) -> Result<Digest, StoreError> {
    let text = view.get(APPLIED, "config")?.map_or_else(String::new, |row| row.text);
    Ok(Digest::of(text.as_bytes()))
}

impl Core {
    /// Compares a new configuration with the one in force, and takes it unless this is a dry run.
    pub fn apply(&mut self, now: Now, by: OperatorId, ask: &Apply) -> Result<ApplyPlan, OperatorError> {
        let new = config::parse("cluster.toml", &ask.text)?.usable("cluster.toml", &self.config.unusable)?;
        self.not_frozen(now)?;
        let (plan, unsaved) = self.store.write(|tx| -> Result<_, OperatorError> {
            let edits = edits::edits(&self.config, &new);
            let upgrades = edits.iter().any(|edit| matches!(edit.when, When::Upgrade | When::Downtime));
            // The pods of the only server stay.
            let only = new.servers().next().filter(|_| new.servers().count() == 1).map(|server| &server.name);
            let nodes = self.live.iter().filter(|(name, _)| upgrades && Some(*name) != only);
            let drained = nodes.filter_map(|(_, live)| live.status.as_ref());
            let empty_dirs = drained.flat_map(|status| status.empty_dirs.clone()).collect();
            let plan = ApplyPlan { edits, base: digest(tx)?, empty_dirs };
            if ask.base.is_some_and(|base| base != plan.base) {
                return Err(OperatorError::Refused(
                    "somebody applied another configuration in the meantime\nhint: muster apply shows the new difference"
                        .into(),
                ));
            }
            let known = versions::installed(tx, &self.config)?;
            let mut installed = known.clone();
            for change in self.cluster.record().changes() {
                let to = change.upgrade_from(UpgradePhase::Switch);
                installed.extend(to.map(|to| (change.node.clone(), to.clone())));
            }
            let mut refusals = edits::refusals(&self.config, &new, &installed);
            refusals.extend(missing_files(tx, &new)?);
            if !refusals.is_empty() {
                return Err(OperatorError::Refused(refusals.join("\n")));
            }
            if ask.dry_run {
                return Ok((plan, None));
            }
            let row = AppliedRow { text: ask.text.clone(), at_unix_ms: now.unix_ms, by: Some(by.key) };
            tx.put(APPLIED, "config", &row)?;
            registries::forget_old(tx, &new)?;
            manifest::roster_changed(tx)?;
            versions::pin_all(tx, &known)?;
            versions::force(tx, ask.force)?;
            let what = format!("a new cluster.toml is applied: {} changes", plan.edits.len());
            events::note(tx, now.unix_ms, events::CLUSTER, what, Some(by.key))?;
            let moment = self.moment(now, highest(tx, self.online.number)?);
            let unsaved = self.cluster.handle(&moment, Event::Configured { new: &new, force: ask.force });
            save(tx, now, Some(by.key), &unsaved)?;
            Ok((plan, Some(unsaved)))
        })?;
        if let Some(unsaved) = unsaved {
            // That section is read from the file when `muster serve` starts.
            self.config = Config { provisioner: self.config.provisioner.clone(), ..new };
            unsaved.saved(&mut self.cluster);
        }
        Ok(plan)
    }
}

/// What installed nodes would have to download, and is not here.
fn missing_files(tx: &Tx, new: &Config) -> Result<Vec<String>, StoreError> {
    let mut missing = Vec::new();
    for machine in &new.machines {
        let row = machine_row(tx, &machine.name)?;
        let Some(inventory) = row.inventory.filter(|_| row.installed) else { continue };
        let wanted = wanted(new, machine);
        missing.extend(manifest::files(tx, new, machine, inventory.arch, &wanted)?.err());
    }
    missing.sort();
    missing.dedup();
    Ok(missing)
}
