//! Decides whether a machine boots from its disk, is installed under an order, or waits.
//!
//! An order is open, then held by one key for one disk, then done, unless an operator's newer order supersedes
//! it. A disk whose marker says `installed` boots, unless an operator has ordered something else. Without an
//! operator, a machine gets an order only once, and only for an empty disk.

use super::disks::{self, NoDisk};
use super::images::Missing;
use super::target_disk::{UnconfirmedPartitions, explain_missing_disk};
use crate::cluster::reasons;
use crate::config::checked::{Install, MachineConfig};
use crate::store::rows::{OrderRow, OrderState};
use muster_protocol::data_disk::DataDisk;
use muster_protocol::hello::{MarkerSummary, Wait, wait};
use muster_protocol::ids::{ClusterId, Digest, Number};
use muster_protocol::inventory::{Disk, DiskId, Inventory};
use muster_protocol::keys::Fingerprint;
use muster_protocol::order::{Order, PlanId, Wipe};

/// All that the decision looks at, about a machine whose key is admitted.
#[derive(Debug, Clone, Copy)]
pub struct Situation<'a> {
    pub cluster: ClusterId,
    pub key: Fingerprint,
    pub machine: &'a MachineConfig,
    /// Those of all machines.
    pub data_disks: &'a [DataDisk],
    pub inventory: &'a Inventory,
    pub marker: Option<&'a MarkerSummary>,
    /// The newest order of this machine.
    pub order: Option<&'a OrderRow>,
    /// The image that would be ordered now, or what is missing for one.
    pub image: Result<Digest, &'a Missing>,
    /// What etcd's members say about writing this disk.
    pub member: Result<(), &'a reasons::Wait>,
    pub replacement: Option<&'a Replacement>,
    pub now_unix: u64,
}

/// An operator ordered this machine to be replaced, and it has left the cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Replacement {
    /// Only orders with a higher number belong to it.
    pub fence: Number,
    /// The disk that the marker's order was for.
    pub disk: Option<DiskId>,
    /// The disk that the operator has confirmed instead. The one with the marker is then left alone. Or the plan ID
    /// of that one's changed partitions.
    pub confirmed_disk: Option<PlanId>,
    /// `muster cluster restore` has ordered it, not `muster node reinstall`.
    pub is_restore: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum NextStep {
    Boot,
    /// The order that exists.
    Give(Number),
    /// A new order, in place of an open one that no longer fits.
    Issue {
        disk: DiskId,
        wipe: Wipe,
    },
    /// A new order for the disk with this earlier install, which is lost.
    Reinstall {
        disk: DiskId,
        replaces: Number,
        wipe: Wipe,
    },
    Wait(Wait),
}

fn stop(code: u16, reason: impl Into<String>) -> NextStep {
    NextStep::Wait(Wait { code, reason: reason.into() })
}

impl Situation<'_> {
    fn installed(&self) -> Option<Number> {
        self.marker
            .filter(|marker| marker.cluster == self.cluster && marker.installed)
            .map(|marker| marker.order)
    }

    /// What to do with the confirmed disk, or else with the one that holds the install to be replaced.
    fn reinstall(&self) -> Option<NextStep> {
        let replacement = self.replacement?;
        let confirmed = replacement.confirmed_disk;
        let is_own = |plan: &PlanId| {
            let mut own = self
                .inventory
                .disks
                .iter()
                .filter(|disk| disk.marker_order == self.marker.map(|it| it.order));
            own.any(|disk| disks::plan_of_partitions(disk) == Some(*plan))
        };
        if let Some(plan) = confirmed.filter(|plan| !is_own(plan)) {
            let is_done = self.installed().is_some_and(|order| order > replacement.fence);
            let disk =
                disks::by_plan(plan, self.data_disks, &self.inventory.disks).ok().filter(|_| !is_done)?;
            return Some(
                self.once_allowed(NextStep::Issue { disk: disk.id.clone(), wipe: Wipe::Plan(plan) }),
            );
        }
        let marker = self.marker.filter(|marker| marker.cluster == self.cluster)?;
        let ordered = replacement.disk.as_ref().filter(|_| marker.order < replacement.fence)?;
        let disk = match disks::locate_install(marker.order, ordered, &self.inventory.disks) {
            Ok(disk) => disk,
            Err(why) => return Some(stop(wait::NO_DISK, why.to_string())),
        };
        let seen = self.inventory.disks.iter().find(|seen| seen.id == *disk)?;
        if let Some(why) = UnconfirmedPartitions::find(&self.machine.name, seen, confirmed) {
            return Some(stop(wait::NO_DISK, why.to_string()));
        }
        let wipe = confirmed.map_or(Wipe::OnlyEmpty, Wipe::Plan);
        Some(self.once_allowed(NextStep::Reinstall { disk: disk.clone(), replaces: marker.order, wipe }))
    }

    /// The agent asks again for some minutes. After a restart of the provisioner, the servers must report first.
    fn once_allowed(&self, step: NextStep) -> NextStep {
        match (self.member, self.image) {
            (Err(why), _) => stop(wait::MEMBER_STILL_LISTED, why.to_string()),
            (Ok(()), Err(missing)) => stop(wait::NO_IMAGE, missing.with_hint()),
            (Ok(()), Ok(_)) => step,
        }
    }

    /// Whether the markers show that the order's ID no longer singles out the disk that it was made for.
    fn is_displaced(&self, order: &Order) -> bool {
        let seen = &self.inventory.disks;
        let has_begun = seen.iter().any(|disk| disk.marker_order == Some(order.number));
        let marker = if has_begun { Some(order.number) } else { order.replaces };
        marker.is_some_and(|marker| disks::locate_install(marker, &order.disk, seen) != Ok(&order.disk))
    }

    /// An order that can still be carried out by this key.
    fn live(&self) -> Option<&OrderRow> {
        self.order.filter(|row| row.order.key == self.key && row.state.is_open())
    }
}

pub fn next(now: &Situation<'_>) -> NextStep {
    // An order no longer counts if its disk has become a data disk, or its machine has got another class.
    let is_void = |row: &&OrderRow| {
        row.state.is_open()
            && (disks::not_data(now.data_disks, &row.order.disk).is_err()
                || row.order.class != now.machine.class
                // The store is from a backup, and the installer refuses an order that is older than its marker.
                || now.marker.is_some_and(|it| it.cluster == now.cluster && it.order > row.order.number))
    };
    let step = next_by_order(&Situation { order: now.order.filter(|row| !is_void(row)), ..*now });
    match &step {
        NextStep::Issue { disk, .. } | NextStep::Reinstall { disk, .. } => {
            disks::not_data(now.data_disks, disk)
                .map_or_else(|why| stop(wait::NO_DISK, why.to_string()), |()| step.clone())
        }
        NextStep::Boot | NextStep::Give(_) | NextStep::Wait(_) => step,
    }
}

fn next_by_order(now: &Situation<'_>) -> NextStep {
    if let Some(installed) = now.installed() {
        // An order to overwrite an install counts only while the node is being replaced, not after a cancel.
        let is_wanted = |row: &&OrderRow| match now.replacement {
            Some(replacement) => row.order.number > replacement.fence,
            None => row.order.replaces.is_none(),
        };
        return match now.live().filter(is_wanted) {
            Some(row)
                if row.order.number > installed
                    && !now.is_displaced(&row.order)
                    && now.member.is_ok()
                    && row.order.expires_at > now.now_unix =>
            {
                NextStep::Give(row.order.number)
            }
            Some(_) | None => now.reinstall().unwrap_or(NextStep::Boot),
        };
    }
    if !now.inventory.firmware.uefi {
        return stop(wait::NO_UEFI, "this firmware is not UEFI: it cannot boot from its disk");
    }
    if let Err(why) = now.member {
        return stop(wait::MEMBER_STILL_LISTED, why.to_string());
    }
    let name = &now.machine.name;
    // Older orders are about the machine that is replaced.
    let order = now.order.filter(|row| now.replacement.is_none_or(|new| row.order.number > new.fence));
    match order.map(|row| (row, &row.state)) {
        Some((row, OrderState::Open)) if now.live().is_some() => open(now, row),
        Some((row, OrderState::Held { disk, .. })) if now.live().is_some() => held(now, row, disk),
        Some((row, OrderState::Held { .. })) => stop(
            wait::INSTALL_BY_HAND,
            format!(
                "the install was started by a machine with another key, {} (hint: muster node install {name})",
                row.order.key
            ),
        ),
        Some((row, OrderState::Done { .. })) => stop(wait::INSTALL_BY_HAND, lost(now, row)),
        Some((_, OrderState::Open | OrderState::Superseded { .. })) | None => {
            now.reinstall().unwrap_or_else(|| unordered(now))
        }
    }
}

/// Nobody has claimed this order yet, so a new one may replace it.
fn open(now: &Situation<'_>, row: &OrderRow) -> NextStep {
    let disk = now.inventory.disks.iter().find(|disk| disk.id == row.order.disk);
    let current = now.image.ok().is_none_or(|image| image == row.order.image);
    let wiped_as_planned = match (disk, row.order.wipe) {
        (None, _) => false,
        (Some(disk), Wipe::OnlyEmpty) => disk.is_empty(),
        (Some(disk), Wipe::Plan(plan)) => disks::plan_of(disk) == Some(plan),
    };
    let expired = row.order.expires_at <= now.now_unix;
    if wiped_as_planned && current && !expired && !now.is_displaced(&row.order) {
        return NextStep::Give(row.order.number);
    }
    match (row.order.wipe, disk) {
        (Wipe::Plan(plan), _) if !wiped_as_planned => stop(
            wait::DISK_NOT_EMPTY,
            format!(
                "the disk has changed since plan {plan} was approved (hint: muster plan {})",
                now.machine.name
            ),
        ),
        // The operator's choice stands; only number, expiry and image are renewed.
        (Wipe::Plan(plan), Some(disk)) => NextStep::Issue { disk: disk.id.clone(), wipe: Wipe::Plan(plan) },
        (Wipe::OnlyEmpty, _) | (Wipe::Plan(_), None) => unordered(now),
    }
}

fn held(now: &Situation<'_>, row: &OrderRow, disk: &DiskId) -> NextStep {
    let name = &now.machine.name;
    let number = row.order.number;
    if !now.inventory.disks.iter().any(|seen| seen.id == *disk) || now.is_displaced(&row.order) {
        return stop(
            wait::NO_DISK,
            format!(
                "the disk on which the install started is gone or has moved (hint: muster node install {name})"
            ),
        );
    }
    if row.order.expires_at <= now.now_unix {
        return stop(
            wait::INSTALL_BY_HAND,
            format!("the install started, but its order has expired (hint: muster node install {name})"),
        );
    }
    NextStep::Give(number)
}

/// The install is gone: its disk is missing or empty, or another system has taken it.
fn lost(now: &Situation<'_>, row: &OrderRow) -> String {
    let name = &now.machine.name;
    let disk = now.inventory.disks.iter().find(|disk| disk.id == row.order.disk && !disk.is_empty());
    let now_has = match disk.and_then(|disk| Some((disk, disk.contents.as_ref()?))) {
        Some((disk, contents)) => format!("{disk} now has other data: {}", contents.found.join(", ")),
        None => "its disk has no record of that".into(),
    };
    format!("it was installed, but {now_has} (hint: muster node reinstall {name})")
}

/// An empty disk is ordered at admission, if the machine's entry says so.
fn unordered(now: &Situation<'_>) -> NextStep {
    let name = &now.machine.name;
    if let Err(missing) = now.image {
        return stop(wait::NO_IMAGE, missing.with_hint());
    }
    let disk = match disks::choose(&now.machine.disk, now.data_disks, &now.inventory.disks) {
        Ok(disk) => disk,
        Err(why) if now.replacement.is_some_and(|replacement| !replacement.is_restore) => {
            return stop(
                wait::NO_DISK,
                explain_missing_disk(name, &why, now.data_disks, &now.inventory.disks),
            );
        }
        Err(why) => return stop(wait::NO_DISK, why.to_string()),
    };
    if let Some(reason) = not_empty(now, disk) {
        return stop(wait::DISK_NOT_EMPTY, reason);
    }
    // Whoever ordered the replacement wants it installed.
    let install = if now.replacement.is_some() { Install::Auto } else { now.machine.install };
    match install {
        Install::Auto => NextStep::Issue { disk: disk.id.clone(), wipe: Wipe::OnlyEmpty },
        Install::Manual => {
            stop(wait::INSTALL_BY_HAND, format!("install = \"manual\" (hint: muster node install {name})"))
        }
    }
}

fn not_empty(now: &Situation<'_>, disk: &Disk) -> Option<String> {
    let name = &now.machine.name;
    let hint = disks::plan_of(disk)
        .map_or_else(String::new, |plan| format!(" (hint: muster node install {name} --wipe {plan})"));
    if now.marker.is_some_and(|marker| marker.cluster != now.cluster) {
        return Some(format!("{} carries the marker of another cluster{hint}", disk));
    }
    if disk.is_empty() {
        return None;
    }
    let found = disk.contents.as_ref().map(|contents| contents.found.join(", ")).unwrap_or_default();
    Some(format!("{} is not empty: {found}{hint}", disk))
}

/// Why an operator's order is refused.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum InstallRefused {
    #[error("{0}")]
    Disk(#[from] NoDisk),
    #[error("{reason}")]
    NotEmpty { reason: String },
    #[error("{}", .0.with_hint())]
    NoImage(Missing),
    #[error("{why}: installing would destroy an etcd member")]
    Member { why: reasons::Wait },
    #[error("its firmware is not UEFI: it could not boot from its disk")]
    NoUefi,
}

/// `muster node install NAME [--wipe PLAN-ID]`: supersedes whatever order there is.
pub fn on_request(now: &Situation<'_>, plan: Option<PlanId>) -> Result<(DiskId, Wipe), InstallRefused> {
    if !now.inventory.firmware.uefi {
        return Err(InstallRefused::NoUefi);
    }
    now.image.map_err(|missing| InstallRefused::NoImage(missing.clone()))?;
    now.member.map_err(|why| InstallRefused::Member { why: why.clone() })?;
    match plan {
        Some(plan) => {
            let disk = disks::by_plan(plan, now.data_disks, &now.inventory.disks)?;
            Ok((disk.id.clone(), Wipe::Plan(plan)))
        }
        None => {
            let disk = disks::choose(&now.machine.disk, now.data_disks, &now.inventory.disks)?;
            match not_empty(now, disk) {
                Some(reason) => Err(InstallRefused::NotEmpty { reason }),
                None => Ok((disk.id.clone(), Wipe::OnlyEmpty)),
            }
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ClaimOutcome {
    /// Save `held(key, disk)`, then answer.
    Take,
    /// It is held by this key for this disk already: the same answer again.
    Again,
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ClaimRefused {
    #[error("there is no order {0}")]
    Unknown(Number),
    #[error("order {0} is for another key")]
    OtherKey(Number),
    #[error("order {0} is for another disk")]
    OtherDisk(Number),
    #[error("order {0} is done")]
    Done(Number),
    #[error("order {0} was superseded by {1}")]
    Superseded(Number, Number),
    #[error("order {0} has expired")]
    Expired(Number),
}

/// Compare and set: open → held(key, disk).
pub fn claim(
    number: Number,
    row: Option<&OrderRow>,
    key: Fingerprint,
    disk: &DiskId,
    now_unix: u64,
) -> Result<ClaimOutcome, ClaimRefused> {
    let row = row.ok_or(ClaimRefused::Unknown(number))?;
    if row.order.key != key {
        return Err(ClaimRefused::OtherKey(number));
    }
    if row.order.disk != *disk {
        return Err(ClaimRefused::OtherDisk(number));
    }
    match &row.state {
        OrderState::Open if row.order.expires_at <= now_unix => Err(ClaimRefused::Expired(number)),
        OrderState::Open => Ok(ClaimOutcome::Take),
        OrderState::Held { .. } => Ok(ClaimOutcome::Again),
        OrderState::Done { .. } => Err(ClaimRefused::Done(number)),
        OrderState::Superseded { by } => Err(ClaimRefused::Superseded(number, *by)),
    }
}

/// The disk says `installed(n)` under this key: order n is done, also when it was never seen to be claimed.
pub fn closes(row: &OrderRow, key: Fingerprint) -> bool {
    row.order.key == key && row.state.is_open()
}

#[cfg(test)]
#[path = "install_rules_tests.rs"]
mod tests;
