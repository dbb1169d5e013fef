//! `muster config`: gets the applied `cluster.toml` from the provisioner.

use crate::cli::clients::provisioner::Client;
use crate::cli::operations::older_file::{fetch_applied, update_file};
use crate::cli::options::Common;
use crate::cli::terminal::exit::Failure;
use crate::cli::terminal::print;
use crate::config;
use clap::Subcommand;

#[derive(Debug, Subcommand)]
pub(crate) enum ConfigCommand {
    /// Print the applied cluster.toml, with its comments
    Show,
    /// Update this host's cluster.toml to the applied one, and keep a copy as cluster.toml.old
    Pull,
}

pub(crate) fn run(common: &Common, command: &ConfigCommand) -> Result<(), Failure> {
    let applied = fetch_applied(&mut Client::new(common)?)?;
    match command {
        ConfigCommand::Show => Ok(print::out(&applied)?),
        ConfigCommand::Pull => update_file(&config::find(common.config.as_deref())?, &applied),
    }
}
