//! `muster node remove`.

use crate::api::node::NodeAction;
use crate::cli::clients::provisioner::Client;
use crate::cli::operations::node_change::follow_change;
use crate::cli::operations::remove_node::{RemoveOptions, remove_and_erase, start_removal};
use crate::cli::options::{Common, duration};
use crate::cli::terminal::exit::Failure;
use crate::cli::terminal::print;
use clap::{ArgGroup, Args};
use muster_protocol::ids::NodeName;

#[derive(Debug, Args)]
#[command(group(ArgGroup::new("waits").args(["wait", "erase"]).multiple(true)))]
pub(crate) struct RemoveArgs {
    name: NodeName,
    /// Also erase its system disk, key and boot entries, and wait for that; works after an earlier removal too
    #[arg(long)]
    erase: bool,
    /// Wait until it is done
    #[arg(long)]
    wait: bool,
    /// Stop waiting after this time; the change continues
    #[arg(long, value_name = "TIME", default_value = "1h", requires = "waits", value_parser = duration::parse_wait)]
    timeout: u64,
    /// Also evict pods that no controller will recreate
    #[arg(long)]
    force: bool,
    /// Do not ask for confirmation
    #[arg(short, long)]
    yes: bool,
}

pub(super) fn run(common: &Common, args: &RemoveArgs) -> Result<(), Failure> {
    let name = &args.name;
    let options = RemoveOptions { force: args.force, yes: args.yes, timeout_s: args.timeout };
    let mut client = Client::new(common)?;
    if args.erase {
        return remove_and_erase(&mut client, name, &options);
    }
    start_removal(&mut client, name, &options)?;
    if args.wait {
        return follow_change(&mut client, name, NodeAction::Remove, args.timeout);
    }
    print::note(&format!("{name}: started. muster status --watch shows the progress"));
    Ok(())
}
