//! Finds the disk that a reinstall will write, before the node leaves the cluster. Pure.

use super::disks::{self, NoDisk};
use crate::api::reinstall::{InspectedDisk, TargetDisk};
use crate::config::checked::DiskRule;
use muster_protocol::data_disk::{DataDisk, DiskName};
use muster_protocol::hint::Hinted;
use muster_protocol::ids::NodeName;
use muster_protocol::inventory::{Disk, DiskId};
use muster_protocol::order::PlanId;

/// The disks of the machine that is to be installed.
pub struct MachineDisks<'a> {
    pub all: &'a [Disk],
    /// The one with the node's present install.
    pub installed: Option<&'a DiskId>,
    pub rule: &'a DiskRule,
    pub data_disks: &'a [DataDisk],
    /// `rule` was written for another machine.
    pub is_new_machine: bool,
}

#[derive(Debug, thiserror::Error)]
pub enum WrongDisk {
    #[error("`{typed}` does not name one disk of this machine\nhint: its disks are {}", .disks.join("; "))]
    NotFound { typed: String, disks: Vec<String> },
    #[error("the plan ID {plan} is not that of {disk}\nhint: leave out --disk or --wipe")]
    OtherPlan { plan: PlanId, disk: String },
    #[error(
        "what is on {disk} is not known, because the machine boots from another disk\nhint: disconnect the old disk, boot the machine from the network, and run this command again"
    )]
    NotInspected { disk: String },
    #[error(
        "the machine has not reported its disks\nhint: boot it from the network, and run this command again"
    )]
    NotReported,
    #[error("{}\nhint: the same command without --disk and --wipe shows the usable disks", without_hint(.0))]
    Unusable(NoDisk),
    #[error(transparent)]
    Partitions(UnconfirmedPartitions),
}

impl MachineDisks<'_> {
    /// `typed` and `wipe` are the operator's `--disk` and `--wipe`.
    pub fn choose_target(&self, typed: Option<&str>, wipe: Option<PlanId>) -> Result<TargetDisk, WrongDisk> {
        let named = typed.map(|typed| find_named(self.all, typed)).transpose()?;
        let installed = self.all.iter().find(|disk| Some(&disk.id) == self.installed);
        if let Some(disk) = installed.filter(|disk| named.is_none_or(|named| named == *disk))
            && let Some(plan) = disks::plan_of_partitions(disk)
            && wipe.is_none_or(|wipe| wipe == plan)
        {
            let data = Some([&["the node's install".to_owned()], &*disk.changed_partitions].concat());
            let disk = InspectedDisk { name: disk.name.clone(), description: disk.to_string(), data, plan };
            return Ok(TargetDisk::Chosen { disk, is_confirmed: wipe.is_some() });
        }
        let disk = match (wipe, named.or(installed)) {
            (Some(plan), _) => {
                let disk = disks::by_plan(plan, self.data_disks, self.all).map_err(WrongDisk::Unusable)?;
                if let Some(other) = named.filter(|named| named.id != disk.id) {
                    return Err(WrongDisk::OtherPlan { plan, disk: other.to_string() });
                }
                disk
            }
            (None, Some(disk)) if Some(disk) == installed => {
                return Ok(TargetDisk::Installed { description: disk.to_string() });
            }
            (None, Some(disk)) => disk,
            (None, None) => match self.choose_by_rule() {
                Ok(disk) => disk,
                Err(why) => {
                    let candidates = list_candidates(self.data_disks, self.all);
                    return Ok(TargetDisk::Undecided { why: without_hint(&why), candidates });
                }
            },
        };
        let disk =
            describe_inspected(disk).ok_or_else(|| WrongDisk::NotInspected { disk: disk.to_string() })?;
        disks::by_plan(disk.plan, self.data_disks, self.all).map_err(WrongDisk::Unusable)?;
        Ok(TargetDisk::Chosen { disk, is_confirmed: wipe.is_some() })
    }

    /// The new value of `disk`. `None` if the present rule means this disk, or if no rule can name it.
    pub fn rule_for(&self, plan: PlanId) -> Option<String> {
        let disk = disks::by_plan(plan, self.data_disks, self.all).ok()?;
        let text = disks::name_by_number(disk, self.data_disks, self.all)?.ok()?;
        (disks::choose(self.rule, self.data_disks, self.all) != Ok(disk)).then_some(text)
    }

    /// On the same machine, the only disk that is left may be the second one, which the rule was written to protect.
    fn choose_by_rule(&self) -> Result<&Disk, NoDisk> {
        match disks::choose(self.rule, self.data_disks, self.all) {
            Err(_) if self.is_new_machine => disks::choose(&DiskRule::Only, self.data_disks, self.all),
            chosen => chosen,
        }
    }
}

/// The disk that `--disk` names.
pub(super) fn find_named<'a>(all: &'a [Disk], typed: &str) -> Result<&'a Disk, WrongDisk> {
    let found = match typed.split_once(':') {
        Some(("serial", serial)) => DiskName::Serial(serial.into()).find(all),
        Some(("wwn", wwn)) => DiskName::Wwn(wwn.into()).find(all),
        _ => all.iter().filter(|disk| disk.name == typed.trim_start_matches("/dev/")).collect(),
    };
    match *found {
        [one] => Ok(one),
        _ => Err(WrongDisk::NotFound {
            typed: typed.into(),
            disks: all.iter().map(ToString::to_string).collect(),
        }),
    }
}

/// Why a reinstall that is under way has no disk, with the command that chooses one.
pub fn explain_missing_disk(name: &NodeName, why: &NoDisk, data_disks: &[DataDisk], all: &[Disk]) -> String {
    let candidates = list_candidates(data_disks, all);
    if candidates.is_empty() {
        return why.to_string();
    }
    let disk = propose_disk(&candidates).map(|disk| format!(" --disk {}", disk.name)).unwrap_or_default();
    format!("{} (hint: muster node reinstall {name}{disk})", without_hint(why))
}

/// Why a reinstall spares the disk with the node's install.
#[derive(Debug, thiserror::Error)]
#[error(
    "a reinstall would delete the {partitions} on {disk} (hint: save its data, then muster node reinstall {name} --wipe {plan})"
)]
pub struct UnconfirmedPartitions {
    name: NodeName,
    disk: String,
    partitions: String,
    pub plan: PlanId,
}

impl UnconfirmedPartitions {
    pub fn find(name: &NodeName, disk: &Disk, confirmed: Option<PlanId>) -> Option<Self> {
        let plan = disks::plan_of_partitions(disk).filter(|plan| Some(*plan) != confirmed)?;
        Some(Self {
            name: name.clone(),
            disk: disk.name.clone(),
            partitions: disk.changed_partitions.join(", "),
            plan,
        })
    }
}

/// The only empty disk.
pub fn propose_disk(candidates: &[InspectedDisk]) -> Option<&InspectedDisk> {
    let mut empty = candidates.iter().filter(|disk| disk.data.is_none());
    empty.next().filter(|_| empty.next().is_none())
}

fn list_candidates(data_disks: &[DataDisk], all: &[Disk]) -> Vec<InspectedDisk> {
    let inspected = all.iter().filter_map(describe_inspected);
    inspected.filter(|disk| disks::by_plan(disk.plan, data_disks, all).is_ok()).collect()
}

fn describe_inspected(disk: &Disk) -> Option<InspectedDisk> {
    let contents = disk.contents.as_ref()?;
    Some(InspectedDisk {
        name: disk.name.clone(),
        description: disk.to_string(),
        data: (!contents.empty).then(|| contents.found.clone()),
        plan: disks::plan_of(disk)?,
    })
}

/// The hints of `NoDisk` are about a first install.
fn without_hint(why: &NoDisk) -> String {
    Hinted::of_line(&why.to_string()).message
}
