//! The names that the interfaces of an installed node can have: the kernel's, and those from its network files.

use super::checked::MachineConfig;
use muster_protocol::networkd::{Assignments, NetworkFiles};

/// The files that a node gets. Its own replace the `shared` ones of the same name.
pub(super) fn merge_files(shared: &NetworkFiles, machine: &MachineConfig) -> NetworkFiles {
    shared.clone().into_iter().chain(machine.node.network_files.clone()).collect()
}

pub(super) struct InterfaceNames {
    declared: Vec<String>,
    /// A `.link` file lets udev choose names.
    has_policy: bool,
}

impl InterfaceNames {
    pub(super) fn of(files: &NetworkFiles) -> Self {
        let mut names = Self { declared: Vec::new(), has_policy: false };
        for line in files.values().flat_map(|text| Assignments::parse(text).unwrap_or_default().0) {
            match (line.section.as_str(), line.key.as_str()) {
                ("NetDev" | "Peer" | "Link", "Name" | "AlternativeName") => {
                    names.declared.extend(line.value.split_whitespace().map(String::from));
                }
                ("Link", "NamePolicy" | "AlternativeNamesPolicy") => {
                    names.has_policy |= !line.value.is_empty()
                }
                _ => {}
            }
        }
        names
    }

    pub(super) fn may_have(&self, name: &str) -> bool {
        self.has_policy
            || name.strip_prefix("eth").is_some_and(|number| number.parse::<u8>().is_ok())
            || self.declared.iter().any(|declared| declared == name)
    }

    /// The same for a word of `[Match]`. Only the part before its first wildcard is judged.
    pub(super) fn may_match(&self, pattern: &str) -> bool {
        let Some((stem, _)) = pattern.split_once(['*', '?', '[', '!']) else {
            return pattern == "lo" || self.may_have(pattern);
        };
        self.may_have(stem)
            || "eth".starts_with(stem)
            || self.declared.iter().any(|name| name.starts_with(stem))
    }
}

pub(super) fn explain_unknown_name(name: &str) -> String {
    format!("the node image names its interfaces eth0, eth1 and so on, never `{name}`")
}
