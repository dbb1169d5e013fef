//! Calculates member and cluster IDs as etcd does, and holds the hash of a cluster's CA.
//!
//! Both IDs come from peer URLs, so a wiped first server with its old config gets THE SAME pair again. Only the CA
//! differs between the two clusters. The tests reproduce the IDs of a real k3s.

use alloc::{format, string::String, vec::Vec};
use core::fmt;
use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct MemberId(pub u64);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ClusterId(pub u64);

/// SHA-256 of what /cacerts serves.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct CaHash(pub [u8; 32]);

impl MemberId {
    /// The ID of a member. `added_at_s` is the time at which it was added, and `None` for the members of a new cluster.
    pub fn derive(peer_url: &str, added_at_s: Option<u64>) -> Self {
        let mut text = format!("{peer_url}etcd-cluster");
        if let Some(s) = added_at_s {
            text.push_str(&format!("{s}"));
        }
        Self(id_of(text.as_bytes()))
    }
}

impl ClusterId {
    /// The id of a new cluster of these members.
    pub fn derive(members: &[MemberId]) -> Self {
        let mut sorted: Vec<u64> = members.iter().map(|m| m.0).collect();
        sorted.sort_unstable();
        let bytes: Vec<u8> = sorted.iter().flat_map(|id| id.to_be_bytes()).collect();
        Self(id_of(&bytes))
    }
}

impl CaHash {
    /// 64 hexadecimal digits.
    pub fn parse(hex: &str) -> Option<Self> {
        if hex.len() != 64 || !hex.is_ascii() {
            return None;
        }
        let mut out = [0; 32];
        for (i, byte) in out.iter_mut().enumerate() {
            *byte = u8::from_str_radix(hex.get(2 * i..2 * i + 2)?, 16).ok()?;
        }
        Some(Self(out))
    }

    /// The CA of a new cluster.
    pub fn random(mut next: impl FnMut() -> u64) -> Self {
        let mut out = [0; 32];
        for chunk in out.chunks_mut(8) {
            chunk.copy_from_slice(&next().to_be_bytes());
        }
        Self(out)
    }

    pub fn hex(&self) -> String {
        self.0.iter().map(|b| format!("{b:02x}")).collect()
    }
}

impl fmt::Debug for CaHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "CaHash({}…)", &self.hex()[..12])
    }
}

/// etcd takes the first eight bytes of the SHA-1.
fn id_of(bytes: &[u8]) -> u64 {
    digest(&SHA1_FOR_LEGACY_USE_ONLY, bytes).as_ref()[..8].iter().fold(0, |n, b| (n << 8) | u64::from(*b))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// As in timelines/split-by-cluster-init.txt.
    #[test]
    fn the_recorded_first_server_gets_its_recorded_ids() {
        let member = MemberId::derive("https://10.99.0.11:2380", None);
        assert_eq!(member, MemberId(3_420_929_696_581_089_811));
        assert_eq!(ClusterId::derive(&[member]), ClusterId(14_582_655_591_186_328_306));
    }

    #[test]
    fn an_added_member_s_id_depends_on_the_second() {
        let url = "https://10.99.0.12:2380";
        assert_ne!(MemberId::derive(url, Some(1)), MemberId::derive(url, Some(2)));
    }

    #[test]
    fn a_ca_hash_round_trips_through_hex() {
        let ca = CaHash::random(|| 0x0102_0304_0506_0708);
        assert_eq!(CaHash::parse(&ca.hex()), Some(ca));
        assert_eq!(CaHash::parse("zz"), None);
    }
}
