//! Finds network files that have no effect. systemd only logs a wrong key, and says nothing if a file matches no link.

use super::apply::{AppliedNetwork, run_tool};
use super::interfaces::{Interface, list_interfaces};
use crate::state::Root;
use muster_protocol::ids::NodeName;
use muster_protocol::networkd::{Assignments, BOOT_PORT_FILE, DIRECTORY, NetworkFileKind, netdev_name};

const MAX_COMPLAINTS: usize = 5;
const FIX_HINT: &str = "(hint: fix `network_files` in cluster.toml, then run muster apply)";
/// flannel's interface gets the MTU of the boot port less this, when it is created.
const VXLAN_OVERHEAD: u32 = 50;

/// What systemd has logged about the files since they last changed.
pub(crate) async fn read_complaints(root: &Root, applied: &AppliedNetwork) -> Vec<String> {
    if applied.files.is_empty() {
        return Vec::new();
    }
    let since = format!("--since=@{}", applied.changed_at_unix_ms / 1000);
    let arguments = [
        "--boot",
        "--output=cat",
        "--priority=warning",
        "--unit=systemd-networkd",
        "--unit=systemd-udevd",
        &since,
    ];
    let log = match run_tool(root, "journalctl", &arguments).await {
        Ok(log) => log,
        Err(error) => {
            return vec![format!("cannot tell whether systemd accepts the network files: {error:#}")];
        }
    };
    let mut complaints = Vec::new();
    for (_, message) in log.lines().filter_map(|line| line.split_once(DIRECTORY)) {
        let complaint = format!("the network file {} {FIX_HINT}", message.trim_matches(['/', '.']));
        if complaints.len() < MAX_COMPLAINTS && !complaints.contains(&complaint) {
            complaints.push(complaint);
        }
    }
    complaints
}

/// Compares the files with the interfaces. Returns a line for each difference.
pub(crate) fn find_ineffective(root: &Root, applied: &AppliedNetwork, node: &NodeName) -> Vec<String> {
    // A node that never had a file reads nothing.
    if applied.changed_at_unix_ms == 0 {
        return Vec::new();
    }
    compare_with_interfaces(applied, &list_interfaces(root), node)
}

fn compare_with_interfaces(
    applied: &AppliedNetwork,
    interfaces: &[Interface],
    node: &NodeName,
) -> Vec<String> {
    let mut lines = Vec::new();
    let mut has_boot_port_mtu = false;
    // The last drop-in wins.
    for (name, text) in applied.files.iter().rev() {
        let Ok(kind) = NetworkFileKind::of_name(name) else { continue };
        let created = netdev_name(text);
        let interface = interfaces.iter().find(|it| match kind {
            NetworkFileKind::Network => it.network_file.as_ref() == Some(name),
            NetworkFileKind::Netdev => created.as_ref() == Some(&it.name),
            NetworkFileKind::Link => it.link_file.as_ref() == Some(name),
            NetworkFileKind::BootPortDropIn => it.network_file.as_deref() == Some(BOOT_PORT_FILE),
        });
        let Some(Interface { name: interface, mtu, .. }) = interface else {
            let what = match kind {
                NetworkFileKind::Network => "matches no interface other than a boot port",
                NetworkFileKind::Netdev => "has created no interface",
                NetworkFileKind::Link | NetworkFileKind::BootPortDropIn => "matches no interface",
            };
            lines.push(format!("the network file {name} {what} {FIX_HINT}"));
            continue;
        };
        let file = Assignments::parse(text).unwrap_or_default();
        let Some(Ok(wanted)) = file.last_value("Link", "MTUBytes").map(str::parse::<u32>) else { continue };
        let is_overridden =
            kind == NetworkFileKind::BootPortDropIn && std::mem::replace(&mut has_boot_port_mtu, true);
        if *mtu < wanted && !is_overridden {
            lines.push(format!(
                "{interface} has an MTU of {mtu}, although {name} asks for {wanted} {FIX_HINT}"
            ));
        }
    }
    let has_stale_pod_mtu = interfaces.iter().any(|flannel| {
        flannel.name == "flannel.1"
            && !interfaces
                .iter()
                .any(|it| it.network_file.is_some() && it.mtu == flannel.mtu + VXLAN_OVERHEAD)
    });
    if has_stale_pod_mtu {
        lines.push(format!(
            "pods keep their previous MTU until the next boot (hint: muster node reboot {node})"
        ));
    } else if applied.needs_reboot {
        lines.push(format!(
            "removed link settings stay until the next boot (hint: muster node reboot {node})"
        ));
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refused_mtu_an_unmatched_file_and_the_old_mtu_of_pods_are_reported() {
        let mut applied = AppliedNetwork::default();
        applied.files.insert("10-muster.network.d/a.conf".into(), "[Link]\nMTUBytes=9000".into());
        let report = |applied: &AppliedNetwork, port_mtu, flannel_mtu| {
            let interfaces =
                [("eth0", port_mtu, true), ("flannel.1", flannel_mtu, false)].map(|(name, mtu, is_nic)| {
                    let network_file = is_nic.then(|| BOOT_PORT_FILE.into());
                    Interface { name: name.into(), index: 0, mtu, is_nic, network_file, link_file: None }
                });
            compare_with_interfaces(applied, &interfaces, &"one".parse().unwrap()).concat()
        };
        assert_eq!(report(&applied, 9000, 8950), "");
        assert!(report(&applied, 1500, 1450).contains("eth0 has an MTU of 1500"));
        assert!(report(&applied, 9000, 1450).contains("muster node reboot one"));
        applied.files.insert("20-a.network".into(), "[Match]\nName=eth0".into());
        assert!(report(&applied, 9000, 8950).contains("20-a.network matches no interface"));
    }
}
