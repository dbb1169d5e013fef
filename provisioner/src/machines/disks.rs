//! Chooses the disk that a machine is installed on, by the rule in `cluster.toml` or by a plan ID.
//!
//! Disks are identified by WWN or serial number and size, never by a name such as `sda`. One that has neither
//! number is identified by its bus path and size until it is installed, and then by its marker.

use crate::config::checked::{DiskBus, DiskRule, MIN_DISK_BYTES};
use muster_protocol::data_disk::{DataDisk, DiskName, declared_as};
use muster_protocol::ids::Number;
use muster_protocol::inventory::{Bus, Disk, DiskId, SERIAL_HINT};
use muster_protocol::order::PlanId;

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum NoDisk {
    #[error(
        "no usable disk ({seen} seen): it must be fixed, have at least 24 GiB and match `disk` in cluster.toml (hint: muster plan shows the disks; RAID, RST or VMD in the firmware can hide some)"
    )]
    None { seen: usize },
    #[error("there are {} fixed disks ({}), and cluster.toml does not say which to use (hint: {hint})", .disks.len(), .disks.join(", "))]
    Several { disks: Vec<String>, hint: String },
    #[error("two disks have the same size ({}), so the choice is ambiguous (hint: {hint})", .disks.join(", "))]
    EqualSize { disks: Vec<String>, hint: String },
    #[error("no disk has the serial or WWN `{number}`; found: {} (hint: correct `disk` in cluster.toml, then muster apply)", .disks.join("; "))]
    NoSuchNumber { number: String, disks: Vec<String> },
    #[error(
        "no disk has the serial or WWN `{number}`, and {disk} has neither (hint: remove `disk` from cluster.toml; or, {SERIAL_HINT})"
    )]
    Unnumbered { number: String, disk: String },
    #[error(
        "{} disks have the serial or WWN `{number}`: {} (hint: disk = \"serial:…\" or disk = \"wwn:…\", with a number that is unique)",
        .disks.len(), .disks.join("; ")
    )]
    SameNumber { number: String, disks: Vec<String> },
    #[error("two disks have the same identity ({disk}): they cannot be told apart (hint: {SERIAL_HINT})")]
    Twins { disk: String },
    #[error(
        "{disk} reports no WWN, serial number or bus path (hint: if the boot image is old, run muster image build and restart the machine; or, {SERIAL_HINT})"
    )]
    Nameless { disk: String },
    #[error("several disks hold a copy of this node's install: {} (hint: disconnect those to keep, and restart the machine)", .disks.join(", "))]
    Copies { disks: Vec<String> },
    #[error(
        "the machine has not reported which disk holds its install (hint: restart it; if its agent is old, update it with muster apply --system)"
    )]
    MarkerNotLocated,
    #[error("{disk} is too small: at least 24 GiB are needed")]
    TooSmall { disk: String },
    #[error("{disk} is a memory card or a USB device")]
    NotFixed { disk: String },
    #[error("{disk} is in use: {}", .found.join(", "))]
    Busy { disk: String, found: Vec<String> },
    #[error("no disk matches the plan id {plan} any more: the disk or its contents have changed")]
    NoSuchPlan { plan: PlanId },
    #[error(
        "no usable disk: data disks are never installed on ({}) (hint: connect a system disk that matches `disk` in cluster.toml, and restart the machine)",
        .disks.join(", ")
    )]
    OnlyDataDisks { disks: Vec<String> },
    #[error("the data disk {disk} is never installed on (hint: muster plan shows the other disks)")]
    DataDisk { disk: String },
    #[error("{disk} was not inspected")]
    NotLookedAt { disk: String },
}

/// The disk that the rule means. `data` are the data disks, which are no candidates.
pub fn choose<'a>(rule: &DiskRule, data: &[DataDisk], disks: &'a [Disk]) -> Result<&'a Disk, NoDisk> {
    let is_data = |disk: &&Disk| declared_as(data, &disk.id).is_some();
    let (kept, others): (Vec<&Disk>, Vec<&Disk>) = fixed(disks).into_iter().partition(is_data);
    let one = match rule {
        DiskRule::Only => only(&others, disks.len()),
        DiskRule::Bus(bus) => {
            let on_bus: Vec<&Disk> = others.into_iter().filter(|disk| fits(*bus, disk.bus)).collect();
            only(&on_bus, disks.len())
        }
        DiskRule::Largest => extreme(&others, disks.len(), |size| size),
        DiskRule::Smallest => extreme(&others, disks.len(), |size| u64::MAX - size),
        DiskRule::Serial(serial) => numbered(disks, &DiskName::Serial(serial.clone())),
        DiskRule::Wwn(wwn) => numbered(disks, &DiskName::Wwn(wwn.clone())),
    };
    match one {
        Err(NoDisk::None { .. }) if !kept.is_empty() => {
            Err(NoDisk::OnlyDataDisks { disks: kept.iter().map(ToString::to_string).collect() })
        }
        one => usable(one?, data, disks),
    }
}

/// The value of `disk` that means this one. A serial number goes first, because some SSDs share their WWN.
pub fn name_by_number(disk: &Disk, data: &[DataDisk], all: &[Disk]) -> Option<Result<String, NoDisk>> {
    let by_serial = disk.id.serial.iter().map(|it| (DiskRule::Serial(it.clone()), format!("serial:{it}")));
    let by_wwn = disk.id.wwn.iter().map(|it| (DiskRule::Wwn(it.clone()), format!("wwn:{it}")));
    by_serial.chain(by_wwn).map(|(rule, text)| choose(&rule, data, all).map(|_| text)).reduce(Result::or)
}

/// The disk that a plan id names: its identity and what was found on it are both in the id.
pub fn by_plan<'a>(plan: PlanId, data: &[DataDisk], disks: &'a [Disk]) -> Result<&'a Disk, NoDisk> {
    let one = disks.iter().find(|disk| plan_of(disk) == Some(plan)).ok_or(NoDisk::NoSuchPlan { plan })?;
    usable(one, data, disks)
}

/// Refuses a data disk.
pub fn not_data(data: &[DataDisk], disk: &DiskId) -> Result<(), NoDisk> {
    declared_as(data, disk).map_or(Ok(()), |data| Err(NoDisk::DataDisk { disk: data.to_string() }))
}

/// What an operator confirms; `None` when the disk was not looked at.
pub fn plan_of(disk: &Disk) -> Option<PlanId> {
    disk.contents.as_ref().map(|contents| PlanId::of(&disk.id, &contents.evidence))
}

/// What an operator confirms to reinstall a disk whose partitions have changed since its install. `None` if they have not.
pub fn plan_of_partitions(disk: &Disk) -> Option<PlanId> {
    let install = disk.marker_order.filter(|_| !disk.changed_partitions.is_empty())?;
    Some(PlanId::of_partitions(&disk.id, install, &disk.changed_partitions))
}

/// The present ID of the disk that was `ordered` when `order` installed it. Since then, it may have grown, moved to
/// another port or been given a serial number, and another disk may have its old ID.
pub fn locate_install<'a>(
    order: Number,
    ordered: &'a DiskId,
    disks: &'a [Disk],
) -> Result<&'a DiskId, NoDisk> {
    let may_be_it = |id: &DiskId| ordered.is_positional() || id.has_numbers_of(ordered);
    let marked: Vec<&Disk> =
        disks.iter().filter(|disk| disk.marker_order == Some(order) && may_be_it(&disk.id)).collect();
    match *marked {
        [one] => unique_id(one, disks),
        // An older agent reports no `marker_order`.
        [] if ordered.has_number() => Ok(ordered),
        [] => Err(NoDisk::MarkerNotLocated),
        _ => Err(NoDisk::Copies { disks: marked.iter().map(ToString::to_string).collect() }),
    }
}

/// The disk that a reinstall erases: the one with the install, or else the one that the rule means.
pub fn to_reinstall<'a>(
    rule: &DiskRule,
    data: &[DataDisk],
    disks: &'a [Disk],
    installed: Option<&DiskId>,
) -> Option<&'a Disk> {
    match installed {
        Some(id) => disks.iter().find(|disk| disk.id == *id),
        None => choose(rule, data, disks).ok(),
    }
}

fn fixed(disks: &[Disk]) -> Vec<&Disk> {
    disks.iter().filter(|disk| disk.is_fixed() && disk.id.size_bytes >= MIN_DISK_BYTES).collect()
}

fn fits(want: DiskBus, have: Bus) -> bool {
    match have {
        Bus::Nvme => want == DiskBus::Nvme,
        Bus::Sata => want == DiskBus::Sata,
        Bus::Virtio => want == DiskBus::Virtio,
        Bus::Mmc => want == DiskBus::Mmc,
        Bus::Usb | Bus::Other => false,
    }
}

fn only<'a>(disks: &[&'a Disk], seen: usize) -> Result<&'a Disk, NoDisk> {
    match disks {
        [] => Err(NoDisk::None { seen }),
        [one] => Ok(one),
        several => Err(NoDisk::Several {
            disks: several.iter().map(ToString::to_string).collect(),
            hint: choice_hint(several),
        }),
    }
}

fn extreme<'a>(disks: &[&'a Disk], seen: usize, rank: impl Fn(u64) -> u64) -> Result<&'a Disk, NoDisk> {
    let best = disks.iter().map(|disk| rank(disk.id.size_bytes)).max();
    let best: Vec<&Disk> =
        disks.iter().copied().filter(|disk| Some(rank(disk.id.size_bytes)) == best).collect();
    match best.as_slice() {
        [] => Err(NoDisk::None { seen }),
        [one] => Ok(one),
        several => Err(NoDisk::EqualSize {
            disks: several.iter().map(ToString::to_string).collect(),
            hint: choice_hint(several),
        }),
    }
}

/// How the operator can choose one of these disks.
fn choice_hint(disks: &[&Disk]) -> String {
    const BY_SERIAL: &str = "disk = \"serial:…\"";
    if disks.iter().all(|disk| disk.id.has_number()) {
        return BY_SERIAL.into();
    }
    format!(
        "muster node install NAME --wipe PLAN-ID with an ID from muster plan, or {BY_SERIAL}; {SERIAL_HINT}"
    )
}

/// The only disk with this number.
fn numbered<'a>(disks: &'a [Disk], name: &DiskName) -> Result<&'a Disk, NoDisk> {
    let (found, written) = (name.find(disks), name.number());
    let list = |disks: &[&Disk]| disks.iter().map(|disk| with_wwn(disk)).collect();
    match &*found {
        [one] => Ok(one),
        [] if disks.is_empty() => Err(NoDisk::None { seen: 0 }),
        [] => {
            if let Some(disk) = fixed(disks).into_iter().find(|disk| !disk.id.has_number()) {
                return Err(NoDisk::Unnumbered { number: written.into(), disk: disk.to_string() });
            }
            let disks: Vec<&Disk> = disks.iter().collect();
            Err(NoDisk::NoSuchNumber { number: written.into(), disks: list(&disks) })
        }
        [first, others @ ..] if others.iter().all(|other| other.id == first.id) => {
            Err(NoDisk::Twins { disk: first.to_string() })
        }
        several => Err(NoDisk::SameNumber { number: written.into(), disks: list(several) }),
    }
}

fn with_wwn(disk: &Disk) -> String {
    match &disk.id.wwn {
        Some(wwn) => format!("{disk}, wwn:{wwn}"),
        None => disk.to_string(),
    }
}

/// Refusals that no rule and no operator can overrule.
fn usable<'a>(disk: &'a Disk, data: &[DataDisk], all: &[Disk]) -> Result<&'a Disk, NoDisk> {
    not_data(data, &disk.id)?;
    let text = || disk.to_string();
    if !disk.is_fixed() {
        return Err(NoDisk::NotFixed { disk: text() });
    }
    if disk.id.size_bytes < MIN_DISK_BYTES {
        return Err(NoDisk::TooSmall { disk: text() });
    }
    unique_id(disk, all)?;
    match &disk.contents {
        None => Err(NoDisk::NotLookedAt { disk: text() }),
        Some(contents) if contents.busy => Err(NoDisk::Busy { disk: text(), found: contents.found.clone() }),
        Some(_) => Ok(disk),
    }
}

/// The disk's ID, if an order with it can mean no other disk of the machine.
fn unique_id<'a>(disk: &'a Disk, all: &[Disk]) -> Result<&'a DiskId, NoDisk> {
    if !disk.id.has_number() && disk.id.path.is_none() {
        return Err(NoDisk::Nameless { disk: disk.to_string() });
    }
    if all.iter().filter(|other| other.id == disk.id).count() > 1 {
        return Err(NoDisk::Twins { disk: disk.to_string() });
    }
    Ok(&disk.id)
}

#[cfg(test)]
mod tests {
    use super::*;
    use muster_protocol::ids::Digest;
    use muster_protocol::inventory::Contents;

    fn disk(name: &str, gib: u64) -> Disk {
        Disk {
            name: name.into(),
            id: DiskId { wwn: None, serial: Some(format!("S-{name}")), path: None, size_bytes: gib << 30 },
            model: None,
            bus: Bus::Nvme,
            removable: false,
            rotational: false,
            logical_block_bytes: 512,
            marker_order: None,
            changed_partitions: Vec::new(),
            contents: Some(Contents {
                empty: true,
                evidence: Digest::of(name.as_bytes()),
                found: Vec::new(),
                busy: false,
            }),
        }
    }

    /// Without data disks.
    fn choose<'a>(rule: &DiskRule, disks: &'a [Disk]) -> Result<&'a Disk, NoDisk> {
        super::choose(rule, &[], disks)
    }

    fn name(result: Result<&Disk, NoDisk>) -> String {
        result.map(|disk| disk.name.clone()).unwrap()
    }

    #[test]
    fn the_only_fixed_disk_is_taken_and_two_are_not() {
        let mut stick = disk("sda", 64);
        stick.bus = Bus::Usb;
        let small = disk("mmcblk0", 8);
        assert_eq!(name(choose(&DiskRule::Only, &[stick.clone(), disk("a", 100), small])), "a");
        let two = [disk("a", 100), disk("b", 100)];
        assert!(matches!(choose(&DiskRule::Only, &two), Err(NoDisk::Several { .. })));
        assert_eq!(choose(&DiskRule::Only, &[stick]), Err(NoDisk::None { seen: 1 }));
    }

    #[test]
    fn the_largest_of_equals_is_nobody() {
        let disks = [disk("a", 100), disk("b", 200), disk("c", 50)];
        assert_eq!(name(choose(&DiskRule::Largest, &disks)), "b");
        assert_eq!(name(choose(&DiskRule::Smallest, &disks)), "c");
        let equal = [disk("a", 100), disk("b", 100)];
        assert!(matches!(choose(&DiskRule::Largest, &equal), Err(NoDisk::EqualSize { .. })));
    }

    #[test]
    fn a_reinstall_is_for_the_installed_disk_whatever_the_rule_says() {
        let mut disks = [disk("a", 100), disk("b", 200)];
        disks[0].contents = None;
        let installed = |id| to_reinstall(&DiskRule::Largest, &[], &disks, id).map(|disk| disk.name.as_str());
        assert_eq!(installed(Some(&disks[0].id)), Some("a"));
        assert_eq!(installed(None), Some("b"));
        assert_eq!(installed(Some(&disk("gone", 100).id)), None);
    }

    #[test]
    fn what_must_never_be_written_is_refused_even_when_named() {
        let rule = DiskRule::Serial("S-a".into());
        let with = |change: fn(&mut Disk)| {
            let mut one = disk("a", 100);
            change(&mut one);
            choose(&rule, &[one]).map(|_| ()).unwrap_err()
        };
        assert!(matches!(with(|d| d.removable = true), NoDisk::NotFixed { .. }));
        assert!(matches!(with(|d| d.bus = Bus::Usb), NoDisk::NotFixed { .. }));
        assert!(matches!(with(|d| d.id.size_bytes = 1 << 30), NoDisk::TooSmall { .. }));
        assert!(matches!(with(|d| d.contents = None), NoDisk::NotLookedAt { .. }));
        assert!(matches!(with(|d| d.contents.as_mut().unwrap().busy = true), NoDisk::Busy { .. }));
        assert!(matches!(choose(&rule, &[disk("a", 100), disk("a", 100)]), Err(NoDisk::Twins { .. })));
        let mut nameless = disk("a", 100);
        nameless.id.serial = None;
        assert!(matches!(choose(&DiskRule::Only, &[nameless]), Err(NoDisk::Nameless { .. })));
    }

    #[test]
    fn a_number_may_be_written_as_people_copy_it() {
        let mut disks = [disk("sda", 100), disk("nvme0n1", 100), disk("sdb", 100)];
        disks[0].id = DiskId {
            wwn: Some("naa.5002538e40a1b2c3".into()),
            serial: Some("WD-WX11A2".into()),
            path: None,
            size_bytes: 100 << 30,
        };
        disks[1].id.wwn = Some("eui.0025385711b2c3d4".into());
        let chosen = |rule: DiskRule| name(choose(&rule, &disks));
        for wwn in
            ["naa.5002538e40a1b2c3", "0x5002538e40a1b2c3", "0x5002538E40A1B2C3", "50:02:53:8e:40:a1:b2:c3"]
        {
            assert_eq!(chosen(DiskRule::Wwn(wwn.into())), "sda", "{wwn}");
        }
        assert_eq!(chosen(DiskRule::Wwn("0025_3857_11b2_c3d4".into())), "nvme0n1");
        for serial in ["WD-WX11A2", "wx11a2", " WX11 A2 "] {
            assert_eq!(chosen(DiskRule::Serial(serial.into())), "sda", "{serial}");
        }
        let unknown = choose(&DiskRule::Serial("S9".into()), &disks).unwrap_err().to_string();
        assert!(unknown.contains("`S9`") && unknown.contains("WD-WX11A2"), "{unknown}");
    }

    #[test]
    fn a_number_of_two_disks_names_neither() {
        let mut disks = [disk("nvme0n1", 100), disk("nvme0n2", 200)];
        for (disk, wwn) in disks.iter_mut().zip(["eui.01", "eui.02"]) {
            disk.id.serial = Some("S1".into());
            disk.id.wwn = Some(wwn.into());
        }
        let several = choose(&DiskRule::Serial("S1".into()), &disks).unwrap_err().to_string();
        assert!(several.contains("wwn:eui.01") && several.contains("wwn:eui.02"), "{several}");
        assert_eq!(name(choose(&DiskRule::Wwn("eui.02".into()), &disks)), "nvme0n2");
        // Two that differ only in their spelling are told apart by it.
        disks[0].id.serial = Some("S-1".into());
        assert_eq!(name(choose(&DiskRule::Serial("S-1".into()), &disks)), "nvme0n1");
        assert!(matches!(choose(&DiskRule::Serial("s1".into()), &disks), Err(NoDisk::SameNumber { .. })));
    }

    #[test]
    fn a_bus_chooses_only_when_one_disk_hangs_on_it() {
        let mut sata = disk("sda", 100);
        sata.bus = Bus::Sata;
        let disks = [sata, disk("nvme0n1", 100)];
        assert_eq!(name(choose(&DiskRule::Bus(DiskBus::Nvme), &disks)), "nvme0n1");
        assert!(matches!(choose(&DiskRule::Bus(DiskBus::Mmc), &disks), Err(NoDisk::None { .. })));
    }

    #[test]
    fn no_rule_and_no_plan_id_chooses_a_data_disk() {
        let data = [DataDisk { disk: DiskName::Serial("s data".into()), mount: "/mnt/data".into() }];
        let mut disks = [disk("system", 100), disk("data", 200)];
        disks[1].id.wwn = Some("eui.01".into());
        for rule in [DiskRule::Only, DiskRule::Largest, DiskRule::Smallest, DiskRule::Bus(DiskBus::Nvme)] {
            assert_eq!(name(super::choose(&rule, &data, &disks)), "system");
            assert!(matches!(super::choose(&rule, &data, &disks[1..]), Err(NoDisk::OnlyDataDisks { .. })));
        }
        let by_wwn = super::choose(&DiskRule::Wwn("eui.01".into()), &data, &disks);
        for chosen in [by_wwn, by_plan(plan_of(&disks[1]).unwrap(), &data, &disks)] {
            assert!(matches!(chosen, Err(NoDisk::DataDisk { .. })), "{chosen:?}");
        }
    }

    #[test]
    fn a_plan_id_is_void_once_the_disk_changed() {
        let before = disk("a", 100);
        let plan = plan_of(&before).unwrap();
        let mut after = before.clone();
        after.contents.as_mut().unwrap().evidence = Digest([9; 32]);
        assert_eq!(name(by_plan(plan, &[], &[disk("b", 100), before])), "a");
        assert_eq!(by_plan(plan, &[], &[after]), Err(NoDisk::NoSuchPlan { plan }));
    }
}
