//! The target for the firmware's boot entries and boot order.

use crate::disk::esp_partition;
use crate::{join, records};
use muster_agent::efi::bootentry::{self, Outcome, Variables, load_option, trial_option};
use muster_protocol::ids::Arch;
use std::{collections::BTreeMap, io};

/// A record's tag chooses one of these names.
const NAMES: [&str; 10] = [
    "BootOrder",
    "BootNext",
    "BootCurrent",
    "Boot0000",
    "Boot0001",
    "Boot0002",
    "Boot0003",
    "BootFFFF",
    "Boot000a",
    "Bootéé",
];

fn options() -> [Vec<u8>; 2] {
    [load_option(esp_partition(), 512, Arch::X86_64), trial_option(esp_partition(), 512, "EFI/MUSTER/a.efi")]
}

pub(crate) fn variables() -> Vec<Vec<u8>> {
    let ([default, trial], foreign) = (options(), b"\x01\0\0\0\x04\0P\0X\0E\0\0\0\x7f\xff\x04\0");
    vec![
        join(&[(0, &[0, 0]), (3, foreign)]),
        join(&[
            (0, &[0, 0, 1, 0, 2, 0]),
            (1, &[2, 0]),
            (2, &[2, 0]),
            (3, foreign),
            (4, &default),
            (5, &trial),
        ]),
    ]
}

/// Does what an install and a trial boot do. Entries of other systems must stay as they are.
pub(crate) fn boot_entries(input: &[u8]) -> Option<()> {
    let variable = |(tag, value): (u8, &[u8])| (NAMES[usize::from(tag) % NAMES.len()].into(), value.to_vec());
    let before = Firmware(records(input).map(variable).collect());
    let (mut firmware, [default, trial]) = (before.clone(), options());
    bootentry::is_trial_boot(&mut firmware);
    bootentry::apply(&mut firmware, &default).unwrap();
    bootentry::boot_once(&mut firmware, &trial).unwrap();
    bootentry::remove_trial(&mut firmware).unwrap();
    assert_eq!(bootentry::apply(&mut firmware, &default).unwrap(), Outcome::AlreadyThere);
    for name in &NAMES[3..] {
        // The description begins at byte 6. Ours begin with "Muster".
        if let Some(foreign) = before.0.get(*name).filter(|value| value.get(6..18) != Some(&default[6..18])) {
            assert_eq!(firmware.0.get(*name), Some(foreign), "{name} has changed");
        }
    }
    Some(())
}

#[derive(Clone)]
struct Firmware(BTreeMap<String, Vec<u8>>);

impl Variables for Firmware {
    fn names(&mut self) -> io::Result<Vec<String>> {
        Ok(self.0.keys().cloned().collect())
    }

    fn read(&mut self, name: &str) -> io::Result<Option<Vec<u8>>> {
        Ok(self.0.get(name).cloned())
    }

    fn write(&mut self, name: &str, value: &[u8]) -> io::Result<()> {
        self.0.insert(name.into(), value.into());
        Ok(())
    }

    fn delete(&mut self, name: &str) -> io::Result<()> {
        self.0.remove(name);
        Ok(())
    }
}
