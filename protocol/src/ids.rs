//! Names, numbers and digests. Each is checked once, when it is parsed.

use crate::hex;
use alloc::{string::String, vec::Vec};
use core::{fmt, net::Ipv4Addr, str::FromStr};
use serde::{Deserialize, Serialize};

/// A byte array of fixed length: hexadecimal text in JSON and TOML, raw bytes in postcard.
macro_rules! hex_id {
    ($(#[$doc:meta])* $name:ident, $len:literal) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub struct $name(pub [u8; $len]);

        impl core::fmt::Display for $name {
            fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
                f.write_str(&$crate::hex::write(&self.0))
            }
        }

        impl core::fmt::Debug for $name {
            fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
                write!(f, concat!(stringify!($name), "({})"), self)
            }
        }

        impl core::str::FromStr for $name {
            type Err = $crate::ids::BadId;
            fn from_str(text: &str) -> Result<Self, $crate::ids::BadId> {
                let bytes = $crate::hex::read(text).and_then(|bytes| bytes.try_into().ok());
                bytes.map(Self).ok_or_else(|| $crate::ids::BadId::Hex { text: text.into(), bytes: $len })
            }
        }

        $crate::hex::text_or_bytes!($name, $len);
    };
}
pub(crate) use hex_id;

/// Why a text is not a valid ID.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BadId {
    #[error(
        "`{text}` is not a node name: use 1 to 40 characters (a-z, 0-9 and `-`), starting and ending with a letter or digit"
    )]
    NodeName { text: String },
    #[error("`{text}` is not a MAC address such as 52:54:00:00:00:11")]
    Mac { text: String },
    #[error("`{text}` is not a fingerprint such as ABCD-EFGH-IJKL-MNOP")]
    Fingerprint { text: String },
    #[error("`{text}` is not {bytes} bytes of hexadecimal")]
    Hex { text: String, bytes: usize },
    #[error("`{text}` is not an address with its prefix length such as 10.77.0.11/24")]
    Cidr { text: String },
    #[error("`{text}` is not a number such as 1.0.12")]
    Number { text: String },
    #[error("`{text}` is not one of {known}")]
    Word { text: String, known: &'static str },
}

hex_id!(
    /// Identifies a cluster: 16 random bytes made by `muster init`.
    ClusterId,
    16
);
hex_id!(
    /// SHA-256 of a file or a message body.
    Digest,
    32
);
hex_id!(
    /// Identifies one start of a process or machine. It is random, so a new value means a restart.
    InstanceId,
    8
);

impl Digest {
    /// SHA-256 of `bytes`.
    pub fn of(bytes: &[u8]) -> Self {
        use sha2::Digest as _;
        Self(sha2::Sha256::digest(bytes).into())
    }
}

/// Serializes a type as its `Display` text.
macro_rules! as_text {
    ($name:ident) => {
        impl serde::Serialize for $name {
            fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                serializer.collect_str(self)
            }
        }

        impl<'de> serde::Deserialize<'de> for $name {
            fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                String::deserialize(deserializer)?.parse().map_err(serde::de::Error::custom)
            }
        }
    };
}

/// A node's name: a DNS label (RFC 1123), short enough for k3s to append a suffix for the name of the etcd member.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct NodeName(String);

impl NodeName {
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl FromStr for NodeName {
    type Err = BadId;
    fn from_str(text: &str) -> Result<Self, BadId> {
        let inner = |c: u8| c.is_ascii_lowercase() || c.is_ascii_digit() || c == b'-';
        let edge = |c: Option<&u8>| c.is_some_and(|c| *c != b'-');
        let bytes = text.as_bytes();
        if (1..=40).contains(&bytes.len())
            && bytes.iter().all(|c| inner(*c))
            && edge(bytes.first())
            && edge(bytes.last())
        {
            Ok(Self(text.into()))
        } else {
            Err(BadId::NodeName { text: text.into() })
        }
    }
}

as_text!(NodeName);

impl fmt::Display for NodeName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl fmt::Debug for NodeName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// An Ethernet address.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Mac(pub [u8; 6]);

impl fmt::Display for Mac {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [a, b, c, d, e, g] = self.0;
        write!(f, "{a:02x}:{b:02x}:{c:02x}:{d:02x}:{e:02x}:{g:02x}")
    }
}

impl fmt::Debug for Mac {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl FromStr for Mac {
    type Err = BadId;
    fn from_str(text: &str) -> Result<Self, BadId> {
        let bad = || BadId::Mac { text: text.into() };
        // Labels, firmwares and switches write 525400000011, 5254.0000.0011 or 525400-000011.
        let groups: Vec<&str> = text.trim().split([':', '-', '.', ' ']).collect();
        let is_known = [1, 2, 3, 6].contains(&groups.len());
        if !is_known || groups.iter().any(|group| group.len() * groups.len() != 12) {
            return Err(bad());
        }
        hex::read(&groups.concat()).and_then(|bytes| bytes.try_into().ok()).map(Self).ok_or_else(bad)
    }
}

as_text!(Mac);

/// An IPv4 address with its prefix length.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub struct Cidr {
    pub address: Ipv4Addr,
    pub prefix: u8,
}

impl Cidr {
    /// Takes a contiguous mask, as the kernel reports it.
    pub fn from_mask(address: Ipv4Addr, mask: Ipv4Addr) -> Self {
        Self { address, prefix: u32::from(mask).leading_ones() as u8 }
    }

    /// Whether `other` is in the same subnet.
    pub fn contains(&self, other: Ipv4Addr) -> bool {
        self.address & self.mask() == other & self.mask()
    }

    pub fn broadcast(&self) -> Ipv4Addr {
        self.address | !self.mask()
    }

    fn mask(&self) -> Ipv4Addr {
        u32::MAX.checked_shl(32 - u32::from(self.prefix)).unwrap_or(0).into()
    }
}

impl fmt::Display for Cidr {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.address, self.prefix)
    }
}

impl fmt::Debug for Cidr {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl FromStr for Cidr {
    type Err = BadId;
    fn from_str(text: &str) -> Result<Self, BadId> {
        let bad = || BadId::Cidr { text: text.into() };
        let (address, prefix) = text.split_once('/').ok_or_else(bad)?;
        let address = address.parse().map_err(|_| bad())?;
        let prefix = prefix.parse().ok().filter(|prefix| (8..=30).contains(prefix)).ok_or_else(bad)?;
        Ok(Self { address, prefix })
    }
}

as_text!(Cidr);

/// A word of a list that may grow. An older program shows a word that it does not know, and decides nothing by it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Word(String);

impl fmt::Display for Word {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.0)
    }
}

impl Word {
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl From<&'static str> for Word {
    fn from(word: &'static str) -> Self {
        Self(word.into())
    }
}

/// An enum whose variants are the same words in TOML, JSON and on screen. Postcard has the variant's index.
#[macro_export]
macro_rules! words {
    ($(#[$doc:meta])* $name:ident { $($(#[$vdoc:meta])* $variant:ident = $word:literal),+ $(,)? }) => {
        $(#[$doc])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, serde::Serialize, serde::Deserialize)]
        pub enum $name { $($(#[$vdoc])* #[serde(rename = $word)] $variant),+ }

        impl $name {
            pub const ALL: &'static [Self] = &[$(Self::$variant),+];
            pub const WORDS: &'static [(&'static str, Self)] = &[$(($word, Self::$variant)),+];
            pub fn word(self) -> &'static str {
                match self { $(Self::$variant => $word),+ }
            }
        }

        impl core::fmt::Display for $name {
            fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
                f.pad(self.word())
            }
        }

        impl From<$name> for $crate::ids::Word {
            fn from(word: $name) -> Self {
                word.word().into()
            }
        }

        impl PartialEq<$name> for $crate::ids::Word {
            fn eq(&self, other: &$name) -> bool {
                self.as_str() == other.word()
            }
        }

        impl core::str::FromStr for $name {
            type Err = $crate::ids::BadId;
            fn from_str(text: &str) -> Result<Self, $crate::ids::BadId> {
                match text {
                    $($word => Ok(Self::$variant),)+
                    text => Err($crate::ids::BadId::Word { text: text.into(), known: concat!($("`", $word, "` "),+) }),
                }
            }
        }
    };
}
pub(crate) use words;

words!(
    /// What a node does in the cluster.
    Role { Server = "server", Worker = "worker" }
);
words!(
    /// Processor architecture, with the kernel's names.
    Arch { X86_64 = "x86_64", Aarch64 = "aarch64" }
);

/// A counter that keeps rising when keys are rotated or the store is restored: compared as (delegation, generation, n).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Number {
    /// The number of the root key's delegation. It is compared first, so every number of a new online key is higher.
    pub delegation: u32,
    /// Rises with every restore of the provisioner's store.
    pub generation: u32,
    pub n: u64,
}

impl fmt::Display for Number {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}.{}", self.delegation, self.generation, self.n)
    }
}

impl FromStr for Number {
    type Err = BadId;
    fn from_str(text: &str) -> Result<Self, BadId> {
        let bad = || BadId::Number { text: text.into() };
        let [delegation, generation, n] = text.split('.').collect::<Vec<_>>()[..] else { return Err(bad()) };
        match (delegation.parse(), generation.parse(), n.parse()) {
            (Ok(delegation), Ok(generation), Ok(n)) => Ok(Self { delegation, generation, n }),
            (_, _, _) => Err(bad()),
        }
    }
}

as_text!(Number);

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::string::ToString;

    #[test]
    fn a_node_name_is_a_dns_label() {
        for good in ["a", "mini-pc-1", "0", "x9"] {
            assert_eq!(good.parse::<NodeName>().unwrap().as_str(), good);
        }
        for bad in ["", "-a", "a-", "A", "a.b", "ä", "a b", &"a".repeat(41)] {
            assert!(bad.parse::<NodeName>().is_err(), "{bad}");
        }
    }

    #[test]
    fn a_mac_round_trips_through_text() {
        let mac: Mac = "52:54:00:AA:00:11".parse().unwrap();
        assert_eq!(mac.to_string(), "52:54:00:aa:00:11");
        for same in
            ["525400AA0011", "52-54-00-aa-00-11", "5254.00aa.0011", "525400-AA0011", " 52 54 00 AA 00 11 "]
        {
            assert_eq!(same.parse(), Ok(mac), "{same}");
        }
        for bad in [
            "",
            "52:54",
            "52:54:00:00:00:1g",
            "52540000001",
            "52:54:00:00:00:111",
            "5:254:00:00:00:11",
            "ää54:00:00",
        ] {
            assert!(bad.parse::<Mac>().is_err(), "{bad}");
        }
    }

    #[test]
    fn numbers_compare_by_delegation_first() {
        let number = |delegation, generation, n| Number { delegation, generation, n };
        assert!(number(1, 0, 0) > number(0, 9, 9));
        assert!(number(0, 1, 0) > number(0, 0, 99));
        assert!(number(0, 0, 2) > number(0, 0, 1));
    }

    #[test]
    fn a_cidr_knows_its_link() {
        let cidr: Cidr = "10.77.0.11/24".parse().unwrap();
        assert!(cidr.contains("10.77.0.254".parse().unwrap()));
        assert!(!cidr.contains("10.77.1.1".parse().unwrap()));
        for bad in ["10.77.0.11", "10.77.0.11/33", "10.77.0/24", "10.77.0.11/0", "::1/64"] {
            assert!(bad.parse::<Cidr>().is_err(), "{bad}");
        }
    }

    #[test]
    fn a_cidr_is_made_from_any_mask_and_knows_its_broadcast() {
        let [own, near, far] = [[10, 77, 0, 11], [10, 77, 0, 10], [10, 77, 0, 9]].map(Ipv4Addr::from);
        for (mask, prefix, broadcast, held) in [
            ([255, 255, 255, 255], 32, [10, 77, 0, 11], [true, false, false]),
            ([255, 255, 255, 254], 31, [10, 77, 0, 11], [true, true, false]),
            ([255, 255, 255, 0], 24, [10, 77, 0, 255], [true, true, true]),
            ([0, 0, 0, 0], 0, [255, 255, 255, 255], [true, true, true]),
        ] {
            let cidr = Cidr::from_mask(own, mask.into());
            assert_eq!(cidr, Cidr { address: own, prefix });
            assert_eq!(cidr.broadcast(), Ipv4Addr::from(broadcast), "{cidr}");
            assert_eq!([own, near, far].map(|other| cidr.contains(other)), held, "{cidr}");
        }
    }
}
