//! The marker: a small record on the system disk that says whether it is installed. There are two copies of 4 KiB with
//! checksums, written alternately.
//!
//! The newer valid copy counts. A damaged copy is ignored; if both are damaged, there is no marker.
//!
//! An older agent must be able to boot a disk that a newer one wrote. So it reads the fields that it knows at any
//! level, and never overwrites a marker of a higher level than its own. No field is ever removed.

use crate::hello::MarkerSummary;
use crate::ids::{ClusterId, Digest, InstanceId, NodeName, Number};
use crate::keys::Fingerprint;
use crate::slot::SlotId;
use crate::system::SystemId;
use crate::wire::{self, Form, Growing, Wire};
use alloc::string::String;
use serde::{Deserialize, Serialize};

/// Bytes of one copy.
pub const COPY_BYTES: usize = 4096;
/// Where the marker's area begins: after the primary GPT (34 sectors of 512 B, 6 of 4 KiB), rounded up to 1 MiB.
pub const OFFSET: u64 = 1 << 20;
/// Length of that area; the partitions start after it.
pub const LENGTH: u64 = 1 << 20;
/// Distance between the copies, so that one bad block does not damage both.
pub const COPY_STRIDE: u64 = 64 << 10;
/// Highest sequence that is accepted. No disk is written that often, and the next write needs a higher one.
const MAX_SEQUENCE: u64 = 1 << 62;
const MAGIC: &[u8; 8] = b"MUSTERMK";

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Marker {
    /// Rises with every write. Even and odd numbers go to different copies.
    pub sequence: u64,
    pub cluster: ClusterId,
    pub node: NodeName,
    pub key: Fingerprint,
    pub order: Number,
    pub state: MarkerState,
    /// Slot A and slot B: systems that were installed, or were ready on this machine.
    pub slots: [Option<Slot>; 2],
    /// A system that is not confirmed. It is not in `slots`, because an older agent would boot it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub trial: Option<Trial>,
    /// The provisioner announced a reinstall, so this boot waits longer for its answer.
    pub reinstall_pending: bool,
    /// Its level is higher than this program's. It is booted, and never overwritten.
    #[serde(skip)]
    pub newer: bool,
}

/// Why a marker is not written.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum NotWritten {
    #[error("a newer agent wrote the marker; this agent does not change it")]
    Newer,
    #[error("the marker is longer than {COPY_BYTES} bytes")]
    TooLong,
    #[error("the marker's sequence number has reached its maximum; the disk may be faulty")]
    LastSequence,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum MarkerState {
    Installing,
    /// Also any word that this program does not know: it tries to boot.
    #[serde(other)]
    Installed,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Slot {
    pub image: Digest,
    pub uki: Digest,
    /// File name on the ESP without boot counter, such as `muster-6.12.48-0123abcd`.
    pub uki_name: String,
    pub kernel_release: String,
    /// Rises with every slot that is written; the newest good one is booted.
    pub written: u64,
    pub tries_left: u8,
    pub good: bool,
    /// The node image's version, for operators.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<String>,
    /// Unix seconds at which the node image was built.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub built_at: Option<u64>,
    /// The UKI's [build ID](crate::build_id).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub build_id: Option<Digest>,
}

impl Slot {
    pub fn system_id(&self) -> SystemId {
        SystemId { image: self.image, uki: self.uki }
    }
}

/// A system that gets one boot to become ready.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Trial {
    #[serde(rename = "index")]
    pub slot_id: SlotId,
    pub slot: Slot,
    pub state: TrialState,
    /// The boot that has armed or started it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub boot: Option<InstanceId>,
    pub ready_within_s: u32,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum TrialState {
    /// Written and verified.
    Written,
    /// The next boot tries it.
    Armed,
    /// Its boot is used up. Also any word that this program does not know.
    #[serde(other)]
    Started,
}

impl Wire for Marker {
    type Form = Growing;
}

impl Marker {
    /// The slot to boot: the newest with this kernel that is good or has tries left.
    pub fn slot_to_boot(&self, kernel_release: &str) -> Option<SlotId> {
        if self.state != MarkerState::Installed {
            return None;
        }
        let usable =
            |slot: &Slot| (slot.good || slot.tries_left > 0) && slot.kernel_release == kernel_release;
        SlotId::BOTH
            .into_iter()
            .filter(|id| self.slot(*id).is_some_and(usable))
            .max_by_key(|id| self.slot(*id).map(|slot| slot.written))
    }

    pub fn slot(&self, id: SlotId) -> Option<&Slot> {
        self.slots[id].as_ref()
    }

    /// The system that a restart leads to: the newest slot.
    pub fn default_slot(&self) -> Option<&Slot> {
        self.slots.iter().flatten().max_by_key(|slot| slot.written)
    }

    /// For `hello`.
    pub fn summary(&self) -> MarkerSummary {
        let newest = self.default_slot();
        MarkerSummary {
            cluster: self.cluster,
            order: self.order,
            installed: self.state == MarkerState::Installed,
            uki: newest.map_or(Digest([0; 32]), |slot| slot.uki),
            image: newest.map_or(Digest([0; 32]), |slot| slot.image),
        }
    }

    /// Where on the disk this marker is written. That is the place of the older copy.
    pub fn offset(&self) -> u64 {
        OFFSET + (self.sequence % 2) * COPY_STRIDE
    }

    /// One copy, to be written at [`Self::offset`].
    pub fn to_copy(&self) -> Result<[u8; COPY_BYTES], NotWritten> {
        if self.newer {
            return Err(NotWritten::Newer);
        }
        if self.sequence > MAX_SEQUENCE {
            return Err(NotWritten::LastSequence);
        }
        copy_of(&wire::encode(self)).ok_or(NotWritten::TooLong)
    }

    /// Reads one copy; `None` if it is damaged or not a marker.
    pub fn from_copy(copy: &[u8]) -> Option<Self> {
        let length = u32::from_le_bytes(copy.get(8..12)?.try_into().ok()?) as usize;
        let end = 12_usize.checked_add(length)?;
        let sum = copy.get(end..end.checked_add(32)?)?;
        if copy.get(..8)? != MAGIC || Digest::of(copy.get(..end)?).0 != sum {
            return None;
        }
        let bytes = &copy[12..end];
        let marker: Self = Growing::read(wire::body(bytes, u8::MAX).ok()?).ok()?;
        let newer = wire::body(bytes, Self::LEVEL).is_err();
        (marker.sequence <= MAX_SEQUENCE).then_some(Self { newer, ..marker })
    }

    /// Whether both have the same content, apart from the sequence.
    pub fn same_content_as(&self, other: &Self) -> bool {
        Self { sequence: other.sequence, ..self.clone() } == *other
    }

    /// The newer valid copy of the two, as read from `OFFSET` and `OFFSET + COPY_STRIDE`.
    pub fn newest(first: &[u8], second: &[u8]) -> Option<Self> {
        match (Self::from_copy(first), Self::from_copy(second)) {
            (Some(a), Some(b)) => Some(if a.sequence >= b.sequence { a } else { b }),
            (one, other) => one.or(other),
        }
    }
}

/// Magic, length, body, SHA-256, zeros.
fn copy_of(body: &[u8]) -> Option<[u8; COPY_BYTES]> {
    let mut copy = [0; COPY_BYTES];
    let end = 12 + body.len();
    if end + 32 > COPY_BYTES {
        return None;
    }
    copy[..8].copy_from_slice(MAGIC);
    copy[8..12].copy_from_slice(&u32::try_from(body.len()).ok()?.to_le_bytes());
    copy[12..end].copy_from_slice(body);
    let digest = Digest::of(&copy[..end]);
    copy[end..end + 32].copy_from_slice(&digest.0);
    Some(copy)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn marker(sequence: u64, state: MarkerState) -> Marker {
        Marker {
            sequence,
            cluster: ClusterId([1; 16]),
            node: "mini-pc-1".parse().unwrap(),
            key: Fingerprint([2; 10]),
            order: Number { delegation: 1, generation: 0, n: 7 },
            state,
            slots: [Some(slot(1, "6.12.48", true)), None],
            trial: None,
            reinstall_pending: false,
            newer: false,
        }
    }

    fn slot(written: u64, kernel: &str, good: bool) -> Slot {
        Slot {
            image: Digest([3; 32]),
            uki: Digest([4; 32]),
            uki_name: "muster-6.12.48-04040404".into(),
            kernel_release: kernel.into(),
            written,
            tries_left: 3,
            good,
            version: None,
            built_at: None,
            build_id: None,
        }
    }

    /// The last line of the sample: the copy's offset on the disk, and its bytes without the zeros at the end.
    #[test]
    fn a_copy_has_the_layout_of_the_first_release() {
        let disk = include_str!("../../tests/samples/e636d78/more/disk");
        let (offset, hex) = disk.lines().last().and_then(|line| line.split_once(' ')).unwrap();
        let (mut copy, written) = ([0; COPY_BYTES], crate::hex::read(hex).unwrap());
        copy[..written.len()].copy_from_slice(&written);
        let marker = Marker::from_copy(&copy).unwrap();
        assert_eq!((marker.node.as_str(), marker.slot_to_boot("6.12.48")), ("mini-pc-1", Some(SlotId::A)));
        assert_eq!((marker.offset(), marker.to_copy()), (offset.parse().unwrap(), Ok(copy)));
    }

    #[test]
    fn the_newer_copy_counts_wherever_it_lies() {
        let old = marker(4, MarkerState::Installing);
        let new = marker(5, MarkerState::Installed);
        let (a, b) = (old.to_copy().unwrap(), new.to_copy().unwrap());
        assert_eq!(Marker::newest(&a, &b).unwrap(), new);
        assert_eq!(Marker::newest(&b, &a).unwrap(), new);
        assert_ne!(old.offset(), new.offset());
    }

    #[test]
    fn a_copy_torn_at_any_byte_leaves_the_other() {
        let old = marker(4, MarkerState::Installing);
        let whole = old.to_copy().unwrap();
        let new = marker(5, MarkerState::Installed).to_copy().unwrap();
        let before = marker(3, MarkerState::Installing).to_copy().unwrap();
        for cut in 0..COPY_BYTES {
            let mut torn = before;
            torn[..cut].copy_from_slice(&new[..cut]);
            let seen = Marker::newest(&whole, &torn).unwrap();
            assert!(seen == old || seen.sequence == 5, "cut at {cut} gave {}", seen.sequence);
        }
    }

    #[test]
    fn zeros_noise_and_short_reads_are_no_marker() {
        assert_eq!(Marker::newest(&[0; COPY_BYTES], &[0xff; COPY_BYTES]), None);
        assert_eq!(Marker::newest(&[], b"MUSTERMK\xff\xff\xff\xff"), None);
    }

    #[test]
    fn a_sequence_that_leaves_no_next_one_is_not_believed() {
        for sequence in [MAX_SEQUENCE + 1, u64::MAX] {
            let marker = marker(sequence, MarkerState::Installed);
            assert_eq!(Marker::from_copy(&copy_of(&wire::encode(&marker)).unwrap()), None);
            assert_eq!(marker.to_copy(), Err(NotWritten::LastSequence), "the write would be lost");
        }
    }

    #[test]
    fn a_marker_of_a_newer_agent_is_booted_and_never_written_over() {
        let installed = marker(5, MarkerState::Installed);
        let mut body = wire::encode(&installed);
        body[0] = 2;
        body.truncate(body.len() - 1);
        body.extend_from_slice(br#","root_hash":"11"}"#);
        let seen = Marker::from_copy(&copy_of(&body).unwrap()).unwrap();
        assert_eq!(seen.slot_to_boot("6.12.48"), Some(SlotId::A));
        assert_eq!(seen, Marker { newer: true, ..installed });
        assert_eq!(Marker { sequence: 6, ..seen }.to_copy(), Err(NotWritten::Newer));
    }

    #[test]
    fn the_longest_marker_fills_less_than_three_quarters_of_a_copy() {
        let slot = Slot {
            uki_name: "u".repeat(100),
            kernel_release: "k".repeat(64),
            written: u64::MAX,
            version: Some("v".repeat(64)),
            built_at: Some(u64::MAX),
            build_id: Some(Digest([5; 32])),
            ..slot(1, "", false)
        };
        let number = Number { delegation: u32::MAX, generation: u32::MAX, n: u64::MAX };
        let longest = Marker {
            sequence: MAX_SEQUENCE,
            node: "n".repeat(40).parse().unwrap(),
            order: number,
            slots: [Some(slot.clone()), Some(slot.clone())],
            trial: Some(Trial {
                slot_id: SlotId::B,
                slot,
                state: TrialState::Started,
                boot: Some(InstanceId([1; 8])),
                ready_within_s: u32::MAX,
            }),
            ..marker(1, MarkerState::Installing)
        };
        assert_eq!(Marker::from_copy(&longest.to_copy().unwrap()), Some(longest.clone()));
        assert!(wire::encode(&longest).len() < COPY_BYTES / 4 * 3, "{}", wire::encode(&longest).len());
    }

    #[test]
    fn the_newest_slot_that_fits_the_kernel_is_booted() {
        let mut both = marker(1, MarkerState::Installed);
        both.slots[1] = Some(slot(2, "6.12.48", false));
        assert_eq!(both.slot_to_boot("6.12.48"), Some(SlotId::B));
        assert_eq!(both.slot_to_boot("6.13.0"), None);
        if let Some(b) = &mut both.slots[1] {
            b.tries_left = 0;
        }
        assert_eq!(both.slot_to_boot("6.12.48"), Some(SlotId::A));
        both.state = MarkerState::Installing;
        assert_eq!(both.slot_to_boot("6.12.48"), None);
    }

    proptest! {
        #[test]
        fn a_flipped_bit_is_noticed(at in 0..4096_usize * 8) {
            let whole = marker(9, MarkerState::Installed);
            let mut copy = whole.to_copy().unwrap();
            copy[at / 8] ^= 1 << (at % 8);
            // After the checksum there are only zeros, which nothing reads.
            let seen = Marker::from_copy(&copy);
            prop_assert!(seen.is_none() || seen == Some(whole));
        }

        #[test]
        fn no_bytes_make_it_panic(bytes in proptest::collection::vec(any::<u8>(), 0..200)) {
            let mut copy = MAGIC.to_vec();
            copy.extend_from_slice(&bytes);
            prop_assert!(Marker::from_copy(&copy).is_none());
        }
    }
}
