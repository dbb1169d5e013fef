//! The names of the cluster's servers, in a marked block of the machine's own `/etc/hosts`. Everything else in that
//! file belongs to the machine.

use crate::state::{Root, StateError};
use std::fs;
use std::os::unix::fs::PermissionsExt;

pub(crate) const HOSTS: &str = "/etc/hosts";
const BEGIN: &str = "# muster: the cluster's servers; this block is written again when they change\n";
const END: &str = "# muster: end\n";

/// Writes the block, or removes it if there are no `names`. Some systems write the file again at each boot, so this is
/// repeated at each start of the service.
pub(crate) fn write(root: &Root, names: &str) -> Result<(), StateError> {
    let old = root.read(HOSTS)?.unwrap_or_default();
    let new = with_block(&old, names);
    if new == old {
        return Ok(());
    }
    let mode = fs::metadata(root.path(HOSTS)).map_or(0o644, |found| found.permissions().mode() & 0o7777);
    root.write(HOSTS, &new, mode)
}

/// The block comes first, so that the rest keeps every byte, also a last line without an end. It need not be UTF-8.
fn with_block(text: &[u8], names: &str) -> Vec<u8> {
    let rest = without_block(text);
    if names.is_empty() { rest } else { [BEGIN.as_bytes(), names.as_bytes(), END.as_bytes(), &rest].concat() }
}

fn without_block(text: &[u8]) -> Vec<u8> {
    let Some((before, block)) = split_at(text, BEGIN) else { return text.into() };
    // Somebody removed the end: only the first line is surely ours.
    let after = split_at(block, END).map_or(block, |(_, after)| after);
    [before, after].concat()
}

/// What is before and after the first `mark`.
fn split_at<'a>(text: &'a [u8], mark: &str) -> Option<(&'a [u8], &'a [u8])> {
    let at = text.windows(mark.len()).position(|part| part == mark.as_bytes())?;
    Some((&text[..at], &text[at + mark.len()..]))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::scratch;

    /// With a comment in Latin-1.
    const OWN: &[u8] = b"# m\xe1quina\n127.0.0.1 localhost\n127.0.1.1 spark";
    const NAMES: &str = "10.77.0.11 mini-pc-1\n";

    #[test]
    fn the_rest_of_the_file_keeps_every_byte() {
        let with = with_block(OWN, NAMES);
        assert_eq!(with, [BEGIN.as_bytes(), NAMES.as_bytes(), END.as_bytes(), OWN].concat());
        assert_eq!(with_block(&with, NAMES), with, "written once");
        let printer = b"\n10.0.0.9 printer\n";
        assert_eq!(with_block(&[&with, &printer[..]].concat(), ""), [OWN, printer].concat());
        assert_eq!(with_block(OWN, ""), OWN);
    }

    #[test]
    fn a_block_without_its_end_takes_nothing_with_it() {
        assert_eq!(with_block(&[BEGIN.as_bytes(), OWN].concat(), ""), OWN);
    }

    #[test]
    fn the_mode_stays() {
        let root = scratch();
        root.write(HOSTS, OWN, 0o664).unwrap();
        write(&root, NAMES).unwrap();
        assert_eq!(fs::metadata(root.path(HOSTS)).unwrap().permissions().mode() & 0o7777, 0o664);
        write(&root, "").unwrap();
        assert_eq!(root.read(HOSTS).unwrap().unwrap(), OWN);
    }
}
