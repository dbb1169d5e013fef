//! `muster plan`: shows what each machine would do next, its disks and their plan IDs.

use super::client::{Client, find_declared};
use super::exit::Failure;
use super::{Common, Output, print, unapplied};
use crate::api::install::{DiskPart, PlanPart};
use crate::api::routes;
use clap::Args;

#[derive(Debug, Args)]
pub(super) struct PlanArgs {
    /// Only this machine
    node: Option<String>,
    #[arg(short, long, value_enum, default_value = "table")]
    output: Output,
}

pub(super) fn run(common: &Common, args: &PlanArgs) -> Result<(), Failure> {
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
        Output::Table => print::out(&plans.iter().map(text).collect::<String>())?,
    }
    Ok(())
}

pub(super) fn text(plan: &PlanPart) -> String {
    let mut text = format!("{} ({}, {}): {}\n", plan.name, plan.role, plan.class, print::clean(&plan.next));
    if !plan.disks.is_empty() {
        let rows = plan.disks.iter().map(row);
        let table = print::table(&["", "DISK", "MODEL", "SERIAL", "SIZE", "PLAN ID", "ON IT"], rows);
        table.lines().for_each(|line| text.push_str(&format!("  {line}\n")));
    }
    text
}

/// Name, model, serial number and size.
pub(super) fn describe(disk: &DiskPart) -> String {
    let model = disk.model.as_deref().unwrap_or("unknown model");
    let serial =
        disk.serial.as_deref().or(disk.wwn.as_deref()).or(disk.path.as_deref()).unwrap_or("no serial");
    print::clean(&format!("{} ({model}, {serial}, {})", disk.name, print::bytes(disk.size_bytes)))
}

fn row(disk: &DiskPart) -> Vec<String> {
    let on_it = match disk.empty {
        None => "not looked at".into(),
        Some(true) => "empty".into(),
        Some(false) => disk.found.join(", "),
    };
    let port = disk.path.as_ref().map(|path| format!("none, at {path}"));
    vec![
        if disk.chosen { "*" } else { "" }.into(),
        disk.name.clone(),
        print::or_dash(disk.model.as_ref()),
        print::or_dash(disk.serial.as_ref().or(disk.wwn.as_ref()).or(port.as_ref())),
        print::bytes(disk.size_bytes),
        print::or_dash(disk.plan_id.as_ref()),
        disk.data_disk.iter().map(|mount| format!("data disk for {mount}: ")).chain([on_it]).collect(),
    ]
}
