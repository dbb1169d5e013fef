//! Physical Ethernet ports from `/sys/class/net`, without bridges, bonds, virtual functions and Wi-Fi.

use super::{pci, text};
use muster_protocol::ids::Mac;
use muster_protocol::inventory::Nic;
use std::collections::BTreeSet;
use std::path::Path;

/// Limits the size of `hello`.
const MAX_NICS: usize = 128;
/// ARPHRD_ETHER (include/uapi/linux/if_arp.h).
const ETHERNET: u64 = 1;

pub fn read(root: &Path) -> Vec<Nic> {
    let mut nics: Vec<Nic> = text::entries(&root.join("sys/class/net"), 4 * MAX_NICS)
        .into_iter()
        .filter(|(_, folder)| is_physical(folder))
        .filter_map(|(name, folder)| nic(name, &folder))
        .collect();
    nics.truncate(MAX_NICS);
    nics
}

/// The interfaces at the bottom of `name`, through any stack of bridges, bonds and VLANs. If it lies on none, itself.
pub(crate) fn lowest(root: &Path, name: &str) -> BTreeSet<String> {
    // The label of a second address, such as `eth0:1`, is no interface.
    let mut open = vec![name.split(':').next().unwrap_or(name).to_owned()];
    let (mut visited, mut lowest) = (BTreeSet::new(), BTreeSet::new());
    while let Some(name) = open.pop() {
        if !visited.insert(name.clone()) {
            continue;
        }
        let folder = root.join("sys/class/net").join(&name);
        let entries = text::entries(&folder, usize::MAX).into_iter();
        let lower: Vec<String> =
            entries.filter_map(|(entry, _)| Some(entry.strip_prefix("lower_")?.into())).collect();
        if lower.is_empty() || is_physical(&folder) {
            lowest.insert(name);
        } else {
            open.extend(lower);
        }
    }
    lowest
}

/// The PCI IDs of the Ethernet controllers that have no driver, such as `10ec:8127`.
pub(crate) fn without_driver(root: &Path) -> Vec<String> {
    let has_driver =
        |slot: &str| text::link_name(root.join("sys/bus/pci/devices").join(slot).join("driver")).is_some();
    let found = pci::read(root).into_iter().filter(|one| one.is_ethernet() && !has_driver(&one.slot));
    let mut ids: Vec<String> = found.map(|one| one.id()).collect();
    ids.dedup();
    ids
}

fn is_physical(folder: &Path) -> bool {
    let there = |name: &str| folder.join(name).symlink_metadata().is_ok();
    let ethernet = text::number(folder.join("type")) == Some(ETHERNET);
    ethernet && there("device") && !there("device/physfn") && !there("phy80211") && !there("wireless")
}

fn nic(name: String, folder: &Path) -> Option<Nic> {
    // A port in a bond shows the bond's address. Its own is in another file.
    let address = text::attribute(folder.join("bonding_slave/perm_hwaddr"))
        .or_else(|| text::attribute(folder.join("address")))?;
    let mac: Mac = address.parse().ok()?;
    // Ignore ports without an address of their own: all zeros, or with the multicast bit.
    if mac.0 == [0; 6] || mac.0[0] & 1 == 1 {
        return None;
    }
    Some(Nic {
        mac,
        driver: text::link_name(folder.join("device/driver")),
        carrier: text::flag(folder.join("carrier")),
        // The speed is -1 without a link, and always with virtio.
        speed_mbps: text::number(folder.join("speed"))
            .and_then(|mbps| u32::try_from(mbps).ok())
            .filter(|mbps| *mbps > 0),
        name: text::clean(name.as_bytes()),
    })
}
