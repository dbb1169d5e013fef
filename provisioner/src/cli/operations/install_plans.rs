//! For `muster plan` and `muster node disks`: shows what each machine would do next, its disks and their plan IDs.

use crate::api::routes;
use crate::cli::clients::provisioner::{Client, find_declared};
use crate::cli::operations::unapplied;
use crate::cli::options::{Common, Output};
use crate::cli::terminal::exit::Failure;
use crate::cli::terminal::hardware::format_plan;
use crate::cli::terminal::print;
use clap::Args;

#[derive(Debug, Args)]
pub(crate) struct PlanArgs {
    /// Only this machine
    node: Option<String>,
    #[arg(short, long, value_enum, default_value = "table")]
    output: Output,
}

pub(crate) fn show_plans(common: &Common, args: &PlanArgs) -> Result<(), Failure> {
    let mut client = Client::new(common)?;
    let mut plans = client.get(routes::PLAN)?;
    let cluster = client.credential().trust.cluster_name.clone();
    if let Some(unapplied) = unapplied::of_file(common, &cluster, Some(&mut client)) {
        print::note(&format!("warning: {}", unapplied.warning));
    }
    if let Some(name) = &args.node {
        find_declared(&plans, name, |plan| plan.name.as_str())?;
        plans.retain(|plan| plan.name == *name);
    }
    match args.output {
        Output::Json => print::json(&plans)?,
        Output::Table => print::out(&plans.iter().map(format_plan).collect::<String>())?,
    }
    Ok(())
}
