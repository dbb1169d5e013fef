//! Writes the manifest for a redundant Ingress, and waits until all manifests are applied.

use super::{Up, heading};
use crate::api::apply::{Apply, Edit};
use crate::api::routes;
use crate::api::status::ClusterStatus;
use crate::cli::clients::provisioner::Client;
use crate::cli::operations::declare::plan_only;
use crate::cli::operations::progress::{self, AWAY, status_unless_away};
use crate::cli::operations::workload_files::check_workload_files;
use crate::cli::terminal::exit::{Code, Failure};
use crate::cli::terminal::print;
use crate::config::checked::Config;
use crate::config::edit::{Draft, add_workload};
use crate::durable;
use crate::workloads::files::{LocalFiles, find_base_directory};
use muster_protocol::condition::{Condition, ConditionCode};
use std::ops::ControlFlow::{Break, Continue};
use std::time::{Duration, Instant};

const INGRESS_FILE: &str = "traefik.yaml";
const INGRESS: &str = include_str!("../../../../../../images/addons/traefik.yaml");
/// Kubernetes refuses some objects until the pods of an earlier file run, such as cert-manager's webhook.
const REFUSAL_TIMEOUT: Duration = Duration::from_secs(180);
const CONTINUES: &str = "the provisioner keeps applying the manifests\nhint: muster status";

impl Up<'_> {
    /// Refuses a faulty file before keys are generated. Later runs may rely on the provisioner's copies.
    pub(super) fn check_first_workloads(&self) -> Result<(), Failure> {
        if !self.state.trust().exists() {
            check_workload_files(&self.file, &self.config()?, || Ok(Default::default()))?;
        }
        Ok(())
    }

    /// The install does not depend on it, so a read-only `cluster.toml` is only a warning.
    pub(super) fn add_ingress(&self, client: &mut Client) {
        if let Err(failure) = self.try_add_ingress(client) {
            let why = format!("{:#}", failure.into_error());
            print::note(&format!(
                "warning: cannot add {INGRESS_FILE}, so Traefik has one replica: {}\nhint: see \"Ingress\" in docs/workloads.md",
                why.lines().next().unwrap_or_default()
            ));
        }
    }

    fn try_add_ingress(&self, client: &mut Client) -> Result<(), Failure> {
        let config = self.config()?;
        if !wants_ingress(&config)
            || client.get(routes::STATUS)?.cluster.is_up()
            || !client.get(routes::MANIFESTS)?.is_new_cluster
        {
            return Ok(());
        }
        let base = find_base_directory(&self.file);
        let own = LocalFiles::read(&base, &config.workloads)?.check()?.objects;
        if own.values().flatten().any(|object| object == "HelmChartConfig/traefik") {
            return Ok(());
        }
        let path = base.join(INGRESS_FILE);
        // An interrupted run may have written it.
        if path.symlink_metadata().is_ok() && std::fs::read(&path)? != INGRESS.as_bytes() {
            return Err(Code::Failed.because("another file has that name"));
        }
        let draft = Draft::new(&self.file, |text| Ok(add_workload(text, INGRESS_FILE)))?;
        let request = plan_only(client, draft.config.text.clone(), |edit| edit.key == Edit::MANIFESTS)?;
        durable::replace(&path, INGRESS.as_bytes(), durable::ORDINARY)?;
        draft.save()?;
        let manifests = LocalFiles::read(&base, &draft.config.workloads)?.check()?.upload;
        client.call(routes::APPLY, &Apply { manifests, ..request })?;
        print::note(&format!("Added {INGRESS_FILE} beside cluster.toml: the Ingress runs on two nodes."));
        Ok(())
    }

    pub(super) fn wait_for_workloads(&self, client: &mut Client) -> Result<(), Failure> {
        if status_unless_away(client)?.is_some_and(|status| find_workload_condition(&status).is_none()) {
            return Ok(());
        }
        heading("Applying the manifests");
        let mut last_progress = Instant::now();
        progress::wait(self.args.timeout, CONTINUES, || {
            let Some(status) = status_unless_away(client)? else { return Ok(Continue(AWAY.into())) };
            let Some(condition) = find_workload_condition(&status) else {
                return Ok(Break("All manifests are applied.".into()));
            };
            let line = print::clean(&condition.to_string());
            if condition.code == ConditionCode::ManifestsPending {
                last_progress = Instant::now();
            } else if condition.code != ConditionCode::ManifestsFailed
                || last_progress.elapsed() > REFUSAL_TIMEOUT
            {
                return Err(Code::Findings.because(line));
            }
            Ok(Continue(line))
        })
    }
}

fn wants_ingress(config: &Config) -> bool {
    config.servers().count() >= 3
        && !config.disables("traefik")
        && !muster_protocol::k3s::options::is_on(&config.k3s.extra, "disable-helm-controller")
        && config.workloads.iter().all(|source| source.path != INGRESS_FILE)
}

/// Whether the owner's manifests may contain a CNI plugin.
pub(super) fn has_own_workloads(config: &Config) -> bool {
    config.workloads.iter().any(|source| source.path != INGRESS_FILE)
}

pub(super) fn find_workload_condition(status: &ClusterStatus) -> Option<&Condition> {
    use ConditionCode::*;
    let codes = [ManifestsPending, ManifestsFailed, ManifestsBlocked, ManifestsSuperseded];
    codes.into_iter().find_map(|code| status.cluster.conditions.find(code))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_three_servers_with_traefik_get_the_ingress_and_only_once() {
        let file = tempfile::NamedTempFile::new().unwrap();
        for (servers, disabled, is_wanted) in
            [(3, "servicelb", true), (3, "traefik", false), (1, "servicelb", false)]
        {
            let mut written = rig::config::Config::new(servers, 2);
            written.set("k3s", "extra", toml::toml! { disable = [disabled] });
            written.write(file.path()).unwrap();
            assert_eq!(wants_ingress(&crate::config::load(file.path()).unwrap()), is_wanted);
            let added = Draft::new(file.path(), |text| Ok(add_workload(text, INGRESS_FILE))).unwrap();
            assert!(!wants_ingress(&added.config));
        }
    }
}
