//! Finds the built parts: programs in `target/programs`, images and other large ones in the cache, where it takes the
//! newest build of each.

use super::config::Config;
use crate::machine::Arch;
use anyhow::{Context, Result, ensure};
use serde::Deserialize;
use std::path::{Path, PathBuf};

/// Arguments for `muster image build`, one command each.
pub(crate) type Build = Vec<String>;

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct NodeManifest {
    #[serde(alias = "release")]
    kernel_release: String,
    version: String,
}

pub(crate) fn cache() -> Result<PathBuf> {
    if let Some(folder) = std::env::var_os("MUSTER_CACHE") {
        return Ok(folder.into());
    }
    let home = std::env::var_os("HOME").context("neither MUSTER_CACHE nor HOME is set")?;
    Ok(Path::new(&home).join(".cache/muster"))
}

pub(crate) fn muster(bin: &Path) -> Result<PathBuf> {
    let file = bin.join(format!("muster-{}", std::env::consts::ARCH));
    ensure!(file.is_file(), "{} is missing\nhint: scripts/parts.sh", file.display());
    Ok(std::path::absolute(file)?)
}

pub(crate) fn build(arch: Arch, options: &[String]) -> Build {
    [&["image", "build", "--arch", arch.word()].map(String::from), options].concat()
}

/// The command that registers all parts. `given_k3s` replaces the stand-in.
pub(crate) fn all(bin: &Path, arch: Arch, config: &Config, given_k3s: Option<&Path>) -> Result<Build> {
    let image = node_image(arch)?;
    let manifest = image.with_file_name("manifest.json");
    let NodeManifest { kernel_release, version } =
        serde_json::from_slice(&std::fs::read(&manifest)?).with_context(|| text(&manifest))?;
    let node =
        ["--node-image", &text(&image), "--kernel-release", &kernel_release, "--image-version", &version];
    let options =
        [boot_image(bin, arch)?, node.map(String::from).into(), downloads(arch, config, given_k3s)?];
    Ok(build(arch, &options.concat()))
}

/// The options for the boot image.
pub(crate) fn boot_image(bin: &Path, arch: Arch) -> Result<Vec<String>> {
    let agent = std::path::absolute(bin.join(format!("muster-agent-{arch}")))?;
    ensure!(agent.is_file(), "{} is missing\nhint: scripts/parts.sh", agent.display());
    let netboot = newest(&cache()?.join("netboot"), arch, "manifest.json")?;
    Ok(vec!["--netboot".into(), text(&netboot), "--agent".into(), text(&agent)])
}

/// The options for k3s and Kata Containers.
pub(crate) fn downloads(arch: Arch, config: &Config, given_k3s: Option<&Path>) -> Result<Vec<String>> {
    let cached = |name| anyhow::Ok(cache()?.join(name).join(config.text(name, "version")?).join(arch.word()));
    let k3s = given_k3s.map_or(cached("k3s")?, Path::to_path_buf);
    ensure!(k3s.is_dir(), "{} is missing\nhint: images/lab/k3s-standin.sh makes one", k3s.display());
    let kata = cached("kata")?.join("kata.tar.zst");
    ensure!(kata.is_file(), "{} is missing\nhint: images/lab/kata.sh makes one", kata.display());
    // Both may be stand-ins.
    let mut options = vec!["--k3s".into(), text(&k3s), "--kata".into(), text(&kata), "--stand-in".into()];
    options.extend(given_k3s.map(|_| "--any-version".into()));
    Ok(options)
}

pub(crate) fn node_image(arch: Arch) -> Result<PathBuf> {
    Ok(newest(&cache()?.join("node"), arch, "manifest.json")?.join("root.erofs"))
}

/// A system that somebody else has installed.
pub(crate) fn own_system(arch: Arch) -> Result<PathBuf> {
    newest(&cache()?.join("machine"), arch, "etc/hostname")
        .context("hint: tests/system/machine.sh ARCH makes it")
}

/// The chronyd that images/lab/chrony.sh has unpacked. Without it, the LAN has no time server.
pub(crate) fn chronyd() -> Option<PathBuf> {
    let file = cache().ok()?.join("chrony").join(std::env::consts::ARCH).join("chronyd");
    file.is_file().then_some(file)
}

/// The newest finished build `<arch>-<key>` in a folder of the cache.
fn newest(folder: &Path, arch: Arch, proof: &str) -> Result<PathBuf> {
    let prefix = format!("{arch}-");
    let all = std::fs::read_dir(folder).into_iter().flatten().flatten();
    all.filter(|entry| entry.file_name().to_string_lossy().starts_with(&prefix))
        .map(|entry| entry.path())
        .filter(|path| path.join(proof).is_file())
        .max_by_key(|path| path.metadata().and_then(|meta| meta.modified()).ok())
        .with_context(|| format!("no {arch} build in {}\nhint: make images", folder.display()))
}

fn text(path: &Path) -> String {
    path.display().to_string()
}
