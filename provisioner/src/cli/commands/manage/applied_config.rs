//! `muster config`: gets the applied `cluster.toml` from the provisioner.

use crate::cli::clients::provisioner::Client;
use crate::cli::operations::older_file::{fetch_applied, update_file};
use crate::cli::operations::workload_files::pull_missing_files;
use crate::cli::options::Common;
use crate::cli::terminal::exit::Failure;
use crate::cli::terminal::print;
use crate::config;
use clap::Subcommand;

#[derive(Debug, Subcommand)]
pub(crate) enum ConfigCommand {
    /// Print the applied cluster.toml, with its comments
    Show,
    /// Update this host's cluster.toml to the applied one, keep a copy as cluster.toml.old, and write missing manifests
    Pull,
}

pub(crate) fn run(common: &Common, command: &ConfigCommand) -> Result<(), Failure> {
    let mut client = Client::new(common)?;
    let applied = fetch_applied(&mut client)?;
    match command {
        ConfigCommand::Show => Ok(print::out(&applied)?),
        ConfigCommand::Pull => {
            let path = config::find(common.config.as_deref())?;
            update_file(&path, &applied)?;
            pull_missing_files(&path, &config::load(&path)?, &mut client)
        }
    }
}
