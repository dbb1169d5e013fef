//! Warns where an expert would choose another disk or port than the table has. Pure.

use crate::cli::terminal::hardware::format_speed;
use crate::machines::disks::{by_plan, plan_of};
use crate::machines::proposal::plan::PlannedRow;
use crate::machines::proposal::table::{Purpose, describe_slow_disk};
use muster_protocol::inventory::Disk;

pub(super) fn list_warnings(number: usize, row: &PlannedRow) -> Vec<String> {
    let Some(system) = row.disk_to_install() else { return Vec::new() };
    [check_disk(number, row, &system.disk), check_ports(number, row)].concat()
}

fn check_disk(number: usize, row: &PlannedRow, system: &Disk) -> Vec<String> {
    let (name, all) = (&row.name, &row.hardware.disks);
    let is_usable = |disk: &&Disk| plan_of(disk).is_some_and(|plan| by_plan(plan, &[], all).is_ok());
    let others = || all.iter().filter(|disk| disk.name != system.name).filter(is_usable);
    let choose = |disk: &Disk| format!("To erase and use {0} instead, type: {number} disk {0}", disk.name);
    let mut lines = Vec::new();
    if let Some(kind) = describe_slow_disk(system).filter(|_| row.purpose == Purpose::Server) {
        let cure = others()
            .find(|disk| describe_slow_disk(disk).is_none())
            .map_or("A server should have an SSD.".into(), choose);
        lines.push(format!("warning: {name} would keep etcd on {kind}, which may be too slow. {cure}"));
    }
    if let Some(disk) = others().find(|disk| may_start_windows(disk)) {
        lines.push(format!(
            "warning: {name} seems to have Windows on {}, which its firmware may start first. {}",
            disk.name,
            choose(disk)
        ));
    }
    lines
}

/// A disk with only Windows' data has no EFI system partition.
fn may_start_windows(disk: &Disk) -> bool {
    let has = |format| disk.contents.iter().flat_map(|it| &it.found).any(|found| found.contains(format));
    has(" FAT") && (has("NTFS") || has("BitLocker"))
}

fn check_ports(number: usize, row: &PlannedRow) -> Vec<String> {
    let name = &row.name;
    let mut lines =
        Vec::from_iter(row.ports.describe_missing_drivers().map(|it| format!("warning: {name} has {it}")));
    let links =
        || row.ports.nics.iter().filter(|nic| nic.carrier).filter_map(|nic| Some((nic.speed_mbps?, nic.mac)));
    let Some((speed, mac)) = links().find(|(_, mac)| row.hardware.macs.first() == Some(mac)) else {
        return lines;
    };
    if row.ports.nics.len() > 1 {
        lines.push(format!("{name} uses its port {mac}, at {}.", format_speed(speed)));
    }
    if let Some((faster, other)) = links().max().filter(|(fastest, _)| *fastest > speed) {
        lines.push(format!(
            "warning: its port {other} has {}, but no lease on this LAN. If it is on this LAN, put it first in `mac` in cluster.toml.",
            format_speed(faster)
        ));
    } else if row.address.is_none() && links().any(|(other, _)| other < speed) {
        lines.push(format!(
            "warning: with DHCP, its slower port may carry traffic too. Unplug that, or type: {number} address ADDRESS"
        ));
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::super::text::format_table;
    use crate::context::Requester;
    use crate::machines::discovery::describe;
    use crate::machines::proposal::tests::{KATA, config_with, table_of};
    use muster_protocol::hello::{Hello, HighestSeen};
    use muster_protocol::keys::SecretKey;
    use serde_json::{Value, json};

    /// The table and the file for a machine that says hello with this port.
    fn propose(inventory: &str, port: usize) -> String {
        let path = format!("{}/tests/inventories/{inventory}.json", env!("CARGO_MANIFEST_DIR"));
        let inventory: Value = serde_json::from_slice(&std::fs::read(path).unwrap()).unwrap();
        let mac = &inventory["nics"][port]["mac"];
        let hello =
            json!({ "inventory": inventory, "seen": HighestSeen::default(), "uptime_ms": 0, "mac": mac });
        let hello: Hello = serde_json::from_str(&hello.to_string()).unwrap();
        let from = Requester { key: SecretKey::from_seed([1; 32]).public(), address: [10, 0, 0, 100].into() };
        let mut table = table_of(config_with("single", 0, KATA), &[]);
        table.add_discovered(&describe(&table.config, &from, &hello));
        format_table(&table, &table.plan()) + &table.plan().edit_file("").unwrap()
    }

    #[test]
    fn each_inventory_gets_an_experts_choice_or_a_warning() {
        for (inventory, port, warnings, words) in [
            ("slow-port-first", 0, 1, ["07:11, at 1 Gbit/s", "07:12 has 10 Gbit/s"]),
            ("slow-port-first", 1, 0, ["07:12, at 10 Gbit/s", "mac = [\"02:00:00:00:07:12\""]),
            ("10g-without-driver", 0, 1, ["10ec:8127", "backports"]),
            ("windows-nvme-empty-hdd", 0, 2, ["etcd on a hard disk", "sda, empty"]),
            (
                "windows-nvme-empty-emmc",
                0,
                2,
                ["etcd on eMMC", "start first. To erase and use nvme0n1 instead, type: 1 disk nvme0n1"],
            ),
            ("tiny-with-quadro", 0, 0, ["role = \"server\"", "HAS DATA  yes"]),
            ("twin-nvme-boot-1", 0, 0, ["disk = \"serial:", "nvme0n1"]),
        ] {
            let text = propose(inventory, port);
            assert!(words.iter().all(|it| text.contains(it)), "{inventory}:\n{text}");
            assert_eq!(text.matches("warning:").count(), warnings, "{inventory}:\n{text}");
        }
    }
}
