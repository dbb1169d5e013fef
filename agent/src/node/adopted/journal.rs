//! What adopting has changed on this machine. It is written before the first change, so that every step can be
//! repeated, and all of them can be undone.

use crate::state::{HOME, Root, StateError};
use muster_protocol::ids::Digest;
use muster_protocol::wire::{Growing, Wire};
use serde::{Deserialize, Serialize};
use std::net::SocketAddr;

pub(crate) const JOURNAL: &str = crate::state::ADOPTION_JOURNAL;
/// The agent's own program. On machines that Muster boots, the boot image puts it into memory.
pub(crate) const AGENT: &str = "/var/lib/muster/bin/muster-agent";
pub(crate) const SERVICE: &str = "muster-agent.service";
pub(crate) const UNIT: &str = "/etc/systemd/system/muster-agent.service";
pub(crate) const UNITS: [&str; 3] =
    ["/etc/systemd/system/k3s.service", "/etc/systemd/system/k3s-agent.service", UNIT];
/// SHA-256 of every unit that any release has written there. When a unit changes, add its digest and keep the old one.
pub(crate) const UNIT_DIGESTS: &[&str] = &[
    "5f90e8f79e468bf7f6abb5f61e388f125aabbc40fd1b2e308c90324cf9cc56ab",
    "96a9be7f7e747dd0f801ca38ad60b46a3fe38a5ecd7d2b75d1efb041afa3ebc7",
    "96eeec63520dfe31990feb869aa60613e6f9fabf2f1876407e01dc44d6727619",
    "aaf38f1c74c7d97420e4f02d9bd16722492dcccec89e72c6b7ccdef98c7cb5f3",
    "68a95536f94dceb498869f61b8c1f368ac1f8dcf2f3d0d597fff29069695d3d5",
];
/// What `systemctl enable` would make.
pub(crate) const ENABLED: &str = "/etc/systemd/system/multi-user.target.wants/muster-agent.service";
/// Tools that k3s contains. One that the machine already has stays as it is.
pub(crate) const TOOLS: [&str; 3] = ["kubectl", "crictl", "ctr"];

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Journal {
    /// Files and directories of Muster or k3s alone, which did not exist before. Leaving removes them with their content.
    pub created: Vec<String>,
    /// Directories around them that did not exist either. Only empty ones are removed: others may have used them since.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub folders: Vec<String>,
    /// Where to look for the provisioner when its beacons do not arrive.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub provisioner: Option<SocketAddr>,
    /// Leaving has begun. It can only be completed.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub leaving: bool,
}

impl Wire for Journal {
    type Form = Growing;
}

impl Journal {
    /// `None` if this machine was not adopted.
    pub fn load(root: &Root) -> Result<Option<Self>, StateError> {
        root.load(JOURNAL)
    }

    pub fn save(&self, root: &Root) -> Result<(), StateError> {
        root.save(JOURNAL, self)
    }

    /// Notes which of these paths do not exist yet.
    pub fn note(&mut self, paths: &[&str], exists: impl Fn(&str) -> bool) {
        // Without a journal, only an attempt that was cut off can have made the agent's directory.
        let is_new = |path: &str| path == HOME || !exists(path);
        for path in [HOME].iter().chain(paths) {
            if self.has_created(path) || !is_new(path) {
                continue;
            }
            self.created.push((*path).into());
            for folder in parts(path).filter(|part| part != path && !exists(part)) {
                if !self.folders.iter().any(|known| known == folder) {
                    self.folders.push(folder.into());
                }
            }
        }
    }

    /// Whether this path, or a directory that it is in, is Muster's or k3s's alone.
    pub fn has_created(&self, path: &str) -> bool {
        parts(path).any(|part| self.created.iter().any(|created| created == part))
    }
}

pub(crate) fn is_adopted(root: &Root) -> bool {
    root.exists(JOURNAL)
}

/// Whether a link into the agent's directory belongs there.
fn is_link(path: &str) -> bool {
    let program = path.strip_prefix("/usr/local/bin/");
    path == "/opt/kata" || program.is_some_and(|name| name == "k3s" || TOOLS.contains(&name))
}

/// Whether the owner has changed or replaced a unit or a link of ours. It is left alone.
pub(crate) fn is_replaced(root: &Root, path: &str) -> bool {
    let file = root.path(path);
    let is_our_link = || std::fs::read_link(&file).is_ok_and(|to| to.starts_with(HOME));
    let is_known = |text: Vec<u8>| UNIT_DIGESTS.contains(&&*Digest::of(&text).to_string());
    let is_our_unit = || !file.is_symlink() && std::fs::read(&file).is_ok_and(is_known);
    root.exists(path) && ((is_link(path) && !is_our_link()) || (UNITS.contains(&path) && !is_our_unit()))
}

/// `/a/b/c` → `/a`, `/a/b`, `/a/b/c`.
fn parts(path: &str) -> impl Iterator<Item = &str> {
    let ends = path.match_indices('/').map(|(at, _)| at).filter(|at| *at > 0).chain([path.len()]);
    ends.map(|end| &path[..end])
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{sample, sample_of};

    #[test]
    fn new_files_are_noted_apart_from_the_directories_around_them() {
        let there = ["/etc", "/usr", "/usr/local", "/usr/local/bin", "/etc/rancher", "/var", "/var/lib"];
        let mut journal = Journal::default();
        let paths = ["/etc/rancher/k3s", "/usr/local/bin/k3s", "/var/lib/rancher/k3s", "/var/lib/rancher/x"];
        journal.note(&paths, |path| there.contains(&path));
        assert_eq!(journal.created, [&[HOME][..], &paths].concat());
        assert_eq!(journal.folders, ["/var/lib/rancher"]);
        assert!(journal.has_created("/etc/rancher/k3s/x") && !journal.has_created("/etc/rancher"));
        let before = journal.clone();
        journal.note(&["/etc/rancher/k3s"], |_| true);
        assert_eq!(journal, before, "what we have made since is still ours");
    }

    #[test]
    fn a_machine_that_the_first_release_adopted_can_be_given_back() {
        let journal = Journal::load(&sample("more")).unwrap().unwrap();
        assert_eq!(journal.created.len(), 5);
        assert!(journal.has_created("/usr/local/bin/k3s") && !journal.leaving);
        assert_eq!(journal.folders, ["/etc/rancher", "/var/lib/rancher"]);
        assert_eq!(journal.provisioner, Some(([10, 77, 0, 1], 7480).into()));
    }

    #[test]
    fn a_machine_that_an_earlier_release_adopted_can_be_given_back() {
        for (commit, node) in [
            ("1d96fe6c", "nodes/dgx-spark-1"),
            ("d9ec3ee4", "nodes/rtx-host-1"),
            ("5f63e8dc", "nodes/spark-1"),
        ] {
            let journal = Journal::load(&sample_of(commit, node)).unwrap().unwrap();
            assert!(journal.has_created("/usr/local/bin/k3s") && !journal.leaving);
        }
    }
}
