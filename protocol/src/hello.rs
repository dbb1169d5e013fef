//! The first message of a booting machine, and its answer. Both must be understood for ever, because the UKI on a disk
//! can be years older than the provisioner.
//!
//! `POST /agent/hello` over TLS. The question can grow, but its level stays 1. The answer has a frozen part, so that
//! every agent understands the three possible answers: boot, install, or wait and why.

use crate::capability::{Capabilities, Capability};
use crate::ids::{ClusterId, Digest, Number};
use crate::inventory::Inventory;
use crate::order::Order;
use crate::removal::{EraseOrder, RemovalNotice};
use crate::signed::Signed;
use crate::wire::{self, Frozen, Growing, Wire};
use alloc::{string::String, vec::Vec};
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hello {
    pub inventory: Inventory,
    /// From the disk's marker; `None` if there is none of this cluster.
    pub marker: Option<MarkerSummary>,
    pub seen: HighestSeen,
    /// Milliseconds since this machine's kernel started; gives the stages of this boot their time.
    pub uptime_ms: u64,
    /// The MAC address from which the machine booted, or which it uses now. A new machine names its fastest port on this LAN.
    pub mac: crate::ids::Mac,
    /// It keeps its own system, which was adopted: it asks to join, and never to be installed.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub adopted: bool,
    /// Its key is new, and goes to the firmware only when the answer shows that the machine is declared.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub key_is_unsaved: bool,
    /// PCI IDs such as `10ec:8127`. `None` from releases up to 0.4.0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub nics_without_driver: Option<Vec<String>>,
    /// `None` from releases up to 0.2.0, so ask [`Self::supports`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub capabilities: Option<Capabilities>,
}

impl Hello {
    /// Whether the agent that sent this is known to have a capability.
    pub fn supports(&self, capability: Capability) -> bool {
        self.capabilities.as_ref().is_some_and(|all| all.contains(capability))
    }
}

impl Wire for Hello {
    type Form = Growing;
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct MarkerSummary {
    pub cluster: ClusterId,
    pub order: Number,
    pub installed: bool,
    /// The UKI of the slot that would be booted.
    pub uki: Digest,
    pub image: Digest,
}

/// The highest numbers that this node has accepted. If a provisioner has lower ones, its store is an old copy, and it
/// freezes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HighestSeen {
    pub delegation: u32,
    pub manifest: Number,
    pub order: Number,
    pub fence: Number,
    pub roster: Number,
}

impl HighestSeen {
    pub fn newest(&self) -> Number {
        self.manifest.max(self.order).max(self.fence).max(self.roster)
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "SentAnswer", into = "SentAnswer")]
pub enum Answer {
    /// Boot from your disk.
    Boot,
    /// Permission to write one disk.
    Install(Signed<Order>),
    Wait(Wait),
    /// Ask again as a machine with data. An older agent reads this as `Boot`.
    Removed(Signed<RemovalNotice>),
    /// Permission to erase one disk. An older agent reads this as `Boot`.
    Erase(Signed<EraseOrder>),
}

impl Wire for Answer {
    type Form = Frozen;
}

/// An [`Answer`] as it is sent: a part that every agent understands, and `more`, which can grow.
#[derive(Clone, Serialize, Deserialize)]
struct SentAnswer {
    act: Act,
    /// Why the machine waits. An agent that does not understand `more` shows this and waits.
    reason: String,
    /// An encoded [`More`].
    more: Vec<u8>,
}

#[derive(Clone, Serialize, Deserialize)]
enum Act {
    Boot,
    Install(Signed<Order>),
    Wait,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct More {
    /// The code of [`Wait`].
    code: u16,
    #[serde(skip_serializing_if = "Option::is_none")]
    removed: Option<Signed<RemovalNotice>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    erase: Option<Signed<EraseOrder>>,
}

impl Wire for More {
    type Form = Growing;
}

impl From<Answer> for SentAnswer {
    fn from(answer: Answer) -> Self {
        let mut more = More::default();
        let (act, Wait { code, reason }) = match answer {
            Answer::Boot => (Act::Boot, Wait::default()),
            Answer::Install(order) => (Act::Install(order), Wait::default()),
            Answer::Wait(wait) => (Act::Wait, wait),
            Answer::Removed(notice) => {
                more.removed = Some(notice);
                (Act::Boot, Wait::default())
            }
            Answer::Erase(order) => {
                more.erase = Some(order);
                (Act::Boot, Wait::default())
            }
        };
        Self { act, reason, more: wire::encode(&More { code, ..more }) }
    }
}

impl From<SentAnswer> for Answer {
    fn from(SentAnswer { act, reason, more }: SentAnswer) -> Self {
        let More { code, removed, erase } = wire::decode(&more).unwrap_or_default();
        match act {
            Act::Boot => erase.map(Self::Erase).or(removed.map(Self::Removed)).unwrap_or(Self::Boot),
            Act::Install(order) => Self::Install(order),
            Act::Wait => Self::Wait(Wait { code, reason }),
        }
    }
}

/// Why the machine waits. Programs read the code, operators the text.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Wait {
    pub code: u16,
    pub reason: String,
}

/// Codes of [`Wait`]; append only.
pub mod wait {
    pub const NOT_DECLARED: u16 = 1;
    pub const NOT_ADMITTED: u16 = 2;
    pub const WRONG_CLASS: u16 = 3;
    pub const GATE_CLOSED: u16 = 4;
    pub const MEMBER_STILL_LISTED: u16 = 5;
    pub const OTHER_KEY: u16 = 6;
    pub const DISK_NOT_EMPTY: u16 = 7;
    pub const NO_DISK: u16 = 8;
    pub const NO_IMAGE: u16 = 9;
    pub const INSTALL_BY_HAND: u16 = 10;
    pub const FROZEN: u16 = 11;
    pub const TWO_MACHINES: u16 = 12;
    pub const NO_UEFI: u16 = 13;
    /// Its hardware does not match its name or key: it has another serial number, or another machine's MAC address.
    pub const OTHER_MACHINE: u16 = 14;
    /// It was only discovered, and is to restart into its own system.
    pub const DISMISSED: u16 = 15;
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::Form;

    #[test]
    fn why_to_wait_is_understood_whatever_a_newer_provisioner_says_beside_it() {
        for (more, code) in [("", 0), ("\x02?", 0), ("\x01{\"code\":7,\"start\":{\"uki\":\"01\"}}", 7)] {
            let sent = SentAnswer { act: Act::Wait, reason: "start another UKI".into(), more: more.into() };
            let wait = Wait { code, reason: sent.reason.clone() };
            assert_eq!(wire::decode(&Frozen::write(1, &sent)), Ok(Answer::Wait(wait)), "{more}");
        }
    }
}
