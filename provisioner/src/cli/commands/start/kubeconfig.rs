//! `muster kubeconfig`: adds the cluster to the operator's kubeconfig.

use crate::cli::operations::kubeconfig::{Destination, write_kubeconfig};
use crate::cli::options::Common;
use crate::cli::terminal::exit::Failure;
use clap::Args;
use std::path::PathBuf;

#[derive(Debug, Args)]
pub(crate) struct KubeconfigArgs {
    /// Write a file with only this cluster's contexts, and replace an existing one
    #[arg(long, value_name = "FILE", conflicts_with = "merge")]
    output: Option<PathBuf>,
    /// Add the contexts to this file [default: the first existing file in $KUBECONFIG, or its last; if unset, ~/.kube/config]
    #[arg(long, value_name = "FILE", num_args = 0..=1)]
    merge: Option<Option<PathBuf>>,
}

pub(crate) fn run(common: &Common, args: &KubeconfigArgs) -> Result<(), Failure> {
    let destination = match (&args.output, &args.merge) {
        (Some(file), _) => Destination::Replace(file.clone()),
        (None, Some(Some(file))) => Destination::MergeInto(file.clone()),
        (None, _) => Destination::Default,
    };
    write_kubeconfig(common, &destination)
}
