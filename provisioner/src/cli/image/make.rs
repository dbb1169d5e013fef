//! Makes the images that were asked for, and writes their files into the state directory.

use super::inspect::{elf_arch, stand_in};
use super::{BuildArgs, k3s, parts};
use crate::api::artifacts::{ArtifactFile, ArtifactKind, ArtifactRow};
use crate::cli::{now_unix_ms, print};
use crate::config::checked::{Config, Os};
use crate::image::{base, compose, pack};
use crate::store::artifacts::{self, put_bytes, put_file};
use crate::store::keys::read_trust;
use crate::store::partial::Partial;
use crate::store::state_dir::StateDir;
use anyhow::Context;
use muster_protocol::ids::Arch;
use muster_protocol::wire;
use serde::Deserialize;
use std::io::{BufReader, BufWriter, IntoInnerError, Read};
use std::path::Path;

pub(super) fn make(build: &BuildArgs, config: &Config, state: &StateDir) -> anyhow::Result<Vec<ArtifactRow>> {
    let folder = state.artifacts();
    let mut rows = Vec::new();
    if build.names_nothing() {
        for arch in archs_to_boot(build.arch, config)? {
            let find = if build.fresh { parts::make } else { parts::find };
            let parts = find(build.parts.as_deref(), arch)?;
            print::note(&format!("building the images for {arch}"));
            rows.extend(boot_image(build, &parts.netboot, &parts.agent, state)?);
            rows.push(node_image(build, &parts.node_image, &folder)?);
        }
    }
    if let (Some(netboot), Some(agent)) = (&build.netboot, &build.agent) {
        rows.extend(boot_image(build, netboot, agent, state)?);
    }
    if let Some(image) = &build.node_image {
        rows.push(node_image(build, image, &folder)?);
    }
    if let Some(archive) = &build.kata {
        let version = config.kata.as_ref().map(|kata| kata.version.clone());
        let version = version
            .context("cluster.toml has no [kata] section, so there is no version to register it for")?;
        let stand_in = stand_in(build, archive.parent())?;
        let file = put_file(&folder, archive, "kata.tar.zst", 0o644)?;
        for arch in archs_of_name(build.arch, archive) {
            let files = vec![file.clone()];
            rows.push(ArtifactRow {
                stand_in: stand_in.clone(),
                ..ArtifactRow::new(ArtifactKind::Kata, arch, &version, files, now_unix_ms())
            });
        }
    }
    if let Some(source) = &build.k3s {
        rows.extend(k3s::rows(build, source, &config.k3s.version, &folder)?);
    }
    Ok(rows)
}

/// The architectures of the machines that run Muster's own system.
fn archs_to_boot(asked: Option<Arch>, config: &Config) -> anyhow::Result<Vec<Arch>> {
    let archs = asked.map_or_else(|| config.archs(|machine| machine.os == Os::Muster), |arch| vec![arch]);
    anyhow::ensure!(
        !archs.is_empty(),
        "all declared machines keep their own system, so they need no images\nhint: name an architecture with --arch to build them all the same"
    );
    Ok(archs)
}

/// Makes a boot image, and registers it with its boot loader.
fn boot_image(
    build: &BuildArgs,
    netboot: &Path,
    agent: &Path,
    state: &StateDir,
) -> anyhow::Result<[ArtifactRow; 2]> {
    let base = base::read(netboot)?;
    let arch = base.arch;
    let asked = build.arch.unwrap_or(arch);
    anyhow::ensure!(
        arch == asked,
        "`{}` holds base parts for {arch}, asked was for {asked}",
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
    let own = compose::ClusterParts {
        agent: &program,
        trust: &trust,
        version,
        command_line: build.cmdline.as_deref(),
    };
    let uki = compose::boot_image(&base, &own)?;
    let folder = state.artifacts();
    let uki = put_bytes(&folder, &uki, &format!("boot-{arch}.efi"), 0o644)?;
    let loader = put_bytes(&folder, &base.loader, "systemd-boot.efi", 0o644)?;
    let of = |kind, file| ArtifactRow {
        kernel_release: Some(base.kernel_release.clone()),
        ..ArtifactRow::new(kind, arch, version, vec![file], now_unix_ms())
    };
    Ok([of(ArtifactKind::Uki, uki), of(ArtifactKind::Loader, loader)])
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
}

fn node_image(build: &BuildArgs, image: &Path, folder: &Path) -> anyhow::Result<ArtifactRow> {
    let beside = image.with_file_name("manifest.json");
    let manifest: NodeImageManifest = match std::fs::read(&beside) {
        Ok(text) => {
            serde_json::from_slice(&text).with_context(|| format!("cannot read `{}`", beside.display()))?
        }
        Err(_) => NodeImageManifest::default(),
    };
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
        ..ArtifactRow::new(ArtifactKind::NodeImage, arch, &version, vec![index, blob], now_unix_ms())
    })
}
