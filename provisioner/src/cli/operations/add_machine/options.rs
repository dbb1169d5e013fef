//! Checks the options of `muster node add` against a machine's disks and its entry, and says what happens next. Pure.

use crate::api::install::{DiskPart, PlanPart};
use crate::api::reinstall::{InspectedDisk, TargetDisk};
use crate::cli::terminal::print;
use crate::config::checked::{DiskRule, MachineConfig, Os};
use crate::machines::disks;
use crate::machines::target_disk::{MachineDisks, propose_disk};
use anyhow::{Context, bail};
use muster_protocol::data_disk::{DataDisk, DiskName};
use muster_protocol::hint::Hinted;
use muster_protocol::ids::{NodeName, Role};
use muster_protocol::inventory::Disk;

/// What the operator has chosen for a new machine. `None` is the default, or on a repeat, what its entry says.
#[derive(Debug, Default, clap::Args)]
pub(crate) struct EntryOptions {
    /// server or worker [default: server with --address while cluster.toml lacks servers, else worker]
    #[arg(long)]
    pub(crate) role: Option<Role>,
    /// A fixed address outside your DHCP server's range, such as 192.168.1.11; servers need one
    #[arg(long)]
    pub(crate) address: Option<String>,
    /// muster installs it, keep leaves its OS for `muster adopt` [default: keep for GPU machines]
    #[arg(long)]
    pub(crate) os: Option<Os>,
    /// The disk to install on: a name such as nvme0n1, serial:X or wwn:X [default: its only disk]
    #[arg(long)]
    pub(crate) disk: Option<String>,
    /// Install Kata Containers on it, whatever its class; cluster.toml needs [kata]
    #[arg(long)]
    pub(crate) sandbox: bool,
}

/// How the first install of a machine goes on after it was added.
pub(super) struct FirstInstall {
    /// `disk` in its entry.
    pub rule: Option<String>,
    /// Whether the install starts without another command.
    pub is_automatic: bool,
    pub next_step: String,
}

impl EntryOptions {
    /// The keys of an existing entry that these options would have written differently.
    pub(super) fn find_differing_keys(&self, entry: &MachineConfig) -> Vec<&'static str> {
        let has_address = |text: &String| {
            entry.address.is_some_and(|it| [it.to_string(), it.address.to_string()].contains(text))
        };
        let agreements = [
            ("`role`", self.role.is_none_or(|role| role == entry.role)),
            ("`address`", self.address.as_ref().is_none_or(has_address)),
            ("`os`", self.os.is_none_or(|os| os == entry.os)),
            ("`sandbox`", !self.sandbox || entry.sandbox),
        ];
        agreements.into_iter().filter(|(_, agrees)| !agrees).map(|(key, _)| key).collect()
    }
}

/// `saved_rule` is `disk` of an entry that exists already, and `typed` is `--disk`.
/// Choosing a disk never confirms that its data may be erased.
pub(super) fn plan_first_install(
    name: &NodeName,
    all: &[Disk],
    data_disks: &[DataDisk],
    saved_rule: Option<&DiskRule>,
    typed: Option<&str>,
) -> anyhow::Result<FirstInstall> {
    let machine = MachineDisks {
        all,
        installed: None,
        rule: saved_rule.unwrap_or(&DiskRule::Only),
        data_disks,
        is_new_machine: false,
    };
    let target = machine.choose_target(typed, None).map_err(|wrong| {
        let why = print::clean(&Hinted::of_error(&wrong).message);
        anyhow::anyhow!("{why}\nhint: muster discovery list shows its disks")
    })?;
    let describe_order = |disk: &InspectedDisk| {
        let effect = if disk.data.is_some() { "erases" } else { "installs on" };
        print::clean(&format!(
            "next: `muster node install {name} --wipe {}` {effect} {}",
            disk.plan, disk.description
        ))
    };
    let waiting = |rule, why: &str, next: String| {
        let next_step = format!("{name} is not installed yet: {}\n{next}", print::clean(why));
        FirstInstall { rule, is_automatic: false, next_step }
    };
    Ok(match target {
        TargetDisk::Chosen { disk, .. } => {
            let rule = machine.rule_for(disk.plan);
            let is_selected =
                disks::choose(machine.rule, data_disks, all).is_ok_and(|it| it.name == disk.name);
            if saved_rule.is_some() && !is_selected {
                bail!(
                    "`{name}` is already in cluster.toml with another `disk`\nhint: edit its entry there, or leave out --disk"
                );
            }
            match &disk.data {
                Some(data) => {
                    waiting(rule, &format!("its disk has data: {}", data.join(", ")), describe_order(&disk))
                }
                None if rule.is_none() && !is_selected => waiting(
                    rule,
                    "cluster.toml cannot name a disk without a unique serial number",
                    describe_order(&disk),
                ),
                None => {
                    let next_step = format!(
                        "next: `muster status --watch` shows its install on the empty disk {}",
                        print::clean(&disk.name)
                    );
                    FirstInstall { rule, is_automatic: true, next_step }
                }
            }
        }
        TargetDisk::Undecided { why, candidates } => {
            let choose = format!(
                "next: `muster node disks {name}` shows its disks; `muster node install {name} --wipe PLAN-ID` erases one, and installs on it"
            );
            waiting(None, &why, propose_disk(&candidates).map_or(choose, describe_order))
        }
        TargetDisk::Unknown | TargetDisk::Installed { .. } => {
            bail!("bug: a new machine has no installed disk")
        }
    })
}

/// Refuses a `--disk` that the entry of a declared machine does not select.
pub(super) fn check_declared_disk(rule: &DiskRule, machine: &PlanPart, typed: &str) -> anyhow::Result<()> {
    let name = &machine.name;
    let has_number =
        |own: &Option<String>, wanted: DiskName| own.as_ref().is_some_and(|own| wanted.resembles(own));
    let is_typed = |disk: &&DiskPart| match typed.split_once(':') {
        Some(("serial", serial)) => has_number(&disk.serial, DiskName::Serial(serial.into())),
        Some(("wwn", wwn)) => has_number(&disk.wwn, DiskName::Wwn(wwn.into())),
        Some(_) | None => disk.name == typed.trim_start_matches("/dev/"),
    };
    let disk = machine.disks.iter().find(is_typed);
    let disk = disk.with_context(|| {
        format!("`{name}` has reported no disk `{typed}`\nhint: muster node disks {name}")
    })?;
    // An installed machine does not inspect its disks, so none is marked as chosen.
    let is_selected = disk.chosen
        || match rule {
            DiskRule::Serial(serial) => disk.serial.as_ref() == Some(serial),
            DiskRule::Wwn(wwn) => disk.wwn.as_ref() == Some(wwn),
            DiskRule::Only => {
                machine.disks.iter().filter(|it| !it.removable && it.data_disk.is_none()).eq([disk])
            }
            DiskRule::Smallest | DiskRule::Largest | DiskRule::Bus(_) => false,
        };
    let hint = match &disk.plan_id {
        _ if is_selected => return Ok(()),
        Some(plan) if machine.needs_order => {
            format!("`muster node install {name} --wipe {plan}` erases that disk, and installs on it")
        }
        Some(_) | None => format!("muster node disks {name} shows its disks"),
    };
    bail!(
        "`{name}` is already in cluster.toml, and its entry does not select {typed}; nothing was changed\nhint: {hint}"
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use muster_protocol::ids::Digest;
    use muster_protocol::inventory::{Bus, Contents, DiskId};

    fn disk(name: &str, empty: bool) -> Disk {
        Disk {
            name: name.into(),
            id: DiskId { wwn: None, serial: Some(name.to_uppercase()), path: None, size_bytes: 1 << 40 },
            model: None,
            bus: Bus::Nvme,
            removable: false,
            rotational: false,
            logical_block_bytes: 512,
            contents: Some(Contents {
                empty,
                busy: false,
                found: vec!["NTFS".into()],
                evidence: Digest([1; 32]),
            }),
            marker_order: None,
            changed_partitions: Vec::new(),
        }
    }

    #[test]
    fn an_install_is_announced_only_if_it_starts_by_itself() {
        let all = [disk("sda", false), disk("sdb", true), disk("sdc", true)];
        let plan = |disks, typed| plan_first_install(&"w".parse().unwrap(), disks, &[], None, typed);
        for (disks, typed, rule, is_automatic, words) in [
            (&all[2..], None, None, true, "the empty disk sdc"),
            (&all[..], Some("/dev/sdb"), Some("serial:SDB"), true, "the empty disk sdb"),
            (&all[..], Some("serial:SDA"), Some("serial:SDA"), false, "has data: NTFS"),
            (&all[..2], None, None, false, "installs on sdb"),
            (&all[..], None, None, false, "--wipe PLAN-ID"),
            (&all[..0], None, None, false, "no usable disk"),
        ] {
            let install = plan(disks, typed).unwrap();
            assert_eq!(install.rule.as_deref(), rule);
            assert!(
                install.is_automatic == is_automatic && install.next_step.contains(words),
                "{}",
                install.next_step
            );
        }
        assert!(plan(&all, Some("sdx")).is_err());
        let saved = DiskRule::Serial("SDC".into());
        assert!(plan_first_install(&"w".parse().unwrap(), &all, &[], Some(&saved), Some("sdb")).is_err());
    }

    #[test]
    fn a_repeat_differs_only_in_the_options_that_it_gives() {
        let config =
            crate::config::parse("t", include_str!("../../../../tests/fixtures/config/sound.toml")).unwrap();
        let compare = |role, address: Option<&str>| {
            EntryOptions { role, address: address.map(Into::into), ..EntryOptions::default() }
                .find_differing_keys(&config.machines[0])
        };
        assert!(compare(None, None).is_empty());
        assert!(compare(Some(Role::Server), Some("10.77.0.11")).is_empty());
        assert_eq!(compare(Some(Role::Worker), Some("10.77.0.11/16")), ["`role`", "`address`"]);
    }

    #[test]
    fn a_repeat_with_another_disk_is_refused_with_the_command_that_installs_on_it() {
        let disk = |name: &str| DiskPart {
            name: name.into(),
            serial: Some(name.to_uppercase()),
            plan_id: Some(format!("ID-{name}")),
            ..DiskPart::default()
        };
        let machine = PlanPart {
            name: "w".into(),
            needs_order: true,
            disks: vec![disk("sda"), disk("sdb")],
            ..PlanPart::default()
        };
        check_declared_disk(&DiskRule::Serial("SDA".into()), &machine, "sda").unwrap();
        for rule in [DiskRule::Only, DiskRule::Serial("SDA".into())] {
            let refused = check_declared_disk(&rule, &machine, "sdb").unwrap_err().to_string();
            assert!(refused.contains("muster node install w --wipe ID-sdb"), "{refused}");
        }
    }
}
