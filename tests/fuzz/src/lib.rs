//! Coverage-guided fuzz targets for the parsers that Muster has written itself. `run.sh` runs them (`docs/testing.md`).
//!
//! A target passes its input to a parser and to the code that uses the result. It repairs checksums and signatures
//! first, because the fuzzer cannot guess them. A panic, an overflow, a hang or a huge allocation is a finding.
#![allow(clippy::unwrap_used, reason = "a panic is how a target reports a finding")]

/// GPT, FAT and the marker.
mod disk;
/// EFI variables.
mod efi;
/// DHCP, TFTP and HTTP.
mod netboot;
/// The beacon and the snapshot file.
mod signed;
/// A disk in memory.
mod sparse_disk;

use std::{env, fs, sync::LazyLock};

pub struct Target {
    pub name: &'static str,
    /// Valid inputs, from which the fuzzer starts.
    pub seeds: fn() -> Vec<Vec<u8>>,
    /// Returns `Some` if the input was accepted to the end, behind all checksums and signatures.
    pub run: fn(&[u8]) -> Option<()>,
}

/// `run.sh` reads the names from this file.
static TARGETS: &[Target] = &[
    Target { name: "dhcp-server", seeds: netboot::dhcp_requests, run: netboot::dhcp_server },
    Target { name: "dhcp-client", seeds: netboot::dhcp_answers, run: netboot::dhcp_client },
    Target { name: "tftp", seeds: netboot::tftp_transfers, run: netboot::tftp },
    Target { name: "http", seeds: netboot::http_heads, run: netboot::http },
    Target { name: "gpt", seeds: disk::gpt_tables, run: disk::gpt },
    Target { name: "fat-layout", seeds: disk::fat_files, run: disk::fat_layout },
    Target { name: "fat-update", seeds: disk::fat_volumes, run: disk::fat_update },
    Target { name: "marker", seeds: disk::markers, run: disk::marker },
    Target { name: "efi", seeds: efi::variables, run: efi::boot_entries },
    Target { name: "beacon", seeds: signed::beacons, run: signed::beacon },
    Target { name: "snapshot", seeds: signed::snapshots, run: signed::snapshot },
];

/// The target that `FUZZ_TARGET` names.
pub static SELECTED: LazyLock<&Target> = LazyLock::new(|| {
    let name = env::var("FUZZ_TARGET").unwrap_or_default();
    TARGETS
        .iter()
        .find(|target| target.name == name)
        .expect("FUZZ_TARGET names a target of tests/fuzz/src/lib.rs")
});

/// Writes the selected target's seeds to the directory that `FUZZ_CORPUS` names, if it is set.
pub fn write_seeds() {
    let Ok(corpus) = env::var("FUZZ_CORPUS") else { return };
    for (number, seed) in (SELECTED.seeds)().iter().enumerate() {
        fs::write(format!("{corpus}/seed-{number}"), seed).unwrap();
    }
}

/// Splits an input into records, each with a tag byte. They end with a separator and have no length field, so that the
/// fuzzer can insert and delete bytes in one without damaging the next.
fn records(mut input: &[u8]) -> impl Iterator<Item = (u8, &[u8])> {
    std::iter::from_fn(move || {
        let (tag, rest) = input.split_first()?;
        let end = rest.windows(SEPARATOR.len()).position(|it| it == SEPARATOR).unwrap_or(rest.len());
        input = rest.get(end + SEPARATOR.len()..).unwrap_or_default();
        Some((*tag, &rest[..end]))
    })
}

/// The input that has these records.
fn join(records: &[(u8, &[u8])]) -> Vec<u8> {
    records.iter().flat_map(|(tag, bytes)| [[*tag].as_slice(), *bytes, SEPARATOR].concat()).collect()
}

const SEPARATOR: &[u8] = b"<|>";

#[test]
fn every_seed_is_accepted_to_the_end() {
    for target in TARGETS {
        for (number, seed) in (target.seeds)().iter().enumerate() {
            assert!((target.run)(seed).is_some(), "{}: seed {number}", target.name);
        }
    }
}
