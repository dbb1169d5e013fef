//! Makes the firmware start an entry exactly once, with `BootNext` (UEFI 2.10 §3.1.2).
//!
//! Firmware of Lenovo, Dell, HP and ASUS may delete an entry that is not in `BootOrder`, so the entry is also last there.

use super::{ACTIVE, Variables, description, list, name_of, option_for, write_order};
use crate::disk::plan::Partition;
use std::io;

/// The description of the entry that tries a boot image. It differs from the default one, whose doubles are deleted.
const TRIAL: &str = "Muster trial";
const NEXT: &str = "BootNext";
/// LOAD_OPTION_CATEGORY_APP (§3.1.3). The firmware skips such an entry in the boot order, but starts it for `BootNext`.
/// So a kernel that panics is not started again, even if the firmware has moved its entry to the front.
const APPLICATION: u32 = 0x100;

/// An entry that starts this boot image without the boot loader.
pub fn trial_option(esp: &Partition, block_bytes: u32, path: &str) -> Vec<u8> {
    option_for(esp, block_bytes, path, TRIAL, ACTIVE | APPLICATION)
}

/// Writes this entry over one with the same description, or under a free number. Then adds it to the boot order, and
/// names it in `BootNext`.
pub fn boot_once(variables: &mut dyn Variables, option: &[u8]) -> io::Result<()> {
    let listed = list(variables)?;
    let same = listed.options.iter().find(|(_, value)| description(value) == description(option));
    // A number that is left in the boot order could come before the default entry.
    let is_free = |number: &u16| !listed.options.contains_key(number) && !listed.order.contains(number);
    let number = same.map(|(number, _)| *number).or_else(|| (0..=u16::MAX).find(is_free));
    let number = number.ok_or_else(|| io::Error::other("no free boot entry number"))?;
    write_if_other(variables, &name_of(number), option)?;
    // As the only entry of the order, it would replace the firmware's fallback.
    if !listed.order.contains(&number)
        && !listed.order.is_empty()
        && let Err(error) = write_order(variables, &[&listed.order[..], &[number]].concat())
    {
        // Most firmware does not need it.
        tracing::warn!(%error, "cannot add the one-time boot entry to the boot order, which may be locked");
    }
    write_if_other(variables, NEXT, &number.to_le_bytes())
}

fn write_if_other(variables: &mut dyn Variables, name: &str, value: &[u8]) -> io::Result<()> {
    if variables.read(name)?.as_deref() == Some(value) { Ok(()) } else { variables.write(name, value) }
}

/// Whether the firmware has started this boot by the entry of a trial.
pub fn is_trial_boot(variables: &mut dyn Variables) -> bool {
    let mut read = |name: &str| variables.read(name).ok().flatten();
    let current = read("BootCurrent").and_then(|value| value.try_into().ok()).map(u16::from_le_bytes);
    current.and_then(|number| read(&name_of(number))).is_some_and(|option| is_trial(&option))
}

/// Removes the entry of a trial, its place in the boot order, and `BootNext` if it names that entry.
pub fn remove_trial(variables: &mut dyn Variables) -> io::Result<()> {
    remove_entries(variables, is_trial)
}

pub(super) fn remove_entries(variables: &mut dyn Variables, is_meant: fn(&[u8]) -> bool) -> io::Result<()> {
    let mut listed = list(variables)?;
    for (number, _) in listed.options.iter().filter(|(_, option)| is_meant(option)) {
        if variables.read(NEXT)?.is_some_and(|next| next == number.to_le_bytes()) {
            variables.delete(NEXT)?;
        }
        // The entry goes last, because only it tells whose number this is. It goes even if the order is locked.
        let is_listed = listed.order.contains(number);
        listed.order.retain(|other| other != number);
        let unlisted = if is_listed { write_order(variables, &listed.order) } else { Ok(()) };
        variables.delete(&name_of(*number)).and(unlisted)?;
    }
    Ok(())
}

fn is_trial(option: &[u8]) -> bool {
    description(option).as_deref() == Some(TRIAL)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::plan::{Sizes, plan};
    use crate::testing::Firmware;
    use muster_protocol::ids::{ClusterId, Number};

    fn trial() -> Vec<u8> {
        let plan = plan(24 << 30, 512, &Sizes::STANDARD, ClusterId([1; 16]), Number::default()).unwrap();
        trial_option(&plan.esp, 512, "EFI/MUSTER/new.efi")
    }

    #[test]
    fn a_locked_boot_order_stops_neither_the_trial_nor_the_removal_of_its_entry() {
        let variables = [("BootOrder".into(), vec![0, 0])].into();
        let mut firmware = Firmware { variables, locked: vec!["BootOrder"], ..Firmware::default() };
        boot_once(&mut firmware, &trial()).unwrap();
        assert_eq!(firmware.variables[NEXT], [1, 0]);
        // The firmware lists the entry by itself.
        firmware.variables.insert("BootOrder".into(), vec![1, 0, 0, 0]);
        assert!(remove_trial(&mut firmware).is_err());
        assert_eq!(firmware.names().unwrap(), ["BootOrder"]);
    }

    #[test]
    fn a_trial_is_never_the_only_entry_of_the_order() {
        let mut firmware = Firmware::default();
        boot_once(&mut firmware, &trial()).unwrap();
        assert_eq!(firmware.names().unwrap(), ["Boot0000", NEXT]);
    }
}
