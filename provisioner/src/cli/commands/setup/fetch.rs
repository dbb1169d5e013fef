//! `muster fetch`: downloads the k3s and Kata of cluster.toml, and registers them.

use crate::cli::operations::downloads::{MIRROR_VARIABLE, fetch_releases, select_releases};
use crate::cli::options::Common;
use crate::cli::terminal::exit::Failure;
use crate::cli::terminal::print;
use crate::config;
use crate::config::checked::Config;
use crate::fetch::plan;
use clap::Args;
use muster_protocol::ids::Arch;
use std::path::PathBuf;

#[derive(Debug, Args)]
pub(crate) struct FetchArgs {
    /// Only for this architecture, x86_64 or aarch64 [default: all that the declared machines can have]
    #[arg(long)]
    arch: Option<Arch>,
    /// Fetch this k3s version instead of the one in cluster.toml, for nodes that are not upgraded yet
    #[arg(long, value_name = "VERSION")]
    k3s: Option<String>,
    /// Fetch this Kata version instead of the one in cluster.toml
    #[arg(long, value_name = "VERSION")]
    kata: Option<String>,
    /// Take the files from this directory instead of downloading them
    #[arg(long, value_name = "DIR")]
    from: Option<PathBuf>,
    /// Only print the URLs of the files
    #[arg(long, conflicts_with = "from")]
    list: bool,
    /// A mirror to download from instead of GitHub, with the same paths
    #[arg(long, env = MIRROR_VARIABLE, hide_env_values = true, value_name = "URL")]
    mirror: Option<String>,
}

pub(crate) fn run(common: &Common, args: &FetchArgs) -> Result<(), Failure> {
    let mut config = config::load(&config::find(common.config.as_deref())?)?;
    override_versions(&mut config, args);
    let selected = select_releases(common, &config, args.arch);
    let mirror = args.mirror.clone().filter(|url| !url.is_empty());
    if args.list {
        let releases: Vec<_> = selected.into_iter().map(|(release, _)| release).collect();
        return Ok(print::out(&(plan::urls(&releases, mirror.as_deref()).join("\n") + "\n"))?);
    }
    fetch_releases(common, selected, args.from.as_deref(), mirror)
}

/// Replaces the versions in `cluster.toml` with those of the command line.
fn override_versions(config: &mut Config, args: &FetchArgs) {
    if let Some(version) = &args.k3s {
        config.k3s.version.clone_from(version);
    }
    if let (Some(version), Some(kata)) = (&args.kata, &mut config.kata)
        && kata.version != *version
    {
        kata.version.clone_from(version);
        // The digests in the file belong to the other version.
        kata.sha256.clear();
    }
}
