//! Asks which disk a machine is installed on, and whether to erase it.

use super::Up;
use crate::api::install::{Install, PlanPart};
use crate::api::routes;
use crate::cli::clients::provisioner::Client;
use crate::cli::terminal::ask::question;
use crate::cli::terminal::exit::Failure;
use crate::cli::terminal::{hardware, print};
use crate::config::checked::DiskRule;
use crate::machines::disks::{self, NoDisk};
use anyhow::Context;
use muster_protocol::ids::NodeName;
use muster_protocol::inventory::Disk;
use muster_protocol::order::PlanId;

/// The operator's choice for a discovered machine.
pub(super) enum DiskChoice {
    /// Install it. If it has several disks and a rule can name the chosen one, this is `disk` in its entry.
    Install(Option<String>),
    Leave,
}

/// A disk as the questions name it.
struct Candidate<'a> {
    name: &'a str,
    /// With model, serial number and size.
    description: String,
    /// `None` if it is empty.
    data: Option<&'a [String]>,
    plan: PlanId,
}

/// It quotes what the machine says about its disks.
fn refusal(why: NoDisk) -> anyhow::Error {
    anyhow::Error::msg(print::clean(&why.to_string()))
}

impl Up<'_> {
    /// Asks before the machine is declared, so that a "no" leaves it as it was.
    pub(super) fn choose_disk(&mut self, name: &NodeName, all: &[Disk]) -> Result<DiskChoice, Failure> {
        let data = self.config()?.data_disks();
        let (disk, rule) = match disks::choose(&DiskRule::Only, &data, all) {
            Ok(disk) => (disk, None),
            Err(NoDisk::Several { .. }) => {
                let picked =
                    question("Disk to install on, such as nvme0n1, or none", "").value("", |typed| {
                        if typed == "none" {
                            return Ok(None);
                        }
                        let disk = all
                            .iter()
                            .find(|disk| disk.name == typed)
                            .context("type a name from the list above")?;
                        let (text, rule) = match (&disk.id.wwn, &disk.id.serial) {
                            (Some(wwn), _) => (format!("wwn:{wwn}"), DiskRule::Wwn(wwn.clone())),
                            (None, Some(serial)) => {
                                (format!("serial:{serial}"), DiskRule::Serial(serial.clone()))
                            }
                            // No rule can name it, so `order_install` orders it by its plan ID.
                            (None, None) => {
                                let plan = disks::plan_of(disk).context("the disk was not examined")?;
                                return Ok(Some((disks::by_plan(plan, &data, all).map_err(refusal)?, None)));
                            }
                        };
                        Ok(Some((disks::choose(&rule, &data, all).map_err(refusal)?, Some(text))))
                    })?;
                let Some(picked) = picked else { return Ok(DiskChoice::Leave) };
                picked
            }
            Err(why) => {
                print::note(&print::clean(&format!("It cannot be installed: {why}")));
                return Ok(DiskChoice::Leave);
            }
        };
        let (contents, plan) =
            disk.contents.as_ref().zip(disks::plan_of(disk)).context("the disk was not examined")?;
        let data = (!contents.empty).then_some(&*contents.found);
        let candidate = Candidate { name: &disk.name, description: disk.to_string(), data, plan };
        if !self.may_erase(name, &candidate)? {
            return Ok(DiskChoice::Leave);
        }
        self.confirmed.extend(contents.empty.then(|| (name.clone(), plan)));
        Ok(DiskChoice::Install(rule))
    }

    /// For a declared machine that waits for its first install. Returns false if the operator declines.
    pub(super) fn order_install(&mut self, client: &mut Client, machine: &PlanPart) -> Result<bool, Failure> {
        let name: NodeName = machine.name.parse()?;
        let usable = machine.disks.iter().filter_map(|disk| {
            let (plan, data) =
                (disk.plan_id.as_ref()?.parse().ok()?, (disk.empty != Some(true)).then_some(&*disk.found));
            Some((
                disk.chosen,
                Candidate { name: &disk.name, description: hardware::describe_disk(disk), data, plan },
            ))
        });
        let usable: Vec<(bool, Candidate<'_>)> = usable.collect();
        let picked = usable
            .iter()
            .map(|(_, disk)| disk)
            .find(|disk| self.confirmed.contains(&(name.clone(), disk.plan)));
        let disk = match usable.iter().find(|(is_chosen, _)| *is_chosen) {
            Some((_, disk)) => {
                let hint = format!("muster node install {name}, or install = \"auto\" in its entry");
                let text = format!("Install {name} on its empty disk {}?", disk.name);
                (disk.data.is_some() || question(&text, &hint).yes_or_no(true)?).then_some(disk)
            }
            None if picked.is_some() => picked,
            None => {
                print::notes(&hardware::format_plan(machine));
                let hint = format!(
                    "write `disk` into the entry of {name}, or run `muster node install {name} --wipe PLAN-ID`; `muster plan {name}` shows its disks"
                );
                question(&format!("Disk to install {name} on"), &hint).value("none", |typed| {
                    let found = usable.iter().map(|(_, disk)| disk).find(|disk| disk.name == typed);
                    anyhow::ensure!(found.is_some() || typed == "none", "type a name from the list above");
                    Ok(found)
                })?
            }
        };
        let Some(disk) = disk else { return Ok(false) };
        if !self.may_erase(&name, disk)? {
            return Ok(false);
        }
        client.call(routes::INSTALL.at(&name), &Install { plan: Some(disk.plan) })?;
        Ok(true)
    }

    /// The answer is the disk's name, so that no habitual "y" erases it. It holds for the content that was shown.
    fn may_erase(&mut self, machine: &NodeName, disk: &Candidate<'_>) -> Result<bool, Failure> {
        let Candidate { name, description, plan, .. } = disk;
        let Some(data) = disk.data.filter(|_| !self.confirmed.contains(&(machine.clone(), *plan))) else {
            return Ok(true);
        };
        print::note(&print::clean(&format!("The disk {description} of {machine} has data:")));
        data.iter().for_each(|what| print::note(&print::clean(&format!("  {what}"))));
        let (word, hint) =
            (format!("erase {name}"), format!("muster node install {machine} --wipe {plan} erases it"));
        let erases =
            question(&format!("Type \"{word}\" to erase it, or \"keep\""), &hint).value("", |typed| {
                anyhow::ensure!(
                    typed == word || typed == "keep",
                    "{}",
                    print::clean(&format!("Type \"{word}\" or \"keep\"."))
                );
                Ok(typed == word)
            })?;
        self.confirmed.extend(erases.then(|| (machine.clone(), *plan)));
        Ok(erases)
    }
}
