//! Puts the disk first in the firmware's boot order (UEFI 2.10 §3.1) and removes stale entries of ours.
//!
//! [`changes`] is pure. A machine whose EFI variables cannot be written boots
//! from the fallback path on the ESP.

/// The entry and the variable for one boot.
mod once;

pub use once::{boot_once, is_trial_boot, remove_trial, trial_option};

use crate::disk::boot_files::loader_paths;
use crate::disk::plan::{Partition, Sizes, plan};
use muster_protocol::ids::Arch;
use muster_protocol::inventory::Disk;
use muster_protocol::marker::Marker;
use std::collections::BTreeMap;
use std::io;

/// The description of our boot entries, by which we find them again.
pub const DESCRIPTION: &str = "Muster";
/// LOAD_OPTION_ACTIVE
const ACTIVE: u32 = 1;

/// EFI variables of one vendor. Values are without the attributes.
pub trait Variables {
    fn names(&mut self) -> io::Result<Vec<String>>;
    fn read(&mut self, name: &str) -> io::Result<Option<Vec<u8>>>;
    fn write(&mut self, name: &str, value: &[u8]) -> io::Result<()>;
    fn delete(&mut self, name: &str) -> io::Result<()>;
}

/// The firmware's boot entries and their order.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Listed {
    pub order: Vec<u16>,
    pub options: BTreeMap<u16, Vec<u8>>,
}

/// The necessary changes.
/// They are made in this order, so that the boot order never names an entry that does not exist.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Changes {
    pub option: Option<(u16, Vec<u8>)>,
    pub order: Option<Vec<u16>>,
    pub delete: Vec<u16>,
}

/// The result of [`apply`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Outcome {
    Written,
    /// Nothing was written, to spare the firmware's flash memory.
    AlreadyThere,
}

fn list(variables: &mut dyn Variables) -> io::Result<Listed> {
    let mut listed = Listed::default();
    for name in variables.names()? {
        if let Some(number) = number_of(&name) {
            // An entry that cannot be read counts as somebody else's: its number is taken.
            let value = variables.read(&name).ok().flatten().unwrap_or_default();
            listed.options.insert(number, value);
        }
    }
    if let Some(value) = variables.read("BootOrder")? {
        listed.order = value.chunks_exact(2).map(|pair| u16::from_le_bytes([pair[0], pair[1]])).collect();
    }
    Ok(listed)
}

/// Reads the boot entries and writes the changes.
pub fn apply(variables: &mut dyn Variables, option: &[u8]) -> io::Result<Outcome> {
    let changes = changes(&list(variables)?, option);
    if changes == Changes::default() {
        return Ok(Outcome::AlreadyThere);
    }
    if let Some((number, value)) = changes.option {
        let name = name_of(number);
        variables.write(&name, &value)?;
        // An entry that we cannot find again would be followed by another one at each boot.
        if let Err(error) = variables.read(&name) {
            variables.delete(&name)?;
            return Err(error);
        }
    }
    if let Some(order) = changes.order {
        write_order(variables, &order)?;
    }
    for number in changes.delete {
        variables.delete(&name_of(number))?;
    }
    Ok(Outcome::Written)
}

/// Removes all entries of ours. Those of other systems keep their order.
pub fn remove_own_entries(variables: &mut dyn Variables) -> io::Result<()> {
    remove_trial(variables)?;
    once::remove_entries(variables, |option| description(option).as_deref() == Some(DESCRIPTION))
}

fn write_order(variables: &mut dyn Variables, order: &[u16]) -> io::Result<()> {
    let value: Vec<u8> = order.iter().flat_map(|number| number.to_le_bytes()).collect();
    if value.is_empty() { variables.delete("BootOrder") } else { variables.write("BootOrder", &value) }
}

/// Puts an installed disk first again. An update or a reset of the firmware can remove its entry.
pub fn repair(
    variables: &mut dyn Variables,
    disk: &Disk,
    marker: &Marker,
    arch: Arch,
) -> anyhow::Result<Outcome> {
    // The order gives the same partitions as when it was installed.
    let block_bytes = disk.logical_block_bytes;
    let plan = plan(disk.id.size_bytes, block_bytes, &Sizes::STANDARD, marker.cluster, marker.order)?;
    Ok(apply(variables, &load_option(&plan.esp, block_bytes, arch))?)
}

/// The changes that leave exactly one entry of ours, first in the order. The order of all others stays.
pub fn changes(listed: &Listed, option: &[u8]) -> Changes {
    let mut mine: Vec<u16> = listed
        .options
        .iter()
        .filter(|(_, value)| description(value).as_deref() == Some(DESCRIPTION))
        .map(|(number, _)| *number)
        .collect();
    // Prefer an entry that is already right.
    mine.sort_by_key(|number| listed.options.get(number).is_none_or(|value| value != option));
    let free = || (0..=u16::MAX).find(|number| !listed.options.contains_key(number));
    let Some(number) = mine.first().copied().or_else(free) else { return Changes::default() };

    let mut order = vec![number];
    for other in &listed.order {
        // Some firmware lists numbers without an entry. They are kept.
        if !mine.contains(other) && !order.contains(other) {
            order.push(*other);
        }
    }
    let right = listed.options.get(&number).is_some_and(|value| value == option);
    Changes {
        option: (!right).then(|| (number, option.to_vec())),
        order: (order != listed.order).then_some(order),
        delete: mine.into_iter().skip(1).collect(),
    }
}

/// An EFI_LOAD_OPTION that starts the boot loader on this partition.
pub fn load_option(esp: &Partition, block_bytes: u32, arch: Arch) -> Vec<u8> {
    let [_, loader] = loader_paths(arch);
    option_for(esp, block_bytes, loader, DESCRIPTION, ACTIVE)
}

fn option_for(
    esp: &Partition,
    block_bytes: u32,
    program: &str,
    description: &str,
    attributes: u32,
) -> Vec<u8> {
    let utf16 = |text: &str| text.encode_utf16().chain([0]).flat_map(u16::to_le_bytes).collect::<Vec<_>>();
    let file = utf16(&format!("\\{}", program.replace('/', "\\")));
    let block = u64::from(block_bytes);

    // Hard drive device path, file path, end (UEFI 2.10 §10.3.5).
    let mut path = vec![0x04, 0x01, 42, 0];
    path.extend_from_slice(&esp.number.to_le_bytes());
    path.extend_from_slice(&(esp.bytes.start / block).to_le_bytes());
    path.extend_from_slice(&((esp.bytes.end - esp.bytes.start) / block).to_le_bytes());
    path.extend_from_slice(&esp.guid.0);
    path.extend_from_slice(&[0x02, 0x02]);
    path.extend_from_slice(&[0x04, 0x04]);
    path.extend_from_slice(&u16::try_from(file.len() + 4).unwrap_or(u16::MAX).to_le_bytes());
    path.extend_from_slice(&file);
    path.extend_from_slice(&[0x7f, 0xff, 4, 0]);

    let mut option = attributes.to_le_bytes().to_vec();
    option.extend_from_slice(&u16::try_from(path.len()).unwrap_or(u16::MAX).to_le_bytes());
    option.extend_from_slice(&utf16(description));
    option.extend_from_slice(&path);
    option
}

fn description(option: &[u8]) -> Option<String> {
    let units = option.get(6..)?.chunks_exact(2).map(|pair| u16::from_le_bytes([pair[0], pair[1]]));
    char::decode_utf16(units.take_while(|unit| *unit != 0)).collect::<Result<_, _>>().ok()
}

fn name_of(number: u16) -> String {
    format!("Boot{number:04X}")
}

fn number_of(name: &str) -> Option<u16> {
    let digits = name.strip_prefix("Boot").filter(|digits| digits.len() == 4)?;
    let hex = |c: char| c.is_ascii_digit() || ('A'..='F').contains(&c);
    digits.chars().all(hex).then(|| u16::from_str_radix(digits, 16).ok()).flatten()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{Firmware, a_marker, blank_machine};
    use muster_protocol::ids::{ClusterId, Mac, Number};
    use proptest::prelude::*;

    fn option(n: u64) -> Vec<u8> {
        let order = Number { delegation: 1, generation: 0, n };
        let plan = plan(24 << 30, 512, &Sizes::STANDARD, ClusterId([1; 16]), order).unwrap();
        load_option(&plan.esp, 512, Arch::X86_64)
    }

    fn foreign(name: &str) -> Vec<u8> {
        let mut option = vec![1, 0, 0, 0, 4, 0];
        option.extend(name.encode_utf16().chain([0]).flat_map(u16::to_le_bytes));
        option.extend_from_slice(&[0x7f, 0xff, 4, 0]);
        option
    }

    /// What the firmware lists after the changes.
    fn after(listed: &Listed, changes: Changes) -> Listed {
        let mut listed = listed.clone();
        listed.options.extend(changes.option);
        listed.order = changes.order.unwrap_or(listed.order);
        listed.options.retain(|number, _| !changes.delete.contains(number));
        listed
    }

    fn with_windows() -> Firmware {
        let variables =
            BTreeMap::from([("Boot0000".into(), foreign("Windows")), ("BootOrder".into(), vec![0, 0])]);
        Firmware { variables, ..Firmware::default() }
    }

    #[test]
    fn an_entry_that_cannot_be_read_keeps_its_number_and_stops_nothing() {
        let mut firmware = Firmware { unreadable: vec!["Boot0000"], ..with_windows() };
        assert_eq!(apply(&mut firmware, &option(1)).unwrap(), Outcome::Written);
        assert_eq!(firmware.variables["Boot0000"], foreign("Windows"));
        assert_eq!(firmware.variables["Boot0001"], option(1));
        assert_eq!(firmware.variables["BootOrder"], [1, 0, 0, 0]);
        assert_eq!(apply(&mut firmware, &option(1)).unwrap(), Outcome::AlreadyThere);
    }

    #[test]
    fn an_entry_that_cannot_be_found_again_is_not_left_behind() {
        let mut firmware = Firmware { unreadable: vec!["Boot0001"], ..with_windows() };
        assert!(apply(&mut firmware, &option(1)).is_err());
        assert_eq!(firmware.variables, with_windows().variables);
    }

    #[test]
    fn a_deleted_entry_is_repaired_as_the_installer_wrote_it_and_a_right_one_is_left_alone() {
        let mut disk = blank_machine(1, Mac([0; 6])).inventory.disks.remove(0);
        disk.id.size_bytes = 24 << 30;
        let marker = Marker { cluster: ClusterId([1; 16]), ..a_marker() };
        let mut firmware = with_windows();
        apply(&mut firmware, &option(1)).unwrap();
        let installed = firmware.variables.clone();
        let repaired = |firmware: &mut Firmware| {
            firmware.writes = 0;
            repair(firmware, &disk, &marker, Arch::X86_64).unwrap()
        };
        assert_eq!(repaired(&mut firmware), Outcome::AlreadyThere);
        assert_eq!(firmware.writes, 0);
        firmware.variables = with_windows().variables;
        assert_eq!(repaired(&mut firmware), Outcome::Written);
        assert_eq!(firmware.variables, installed);
    }

    #[test]
    fn the_entry_is_added_once_and_comes_first() {
        let listed =
            Listed { order: vec![1, 0], options: [(0, foreign("UiApp")), (1, foreign("UEFI PXEv4"))].into() };
        let once = after(&listed, changes(&listed, &option(1)));
        assert_eq!(once.order, [2, 1, 0]);
        assert_eq!(description(&once.options[&2]).unwrap(), DESCRIPTION);
        assert_eq!(changes(&once, &option(1)), Changes::default());
    }

    #[test]
    fn a_reinstall_takes_over_the_old_entry() {
        let listed = Listed { order: vec![0, 3], options: [(0, foreign("x")), (3, option(1))].into() };
        let next = after(&listed, changes(&listed, &option(2)));
        assert_eq!(next, Listed { order: vec![3, 0], options: [(0, foreign("x")), (3, option(2))].into() });
    }

    #[test]
    fn duplicates_go_and_strangers_stay() {
        let listed = Listed {
            order: vec![5, 9, 2, 7, 5],
            options: [(2, option(1)), (5, option(2)), (7, foreign("Windows"))].into(),
        };
        let next = after(&listed, changes(&listed, &option(2)));
        assert_eq!(next.order, [5, 9, 7]);
        assert_eq!(next.options.keys().copied().collect::<Vec<_>>(), [5, 7]);
    }

    #[test]
    fn the_load_option_is_as_efibootmgr_reads_it() {
        let option = option(1);
        let listed = &option[6 + 2 * (DESCRIPTION.len() + 1)..];
        assert_eq!(usize::from(u16::from_le_bytes([option[4], option[5]])), listed.len());
        assert_eq!(&listed[..8], &[4, 1, 42, 0, 1, 0, 0, 0]);
        assert_eq!(u64::from_le_bytes(listed[8..16].try_into().unwrap()), (2 << 20) / 512);
        assert_eq!(&listed[listed.len() - 4..], &[0x7f, 0xff, 4, 0]);
    }

    #[test]
    fn only_boot_entries_are_taken_for_boot_entries() {
        assert_eq!(number_of("Boot001A"), Some(0x1a));
        for name in ["BootOrder", "BootNext", "Boot001a", "Boot1", "Boot00011", "Boot+001"] {
            assert_eq!(number_of(name), None, "{name}");
        }
    }

    proptest! {
        #[test]
        fn whatever_is_listed_ends_in_one_entry_of_ours_in_front(
            order in proptest::collection::vec(0..6_u16, 0..8),
            kinds in proptest::collection::btree_map(0..6_u16, 0..4_u8, 0..6),
        ) {
            let options = kinds.into_iter().map(|(number, kind)| (number, match kind {
                0 => foreign("other"),
                1 => vec![1, 2, 3],
                kind => option(u64::from(kind)),
            })).collect();
            let listed = Listed { order, options };
            let next = after(&listed, changes(&listed, &option(2)));
            let ours: Vec<u16> = next.options.iter()
                .filter(|(_, value)| description(value).as_deref() == Some(DESCRIPTION))
                .map(|(number, _)| *number).collect();
            prop_assert_eq!(ours.len(), 1);
            prop_assert_eq!(next.order[0], ours[0]);
            prop_assert_eq!(next.order.iter().filter(|number| **number == ours[0]).count(), 1);
            prop_assert_eq!(changes(&next, &option(2)), Changes::default());
        }
    }
}
