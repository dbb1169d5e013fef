//! Finds the registered files that a machine needs, or says which one is missing.

use super::known::{ignores_data_disks, machine_row};
use super::{failed_updates, pinned};
use crate::api::artifacts::{ArtifactFile, ArtifactKind, ArtifactRow};
use crate::cluster::versions::wanted;
use crate::config::checked::{Config, MachineConfig, Os, archs_of};
use crate::context::{Context, Now, OperatorId};
use crate::store::artifacts::{self, Register, latest, newest_first};
use crate::store::rows::FailedUpdate;
use crate::store::{Read, StoreError, events};
use muster_protocol::ids::{Arch, Digest, NodeName};
use muster_protocol::image::ImageIndex;
use muster_protocol::keys::Fingerprint;
use muster_protocol::manifest::{Kata, Versions};
use muster_protocol::system::SystemId;
use muster_protocol::wire;
use std::collections::BTreeSet;

/// What a machine's disk would be written from.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Image {
    pub index: Digest,
    pub version: String,
    pub kernel_release: Option<String>,
    pub uki: ArtifactFile,
    pub loader: ArtifactFile,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
pub enum Missing {
    #[error("the {what} for {arch} is not registered")]
    Image { what: &'static str, arch: Arch },
    #[error(
        "the boot image has kernel {kernel}, the node image has modules for {modules}: they must be the same"
    )]
    Modules { kernel: String, modules: String },
    #[error("a registered image has no files")]
    Files,
    #[error("the agent in the boot image is too old to mount data disks")]
    DataDisks,
    #[error("the OS image {version} has failed on {node}, and no earlier one is registered")]
    Failed { version: String, node: NodeName },
    #[error("the OS image {version} has failed on this machine, and an install cannot roll back")]
    FailedHere { version: String },
    /// During an upgrade, some nodes still need a version that `cluster.toml` no longer declares.
    #[error("{what} {version} for {arch} is not registered")]
    Release { what: &'static str, version: String, arch: Arch, is_declared: bool },
}

impl Missing {
    /// The command that helps.
    pub fn hint(&self) -> String {
        match self {
            Self::Image { arch, .. } => format!("muster image build --arch {arch}"),
            Self::Modules { .. } | Self::DataDisks => "muster image build".into(),
            Self::Files => "muster image build again".into(),
            Self::Failed { .. } | Self::FailedHere { .. } => {
                "muster image build --fresh builds a new one; muster apply --system retries this one".into()
            }
            Self::Release { is_declared: true, .. } => "muster fetch".into(),
            Self::Release { what, version, .. } => {
                format!("muster fetch --{} {version}", what.to_lowercase())
            }
        }
    }

    pub fn with_hint(&self) -> String {
        format!("{self} (hint: {})", self.hint())
    }
}

/// Everything an install of this machine needs, or the first thing that is missing.
pub fn image(
    view: &impl Read,
    config: &Config,
    machine: &MachineConfig,
    arch: Arch,
) -> Result<Result<Image, Missing>, StoreError> {
    let image = match installable(view, arch)? {
        Ok(image) if ignores_data_disks(view, machine, &image.uki.digest)? => Err(Missing::DataDisks),
        image => image,
    };
    let files = files(view, config, machine, arch, &pinned::of_install(view, config, machine)?)?;
    Ok(image.and_then(|image| files.map(|_| image)))
}

/// As [`image`], but refuses an image that has failed on the machine with this key. The machine cannot get an earlier one
/// instead, because all machines boot the same kernel from the network.
pub fn image_for_key(
    view: &impl Read,
    config: &Config,
    machine: &MachineConfig,
    arch: Arch,
    key: Fingerprint,
) -> Result<Result<Image, Missing>, StoreError> {
    let failures = failed_updates::all(view)?;
    Ok(image(view, config, machine, arch)?.and_then(|image| {
        let system = SystemId { image: image.index, uki: image.uki.digest };
        match failures.iter().any(|failed| failed_updates::condemns_on(failed, key, system)) {
            true => Err(Missing::FailedHere { version: image.version }),
            false => Ok(image),
        }
    }))
}

/// The newest images. If those have failed, the newest that have worked, or else any that are not known to be bad.
pub fn installable(view: &impl Read, arch: Arch) -> Result<Result<Image, Missing>, StoreError> {
    let last = match newest(view, arch)? {
        Ok(last) => last,
        missing @ Err(_) => return Ok(missing),
    };
    let (failed, id) = (failed_updates::all(view)?, SystemId { image: last.index, uki: last.uki.digest });
    let Some(cause) = failed.iter().find(|failed| failed_updates::condemns(failed, id)) else {
        return Ok(Ok(last));
    };
    let mut nodes = newest_first(view, ArtifactKind::NodeImage, arch)?;
    let mut ukis = newest_first(view, ArtifactKind::Uki, arch)?;
    // An image that no node has tried may have the same fault.
    let proven = failed_updates::list_proven(view)?;
    nodes.sort_by_key(|row| !proven.iter().any(|it| artifacts::has_file(row, &it.image)));
    ukis.sort_by_key(|row| !proven.iter().any(|it| artifacts::has_file(row, &it.uki)));
    let none = || Missing::Failed { version: cause.version.clone(), node: cause.node.clone() };
    Ok(earlier(&nodes, &ukis, &last.loader, &failed).ok_or_else(none))
}

/// The first node image and boot image with the same kernel, of which neither may have caused a failure.
fn earlier(
    nodes: &[ArtifactRow],
    ukis: &[ArtifactRow],
    loader: &ArtifactFile,
    failed: &[FailedUpdate],
) -> Option<Image> {
    let is_clear = |file: &&ArtifactFile| failed.iter().all(|failed| !failed.suspects.contains(&file.digest));
    nodes.iter().find_map(|node| {
        let mut fitting = ukis.iter().filter(|uki| uki.kernel_release == node.kernel_release);
        Some(Image {
            index: node.file("index").filter(is_clear)?.digest,
            version: node.version.clone(),
            kernel_release: node.kernel_release.clone(),
            uki: fitting.find_map(|uki| uki.files.first().filter(is_clear))?.clone(),
            loader: loader.clone(),
        })
    })
}

/// The images that were registered last, if they fit each other.
pub fn newest(view: &impl Read, arch: Arch) -> Result<Result<Image, Missing>, StoreError> {
    let missing = |what| Ok(Err(Missing::Image { what, arch }));
    let Some(uki) = latest(view, ArtifactKind::Uki, arch, None)? else { return missing("boot image") };
    let Some(loader) = latest(view, ArtifactKind::Loader, arch, None)? else { return missing("boot loader") };
    let Some(node) = latest(view, ArtifactKind::NodeImage, arch, None)? else { return missing("node image") };
    if uki.kernel_release != node.kernel_release {
        let release = |row: ArtifactRow| row.kernel_release.unwrap_or_else(|| "unknown".into());
        return Ok(Err(Missing::Modules { kernel: release(uki), modules: release(node) }));
    }
    Ok(match (node.file("index"), uki.files.first(), loader.files.first()) {
        (Some(index), Some(uki), Some(loader)) => Ok(Image {
            index: index.digest,
            version: node.version.clone(),
            kernel_release: node.kernel_release.clone(),
            uki: uki.clone(),
            loader: loader.clone(),
        }),
        (_, _, _) => Err(Missing::Files),
    })
}

/// When a node image was built, in Unix seconds. `None` if it is gone or does not say.
pub fn built_at(cx: &Context, index: &Digest) -> Option<u64> {
    let bytes = std::fs::read(artifacts::path(&cx.artifacts, index)).ok()?;
    wire::decode::<ImageIndex>(&bytes).ok()?.built_at
}

/// The releases of k3s and, if the machine runs sandboxes, of Kata.
pub fn files(
    view: &impl Read,
    config: &Config,
    machine: &MachineConfig,
    arch: Arch,
    versions: &Versions,
) -> Result<Result<(ArtifactRow, Option<Kata>), Missing>, StoreError> {
    let missing = |what, version: &str, declared: &str| {
        Ok(Err(Missing::Release { what, version: version.into(), arch, is_declared: version == declared }))
    };
    let Some(k3s) = latest(view, ArtifactKind::K3s, arch, Some(&versions.k3s))? else {
        return missing("k3s", &versions.k3s, &config.k3s.version);
    };
    let (Some(wanted), Some(version)) = (config.kata_of(machine), &versions.kata) else {
        return Ok(Ok((k3s, None)));
    };
    let row = latest(view, ArtifactKind::Kata, arch, Some(version))?;
    let Some((row, archive)) = row.as_ref().and_then(|row| Some((row, row.files.first()?))) else {
        return missing("Kata", version, &wanted.version);
    };
    let kata = Kata {
        version: version.clone(),
        archive: archive.digest,
        archive_bytes: archive.bytes,
        require: wanted.require,
        stand_in: row.stand_in.clone(),
        settings: wanted.settings.clone(),
    };
    Ok(Ok((k3s, Some(kata))))
}

/// The first thing that is missing for each kind of machine, and for whom.
pub fn missing(register: &Register, config: &Config) -> Result<Vec<(Missing, Vec<NodeName>)>, StoreError> {
    let mut all: Vec<(Missing, Vec<NodeName>)> = Vec::new();
    for machine in config.machines.iter().filter(|machine| machine.os == Os::Muster) {
        // Until a generic machine has reported its hardware, either architecture may be right.
        let images = archs_of(machine.class).iter().map(|arch| image(register, config, machine, *arch));
        let images = images.collect::<Result<Vec<_>, _>>()?;
        let Some(Err(what)) = images.into_iter().min_by_key(Result::is_err) else { continue };
        match all.iter_mut().find(|(known, _)| *known == what) {
            Some((_, names)) => names.push(machine.name.clone()),
            None => all.push((what, vec![machine.name.clone()])),
        }
    }
    Ok(all)
}

/// What installed nodes would have to download, and is not here.
pub fn missing_files(view: &impl Read, new: &Config) -> Result<BTreeSet<Missing>, StoreError> {
    let mut missing = BTreeSet::new();
    for machine in &new.machines {
        let row = machine_row(view, &machine.name)?;
        let Some(inventory) = row.inventory.filter(|_| row.installed) else { continue };
        let wanted = wanted(new, machine);
        missing.extend(files(view, new, machine, inventory.arch, &wanted)?.err());
    }
    Ok(missing)
}

pub fn register(cx: &Context, now: Now, by: Option<OperatorId>, row: &ArtifactRow) -> Result<(), StoreError> {
    cx.store.write(|tx| {
        artifacts::register(tx, &cx.artifacts, row)?;
        let what = format!("{} {} for {} registered", row.kind, row.version, row.arch);
        events::note(tx, now.unix_ms, events::CLUSTER, what, by.map(|person| person.key))
    })
}
