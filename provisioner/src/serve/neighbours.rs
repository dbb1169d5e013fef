//! Finds the MAC address behind a download. TFTP and HTTP know only the IP address, but the kernel has just sent it packets.

use crate::boot::event::BootEvent;
use muster_protocol::ids::Mac;
use std::net::IpAddr;

/// Who has downloaded a boot image in these events.
pub(super) fn downloads(events: &[BootEvent]) -> Vec<(IpAddr, Mac)> {
    let mut done = events.iter().filter(|event| event.what.is_boot_image_sent()).peekable();
    if done.peek().is_none() {
        return Vec::new();
    }
    let table = std::fs::read_to_string("/proc/self/net/arp").unwrap_or_else(|error| {
        tracing::warn!(%error, "cannot read the ARP table: a discovered machine may get a second boot answer");
        String::new()
    });
    done.filter_map(|event| Some((event.peer, find(&table, event.peer)?))).collect()
}

/// The columns are address, type, flags and MAC address. Flags of 0 mean that nobody has answered.
fn find(table: &str, address: IpAddr) -> Option<Mac> {
    table.lines().find_map(|line| match line.split_whitespace().collect::<Vec<_>>()[..] {
        [ip, _, flags, mac, ..] if ip.parse() == Ok(address) && flags != "0x0" => mac.parse().ok(),
        _ => None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_neighbour_that_has_answered_is_found() {
        let table = "IP address       HW type     Flags       HW address            Mask     Device
10.77.0.101      0x1         0x0         00:00:00:00:00:00     *        eth0
10.77.0.10       0x1         0x2         02:00:00:00:00:0a     *        eth0";
        let mac = |n| find(table, [10, 77, 0, n].into()).map(|mac| mac.to_string());
        assert_eq!([mac(10), mac(101), mac(1)], [Some("02:00:00:00:00:0a".into()), None, None]);
    }
}
