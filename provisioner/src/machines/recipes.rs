//! Compares the registered images, and those that the nodes run, with `[image]` of `cluster.toml`.

use super::known::machine_row;
use crate::api::artifacts::{ArtifactKind, ArtifactRow};
use crate::api::recipe::Recipe;
use crate::config::checked::{Config, Os};
use crate::store::artifacts::{has_file, newest_first};
use crate::store::{Read, StoreError};
use muster_protocol::ids::Arch;
use muster_protocol::system::SystemId;

/// The registered images of one architecture, the newest first.
pub struct Registered {
    arch: Arch,
    ukis: Vec<ArtifactRow>,
    nodes: Vec<ArtifactRow>,
}

impl Registered {
    pub fn read(view: &impl Read, arch: Arch) -> Result<Self, StoreError> {
        let all = |kind| newest_first(view, kind, arch);
        Ok(Self { arch, ukis: all(ArtifactKind::Uki)?, nodes: all(ArtifactKind::NodeImage)? })
    }

    pub fn newest(&self) -> Option<Recipe> {
        Some(combine(self.ukis.first()?, self.nodes.first()?))
    }

    /// `None` if this system is not registered, as after a restore.
    pub fn of(&self, system: SystemId) -> Option<Recipe> {
        let uki = self.ukis.iter().find(|row| has_file(row, &system.uki))?;
        Some(combine(uki, self.nodes.iter().find(|row| has_file(row, &system.image))?))
    }

    /// Why the newest images must not be rolled out, with a hint.
    pub fn behind(&self, wanted: &Recipe) -> Option<String> {
        let has = self.newest()?;
        let wanted = &wanted.for_arch(self.arch);
        let (arch, difference) = (self.arch, has.difference(wanted)?);
        // The released parts are older than those that the nodes got with `--fresh`.
        let build = if has.needs_fresh() { has.command() } else { wanted.command() };
        Some(format!(
            "the images for {arch} do not match [image] in cluster.toml: they have {difference} \
             (hint: muster apply, {build}, then muster apply --system)"
        ))
    }
}

fn combine(uki: &ArtifactRow, node: &ArtifactRow) -> Recipe {
    Recipe {
        packages: node.recipe.packages.clone(),
        nvidia: node.recipe.nvidia.clone(),
        // It needs the kernel of one image and the driver of the other.
        spark: node.recipe.spark.clone().filter(|_| uki.recipe.spark.is_some()),
        ..uki.recipe.clone()
    }
}

/// For each architecture, a warning about its images or, if they match, about the nodes that do not run them yet.
pub fn warnings(view: &impl Read, config: &Config) -> Result<Vec<String>, StoreError> {
    let mut warnings = Vec::new();
    for arch in config.archs(|machine| machine.os == Os::Muster) {
        let registered = Registered::read(view, arch)?;
        if let Some(behind) = registered.behind(&config.image) {
            warnings.push(behind);
            continue;
        }
        let mut names = Vec::new();
        for machine in &config.machines {
            let row = machine_row(view, &machine.name)?;
            let marker = row.marker.filter(|_| row.installed && !row.adopted);
            let has =
                marker.and_then(|marker| registered.of(SystemId { image: marker.image, uki: marker.uki }));
            names
                .extend(has.filter(|has| *has != config.image.for_arch(arch)).map(|_| machine.name.as_str()));
        }
        if !names.is_empty() {
            let names = names.join(", ");
            warnings.push(format!(
                "[image] in cluster.toml has not reached {names} (hint: muster apply --system)"
            ));
        }
    }
    Ok(warnings)
}
