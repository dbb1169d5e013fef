//! Finds out what the nodes run, and what k3s, Kata and Debian have published.

use super::UpgradeArgs;
use super::proposal::{Available, AvailableOs, Deployed, Known, Running};
use crate::api::artifacts::ArtifactKind;
use crate::api::change::ChangeKind;
use crate::api::os_update::ApplySystem;
use crate::api::routes;
use crate::api::status::{ClusterStatus, MachinePart};
use crate::bundle::redact;
use crate::cli::clients::credential;
use crate::cli::clients::provisioner::Client;
use crate::cli::operations::image_build::check_fresh_build;
use crate::cli::operations::image_build::package_list::find_package_updates;
use crate::cli::options::Common;
use crate::cli::terminal::exit::Failure;
use crate::cli::terminal::spinner;
use crate::config::checked::Config;
use crate::fetch::available::{list_k3s_releases, list_kata_releases};
use crate::fetch::source::Source;
use crate::store::artifacts::{Register, latest};
use crate::store::state_dir::StateDir;
use muster_protocol::hint::{Hinted, with_causes};
use muster_protocol::ids::Arch;
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

pub(super) fn survey_releases(
    common: &Common,
    args: &UpgradeArgs,
    client: &mut Client,
    config: &Config,
) -> Result<Available, Failure> {
    let source = Source::web(args.mirror())?;
    let status = client.get(routes::STATUS)?;
    let register = Register::of(&client.get(routes::IMAGES)?);
    let archs: BTreeSet<Arch> =
        list_nodes(&status).filter(|_| !args.no_os).filter_map(find_image_arch).collect();
    spinner::during("looking for updates", || {
        let mut os = BTreeMap::new();
        for arch in archs {
            let image = latest(&register, ArtifactKind::NodeImage, arch, None)?;
            let recipe = config.image.for_arch(arch);
            let folder = StateDir::new(&common.state).artifacts();
            let updates = to_known(find_package_updates(&folder, image.as_ref(), arch, recipe.kernel));
            let build_obstacle = check_fresh_build(arch, &recipe)
                .err()
                .map(|why| Hinted::of_first(&why.to_string()).one_line());
            let has_gpu_driver = recipe.drivers().next().is_some();
            os.insert(arch, AvailableOs { updates, build_obstacle, has_gpu_driver });
        }
        let kata = if config.kata.is_some() { to_known(list_kata_releases(&source)) } else { Ok(Vec::new()) };
        Ok(Available { k3s: to_known(list_k3s_releases(&source)), kata, os })
    })
}

/// The hints are left out, because they name options of `muster fetch`. So are logins, because a chat may get this text.
fn to_known<T>(result: anyhow::Result<T>) -> Known<T> {
    result.map_err(|error| redact::urls(&with_causes(error.as_ref()).0))
}

pub(super) fn survey_cluster(client: &mut Client, config: &Config) -> Result<Running, Failure> {
    let status = client.get(routes::STATUS)?;
    let register = Register::of(&client.get(routes::IMAGES)?);
    let rollout = &status.cluster.rollout;
    // The plan also knows of a new boot image alone. It is refused while a rollout is under way.
    let plan =
        client.call(routes::APPLY_SYSTEM, &ApplySystem { dry_run: true, ..ApplySystem::default() }).ok();
    let mut running = Running {
        k3s: Deployed::new(&config.k3s.version),
        kata: config.kata.as_ref().map(|kata| Deployed::new(&kata.version)),
        bad_images: rollout.failed.iter().filter(|it| it.is_bad).map(|it| it.version.clone()).collect(),
        is_resumed: locate_marker(client)?.exists(),
        resumes_minor: std::fs::read(locate_marker(client)?).is_ok_and(|it| it == b"minor"),
        ..Running::default()
    };
    for node in list_nodes(&status) {
        running.k3s.add_node(node, node.versions.k3s.as_ref());
        running.k3s.is_behind |= is_upgrading(node);
        if let Some(kata) = running.kata.as_mut().filter(|_| runs_sandboxes(config, node)) {
            kata.add_node(node, node.versions.kata.as_ref());
            running.kata_archs.extend(find_arch(node));
        }
        let Some(arch) = find_image_arch(node) else { continue };
        let newest = latest(&register, ArtifactKind::NodeImage, arch, None)?.map(|row| row.version);
        let os = running.os.entry(arch).or_insert_with(|| Deployed::new(&newest.unwrap_or_default()));
        os.add_node(node, node.system.as_ref().map(|system| &system.version));
        // A node's previous image is the newest one only after `muster node rollback`.
        let rejected =
            node.system.iter().filter(|it| it.version != os.declared && !rollout.left.contains(&node.name));
        running.bad_images.extend(rejected.filter_map(|system| system.previous.clone()));
        os.is_behind |= rollout.left.contains(&node.name)
            || plan
                .iter()
                .flat_map(|plan| &plan.nodes)
                .any(|it| it.name.as_str() == node.name && it.step.restarts());
    }
    Ok(running)
}

impl Deployed {
    fn new(declared: &str) -> Self {
        Self { declared: declared.into(), ..Self::default() }
    }

    fn add_node(&mut self, node: &MachinePart, version: Option<&String>) {
        let version = version.filter(|version| !version.is_empty());
        self.versions.extend(version.cloned());
        self.is_behind |= version.is_some_and(|version| *version != self.declared);
        // A node that restarts for a rollout reports again before that ends.
        self.unheard.extend((version.is_none() && node.change.is_none()).then(|| node.name.clone()));
    }
}

/// This file exists from the edit of `cluster.toml` until the cluster was verified.
pub(super) fn locate_marker(client: &Client) -> anyhow::Result<PathBuf> {
    Ok(credential::folder(&client.credential().trust.cluster_name)?.join("upgrade-unfinished"))
}

pub(super) fn list_nodes(status: &ClusterStatus) -> impl Iterator<Item = &MachinePart> {
    status.machines.iter().filter(|machine| machine.is_admitted && !machine.is_removed())
}

pub(super) fn runs_sandboxes(config: &Config, node: &MachinePart) -> bool {
    config.machines.iter().any(|machine| machine.name.as_str() == node.name && machine.sandbox)
}

pub(super) fn is_upgrading(node: &MachinePart) -> bool {
    node.change.as_ref().is_some_and(|change| change.kind == ChangeKind::Upgrade)
}

fn find_arch(node: &MachinePart) -> Option<Arch> {
    node.architecture.as_ref()?.parse().ok()
}

fn find_image_arch(node: &MachinePart) -> Option<Arch> {
    find_arch(node).filter(|_| !node.keeps_system)
}
