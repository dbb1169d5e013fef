//! Reads sysfs attributes as clean, short text, because firmware strings end up on consoles and in logs.

use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};

/// How many bytes of an attribute are read.
const MAX_READ: u64 = 4096;
/// The maximum length of a text in bytes.
const MAX_TEXT: usize = 128;

/// One attribute as clean text. `None` if it is missing, unreadable or blank.
pub(crate) fn attribute(path: impl AsRef<Path>) -> Option<String> {
    Some(clean(&bytes(path)?)).filter(|text| !text.is_empty())
}

/// The raw bytes of one attribute, at most 4 KiB.
pub(super) fn bytes(path: impl AsRef<Path>) -> Option<Vec<u8>> {
    let mut bytes = Vec::new();
    File::open(path).ok()?.take(MAX_READ).read_to_end(&mut bytes).ok()?;
    Some(bytes)
}

/// One attribute as a number, decimal or with `0x`.
pub(crate) fn number(path: impl AsRef<Path>) -> Option<u64> {
    let text = attribute(path)?;
    match text.strip_prefix("0x") {
        Some(hex) => u64::from_str_radix(hex, 16).ok(),
        None => text.parse().ok(),
    }
}

/// True only if the attribute is `1`.
pub(crate) fn flag(path: impl AsRef<Path>) -> bool {
    number(path) == Some(1)
}

/// The file name of a symlink's target, such as the driver of a device.
pub(crate) fn link_name(path: impl AsRef<Path>) -> Option<String> {
    let target = std::fs::read_link(path).ok()?;
    Some(clean(target.file_name()?.as_encoded_bytes())).filter(|text| !text.is_empty())
}

/// At most `limit` entries of a directory, in natural order.
pub(crate) fn entries(folder: &Path, limit: usize) -> Vec<(String, PathBuf)> {
    let Ok(entries) = std::fs::read_dir(folder) else { return Vec::new() };
    let mut found: Vec<_> = entries
        .filter_map(Result::ok)
        .filter_map(|entry| Some((entry.file_name().into_string().ok()?, entry.path())))
        .collect();
    found.sort_by(|a, b| natural(&a.0).cmp(&natural(&b.0)));
    found.truncate(limit);
    found
}

/// A sort key that puts eth10 after eth9.
fn natural(name: &str) -> (&str, usize, &str) {
    let stem = name.trim_end_matches(|c: char| c.is_ascii_digit());
    (stem, name.len(), &name[stem.len()..])
}

/// Removes control characters, invalid UTF-8 and repeated blanks, and cuts at [`MAX_TEXT`] bytes.
pub(crate) fn clean(bytes: &[u8]) -> String {
    let text = String::from_utf8_lossy(bytes);
    let mut out = String::new();
    for c in text.chars() {
        // With invisible characters such as direction marks, one string could look like another.
        let hidden = matches!(u32::from(c), 0xad | 0x200b..=0x200f | 0x2028..=0x202e | 0x2060..=0x206f | 0xfeff | 0xe0000..=0xe0fff);
        if hidden || c == char::REPLACEMENT_CHARACTER || (c.is_control() && !c.is_whitespace()) {
            continue;
        }
        if c.is_whitespace() {
            if !out.is_empty() && !out.ends_with(' ') {
                out.push(' ');
            }
        } else if out.len() + c.len_utf8() <= MAX_TEXT {
            out.push(c);
        } else {
            break;
        }
    }
    out.truncate(out.trim_end().len());
    out
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn control_bytes_and_escapes_are_gone() {
        assert_eq!(clean(b"  ACME\x1b[31m \t Box\0\n"), "ACME[31m Box");
        assert_eq!(clean(b"\xff\xfe\x80"), "");
        assert_eq!(clean("a\u{202e}b".as_bytes()), "ab");
    }

    #[test]
    fn interfaces_sort_by_number() {
        let mut names = ["eth10", "eth9", "eno1", "eth0"];
        names.sort_by(|a, b| natural(a).cmp(&natural(b)));
        assert_eq!(names, ["eno1", "eth0", "eth9", "eth10"]);
    }

    proptest! {
        #[test]
        fn any_bytes_become_short_printable_text(bytes in prop::collection::vec(any::<u8>(), 0..5000)) {
            let text = clean(&bytes);
            prop_assert!(text.len() <= MAX_TEXT && !text.chars().any(char::is_control));
            prop_assert_eq!(clean(text.as_bytes()), text);
        }
    }
}
