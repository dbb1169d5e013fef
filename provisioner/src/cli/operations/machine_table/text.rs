//! Formats the table of new machines, and the notes below it. Pure.

use super::warnings::list_warnings;
use crate::api::recipe::GpuImage;
use crate::cli::terminal::print;
use crate::config::checked::Topology;
use crate::machines::proposal::kata::NoKata;
use crate::machines::proposal::plan::{PlannedRow, TablePlan};
use crate::machines::proposal::table::{MachineTable, NvidiaDriver, Purpose, Source, are_timers_undecided};
use muster_protocol::manifest::Registration;

pub(crate) fn format_table(table: &MachineTable, plan: &TablePlan) -> String {
    let numbered = || (1..).zip(&plan.rows);
    let cells = numbered().map(|(number, row)| format_cells(number, row));
    let text = print::table(&["#", "NAME", "ROLE", "ADDRESS", "DISK", "KATA", "MACHINE"], cells);
    let mut notes = describe_cluster(table, plan);
    notes.extend(numbered().flat_map(|(number, row)| describe_row(number, row, plan)));
    // A machine with an install of this cluster was removed or replaced.
    let spare = numbered().find(|(_, row)| {
        row.disk_to_install().is_some() && row.hardware.disks.iter().all(|disk| disk.marker_order.is_none())
    });
    if let Some((number, _)) = spare.filter(|_| plan.replacement().is_none()) {
        notes.extend(table.dead_nodes.iter().map(|node| {
            format!(
                "{node} does not report. To give up its data and replace it, type: {number} replace {node}"
            )
        }));
    }
    notes.extend(plan.obstacles.iter().map(ToString::to_string));
    notes.iter().fold(text + "\n", |text, note| text + &print::clean(note) + "\n")
}

fn format_cells(number: usize, row: &PlannedRow) -> [String; 7] {
    let (name, role) = match &row.purpose {
        Purpose::Server => (row.name.as_str(), "server"),
        Purpose::Worker => (row.name.as_str(), "worker"),
        Purpose::Adopt => (row.name.as_str(), "adopt"),
        Purpose::Replace(node) => (node.as_str(), "replace"),
        Purpose::Skip => ("-", "skip"),
    };
    let address = row.address.map(|cidr| cidr.address.to_string());
    let address = address.or_else(|| (row.purpose == Purpose::Worker).then(|| "DHCP".into()));
    let disk = row.disk_to_install().map(|system| {
        let contents = if system.is_empty() { "empty" } else { "HAS DATA" };
        format!("{}, {contents}", system.disk.name)
    });
    let kata = row.entry().map(|_| if row.kata.is_ok() { "yes" } else { "no" });
    let machine = match &row.hardware.source {
        Source::Netboot(key) => key.to_string(),
        Source::Ssh(login) => login.clone(),
    };
    [
        number.to_string(),
        name.into(),
        role.into(),
        print::or_dash(address),
        print::or_dash(disk),
        print::or_dash(kata),
        machine,
    ]
}

fn describe_cluster(table: &MachineTable, plan: &TablePlan) -> Vec<String> {
    let mut notes = Vec::new();
    notes.extend(plan.virtual_ip.map(|cidr| format!("Virtual IP of the Kubernetes API: {}", cidr.address)));
    notes.extend(plan.fast_failover.map(|is_fast| match is_fast {
        true => "Failover: short timers, for NVMe disks. For k3s's own, type: failover default".into(),
        false => "Failover: k3s's timers, for any disk. For shorter ones, type: failover fast".into(),
    }));
    match plan.topology {
        Some(Topology::Single) => {
            notes.push(
                "With one server, the cluster stops when that machine fails. Three survive that.".into(),
            );
        }
        Some(Topology::Ha) if table.config.missing_servers() == 0 => {
            notes.push(format!(
                "The cluster grows to {} servers: a snapshot, then one join at a time.",
                plan.servers
            ));
            if are_timers_undecided(&table.config) {
                notes.push(
                    "Once they vote, muster cluster grow offers a faster failover for NVMe disks.".into(),
                );
            }
        }
        Some(Topology::Ha) | None => {}
    }
    let lacks_virtual_ip = plan.virtual_ip.is_none() && table.config.k3s.registration == Registration::Hosts;
    if plan.adds_servers() && plan.servers > 1 && lacks_virtual_ip {
        notes.push("Without a virtual IP, kubectl depends on one server. See docs/operate.md.".into());
    }
    for (image, _) in plan.drivers.iter().filter(|(_, driver)| matches!(driver, NvidiaDriver::Buildable(_))) {
        notes.push(String::from(match image {
            GpuImage::RtxHost => {
                "This host first compiles NVIDIA's driver into the image of all x86-64 nodes."
            }
            GpuImage::Spark => {
                "This host first adds Ubuntu's kernel and NVIDIA's driver to all arm64 images."
            }
        }));
    }
    if plan.rows.iter().any(|row| row.purpose == Purpose::Adopt) {
        notes.push("adopt: it keeps its OS, and gets Muster's agent and k3s as a worker.".into());
    }
    notes
}

fn describe_row(number: usize, row: &PlannedRow, plan: &TablePlan) -> Vec<String> {
    let name = &row.name;
    let mut notes = list_warnings(number, row);
    if let (Purpose::Skip, Source::Netboot(_), Err(why)) = (&row.purpose, &row.hardware.source, &row.disk) {
        notes.push(format!("Machine {number} cannot be installed: {why}"));
    }
    if let Some(branch) =
        row.needed_image().and_then(|image| plan.drivers.get(&image)).map(NvidiaDriver::branch)
    {
        notes.extend([
            format!("{name} gets Muster's OS with NVIDIA's driver {branch}, under NVIDIA's licence."),
            "This is experimental: it has never run with a GPU or NVIDIA's own packages.".into(),
            format!("To install an OS and the driver yourself, type: {number} adopt"),
        ]);
        if row.needed_image() == Some(GpuImage::Spark) {
            notes.push("Without DGX OS, it gets no firmware updates. See docs/hardware.md.".into());
        }
    } else if row.needed_image().is_some() {
        notes.push(format!(
            "warning: Muster's OS has no NVIDIA driver for the GPU of {name}. To keep its own OS, type: {number} adopt"
        ));
    }
    let why_no_kata = match row.kata {
        _ if row.entry().is_none() => None,
        Ok(()) | Err(NoKata::NotConfigured | NoKata::Declined) => None,
        Err(NoKata::GpuHost) => Some("it is tainted, and runs only GPU workloads.".into()),
        Err(NoKata::NoVirtualization) => Some(
            "its CPU offers no virtualisation. Enable VT-x or AMD-V (in a VM: nesting), then set sandbox = true in its entry."
                .into(),
        ),
        Err(NoKata::UnknownVirtualization) => {
            Some(format!("the boot image is too old to detect virtualisation. If it has it, type: {number} kata yes"))
        }
    };
    notes.extend(why_no_kata.map(|why| format!("{name} gets no Kata: {why}")));
    notes
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::machines::proposal::tests::{KATA, config_with, table_of};
    use muster_protocol::class::Class;

    #[test]
    fn the_notes_say_what_the_cluster_and_its_machines_will_lack() {
        let mut table =
            table_of(config_with("single", 1, KATA), &[Class::MiniPc, Class::Generic, Class::RtxHost]);
        table.rows[1].hardware.supports_kvm = Some(false);
        table.change("3 worker").unwrap();
        let text = format_table(&table, &table.plan());
        for note in [
            "Without a virtual IP",
            "node-1 gets no Kata: its CPU offers no virtualisation",
            "no NVIDIA driver for the GPU of rtx-host-1",
        ] {
            assert!(text.contains(note), "{text}");
        }
        assert!(!text.contains("mini-pc-2 gets no Kata"), "{text}");
    }
}
