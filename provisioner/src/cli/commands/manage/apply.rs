//! `muster apply`: applies a changed cluster.toml, or rolls out an OS update.

use crate::api::apply::Overwrite;
use crate::cli::operations::apply_file::apply_file;
use crate::cli::operations::older_file::offer_update;
use crate::cli::operations::os_update::{OsUpdateOptions, update_os};
use crate::cli::options::{Common, Output, PlanOptions};
use crate::cli::terminal::exit::Failure;
use clap::Args;

#[derive(Debug, Args)]
pub(crate) struct ApplyArgs {
    #[command(flatten)]
    options: PlanOptions,
    #[command(flatten)]
    system: OsUpdateOptions,
    /// After muster restore: also give an unchanged file to nodes whose configuration is newer than the backup
    #[arg(long, conflicts_with = "system")]
    overwrite: bool,
}

pub(crate) fn run(
    common: &Common,
    ApplyArgs { options, system, overwrite }: &ApplyArgs,
) -> Result<(), Failure> {
    offer_update(common, options.yes || options.plan || options.output == Output::Json)?;
    let overwrite = if *overwrite { Overwrite::Always } else { Overwrite::IfChanged };
    if system.system { update_os(common, options, system) } else { apply_file(common, options, overwrite) }
}
