//! Text as users, editors and Windows save it, paste it and send it through a pipe.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;
use zeroize::Zeroizing;

/// The API accepts no larger request, so a larger `cluster.toml` could not be applied.
const MAX_CONFIG_BYTES: u64 = 1 << 20;

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum NotText {
    #[error("line {line} is not valid UTF-8\nhint: save the file as UTF-8")]
    OtherEncoding { line: usize },
    #[error("it contains a NUL byte, so it is not a text file")]
    Binary,
}

/// Reads a file as [`decode`] does.
pub fn read(path: &Path) -> io::Result<String> {
    let bytes = Zeroizing::new(std::fs::read(path)?);
    decode(&bytes).map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))
}

/// Like [`read`], with the size limit of `cluster.toml`.
pub fn read_config(path: &Path) -> io::Result<String> {
    decode(&read_config_bytes(path)?).map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))
}

/// Counts while it reads, because the file may be a pipe.
pub(super) fn read_config_bytes(path: &Path) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    File::open(path)?.take(MAX_CONFIG_BYTES + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > MAX_CONFIG_BYTES {
        let why = "it is larger than 1 MiB\nhint: shorten it, or name the right file with --config";
        return Err(io::Error::new(io::ErrorKind::InvalidData, why));
    }
    Ok(bytes)
}

/// UTF-8 or UTF-16, with a byte-order mark or without. Windows' Notepad and PowerShell write all of these.
pub fn decode(bytes: &[u8]) -> Result<String, NotText> {
    let utf16 = |bytes: &[u8], unit: fn([u8; 2]) -> u16| {
        let (pairs, rest) = bytes.as_chunks();
        let text = rest.is_empty().then(|| char::decode_utf16(pairs.iter().copied().map(unit)).collect());
        text.and_then(Result::ok).ok_or(NotText::Binary)
    };
    let text = match bytes {
        [0xff, 0xfe, rest @ ..] => utf16(rest, u16::from_le_bytes)?,
        [0xfe, 0xff, rest @ ..] => utf16(rest, u16::from_be_bytes)?,
        [1..=255, 0, ..] => utf16(bytes, u16::from_le_bytes)?,
        [0, 1..=255, ..] => utf16(bytes, u16::from_be_bytes)?,
        _ => {
            let bytes = bytes.strip_prefix(b"\xef\xbb\xbf").unwrap_or(bytes);
            let other = |error: std::str::Utf8Error| {
                let before = bytes[..error.valid_up_to()].iter().filter(|byte| **byte == b'\n');
                NotText::OtherEncoding { line: before.count() + 1 }
            };
            std::str::from_utf8(bytes).map_err(other)?.to_owned()
        }
    };
    match text {
        text if text.contains('\0') => Err(NotText::Binary),
        // Some programs end lines only with this character.
        text if text.contains('\r') && !text.contains('\n') => Ok(Zeroizing::new(text).replace('\r', "\n")),
        text => Ok(text),
    }
}

/// The number of the first character that nobody sees, or that only looks like a blank: `U+200B`. Web pages, chats and
/// PDFs bring them along.
pub fn invisible(text: &str) -> Option<String> {
    let found = text.chars().find(|c| match *c {
        // Unicode: Default_Ignorable_Code_Point, and letters without a glyph.
        '\u{ad}' | '\u{34f}' | '\u{61c}' | '\u{115f}' | '\u{1160}' | '\u{17b4}' | '\u{17b5}' => true,
        '\u{180b}'..='\u{180f}' | '\u{200b}'..='\u{200f}' | '\u{202a}'..='\u{202e}' => true,
        '\u{2060}'..='\u{206f}' | '\u{2800}' | '\u{3164}' | '\u{fe00}'..='\u{fe0f}' | '\u{feff}' => true,
        '\u{ffa0}' | '\u{fff0}'..='\u{fffb}' | '\u{1bca0}'..='\u{1bca3}' | '\u{1d173}'..='\u{1d17a}' => true,
        '\u{e0000}'..='\u{e0fff}' => true,
        ' ' | '\t' | '\r' | '\n' => false,
        c => c.is_whitespace() || c.is_control(),
    });
    found.map(|c| format!("U+{:04X}", u32::from(c)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_usual_encodings_are_read_and_others_are_named() {
        let text = "a = \"ü\"\r\n";
        let utf16 = |unit: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(unit).collect::<Vec<u8>>();
        let (little, big) = (utf16(u16::to_le_bytes), utf16(u16::to_be_bytes));
        for (mark, bytes) in [
            (&b""[..], text.as_bytes()),
            (b"\xef\xbb\xbf", text.as_bytes()),
            (b"\xff\xfe", &little),
            (b"\xfe\xff", &big),
            (b"", &little),
            (b"", &big),
        ] {
            assert_eq!(decode(&[mark, bytes].concat()).as_deref(), Ok(text), "{mark:x?} {bytes:x?}");
        }
        assert_eq!(decode(b"a = 1\nb = \"\xfc\"\n"), Err(NotText::OtherEncoding { line: 2 }));
        for binary in [&b"PK\x03\x04\0"[..], b"\xff\xfea", b"\xff\xfe\x00\xd8", b"\xff\xfea\0\0\0", b"\0\0"] {
            assert_eq!(decode(binary), Err(NotText::Binary), "{binary:x?}");
        }
        assert_eq!(decode(b"").as_deref(), Ok(""));
        assert_eq!(decode(b"a = 1\rb = 2\r").as_deref(), Ok("a = 1\nb = 2\n"));
    }

    #[test]
    fn invisible_characters_are_found() {
        for (text, found) in [
            ("a\u{8}", "U+0008"),
            ("a\u{a0}b", "U+00A0"),
            ("\u{200b}a", "U+200B"),
            ("a\u{feff}", "U+FEFF"),
            ("a\u{ad}", "U+00AD"),
            ("a\u{3000}", "U+3000"),
            ("a\u{e0001}", "U+E0001"),
        ] {
            assert_eq!(invisible(text).as_deref(), Some(found));
        }
        assert_eq!(invisible(" aüß漢\t🔑\r\n"), None);
    }
}
