//! Collects what the nodes have said about their copies of etcd's snapshot.

use super::observed::Observed;
use crate::cluster::record::{Cluster, Record};
use crate::config::checked::{Config, MachineConfig};
use crate::recovery::snapshot_watch::NodeCopy;

/// The copy of a silent node is not known. Empty if there is no cluster or no node is heard, which the status shows anyway.
pub fn copies<'a>(
    config: &'a Config,
    record: &Record,
    observed: &Observed,
    mono_ms: u64,
) -> Vec<NodeCopy<'a>> {
    let heard = |machine: &MachineConfig| {
        let live = observed.live(&machine.name).filter(|live| live.silent_for(mono_ms).is_none())?;
        live.status.as_ref().filter(|status| status.is_of_a_node())
    };
    if !matches!(record.cluster, Cluster::Up { .. }) || config.machines.iter().all(|it| heard(it).is_none()) {
        return Vec::new();
    }
    let copy = |machine: &'a MachineConfig| NodeCopy {
        node: &machine.name,
        role: machine.role,
        copy: heard(machine).and_then(|status| status.evidence.snapshot.clone()),
    };
    config.machines.iter().map(copy).collect()
}
