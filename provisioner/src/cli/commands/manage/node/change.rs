//! `muster node drain|reboot`.

use super::cordon::command;
use crate::api::node::{ActOnNode, NodeAction};
use crate::api::routes;
use crate::cli::clients::provisioner::Client;
use crate::cli::operations::node_change::{confirm_and_order, describe_plan, describe_pod_data};
use crate::cli::options::{Common, duration};
use crate::cli::terminal::exit::Failure;
use crate::cli::terminal::print;
use clap::Args;
use muster_protocol::ids::NodeName;

#[derive(Debug, Args)]
pub(crate) struct ChangeArgs {
    pub(crate) name: NodeName,
    /// Wait until it is done
    #[arg(long)]
    pub(crate) wait: bool,
    /// Stop waiting after this time; the change continues
    #[arg(long, value_name = "TIME", default_value = "1h", requires = "wait", value_parser = duration::parse_wait)]
    pub(crate) timeout: u64,
    /// Also evict pods that no controller will recreate
    #[arg(long)]
    pub(crate) force: bool,
    /// Do not ask for confirmation
    #[arg(short, long)]
    pub(crate) yes: bool,
}

#[derive(Debug, Args)]
pub(crate) struct DrainArgs {
    name: NodeName,
    /// Also evict pods that no controller will recreate
    #[arg(long)]
    force: bool,
    /// Only show what would happen
    #[arg(long)]
    plan: bool,
    /// Stop waiting after this time; the drain continues
    #[arg(long, value_name = "TIME", default_value = "10m", value_parser = duration::parse_wait)]
    timeout: u64,
}

pub(crate) fn drain(common: &Common, args: &DrainArgs) -> Result<(), Failure> {
    let ask = ActOnNode { action: NodeAction::Drain, key: None, force: args.force, dry_run: true };
    let mut client = Client::new(common)?;
    let plan = client.call(routes::ACT.at(&args.name), &ask)?;
    if args.plan {
        print::note(&describe_plan(&args.name, NodeAction::Drain, &plan));
    }
    describe_pod_data(&mut client, &args.name, NodeAction::Drain, &plan)?.print();
    if args.plan {
        return Ok(());
    }
    command(common, &args.name, NodeAction::Drain, args.force, args.timeout)
}

pub(crate) fn reboot(common: &Common, name: &NodeName, yes: bool) -> Result<(), Failure> {
    let ask = ActOnNode { action: NodeAction::Reboot, key: None, force: false, dry_run: true };
    confirm_and_order(&mut Client::new(common)?, name, ask, yes)?;
    print::note(&format!("{name} restarts"));
    Ok(())
}
