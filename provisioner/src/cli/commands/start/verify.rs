//! `muster verify`: checks the cluster from inside, with pods on every node.

use crate::cli::operations::verification::verify_cluster;
use crate::cli::options::{Common, Output, duration};
use crate::cli::terminal::exit::Failure;
use clap::Args;

#[derive(Debug, Args)]
pub(crate) struct VerifyArgs {
    /// How long the checks may take: 90s, 5m
    #[arg(long, value_name = "TIME", default_value = "5m", value_parser = duration::parse_timeout)]
    timeout: u64,
    #[arg(short, long, value_enum, default_value = "table")]
    output: Output,
}

pub(crate) fn run(common: &Common, args: &VerifyArgs) -> Result<(), Failure> {
    verify_cluster(common, args.timeout, args.output)
}
