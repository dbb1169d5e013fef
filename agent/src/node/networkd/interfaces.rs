//! Lists the node's interfaces, with the files that systemd has chosen for them.

use crate::detect::text::{attribute, entries};
use crate::state::Root;
use muster_protocol::networkd::BOOT_PORT_FILE;

pub(super) struct Interface {
    pub(super) name: String,
    pub(super) index: u32,
    pub(super) mtu: u32,
    pub(super) is_nic: bool,
    pub(super) network_file: Option<String>,
    pub(super) link_file: Option<String>,
}

/// The oldest interface comes first.
pub(super) fn list_interfaces(root: &Root) -> Vec<Interface> {
    let mut found: Vec<Interface> = Vec::new();
    for (name, directory) in entries(&root.path("/sys/class/net"), usize::MAX) {
        let number = |file| attribute(directory.join(file))?.parse::<u32>().ok();
        let Some((index, mtu)) = number("ifindex").zip(number("mtu")) else { continue };
        let network_file =
            read_file_name(root, &format!("/run/systemd/netif/links/{index}"), "NETWORK_FILE=");
        let link_file = read_file_name(root, &format!("/run/udev/data/n{index}"), "E:ID_NET_LINK_FILE=");
        // The boot port of a container machine has no device.
        let is_nic = directory.join("device").exists() || network_file.as_deref() == Some(BOOT_PORT_FILE);
        let position = found.partition_point(|other| other.index < index);
        found.insert(position, Interface { name, index, mtu, is_nic, network_file, link_file });
    }
    found
}

/// systemd does not promise the format of these records, so the fault test `node-network` checks the image's.
fn read_file_name(root: &Root, record: &str, prefix: &str) -> Option<String> {
    let text = std::fs::read_to_string(root.path(record)).ok()?;
    text.lines().find_map(|line| line.strip_prefix(prefix))?.rsplit('/').next().map(String::from)
}
