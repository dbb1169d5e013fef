//! Describes machines and their disks for the operator.

use super::print;
use crate::api::discovery::DiscoveredMachine;
use crate::api::install::{DiskPart, PlanPart};

pub(crate) fn format_plan(plan: &PlanPart) -> String {
    let mut text = format!("{} ({}, {}): {}\n", plan.name, plan.role, plan.class, print::clean(&plan.next));
    if !plan.disks.is_empty() {
        let rows = plan.disks.iter().map(disk_row);
        let table = print::table(&["", "DISK", "MODEL", "SERIAL", "SIZE", "PLAN ID", "ON IT"], rows);
        table.lines().for_each(|line| text.push_str(&format!("  {line}\n")));
    }
    text
}

/// Name, model, serial number and size.
pub(crate) fn describe_disk(disk: &DiskPart) -> String {
    let model = disk.model.as_deref().unwrap_or("unknown model");
    let serial =
        disk.serial.as_deref().or(disk.wwn.as_deref()).or(disk.path.as_deref()).unwrap_or("no serial");
    print::clean(&format!("{} ({model}, {serial}, {})", disk.name, print::bytes(disk.size_bytes)))
}

fn disk_row(disk: &DiskPart) -> Vec<String> {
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

pub(crate) fn format_speed(mbps: u32) -> String {
    if mbps < 1000 { format!("{mbps} Mbit/s") } else { format!("{} Gbit/s", f64::from(mbps) / 1000.0) }
}

/// Some lines about one machine, safe for a terminal.
pub(crate) fn describe_discovered(machine: &DiscoveredMachine) -> String {
    let DiscoveredMachine { key, address, macs, arch, class, model, memory_bytes, .. } = machine;
    let model = if model.is_empty() { "unknown model" } else { model };
    let describe_port =
        |mac| match machine.ports.nics.iter().find(|nic| &nic.mac == mac).and_then(|nic| nic.speed_mbps) {
            Some(speed) => format!("{mac} ({})", format_speed(speed)),
            None => format!("{mac}"),
        };
    let macs: Vec<String> = macs.iter().map(describe_port).collect();
    let mut lines = vec![
        format!("{key}  {model} ({class}, {arch}), {} of memory", print::bytes(*memory_bytes)),
        format!("  network: {address}, {}", macs.join(", ")),
    ];
    lines.extend(machine.ports.describe_missing_drivers().map(|it| format!("  {it}")));
    for disk in &machine.disks {
        let on_it = match &disk.contents {
            _ if !disk.is_fixed() => "removable, never installed on".into(),
            None => "contents unknown".into(),
            Some(contents) if contents.empty => "empty".into(),
            Some(contents) => format!("has data: {}", contents.found.join(", ")),
        };
        lines.push(format!("  disk {disk}: {on_it}"));
    }
    if machine.disks.is_empty() {
        lines.push("  no disk".into());
    }
    lines.iter().map(|line| print::clean(line) + "\n").collect()
}
