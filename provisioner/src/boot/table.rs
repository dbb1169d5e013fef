//! Lists the declared machines and what they boot. Made from `cluster.toml` and the images, and
//! used for every boot answer.

use muster_protocol::ids::{Arch, Mac, NodeName};
use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
};

/// Which machines are answered, and with what.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct BootTable {
    /// By MAC address. A machine may have several.
    pub machines: BTreeMap<Mac, DeclaredMachine>,
    /// What a machine boots if it has no image of its own.
    pub images: BTreeMap<Arch, BootFile>,
    /// `None` unless a discovery window is open.
    pub discovery: Option<DiscoveryTable>,
}

/// Which undeclared machines are answered.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DiscoveryTable {
    pub archs: Vec<Arch>,
    pub except: BTreeSet<Mac>,
}

/// What the boot servers need to know about a machine of `cluster.toml`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeclaredMachine {
    pub node: NodeName,
    pub system: System,
    /// How its firmware finds its boot file.
    pub pxe_mode: PxeMode,
    /// Whether UEFI HTTP boot is answered. Without an answer, firmware goes on to PXE.
    pub http: bool,
}

/// Whose operating system a machine runs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum System {
    /// It keeps its own system, and never gets a boot answer.
    Keep,
    /// Muster's. An installed machine gets the image in its marker, so that kernel and modules match.
    Muster { image: Option<BootFile> },
}

/// How the offer leads a PXE client to its boot file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum PxeMode {
    /// Without option 43: the client asks again on port 4011. EDK2 needs this.
    #[default]
    Binl,
    /// For ROMs that never ask on port 4011: option 43 with discovery control 8, "take the file from this
    /// offer". Some EFI firmware ignores such offers, so it is not the default.
    Bypass,
}

/// A file name that fits into every field of a boot answer.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct BootFile(String);

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("`{0}` is not a boot file name: 5 to 90 of A-Z, a-z, 0-9, `.`, `_` and `-`, ending in `.efi`")]
pub struct BadBootFile(pub String);

impl BootFile {
    /// EDK2 recognises an HTTP boot file by `.efi`. With 90 characters, the URL fits into the `file` field.
    pub fn new(name: &str) -> Result<Self, BadBootFile> {
        let plain = |c: u8| c.is_ascii_alphanumeric() || matches!(c, b'.' | b'_' | b'-');
        if name.len() <= 90
            && name.bytes().all(plain)
            && name.strip_suffix(".efi").is_some_and(|s| !s.is_empty())
        {
            Ok(Self(name.into()))
        } else {
            Err(BadBootFile(name.into()))
        }
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for BootFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl fmt::Debug for BootFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_boot_file_name_fits_every_field() {
        for good in ["boot-x86_64.efi", "a.efi", &format!("{}.efi", "a".repeat(86))] {
            assert!(BootFile::new(good).is_ok(), "{good}");
        }
        for bad in [
            "",
            ".efi",
            "boot",
            "boot.EFI",
            "../a.efi",
            "a b.efi",
            "a/b.efi",
            "ä.efi",
            &format!("{}.efi", "a".repeat(87)),
        ] {
            assert_eq!(BootFile::new(bad), Err(BadBootFile(bad.into())));
        }
    }
}
