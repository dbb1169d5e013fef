//! Finds the built parts: programs in `target/programs`, images and other large ones in the cache, where it takes the
//! newest build of each.

use anyhow::{Context, Result, ensure};
use rig::config::Config;
use rig::guest::Arch;
use rig::programs::{builds, cache, newest};
use serde::Deserialize;
use std::fs::File;
use std::io::Write;
use std::path::{Path, PathBuf};

/// Arguments for `muster image build`, one command each.
pub(crate) type Build = Vec<String>;

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Manifest {
    #[serde(alias = "release")]
    kernel_release: String,
    version: String,
}

impl Manifest {
    fn read(folder: &Path) -> Result<Self> {
        let file = folder.join("manifest.json");
        serde_json::from_slice(&std::fs::read(&file)?).with_context(|| text(&file))
    }
}

/// A node image, and the parts of a boot image for its kernel.
pub(crate) struct System {
    pub(crate) kernel: String,
    version: String,
    image: PathBuf,
    netboot: PathBuf,
}

impl System {
    /// The newest build, or the newest that has not the kernel `except`.
    pub(crate) fn find(arch: Arch, except: Option<&str>) -> Result<Self> {
        let hint = if except.is_some() { "scripts/faults.sh --only new-system" } else { "scripts/parts.sh" };
        let with_kernel = |name, wanted: &dyn Fn(&str) -> bool| {
            let all = builds(name, arch, "manifest.json").into_iter();
            all.filter_map(|folder| Some((Manifest::read(&folder).ok()?, folder)))
                .find(|(manifest, _)| wanted(&manifest.kernel_release))
                .with_context(|| {
                    format!("no {arch} build in the cache directory `{name}` matches\nhint: {hint}")
                })
        };
        let (Manifest { kernel_release: kernel, version }, node) =
            with_kernel("node", &|kernel| Some(kernel) != except)?;
        let (_, netboot) = with_kernel("netboot", &|other| other == kernel)?;
        Ok(Self { kernel, version, image: node.join("root.erofs"), netboot })
    }

    /// That of an earlier release, which is in `folder`.
    pub(crate) fn of_release(folder: &Path) -> Result<Self> {
        let Manifest { kernel_release: kernel, version } = Manifest::read(&folder.join("node"))?;
        let image = ["node/root.erofs", "node/root.ext4"]
            .map(|file| folder.join(file))
            .into_iter()
            .find(|it| it.exists());
        Ok(Self {
            kernel,
            version,
            image: image.context("it has no node image")?,
            netboot: folder.join("netboot"),
        })
    }

    /// With a copy of the node image in `folder` that begins with `mark`, where EROFS has nothing. An agent does not write
    /// what is on the disk already.
    pub(crate) fn marked(self, folder: &Path, mark: u64) -> Result<Self> {
        let image = folder.join("root.erofs");
        std::fs::create_dir_all(folder)?;
        std::fs::copy(&self.image, &image)?;
        File::options().write(true).open(&image)?.write_all(&mark.to_le_bytes())?;
        Ok(Self { image, ..self })
    }

    /// The options that register it.
    pub(crate) fn options(&self, bin: &Path, arch: Arch) -> Result<Vec<String>> {
        Ok([boot_image_of(&self.netboot, bin, arch)?, self.node_options(&self.version)].concat())
    }

    /// The options for its node image alone.
    pub(crate) fn node_options(&self, version: &str) -> Vec<String> {
        let image = text(&self.image);
        ["--node-image", &image, "--kernel-release", &self.kernel, "--image-version", version]
            .map(String::from)
            .into()
    }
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
    let options = [System::find(arch, None)?.options(bin, arch)?, downloads(arch, config, given_k3s)?];
    Ok(build(arch, &options.concat()))
}

/// The options for the boot image.
pub(crate) fn boot_image(bin: &Path, arch: Arch) -> Result<Vec<String>> {
    boot_image_of(&newest("netboot", arch, "manifest.json")?, bin, arch)
}

fn boot_image_of(netboot: &Path, bin: &Path, arch: Arch) -> Result<Vec<String>> {
    let agent = std::path::absolute(bin.join(format!("muster-agent-{arch}")))?;
    ensure!(agent.is_file(), "{} is missing\nhint: scripts/parts.sh", agent.display());
    Ok(vec!["--netboot".into(), text(netboot), "--agent".into(), text(&agent)])
}

/// The options for k3s and Kata Containers.
pub(crate) fn downloads(arch: Arch, config: &Config, given_k3s: Option<&Path>) -> Result<Vec<String>> {
    let cached = |name| anyhow::Ok(cache().join(name).join(config.text(name, "version")?).join(arch.word()));
    let k3s = given_k3s.map_or(cached("k3s")?, Path::to_path_buf);
    ensure!(k3s.is_dir(), "{} is missing\nhint: images/lab/k3s-standin.sh builds one", k3s.display());
    let kata = cached("kata")?.join("kata.tar.zst");
    ensure!(kata.is_file(), "{} is missing\nhint: images/lab/kata.sh builds one", kata.display());
    // Both may be stand-ins.
    let mut options = vec!["--k3s".into(), text(&k3s), "--kata".into(), text(&kata), "--stand-in".into()];
    options.extend(given_k3s.map(|_| "--any-version".into()));
    Ok(options)
}

pub(crate) fn node_image(arch: Arch) -> Result<PathBuf> {
    Ok(newest("node", arch, "manifest.json")?.join("root.erofs"))
}

/// A system that someone else has installed.
pub(crate) fn own_system(arch: Arch) -> Result<PathBuf> {
    newest("machine", arch, "etc/hostname").context("hint: tests/system/machine.sh ARCH builds it")
}

/// The chronyd that images/lab/chrony.sh has unpacked. Without it, the LAN has no time server.
pub(crate) fn chronyd() -> Option<PathBuf> {
    let file = cache().join("chrony").join(std::env::consts::ARCH).join("chronyd");
    file.is_file().then_some(file)
}

fn text(path: &Path) -> String {
    path.display().to_string()
}
