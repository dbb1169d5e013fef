//! The encoding of everything that is written to a disk or sent: one byte, then the body.
//!
//! The byte is the lowest level that a reader must know, and is checked first. A [`Growing`] body is JSON: readers
//! ignore fields that they do not know. A [`Frozen`] body is postcard and never changes. docs/formats.md lists every
//! format and says how to add a field.

use alloc::{string::String, string::ToString, vec, vec::Vec};
use core::fmt;
use core::marker::PhantomData;
use serde::de::{DeserializeOwned, Deserializer, IgnoredAny, SeqAccess, Visitor};
use serde::{Deserialize, Serialize};

/// A type that is written to a disk or sent.
pub trait Wire: Serialize + DeserializeOwned {
    type Form: Form;
    /// The highest level that this program reads.
    const LEVEL: u8 = 1;
    /// The lowest level that a reader of this value must know. It is above 1 only if an older reader must not ignore a
    /// new field.
    fn level(&self) -> u8 {
        1
    }
}

/// How a body is encoded.
pub trait Form {
    fn write<T: Serialize>(level: u8, value: &T) -> Vec<u8>;
    fn read<T: DeserializeOwned>(body: &[u8]) -> Result<T, Undecodable>;
}

/// JSON: new fields have defaults, unknown ones are ignored.
pub enum Growing {}

/// postcard: small, and never changes.
pub enum Frozen {}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Undecodable {
    #[error("empty")]
    Empty,
    #[error("needs a newer version of Muster: format level {needs}, but this version supports {knows}")]
    TooNew { needs: u8, knows: u8 },
    #[error("malformed: {0}")]
    Malformed(String),
}

pub fn encode<T: Wire>(value: &T) -> Vec<u8> {
    T::Form::write(value.level(), value)
}

pub fn decode<T: Wire>(bytes: &[u8]) -> Result<T, Undecodable> {
    T::Form::read(body(bytes, T::LEVEL)?)
}

/// The bytes after the level, if a reader that knows `knows` may read them.
pub fn body(bytes: &[u8], knows: u8) -> Result<&[u8], Undecodable> {
    match bytes.split_first() {
        None => Err(Undecodable::Empty),
        Some((0, _)) => Err(Undecodable::Malformed("there is no level 0".into())),
        Some((needs, _)) if *needs > knows => Err(Undecodable::TooNew { needs: *needs, knows }),
        Some((_, body)) => Ok(body),
    }
}

impl Form for Growing {
    fn write<T: Serialize>(level: u8, value: &T) -> Vec<u8> {
        // Plain data always serializes. If it did not, every reader would refuse the empty body.
        let mut json = serde_json::to_vec(value).unwrap_or_default();
        json.insert(0, level);
        json
    }

    fn read<T: DeserializeOwned>(body: &[u8]) -> Result<T, Undecodable> {
        // The error may quote the message, which can be long.
        let cut = |error: serde_json::Error| error.to_string().chars().take(300).collect();
        serde_json::from_slice(body).map_err(|error| Undecodable::Malformed(cut(error)))
    }
}

impl Form for Frozen {
    fn write<T: Serialize>(level: u8, value: &T) -> Vec<u8> {
        // As above.
        postcard::to_extend(value, vec![level]).unwrap_or_default()
    }

    fn read<T: DeserializeOwned>(body: &[u8]) -> Result<T, Undecodable> {
        match postcard::take_from_bytes(body) {
            Ok((value, [])) => Ok(value),
            Ok(_) => Err(Undecodable::Malformed("trailing bytes".into())),
            Err(_) => Err(Undecodable::Malformed("it is truncated or has a value out of range".into())),
        }
    }
}

/// For `deserialize_with`: the first `N` entries of a list. The rest is skipped, so that a long list from an untrusted
/// sender needs little memory.
pub(crate) fn first<'de, const N: usize, T, D>(deserializer: D) -> Result<Vec<T>, D::Error>
where
    T: Deserialize<'de>,
    D: Deserializer<'de>,
{
    struct First<const N: usize, T>(PhantomData<T>);
    impl<'de, const N: usize, T: Deserialize<'de>> Visitor<'de> for First<N, T> {
        type Value = Vec<T>;
        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("a list")
        }
        fn visit_seq<A: SeqAccess<'de>>(self, mut entries: A) -> Result<Self::Value, A::Error> {
            let mut kept = Vec::new();
            while kept.len() < N {
                match entries.next_element()? {
                    Some(entry) => kept.push(entry),
                    None => return Ok(kept),
                }
            }
            while entries.next_element::<IgnoredAny>()?.is_some() {}
            Ok(kept)
        }
    }
    deserializer.deserialize_seq(First::<N, T>(PhantomData))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The same format in two releases.
    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Old {
        name: String,
    }

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct New {
        name: String,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        room: Option<u8>,
        /// A reader that does not know this field must not act.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        never: Option<String>,
    }

    impl Wire for Old {
        type Form = Growing;
    }

    impl Wire for New {
        type Form = Growing;
        const LEVEL: u8 = 2;
        fn level(&self) -> u8 {
            if self.never.is_some() { 2 } else { 1 }
        }
    }

    #[test]
    fn an_older_reader_ignores_new_fields_unless_the_level_is_higher() {
        let new = |never: Option<&str>| New { name: "a".into(), room: Some(7), never: never.map(Into::into) };
        assert_eq!(decode(&encode(&new(None))), Ok(Old { name: "a".into() }));
        let must = encode(&new(Some("wipe")));
        assert_eq!(decode::<Old>(&must), Err(Undecodable::TooNew { needs: 2, knows: 1 }));
        assert_eq!(decode(&must), Ok(new(Some("wipe"))));
        let old = encode(&Old { name: "a".into() });
        assert_eq!(decode(&old), Ok(New { name: "a".into(), room: None, never: None }));
    }

    #[test]
    fn a_long_list_is_cut_at_its_limit() {
        #[derive(Deserialize)]
        struct Few(#[serde(deserialize_with = "first::<2, _, _>")] Vec<u8>);
        assert_eq!(Growing::read::<Few>(b"[1,2,3,{\"x\":[]}]").unwrap().0, [1, 2]);
        assert_eq!(Growing::read::<Few>(b"[1]").unwrap().0, [1]);
        assert!(Growing::read::<Few>(b"[1,2,3").is_err());
    }

    #[test]
    fn an_error_does_not_quote_a_long_message() {
        let long = [b"\x01{\"name\":{\"", "x".repeat(1 << 16).as_bytes(), b"\":1}}"].concat();
        let Err(Undecodable::Malformed(why)) = decode::<Old>(&long) else { panic!("it is no text") };
        assert!(why.len() <= 300, "{}", why.len());
        assert_eq!(decode::<Old>(b""), Err(Undecodable::Empty));
        assert!(matches!(decode::<Old>(b"\0{}"), Err(Undecodable::Malformed(_))));
    }
}
