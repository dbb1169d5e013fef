//! `choose`: finds the disk that the order names and checks that it may be written. Pure.
//!
//! [`choose`] finds the disk. [`permit`] checks what is on it, and whether the install starts or resumes.

use muster_protocol::data_disk::{DataDisk, declared_as};
use muster_protocol::ids::{ClusterId, NodeName, Number};
use muster_protocol::inventory::{Contents, Disk, DiskId};
use muster_protocol::marker::{Marker, MarkerState};
use muster_protocol::order::{Order, PlanId, Wipe};

/// A disk of this machine as the kernel shows it now.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Candidate {
    pub disk: Disk,
    /// The result of [`crate::disk::busy::in_use`].
    pub in_use: Vec<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DiskRefusal {
    #[error("the order identifies a disk by size only; a serial number, WWN or bus path is required")]
    Nameless,
    #[error("no disk matches {wanted}; this machine has {present}")]
    NotFound { wanted: String, present: String },
    #[error("{wanted} matches several disks: {names}")]
    Ambiguous { wanted: String, names: String },
    #[error("disk `{name}` is removable or on USB; Muster never installs on such disks")]
    Removable { name: String },
    #[error("disk `{name}` is the data disk {data}; Muster never installs on data disks")]
    DataDisk { name: String, data: String },
    #[error("disk `{name}` is in use: {uses}")]
    InUse { name: String, uses: String },
    #[error("disk `{name}` changed during the checks: {what}")]
    Changed { name: String, what: String },
    #[error("the order is for node key {order}, but this machine has {mine}")]
    OtherKey { order: String, mine: String },
    #[error("order {order} is too old: the disk was written by order {marker}")]
    Spent { order: Number, marker: Number },
    #[error(
        "{disk} does not hold the install that the order replaces\n\
         hint: reconnect the node's disk, or erase this one with muster node install {node} --wipe {plan}"
    )]
    Swapped { disk: String, node: String, plan: PlanId },
    #[error("a reinstall would delete the {partitions}\nhint: muster node reinstall {node} --wipe {plan}")]
    Partitions { partitions: String, node: String, plan: PlanId },
    #[error("{disk} belongs to another cluster: {found}\nhint: muster node install {node} --wipe {plan}")]
    OtherCluster { disk: String, found: String, node: String, plan: PlanId },
    #[error("{disk} is not empty: {found}\nhint: muster node install {node} --wipe {plan}")]
    NotEmpty { disk: String, found: String, node: String, plan: PlanId },
    #[error(
        "{disk} changed after you confirmed plan {allowed}; it is now plan {now} ({found})\n\
         hint: muster node install {node} --wipe {now}"
    )]
    Voided { disk: String, allowed: PlanId, now: PlanId, found: String, node: String },
}

/// Finds the disk that the order names.
pub fn choose<'a>(wanted: &DiskId, disks: &'a [Candidate]) -> Result<&'a Candidate, DiskRefusal> {
    if !wanted.has_number() && wanted.path.is_none() {
        return Err(DiskRefusal::Nameless);
    }
    let matching: Vec<&Candidate> =
        disks.iter().filter(|candidate| matches_id(&candidate.disk.id, wanted)).collect();
    let names = |disks: &[&Candidate]| {
        disks.iter().map(|candidate| candidate.disk.name.as_str()).collect::<Vec<_>>().join(", ")
    };
    let one = match matching.as_slice() {
        [one] => *one,
        [] => {
            let present = disks.iter().map(|candidate| describe(&candidate.disk.id)).collect::<Vec<_>>();
            let present = if present.is_empty() { "none".into() } else { present.join("; ") };
            return Err(DiskRefusal::NotFound { wanted: describe(wanted), present });
        }
        twins => return Err(DiskRefusal::Ambiguous { wanted: describe(wanted), names: names(twins) }),
    };
    let name = one.disk.name.clone();
    if !one.disk.is_fixed() {
        return Err(DiskRefusal::Removable { name });
    }
    if !one.in_use.is_empty() {
        return Err(DiskRefusal::InUse { name, uses: one.in_use.join(", ") });
    }
    Ok(one)
}

/// Refuses a disk that the node's manifest names as a data disk.
pub fn not_data(disk: &Disk, data_disks: &[DataDisk]) -> Result<(), DiskRefusal> {
    let refusal = |data: &DataDisk| DiskRefusal::DataDisk { name: disk.name.clone(), data: data.to_string() };
    declared_as(data_disks, &disk.id).map(refusal).map_or(Ok(()), Err)
}

/// Size must match, and so must WWN, serial number and bus path if the order has them.
fn matches_id(disk: &DiskId, wanted: &DiskId) -> bool {
    let same = |want: &Option<String>, have: &Option<String>| want.is_none() || want == have;
    same(&wanted.wwn, &disk.wwn)
        && same(&wanted.serial, &disk.serial)
        && same(&wanted.path, &disk.path)
        && wanted.size_bytes == disk.size_bytes
}

fn describe(id: &DiskId) -> String {
    let mut words = Vec::new();
    words.extend(id.wwn.iter().map(|wwn| format!("wwn {wwn}")));
    words.extend(id.serial.iter().map(|serial| format!("serial {serial}")));
    words.extend(id.path.iter().map(|path| format!("bus path {path}")));
    words.push(format!("{} bytes", id.size_bytes));
    words.join(", ")
}

/// Refuses to replace an install whose partitions have `changed`, unless the order confirms exactly these.
pub fn check_partitions(order: &Order, install: Number, changed: &[String]) -> Result<(), DiskRefusal> {
    let plan = PlanId::of_partitions(&order.disk, install, changed);
    if changed.is_empty() || order.wipe == Wipe::Plan(plan) {
        return Ok(());
    }
    Err(DiskRefusal::Partitions { partitions: changed.join(", "), node: order.node.to_string(), plan })
}

/// How an install begins.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Begin {
    /// A new install. `blank` means that the disk seems empty, so zeros need not be written.
    Fresh { blank: bool },
    /// The marker and the partition table show that this order was interrupted.
    Resume,
    /// The marker shows that this order is complete. Only the marker's second copy may be missing.
    Done,
}

/// Decides by the marker whether to resume. `None` means that the contents decide.
pub fn begin_by_marker(
    order: &Order,
    cluster: ClusterId,
    marker: Option<&Marker>,
) -> Result<Option<Begin>, DiskRefusal> {
    let Some(marker) = marker.filter(|marker| marker.cluster == cluster) else { return Ok(None) };
    let same = order.number == marker.order && order.key == marker.key;
    let spent = DiskRefusal::Spent { order: order.number, marker: marker.order };
    match marker.state {
        MarkerState::Installing if same => Ok(Some(Begin::Resume)),
        MarkerState::Installed if same => Ok(Some(Begin::Done)),
        MarkerState::Installing | MarkerState::Installed if order.number <= marker.order => Err(spent),
        MarkerState::Installing | MarkerState::Installed => Ok(None),
    }
}

/// Whether the order allows overwriting these contents. [`begin_by_marker`] has found nothing to resume.
/// `marker` is `None` also if another system has taken the disk since ([`crate::disk::owner`]).
pub fn permit(
    order: &Order,
    disk: &Disk,
    cluster: ClusterId,
    contents: &Contents,
    marker: Option<&Marker>,
) -> Result<Begin, DiskRefusal> {
    if contents.busy {
        return Err(DiskRefusal::InUse { name: disk.name.clone(), uses: contents.found.join(", ") });
    }
    // A running system changes its disk all the time, so no plan ID can name it. The marker does.
    let is_own_name = |name: &NodeName| *name == order.node || Some(name) == order.former_name.as_ref();
    let ours = marker.filter(|marker| marker.cluster == cluster && is_own_name(&marker.node));
    if ours.is_some_and(|marker| order.replaces == Some(marker.order)) {
        return Ok(Begin::Fresh { blank: false });
    }
    let plan = PlanId::of(&order.disk, &contents.evidence);
    let (disk, found, node) = (disk.to_string(), contents.found.join(", "), order.node.to_string());
    // Only a marker tells the node's disk from an empty one that has taken its port.
    let has_begun = ours.is_some_and(|marker| marker.order == order.number);
    if order.replaces.is_some() && order.disk.is_positional() && !has_begun {
        return Err(DiskRefusal::Swapped { disk, node, plan });
    }
    match order.wipe {
        Wipe::Plan(allowed) if allowed == plan => Ok(Begin::Fresh { blank: contents.empty }),
        Wipe::Plan(allowed) => Err(DiskRefusal::Voided { disk, allowed, now: plan, found, node }),
        Wipe::OnlyEmpty if marker.is_some_and(|marker| marker.cluster != cluster) => {
            Err(DiskRefusal::OtherCluster { disk, found, node, plan })
        }
        Wipe::OnlyEmpty if contents.empty => Ok(Begin::Fresh { blank: true }),
        Wipe::OnlyEmpty => Err(DiskRefusal::NotEmpty { disk, found, node, plan }),
    }
}
