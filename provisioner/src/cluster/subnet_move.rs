//! Decides about a file that moves the servers to another subnet, as after a change of the router.
//!
//! Servers in two subnets cannot reach each other, so they cannot move one at a time. But between the order of a restore
//! and its first step, etcd has no members, and all addresses may change at once.

use super::record::{Cluster, Record};
use crate::config::checked::Config;
use muster_identity::etcd_id::restored_cluster_id;
use muster_protocol::ids::Cidr;
use muster_protocol::image_pulls::parse_proxy;
use muster_protocol::k3s::networks::Range;

/// Whether a restore is ordered, and no server has got its grant.
pub fn may_move_servers(record: &Record) -> bool {
    matches!(record.cluster, Cluster::None) && record.restore_order().is_some() && record.change.is_none()
}

/// The subnet that all servers leave with this file.
pub fn find_left_subnet(old: &Config, file: &Config) -> Option<Cidr> {
    let Cidr { address, prefix } = old.servers().next()?.address?;
    let all_leave = old.servers().all(|server| {
        let both = server.address.zip(file.machine(&server.name).and_then(|entry| entry.address));
        both.is_some_and(|(was, is)| !was.contains(is.address) && !is.contains(was.address))
    });
    all_leave.then_some(Cidr { address: Range::of(address, prefix).first, prefix })
}

pub fn describe_refusal(left: Cidr) -> String {
    format!(
        "this file moves all servers to another subnet, but etcd knows them by their addresses\n\
         hint: give the router the old subnet, {left}, and undo this edit; if you cannot, follow \"A new router\" in docs/disaster-recovery.md"
    )
}

/// `old` with the addresses that may change already, so that it can be compared with `new` for what may not.
pub fn with_free_addresses(old: &Config, new: &Config, record: &Record) -> Config {
    let mut moved = old.clone();
    for machine in moved.machines.iter_mut().filter(|_| may_move_servers(record)) {
        machine.address = new.machine(&machine.name).map_or(machine.address, |entry| entry.address);
    }
    moved
}

/// What the operator must know before `file` is applied.
pub fn list_warnings(old: &Config, file: &Config, record: &Record) -> Vec<String> {
    let mut found = Vec::new();
    if let Some(order) = record.restore_order()
        && let Some(address) = file.machine(&order.first).and_then(|entry| entry.ip())
        && old.machine(&order.first).is_some_and(|was| was.ip() != Some(address))
        && record.former_etcd_ids.iter().flatten().any(|id| *id == restored_cluster_id(address))
    {
        found.push(format!(
            "an earlier restore began at {address}, so etcd gets the same IDs, and servers from that time can overwrite its data (hint: give {} another address, or erase their disks)",
            order.first
        ));
    }
    let Some(left) = find_left_subnet(old, file) else { return found };
    if matches!(record.cluster, Cluster::Up { .. }) {
        found.push(format!(
            "a server outside {left} can join only if a router connects both subnets (hint: otherwise see \"A new router\" in docs/disaster-recovery.md)"
        ));
    }
    let proxy = file.image_pulls.proxy.as_deref().and_then(|url| parse_proxy(url)?.0.parse().ok());
    for (key, addresses) in [
        ("dns", file.network.dns.as_slice()),
        ("ntp", file.network.ntp.as_slice()),
        ("registration", file.k3s.registration.vip().as_slice()),
        ("proxy", proxy.as_slice()),
    ] {
        if let Some(address) = addresses.iter().find(|address| left.contains(**address)) {
            found.push(format!(
                "`{key}` still has {address} of the old subnet (hint: correct it in cluster.toml)"
            ));
        }
    }
    found
}
