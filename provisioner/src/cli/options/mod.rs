//! The options that several commands share.

pub(crate) mod duration;

use crate::store::state_dir;
use clap::{Args, ValueEnum};
use std::path::{Path, PathBuf};

/// Options of all commands.
#[derive(Debug, Clone, Args)]
#[command(next_help_heading = "Global options")]
pub(crate) struct Common {
    /// The configuration file [default: ./cluster.toml, then /etc/muster/cluster.toml]
    #[arg(long, global = true, env = "MUSTER_CONFIG", value_name = "FILE")]
    pub(crate) config: Option<PathBuf>,
    /// The provisioner's state directory
    #[arg(long, global = true, env = "MUSTER_STATE", value_name = "DIR", default_value = state_dir::DEFAULT)]
    pub(crate) state: PathBuf,
    /// The provisioner, as ADDRESS:PORT [default: the last one used]
    #[arg(long, global = true, env = "MUSTER_SERVER", value_name = "ADDRESS")]
    pub(crate) server: Option<String>,
    /// The cluster to use, if you have keys for several
    #[arg(long, global = true, env = "MUSTER_CLUSTER", value_name = "NAME")]
    pub(crate) cluster: Option<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Output {
    Table,
    Json,
}

/// The options that `muster apply` has with and without `--system`.
#[derive(Debug, Args)]
pub(crate) struct PlanOptions {
    /// Only show what would change
    #[arg(long)]
    pub(crate) plan: bool,
    /// Upgrades also evict pods that no controller will recreate
    #[arg(long)]
    pub(crate) force: bool,
    /// Do not ask for confirmation
    #[arg(short, long)]
    pub(crate) yes: bool,
    #[arg(short, long, value_enum, default_value = "table")]
    pub(crate) output: Output,
}

/// The directory that messages call `docs`: where `make install` or the package has put it, or else that of a clone.
pub(crate) fn find_manual() -> &'static str {
    let installed = ["/usr/local/lib/muster/doc/docs", "/usr/share/doc/muster/docs"];
    installed.into_iter().find(|path| Path::new(path).is_dir()).unwrap_or("docs")
}
