//! Makes the images that were asked for, and writes their files into the state directory.

use super::fresh::Fresh;
use super::inspect::{elf_arch, stand_in};
use super::package_list::save_package_list;
use super::parts::{self, Parts};
use super::{BuildArgs, k3s};
use crate::api::artifacts::{ArtifactFile, ArtifactKind, ArtifactRow};
use crate::api::recipe::Recipe;
use crate::cli::clock::now_unix_ms;
use crate::cli::operations::archs::{Need, Reported};
use crate::cli::operations::artifacts::list_registered;
use crate::cli::options::Common;
use crate::cli::terminal::{print, spinner};
use crate::config::checked::{Config, Os};
use crate::image::{base, compose, pack};
use crate::machines::recipes::Registered;
use crate::store::artifacts::{self, Register, put_bytes, put_file};
use crate::store::keys::read_trust;
use crate::store::partial::Partial;
use crate::store::state_dir::StateDir;
use anyhow::Context;
use muster_protocol::capability::Capability;
use muster_protocol::compat::capabilities_of_program;
use muster_protocol::ids::Arch;
use muster_protocol::wire;
use serde::Deserialize;
use std::collections::BTreeSet;
use std::io::{BufReader, BufWriter, IntoInnerError, Read};
use std::path::Path;

pub(super) fn make(
    common: &Common,
    build: &BuildArgs,
    config: &Config,
    state: &StateDir,
) -> anyhow::Result<Vec<ArtifactRow>> {
    let folder = state.artifacts();
    let boot_image = |netboot: &Path, agent: &Path| {
        spinner::during("composing the boot image", || {
            boot_image(build, &config.image, netboot, agent, state)
        })
    };
    let node_image = |image: &Path| {
        spinner::during("packing the node image", || node_image(build, &config.image, image, &folder))
    };
    let mut rows = Vec::new();
    if build.names_nothing() {
        for (arch, parts) in all_parts(common, build, config, state)? {
            print::note(&format!("building the images for {arch}"));
            rows.extend(boot_image(&parts.netboot, &parts.agent)?);
            let mut row = node_image(&parts.node_image)?;
            row.files.extend(save_package_list(&parts, &folder)?);
            rows.push(row);
        }
    }
    if let (Some(netboot), Some(agent)) = (&build.netboot, &build.agent) {
        rows.extend(boot_image(netboot, agent)?);
    }
    if let Some(image) = &build.node_image {
        rows.push(node_image(image)?);
    }
    if let Some(archive) = &build.kata {
        let version = config.kata.as_ref().map(|kata| kata.version.clone());
        let version = version
            .context("cluster.toml has no [kata] section, so there is no version to register it for")?;
        let stand_in = stand_in(build, archive.parent())?;
        let file = spinner::during("copying Kata", || put_file(&folder, archive, "kata.tar.zst", 0o644))?;
        for arch in archs_of_name(build.arch, archive) {
            let files = vec![file.clone()];
            rows.push(ArtifactRow {
                stand_in: stand_in.clone(),
                ..ArtifactRow::new(ArtifactKind::Kata, arch, &version, files, now_unix_ms())
            });
        }
    }
    if let Some(source) = &build.k3s {
        rows.extend(spinner::during("copying k3s", || {
            k3s::rows(build, source, &config.k3s.version, &folder)
        })?);
    }
    Ok(rows)
}

/// Whatever can be refused is refused before the first long build.
fn all_parts(
    common: &Common,
    build: &BuildArgs,
    config: &Config,
    state: &StateDir,
) -> anyhow::Result<Vec<(Arch, Parts)>> {
    let (archs, named) = (archs_to_boot(common, build, config)?, build.parts.as_deref());
    if !build.fresh {
        let find = |arch| {
            let parts = parts::find(named, arch)?;
            check_recipe(common, &parts, arch, &config.image.for_arch(arch))?;
            Ok((arch, parts))
        };
        return archs.into_iter().map(find).collect();
    }
    let checked = archs.iter().map(|arch| Fresh::check(named, *arch, &config.image));
    let checked = checked.collect::<anyhow::Result<Vec<_>>>()?;
    read_trust(&state.trust())?;
    let build = |(arch, fresh): (Arch, Fresh)| {
        // No spinner, because the script prints its own messages.
        print::note(&format!("building the parts for {arch} from Debian's current packages"));
        Ok((arch, fresh.build()?))
    };
    archs.into_iter().zip(checked).map(build).collect()
}

/// Parts without the packages, kernel or driver of `[image]` are only a warning, so that disaster recovery needs no internet access.
/// But installs take the newest images, so such parts must not replace images that have them.
fn check_recipe(common: &Common, parts: &Parts, arch: Arch, wanted: &Recipe) -> anyhow::Result<()> {
    let has = Recipe {
        kernel_args: wanted.kernel_args.clone(),
        kernel: base::read(&parts.netboot)?.kernel,
        ..NodeImageManifest::beside(&parts.node_image)?.recipe(wanted)
    };
    let Some(difference) = has.difference(wanted) else { return Ok(()) };
    let what = format!("the parts for {arch} do not match [image] in cluster.toml: they have {difference}");
    let current =
        Registered::read(&Register::of(&list_registered(common).unwrap_or_default()), arch)?.newest();
    let loses = |current: Recipe| {
        let is_lost = |name| current.packages.contains(name) && !has.packages.contains(name);
        wanted.packages.iter().any(is_lost)
            || (current.kernel == wanted.kernel && has.kernel != wanted.kernel)
            || wanted
                .drivers()
                .any(|(image, _)| current.branch(image).is_some() && has.branch(image).is_none())
    };
    anyhow::ensure!(
        !current.is_some_and(loses),
        "{what}\nhint: muster image build --fresh; or use --parts with parts built on another host"
    );
    print::note(&format!(
        "warning: {what}; installs use them, but muster apply --system does not (hint: muster image build --fresh)"
    ));
    Ok(())
}

/// The architectures of the machines that run Muster's own system.
fn archs_to_boot(common: &Common, build: &BuildArgs, config: &Config) -> anyhow::Result<Vec<Arch>> {
    if let Some(asked) = build.arch {
        return Ok(vec![asked]);
    }
    let (reported, named) = (Reported::read(common, config), build.parts.as_deref());
    let is_built = |arch: &Arch| match reported.need(config, *arch, |machine| machine.os == Os::Muster) {
        Need::Yes => true,
        Need::Perhaps if build.fresh => Fresh::check(named, *arch, &config.image).is_ok(),
        Need::Perhaps => parts::find(named, *arch).is_ok(),
        Need::No => false,
    };
    let archs: Vec<Arch> = Arch::ALL.iter().copied().filter(is_built).collect();
    anyhow::ensure!(
        !archs.is_empty(),
        "all declared machines keep their own OS, so they need no images\nhint: name an architecture with --arch to build them anyway"
    );
    Ok(archs)
}

/// Makes a boot image, and registers it with its boot loader.
fn boot_image(
    build: &BuildArgs,
    wanted: &Recipe,
    netboot: &Path,
    agent: &Path,
    state: &StateDir,
) -> anyhow::Result<[ArtifactRow; 2]> {
    let base = base::read(netboot)?;
    let arch = base.arch;
    let asked = build.arch.unwrap_or(arch);
    anyhow::ensure!(
        arch == asked,
        "`{}` holds base parts for {arch}, but {asked} was requested",
        netboot.display()
    );
    let program = std::fs::read(agent).with_context(|| format!("cannot read `{}`", agent.display()))?;
    anyhow::ensure!(
        elf_arch(&program) == Some(arch),
        "`{}` is not a program for {arch}\nhint: scripts/build-static.sh {arch} agent",
        agent.display()
    );
    let trust = wire::encode(&read_trust(&state.trust())?);
    let version = env!("CARGO_PKG_VERSION");
    let own_line = build.cmdline.clone().unwrap_or_else(|| compose::command_line(&base));
    let command_line = [&[own_line], wanted.kernel_args.as_slice()].concat().join(" ");
    let own =
        compose::ClusterParts { agent: &program, trust: &trust, version, command_line: Some(&command_line) };
    let uki = compose::boot_image(&base, &own)?;
    let folder = state.artifacts();
    let uki = put_bytes(&folder, &uki, &format!("boot-{arch}.efi"), 0o644)?;
    let loader = put_bytes(&folder, &base.loader, "systemd-boot.efi", 0o644)?;
    let of = |kind, file| ArtifactRow {
        kernel_release: Some(base.kernel_release.clone()),
        ..ArtifactRow::new(kind, arch, version, vec![file], now_unix_ms())
    };
    let capabilities = capabilities_of_program(&program);
    let mounts_data_disks = capabilities.contains(Capability::DataDisks);
    let supports_discovery = capabilities.contains(Capability::Discovery);
    let recipe = Recipe {
        kernel_args: wanted.kernel_args.clone(),
        kernel: base.kernel,
        spark: base.spark.clone(),
        ..Recipe::default()
    };
    Ok([
        ArtifactRow { recipe, mounts_data_disks, supports_discovery, ..of(ArtifactKind::Uki, uki) },
        of(ArtifactKind::Loader, loader),
    ])
}

/// Kata's archives have Go's names for the architectures in their names.
fn archs_of_name(asked: Option<Arch>, file: &Path) -> Vec<Arch> {
    let name = file.file_name().and_then(|name| name.to_str()).unwrap_or_default();
    let says = |words: &[&str]| words.iter().any(|word| name.contains(word));
    match asked {
        Some(arch) => vec![arch],
        None if says(&["amd64", "x86_64"]) => vec![Arch::X86_64],
        None if says(&["arm64", "aarch64"]) => vec![Arch::Aarch64],
        None => Arch::ALL.to_vec(),
    }
}

/// The manifest that `images/node/build.sh` writes.
#[derive(Debug, Default, Deserialize)]
struct NodeImageManifest {
    arch: Option<Arch>,
    kernel_release: Option<String>,
    version: Option<String>,
    built_at: Option<u64>,
    /// The branch of `[image] spark`.
    spark: Option<u32>,
    /// The names from `[image]`, with spaces between them.
    #[serde(default)]
    extra_packages: String,
    /// The version of each installed package.
    #[serde(default)]
    packages: serde_json::Value,
}

impl NodeImageManifest {
    fn beside(image: &Path) -> anyhow::Result<Self> {
        let path = image.with_file_name("manifest.json");
        let Ok(text) = std::fs::read(&path) else { return Ok(Self::default()) };
        serde_json::from_slice(&text).with_context(|| format!("cannot read `{}`", path.display()))
    }

    /// The part of a recipe that a node image determines.
    fn recipe(&self, wanted: &Recipe) -> Recipe {
        let driver_version = self.packages["nvidia-driver-cuda"].as_str();
        let nvidia = driver_version.and_then(|version| version.split('.').next()).map(String::from);
        let spark = self.spark.map(|branch| branch.to_string());
        Recipe { packages: self.added_packages(wanted), nvidia, spark, ..Recipe::default() }
    }

    /// Those that it was built with, and the wanted ones that it has anyway.
    fn added_packages(&self, wanted: &Recipe) -> Vec<String> {
        let anyway =
            wanted.packages.iter().map(String::as_str).filter(|name| self.packages.get(name).is_some());
        let names: BTreeSet<&str> = self.extra_packages.split_whitespace().chain(anyway).collect();
        names.into_iter().map(String::from).collect()
    }
}

fn node_image(
    build: &BuildArgs,
    wanted: &Recipe,
    image: &Path,
    folder: &Path,
) -> anyhow::Result<ArtifactRow> {
    let manifest = NodeImageManifest::beside(image)?;
    let recipe = manifest.recipe(wanted);
    let hint = "or manifest.json beside the image";
    let arch = build.arch.or(manifest.arch);
    let arch =
        arch.with_context(|| format!("the node image's architecture is not known\nhint: --arch, {hint}"))?;
    let release = build.kernel_release.clone().or(manifest.kernel_release);
    let release = release.with_context(|| {
        format!("the node image's kernel release is not known\nhint: --kernel-release, {hint}")
    })?;
    let version = build.image_version.clone().or(manifest.version);
    let version = version
        .with_context(|| format!("the node image's version is not known\nhint: --image-version, {hint}"))?;
    let built_at = manifest.built_at;
    let about = pack::ImageInfo { arch, version: version.clone(), built_at, kernel_release: release.clone() };
    let raw = std::fs::File::open(image).with_context(|| format!("cannot open `{}`", image.display()))?;
    let mut raw: Box<dyn Read> = match image.extension() {
        Some(ending) if ending == "zst" => Box::new(zstd::Decoder::new(raw)?),
        _ => Box::new(BufReader::with_capacity(1 << 20, raw)),
    };
    let mut packed = BufWriter::with_capacity(1 << 20, Partial::create(folder)?);
    let index = pack::pack(about, &mut raw, &mut packed)?;
    packed
        .into_inner()
        .map_err(IntoInnerError::into_error)?
        .persist(&artifacts::path(folder, &index.blob))?;
    let blob = ArtifactFile { path: "blob".into(), mode: 0o644, digest: index.blob, bytes: index.blob_bytes };
    let index = put_bytes(folder, &wire::encode(&index), "index", 0o644)?;
    Ok(ArtifactRow {
        kernel_release: Some(release),
        recipe,
        ..ArtifactRow::new(ArtifactKind::NodeImage, arch, &version, vec![index, blob], now_unix_ms())
    })
}
