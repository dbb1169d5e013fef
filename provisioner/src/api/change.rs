//! The change that a node goes through, such as a replacement or an upgrade, and how far it has come.

use muster_protocol::ids::Word;
use muster_protocol::words;
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ChangePart {
    /// A [`ChangeKind`], or a word of a newer provisioner.
    pub kind: Word,
    /// A [`Phase`], or a word of a newer provisioner.
    pub phase: Word,
    /// What is done now, or what it waits for.
    pub why: String,
    /// What is done after that, in its order.
    #[serde(default)]
    pub next: Vec<String>,
}

impl ChangePart {
    /// As it stands among a machine's `reasons`.
    pub fn reason(&self) -> String {
        format!("{}: {}", self.phase, self.why)
    }
}

words!(ChangeKind {
    Init = "init",
    Join = "join",
    Replace = "replace",
    Remove = "remove",
    Upgrade = "upgrade",
    System = "system",
});

words!(
    /// The phases of all kinds of changes. `cluster/phases.rs` defines which kind has which, and their order.
    Phase {
        Begun = "begun",
        Listed = "listed",
        Started = "started",
        Check = "check",
        Snapshot = "snapshot",
        Fetch = "fetch",
        Drain = "drain",
        Leader = "leader",
        Stop = "stop",
        Member = "member",
        Node = "node",
        Restart = "restart",
        Install = "install",
        Leave = "leave",
        Switch = "switch",
        Ready = "ready",
        Uncordon = "uncordon",
        Settle = "settle",
    }
);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_kind_and_a_phase_of_a_newer_provisioner_are_kept() {
        let json = r#"{"kind":"migrate","phase":"copy","why":"","next":[]}"#;
        let change: ChangePart = serde_json::from_str(json).unwrap();
        assert!(ChangeKind::ALL.iter().all(|kind| change.kind != *kind));
        assert_eq!(serde_json::to_string(&change).unwrap(), json);
    }
}
