//! `muster node add`: declares a discovered machine in `cluster.toml`, and admits its key.

use crate::cli::operations::add_machine::add_machine;
use crate::cli::operations::add_machine::options::EntryOptions;
use crate::cli::options::Common;
use crate::cli::terminal::exit::Failure;
use clap::Args;
use muster_protocol::ids::NodeName;
use muster_protocol::keys::Fingerprint;

#[derive(Debug, Args)]
pub(crate) struct AddArgs {
    /// Its new name
    name: NodeName,
    /// The fingerprint that `muster discovery list` and the machine's screen show
    #[arg(long, value_name = "FINGERPRINT")]
    key: Fingerprint,
    #[command(flatten)]
    options: EntryOptions,
}

pub(super) fn run(common: &Common, args: &AddArgs) -> Result<(), Failure> {
    add_machine(common, &args.name, args.key, &args.options)
}
