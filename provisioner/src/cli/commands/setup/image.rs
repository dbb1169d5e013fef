//! `muster image`: makes boot images, packs node images, and registers Kata and k3s.
//!
//! This program writes the files into the state directory. A running provisioner only
//! adds them to its register.

/// Writes the image of a USB stick.
mod usb;

use crate::api::artifacts::ArtifactRow;
use crate::cli::operations::artifacts::list_registered;
use crate::cli::operations::image_build::{BuildArgs, build_images};
use crate::cli::options::{Common, Output};
use crate::cli::terminal::exit::Failure;
use crate::cli::terminal::print;
use crate::durable;
use crate::image::{base, compose};
use crate::store::keys::read_trust;
use anyhow::Context;
use clap::Subcommand;
use muster_protocol::wire;
use std::path::{Path, PathBuf};

#[derive(Debug, Subcommand)]
pub(crate) enum ImageCommand {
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

pub(crate) fn run(common: &Common, command: &ImageCommand) -> Result<(), Failure> {
    match command {
        ImageCommand::Build(build) => build_images(common, build),
        ImageCommand::Compose { netboot, agent, trust, output } => {
            Ok(compose_file(netboot, agent, trust.as_deref(), output)?)
        }
        ImageCommand::Usb { file } => usb::run(common, file),
        ImageCommand::List { output } => list(common, *output),
    }
}

fn compose_file(netboot: &Path, agent: &Path, trust: Option<&Path>, output: &Path) -> anyhow::Result<()> {
    let base = base::read(netboot)?;
    let agent = std::fs::read(agent).with_context(|| format!("cannot read `{}`", agent.display()))?;
    // Decoded first, so that a wrong file is refused here, and not by a machine that boots it.
    let trust = trust.map(read_trust).transpose()?.map(|trust| wire::encode(&trust)).unwrap_or_default();
    let version = env!("CARGO_PKG_VERSION");
    let own = compose::ClusterParts { agent: &agent, trust: &trust, version, command_line: None };
    let uki = compose::boot_image(&base, &own)?;
    durable::replace(output, &uki, durable::ORDINARY)
        .with_context(|| format!("cannot write `{}`", output.display()))
}

fn list(common: &Common, output: Output) -> Result<(), Failure> {
    let rows = list_registered(common)?;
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
