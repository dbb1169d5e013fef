//! The names of a disk's two root partitions.

use core::fmt;
use core::ops::{Index, IndexMut};
use serde::{Deserialize, Serialize};

/// One of the two root partitions. It is stored as 0 or 1, and indexes arrays that have one item for each.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(into = "u8", try_from = "u8")]
pub enum SlotId {
    A = 0,
    B = 1,
}

impl SlotId {
    pub const BOTH: [Self; 2] = [Self::A, Self::B];

    pub fn other(self) -> Self {
        match self {
            Self::A => Self::B,
            Self::B => Self::A,
        }
    }
}

impl fmt::Display for SlotId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(["A", "B"][*self])
    }
}

impl From<SlotId> for u8 {
    fn from(id: SlotId) -> Self {
        id as Self
    }
}

impl TryFrom<u8> for SlotId {
    type Error = &'static str;

    fn try_from(stored: u8) -> Result<Self, Self::Error> {
        Self::BOTH.get(usize::from(stored)).copied().ok_or("a slot is 0 or 1")
    }
}

impl<T> Index<SlotId> for [T; 2] {
    type Output = T;

    fn index(&self, id: SlotId) -> &T {
        &self[id as usize]
    }
}

impl<T> IndexMut<SlotId> for [T; 2] {
    fn index_mut(&mut self, id: SlotId) -> &mut T {
        &mut self[id as usize]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slot_is_stored_as_its_index() {
        assert_eq!(serde_json::to_string(&SlotId::BOTH).unwrap(), "[0,1]");
        assert_eq!(serde_json::from_str::<[SlotId; 2]>("[0,1]").unwrap(), SlotId::BOTH);
        assert!(serde_json::from_str::<SlotId>("2").is_err());
    }
}
