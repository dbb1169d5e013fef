//! `muster image`: makes boot images, packs node images, and registers Kata and k3s.
//!
//! This program writes the files into the state directory. A running provisioner only
//! adds them to its register.

/// Builds parts from Debian's current packages.
mod fresh;
/// Tells what a given file is.
mod inspect;
/// Registers a directory with k3s.
mod k3s;
/// Makes and registers the images and archives.
mod make;
/// Finds the directory that `make dist` makes.
pub(super) mod parts;
/// Writes the image of a USB stick.
mod usb;

use super::client::Client;
use super::exit::Failure;
use super::store_access::open_store;
use super::{Common, Output, print, spinner};
use crate::api::artifacts::ArtifactRow;
use crate::api::routes;
use crate::config;
use crate::image::{base, compose};
use crate::store::artifacts::{register, without_lost};
use crate::store::keys::read_trust;
use crate::store::rows::ARTIFACTS;
use crate::store::state_dir::StateDir;
use crate::store::{Read, StoreError};
use anyhow::Context;
use clap::{Args, Subcommand};
use make::make;
use muster_protocol::ids::Arch;
use muster_protocol::wire;
use std::path::{Path, PathBuf};

#[derive(Debug, Subcommand)]
pub(super) enum ImageCommand {
    /// Build and register images; without options, from the parts that came with this program
    Build(Box<BuildArgs>),
    /// Write a boot image to a file without registering it; without a trust file it belongs to no cluster
    #[command(hide = true)]
    Compose {
        /// Base parts of one architecture (images/netboot/build.sh)
        #[arg(long, value_name = "DIR")]
        netboot: PathBuf,
        /// The static muster-agent for it
        #[arg(long, value_name = "FILE")]
        agent: PathBuf,
        /// The cluster's trust file, as created by `muster init`
        #[arg(long, value_name = "FILE")]
        trust: Option<PathBuf>,
        #[arg(long, value_name = "FILE")]
        output: PathBuf,
    },
    /// Write a USB boot image to a file, for machines whose network boot fails
    Usb { file: PathBuf },
    /// List the registered images, and the k3s and Kata releases
    List {
        #[arg(short, long, value_enum, default_value = "table")]
        output: Output,
    },
}

#[derive(Debug, Args)]
pub(super) struct BuildArgs {
    /// x86_64 or aarch64 [default: what the files say, or all that the declared machines can have]
    #[arg(long)]
    arch: Option<Arch>,
    /// The directory that `make dist` or `fresh-images.sh --to` made [default: beside this program, then /usr/local/lib/muster and /usr/lib/muster]
    #[arg(long, value_name = "DIR", conflicts_with_all = ["netboot", "node_image", "kata", "k3s"])]
    parts: Option<PathBuf>,
    /// First build new parts from current Debian packages, with the scripts of the package `muster`; as root.
    /// `packages` and `kernel` of `[image]` need this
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
    fn names_nothing(&self) -> bool {
        self.netboot.is_none() && self.node_image.is_none() && self.kata.is_none() && self.k3s.is_none()
    }
}

pub(super) fn run(common: &Common, command: &ImageCommand) -> Result<(), Failure> {
    match command {
        ImageCommand::Build(build) => {
            let config = config::load(&config::find(common.config.as_deref())?)?;
            let state = StateDir::new(&common.state);
            register_all(common, &state, &make(common, build, &config, &state)?)
        }
        ImageCommand::Compose { netboot, agent, trust, output } => {
            Ok(compose_file(netboot, agent, trust.as_deref(), output)?)
        }
        ImageCommand::Usb { file } => usb::run(common, file),
        ImageCommand::List { output } => list(common, *output),
    }
}

/// Registers artifacts whose files are in place, and prints them.
pub(super) fn register_all(common: &Common, state: &StateDir, rows: &[ArtifactRow]) -> Result<(), Failure> {
    spinner::during("registering the files", || announce(common, state, rows))?;
    for row in rows {
        let bytes: u64 = row.files.iter().map(|file| file.bytes).sum();
        let line = format!("{} {} {} {}", row.kind, row.arch, row.version, print::bytes(bytes));
        print::out(&format!("{}\n", print::clean(&line)))?;
    }
    Ok(())
}

/// Writes a temporary file and renames it, so that nobody uses half an image.
fn compose_file(netboot: &Path, agent: &Path, trust: Option<&Path>, output: &Path) -> anyhow::Result<()> {
    let base = base::read(netboot)?;
    let agent = std::fs::read(agent).with_context(|| format!("cannot read `{}`", agent.display()))?;
    // Decoded first, so that a wrong file is refused here, and not by a machine that boots it.
    let trust = trust.map(read_trust).transpose()?.map(|trust| wire::encode(&trust)).unwrap_or_default();
    let version = env!("CARGO_PKG_VERSION");
    let own = compose::ClusterParts { agent: &agent, trust: &trust, version, command_line: None };
    let uki = compose::boot_image(&base, &own)?;
    let partial = output.with_extension("partial");
    let written = std::fs::write(&partial, &uki).and_then(|()| std::fs::rename(&partial, output));
    written.with_context(|| format!("cannot write `{}`", output.display()))
}

/// Sends the new artifacts to the running provisioner. If none runs, adds them to the store itself.
fn announce(common: &Common, state: &StateDir, rows: &[ArtifactRow]) -> Result<(), Failure> {
    match open_store(common) {
        Ok(store) => {
            let folder = state.artifacts();
            Ok(store.write(|tx| rows.iter().try_for_each(|row| register(tx, &folder, row)))?)
        }
        Err(StoreError::Held { .. }) => {
            let mut client = Client::new(common)?;
            rows.iter().try_for_each(|row| client.call(routes::REGISTER_IMAGE, row))
        }
        Err(error) => Err(error.into()),
    }
}

/// The registered artifacts, from the store or from the provisioner that uses it.
pub(super) fn registered(common: &Common) -> Result<Vec<ArtifactRow>, Failure> {
    match open_store(common) {
        Ok(store) => Ok(store.view()?.all(ARTIFACTS, "")?.into_iter().map(|(_, row)| row).collect()),
        Err(error) if error.is_loss() || matches!(error, StoreError::Newer { .. }) => Err(error.into()),
        // A provisioner uses the store, or it runs as another user or on another host. Ask it.
        Err(_) => Client::new(common)?.get(routes::IMAGES),
    }
}

/// The registered artifacts whose files are in this host's state directory.
pub(super) fn available(common: &Common) -> Result<Vec<ArtifactRow>, Failure> {
    Ok(without_lost(&StateDir::new(&common.state).artifacts(), registered(common)?)?)
}

fn list(common: &Common, output: Output) -> Result<(), Failure> {
    let rows = registered(common)?;
    if output == Output::Json {
        return Ok(print::json(&rows)?);
    }
    let row = |row: &ArtifactRow| {
        let bytes: u64 = row.files.iter().map(|file| file.bytes).sum();
        let digest = row.files.first().map(|file| file.digest.to_string()).unwrap_or_default();
        vec![
            row.kind.to_string(),
            row.arch.to_string(),
            row.version.clone(),
            print::or_dash(row.kernel_release.as_ref()),
            print::bytes(bytes),
            digest.get(..12).unwrap_or_default().to_string(),
            row.stand_in.clone().map(|what| format!("stand-in: {what}")).unwrap_or_default(),
        ]
    };
    let head = ["KIND", "ARCH", "VERSION", "KERNEL", "SIZE", "DIGEST", ""];
    Ok(print::out(&print::table(&head, rows.iter().map(row)))?)
}
