//! The owner's files for systemd-networkd: their names, and as much of their syntax as `muster check` and the agent need.
//!
//! Muster passes the files through, and does not model networks. See systemd.syntax(7).

use crate::names::is_plain_name;
use alloc::collections::BTreeMap;
use alloc::{string::String, vec::Vec};

/// The text of each file, by its path below [`DIRECTORY`].
pub type NetworkFiles = BTreeMap<String, String>;

pub const DIRECTORY: &str = "/run/systemd/network";
/// Muster's own file for the boot port. The first file that matches a link wins, so the owner's must sort after it.
pub const BOOT_PORT_FILE: &str = "10-muster.network";
/// The node image's file, which matches every link.
const DEFAULT_LINK_FILE: &str = "99-default.link";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NetworkFileKind {
    Network,
    Netdev,
    /// udev applies these.
    Link,
    /// Adds to [`BOOT_PORT_FILE`].
    BootPortDropIn,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum BadFileName {
    #[error("it must be NAME.network, NAME.netdev, NAME.link or {BOOT_PORT_FILE}.d/NAME.conf")]
    Form,
    #[error("it must sort after {BOOT_PORT_FILE}, or it could take over the boot port")]
    BeforeBootPort,
    #[error("it must sort before {DEFAULT_LINK_FILE}, or it has no effect")]
    AfterDefaultLink,
}

impl NetworkFileKind {
    /// A name that passes cannot lead out of [`DIRECTORY`], or replace a file of Muster's.
    pub fn of_name(name: &str) -> Result<Self, BadFileName> {
        let drop_in = name.strip_prefix(BOOT_PORT_FILE).and_then(|rest| rest.strip_prefix(".d/"));
        let file = Some(drop_in.unwrap_or(name)).filter(|file| is_plain_name(file));
        let (_, extension) = file.and_then(|file| file.rsplit_once('.')).ok_or(BadFileName::Form)?;
        match (drop_in, extension) {
            (Some(_), "conf") => Ok(Self::BootPortDropIn),
            (None, "network") if name <= BOOT_PORT_FILE => Err(BadFileName::BeforeBootPort),
            (None, "network") => Ok(Self::Network),
            (None, "netdev") => Ok(Self::Netdev),
            (None, "link") if name >= DEFAULT_LINK_FILE => Err(BadFileName::AfterDefaultLink),
            (None, "link") => Ok(Self::Link),
            _ => Err(BadFileName::Form),
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Assignment {
    pub section: String,
    pub key: String,
    pub value: String,
}

/// The assignments of one file, in their order.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Assignments(pub Vec<Assignment>);

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("line {0} is neither a [Section] nor a Key=value below one")]
pub struct BadLine(pub usize);

impl Assignments {
    pub fn parse(text: &str) -> Result<Self, BadLine> {
        let mut found: Vec<Assignment> = Vec::new();
        let mut section = None;
        let mut is_continued = false;
        for (number, line) in (1..).zip(text.lines().map(str::trim)) {
            if line.starts_with(['#', ';']) {
                continue;
            }
            let content = line.strip_suffix('\\').unwrap_or(line);
            if let Some(last) = found.last_mut().filter(|_| is_continued) {
                last.value.extend([" ", content]);
            } else if let Some(name) = line.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')) {
                section = Some(name);
            } else if let Some((section, (key, value))) = section.zip(content.split_once('=')) {
                found.push(Assignment {
                    section: section.into(),
                    key: key.trim().into(),
                    value: value.trim().into(),
                });
            } else if !line.is_empty() {
                return Err(BadLine(number));
            }
            is_continued = content != line;
        }
        Ok(Self(found))
    }

    /// The value that counts for a key that is not a list. An empty assignment resets the key.
    pub fn last_value(&self, section: &str, key: &str) -> Option<&str> {
        let last = self.0.iter().rfind(|it| it.section == section && it.key == key)?;
        Some(last.value.trim()).filter(|value| !value.is_empty())
    }
}

/// The interface that a `.netdev` file creates.
pub fn netdev_name(text: &str) -> Option<String> {
    Assignments::parse(text).ok()?.last_value("NetDev", "Name").map(String::from)
}
