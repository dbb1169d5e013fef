//! Builds boot images and node images, and registers them.

mod fresh;
pub(crate) mod gpu_drivers;
mod inspect;
mod k3s;
mod make;
pub(crate) mod package_list;
pub(crate) mod parts;

use super::artifacts::register_all;
use crate::api::recipe::Recipe;
use crate::cli::options::Common;
use crate::cli::terminal::exit::Failure;
use crate::config;
use crate::config::checked::Config;
use crate::store::state_dir::StateDir;
use clap::Args;
use muster_protocol::ids::Arch;
use std::path::PathBuf;

#[derive(Debug, Default, Args)]
pub(crate) struct BuildArgs {
    /// x86_64 or aarch64 [default: what the files say, or all that the declared machines can have]
    #[arg(long)]
    arch: Option<Arch>,
    /// The directory that `make dist` or `fresh-images.sh --to` made [default: beside this program, then /usr/local/lib/muster and /usr/lib/muster]
    #[arg(long, value_name = "DIR", conflicts_with_all = ["netboot", "node_image", "kata", "k3s"])]
    parts: Option<PathBuf>,
    /// First build new parts from current Debian packages, with the scripts of the package `muster`; as root.
    /// `packages` and `kernel` of `[image]` need this, and so do the experimental `nvidia` and `spark`
    #[arg(long, conflicts_with_all = ["netboot", "node_image", "kata", "k3s"])]
    fresh: bool,
    /// Compose the boot image from the base parts in this directory (images/netboot/build.sh)
    #[arg(long, value_name = "DIR", requires = "agent")]
    netboot: Option<PathBuf>,
    /// The static muster-agent for the boot image
    #[arg(long, value_name = "FILE", requires = "netboot")]
    agent: Option<PathBuf>,
    /// Kernel command line of the boot image, in place of the default; `kernel_args` of `[image]` are added
    #[arg(long, value_name = "TEXT", requires = "netboot")]
    cmdline: Option<String>,
    /// Pack this root file system (images/node/build.sh) into a node image
    #[arg(long, value_name = "FILE")]
    node_image: Option<PathBuf>,
    /// The kernel whose modules the node image has [default: manifest.json beside it]
    #[arg(long, value_name = "RELEASE", requires = "node_image")]
    kernel_release: Option<String>,
    /// The node image's version, for display [default: manifest.json beside it]
    #[arg(long, value_name = "VERSION", requires = "node_image")]
    image_version: Option<String>,
    /// Register this archive (tar.zst with opt/kata) as the Kata of cluster.toml; for all architectures,
    /// unless --arch or its name says which
    #[arg(long, value_name = "FILE")]
    kata: Option<PathBuf>,
    /// Register the k3s release in this directory as the k3s of cluster.toml; it may have directories x86_64 and
    /// aarch64, one for each architecture
    #[arg(long, value_name = "DIR")]
    k3s: Option<PathBuf>,
    /// Register all files in the k3s directory, and let nodes run it whatever its version
    #[arg(long, requires = "k3s")]
    any_version: bool,
    /// Accept a stand-in for Kata or k3s, and say what it is [default: the file STAND-IN beside it]
    #[arg(long, value_name = "TEXT", num_args = 0..=1, hide = true)]
    stand_in: Option<Option<String>>,
}

impl BuildArgs {
    /// The images of one architecture, from the parts that came with this program.
    pub(crate) fn for_arch(arch: Arch) -> Self {
        Self { arch: Some(arch), ..Self::default() }
    }

    fn names_nothing(&self) -> bool {
        self.netboot.is_none() && self.node_image.is_none() && self.kata.is_none() && self.k3s.is_none()
    }
}

pub(crate) fn build_images(common: &Common, build: &BuildArgs) -> Result<(), Failure> {
    build_and_register(common, build, &config::load(&config::find(common.config.as_deref())?)?)
}

/// Fails with the reason if this host cannot run [`build_fresh_images`].
pub(crate) fn check_fresh_build(arch: Arch, recipe: &Recipe) -> anyhow::Result<()> {
    fresh::Fresh::check(None, arch, recipe).map(drop)
}

/// `muster image build --fresh`, for a configuration that need not be saved yet.
pub(crate) fn build_fresh_images(common: &Common, arch: Arch, config: &Config) -> Result<(), Failure> {
    build_and_register(common, &BuildArgs { fresh: true, ..BuildArgs::for_arch(arch) }, config)
}

fn build_and_register(common: &Common, build: &BuildArgs, config: &Config) -> Result<(), Failure> {
    let state = StateDir::new(&common.state);
    register_all(common, &state, &make::make(common, build, config, &state)?)
}
