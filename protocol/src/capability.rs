//! What an agent can do. It reports the list in its status and its hello, and carries it in its program file.
//!
//! A feature that an older agent would ignore or refuse gets a variant here. [`crate::compat`] covers the agents that
//! report no list.

use crate::ids::{Word, words};
use crate::wire::first;
use alloc::collections::BTreeSet;
use serde::{Deserialize, Deserializer, Serialize};

macro_rules! capabilities {
    ($($(#[$doc:meta])* $variant:ident = $word:literal,)+) => {
        words!(
            /// A feature that not every released agent has. Its word never changes.
            Capability { $($(#[$doc])* $variant = $word),+ }
        );

        /// The list as a line in the agent's program file. `muster image build` reads it there, because it cannot run
        /// an agent of another architecture.
        pub const EMBEDDED_LIST: &str = concat!("muster-agent capabilities:", $(" ", $word,)+ "\n");
    };
}

capabilities! {
    /// Writes an OS update to the inactive slot, and boots it on trial.
    OsUpdate = "os-update",
    /// Lists a trial's boot entry in `BootOrder`, without which some firmware deletes the entry.
    TrialInBootOrder = "trial-in-boot-order",
    /// Applies the manifest's sysctls, modules, time servers and files.
    NodeSettings = "node-settings",
    /// Writes the settings of `[kata]` into Kata's configuration.
    KataSettings = "kata-settings",
    /// Formats and mounts data disks.
    DataDisks = "data-disks",
    /// Writes nothing to an undeclared machine, and leaves it when it is dismissed.
    Discovery = "discovery",
    /// Erases a removed node under an order, and offers its disk for a new install after a removal notice.
    Erase = "erase",
    /// Measures the data of pods on request.
    PodData = "pod-data",
    /// Serves its journal to `muster node logs`.
    Journal = "journal",
    /// Takes the port for downloads from each sync reply.
    HttpPort = "http-port",
    /// Replaces its own install with one under another name.
    Rename = "rename",
    /// Gives the owner's files to systemd-networkd, on trial.
    NetworkFiles = "network-files",
    /// Gives containerd a proxy and private CAs.
    ImagePulls = "image-pulls",
    /// Shortens the timers of etcd, keepalived and Kubernetes.
    FastFailover = "fast-failover",
    /// Applies the files of `[[manifests]]`.
    Workloads = "workloads",
    /// Answers the status queries of read-only operators.
    Readers = "readers",
    /// Calls `cuInit` for `muster verify`.
    CudaCheck = "cuda-check",
    /// Shrinks etcd's database for `muster cluster defrag`.
    Defragment = "defragment",
    /// Sends its manifest back to a provisioner that has lost it.
    ShowManifest = "show-manifest",
}

/// The capabilities of one agent. Reading drops those that only a newer release knows.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct Capabilities(BTreeSet<Capability>);

impl Capabilities {
    /// What the agent of this release reports.
    pub fn current() -> Self {
        Capability::ALL.iter().copied().collect()
    }

    pub fn contains(&self, capability: Capability) -> bool {
        self.0.contains(&capability)
    }

    /// Finds the [`EMBEDDED_LIST`] of any release in an agent's program file.
    pub(crate) fn find_embedded(program: &[u8]) -> Option<Self> {
        let label = EMBEDDED_LIST.split_inclusive(':').next()?.as_bytes();
        let start = program.windows(label.len()).position(|bytes| bytes == label)? + label.len();
        let line = program[start..].split(|byte| *byte == b'\n').next()?;
        Some(Self::from_words(core::str::from_utf8(line).ok()?.split(' ')))
    }

    fn from_words<'a>(words: impl Iterator<Item = &'a str>) -> Self {
        words.filter_map(|word| word.parse().ok()).collect()
    }
}

impl FromIterator<Capability> for Capabilities {
    fn from_iter<I: IntoIterator<Item = Capability>>(capabilities: I) -> Self {
        Self(capabilities.into_iter().collect())
    }
}

impl Extend<Capability> for Capabilities {
    fn extend<I: IntoIterator<Item = Capability>>(&mut self, capabilities: I) {
        self.0.extend(capabilities);
    }
}

impl<'de> Deserialize<'de> for Capabilities {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let words = first::<256, Word, _>(deserializer)?;
        Ok(Self::from_words(words.iter().map(Word::as_str)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn capabilities_of_a_newer_agent_are_ignored() {
        let known = Capabilities::from_iter([Capability::Journal]);
        assert_eq!(serde_json::from_str::<Capabilities>(r#"["teleport","journal"]"#).unwrap(), known);
        let program = b"\xffmuster-agent capabilities: teleport journal\n discovery \xff";
        assert_eq!(Capabilities::find_embedded(program), Some(known));
    }
}
