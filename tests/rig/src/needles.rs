//! Searches files for secrets with `grep`: as they are, in hexadecimal, and in base64 at each of its three alignments.

use anyhow::{Context, Result, ensure};
use nix::unistd::{Whence, lseek};
use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::process::{Command, Stdio};

/// Shorter secrets would be found by chance.
const SHORTEST: usize = 16;

#[derive(Debug, Default)]
pub struct Needles(Vec<Needle>);

#[derive(Debug)]
struct Needle {
    bytes: Vec<u8>,
    secret: usize,
    written: &'static str,
}

#[derive(Debug)]
pub struct Hit {
    /// The position of its first byte in the file.
    pub at: u64,
    pub secret: usize,
    pub written: &'static str,
}

impl Needles {
    /// Adds the values of the secret with this number.
    pub fn add(&mut self, secret: usize, values: &[Vec<u8>]) -> Result<()> {
        ensure!(values.iter().all(|value| value.len() >= SHORTEST), "too short to search for");
        for (written, bytes) in values.iter().flat_map(|value| writings(value)) {
            if self.0.iter().all(|known| known.bytes != bytes) {
                self.0.push(Needle { bytes, secret, written });
            }
        }
        Ok(())
    }

    /// Returns the hits in a file, and how many bytes it has without its holes.
    pub fn search(&self, path: &Path) -> Result<(Vec<Hit>, u64)> {
        let file = File::open(path)?;
        let mut patterns = tempfile::NamedTempFile::new()?;
        patterns
            .write_all(&self.0.iter().map(|needle| needle.pattern().1).collect::<Vec<_>>().join(&b'\n'))?;
        let matches = tempfile::NamedTempFile::new()?;
        let mut grep = Command::new("grep");
        grep.args(["--fixed-strings", "--text", "--only-matching", "--byte-offset", "--file"]);
        grep.arg(patterns.path()).env("LC_ALL", "C").stdin(Stdio::piped()).stdout(matches.reopen()?);
        let mut grep = grep.spawn().context("starting grep")?;
        let copied = copy_data(&file, grep.stdin.take().context("grep's input")?);
        let status = grep.wait()?;
        ensure!(matches!(status.code(), Some(0 | 1)), "grep ended with {status}");
        let (extents, bytes) = copied?;

        let mut hits = Vec::new();
        for line in String::from_utf8_lossy(&std::fs::read(matches.path())?).lines() {
            let at: u64 = line.split_once(':').context("grep's output")?.0.parse()?;
            let (copied, start) =
                extents.iter().rfind(|(copied, _)| *copied <= at).context("grep's offset")?;
            hits.extend(self.0.iter().filter_map(|needle| needle.confirm(&file, start + at - copied)));
        }
        Ok((hits, bytes))
    }
}

impl Needle {
    /// Its longest line, and where that begins. A key may have line feeds, which grep cannot search for.
    fn pattern(&self) -> (u64, &[u8]) {
        let line =
            self.bytes.split(|byte| *byte == b'\n').max_by_key(|line| line.len()).unwrap_or(&self.bytes);
        ((line.as_ptr().addr() - self.bytes.as_ptr().addr()) as u64, line)
    }

    /// Compares the whole needle where grep has found a pattern.
    fn confirm(&self, file: &File, found: u64) -> Option<Hit> {
        let at = found.checked_sub(self.pattern().0)?;
        let mut bytes = vec![0; self.bytes.len()];
        file.read_exact_at(&mut bytes, at).ok()?;
        (bytes == self.bytes).then_some(Hit { at, secret: self.secret, written: self.written })
    }
}

/// Copies a file without its holes. Returns where each extent begins in the copy and in the file, and the copy's length.
fn copy_data(mut file: &File, mut to: impl Write) -> Result<(Vec<(u64, u64)>, u64)> {
    let (mut extents, mut copied, mut end) = (Vec::new(), 0, 0);
    // ENXIO: the rest of the file is a hole.
    while let Ok(start) = lseek(file, end, Whence::SeekData) {
        end = lseek(file, start, Whence::SeekHole)?;
        extents.push((copied, file.seek(SeekFrom::Start(start.cast_unsigned()))?));
        copied += io::copy(&mut file.take((end - start).cast_unsigned()), &mut to)?;
    }
    Ok((extents, copied))
}

fn writings(value: &[u8]) -> Vec<(&'static str, Vec<u8>)> {
    let lower: String = value.iter().map(|byte| format!("{byte:02x}")).collect();
    let upper = lower.to_ascii_uppercase();
    let mut out =
        vec![("raw", value.to_vec()), ("hex", lower.into_bytes()), ("upper hex", upper.into_bytes())];
    for before in 0..3 {
        let standard = base64_within(value, before);
        let url = standard.iter().map(|&c| match c {
            b'+' => b'-',
            b'/' => b'_',
            other => other,
        });
        let url: Vec<u8> = url.collect();
        out.push(("base64", standard));
        out.push(("base64url", url));
    }
    out
}

/// The base64 characters that depend only on `value` when `before` other bytes come before it (RFC 4648).
fn base64_within(value: &[u8], before: usize) -> Vec<u8> {
    const ALPHABET: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";
    let first_bit = before * 8;
    let bits = value.len() * 8;
    let bit = |at: usize| (value[at / 8] >> (7 - at % 8)) & 1;
    let first = first_bit.div_ceil(6);
    let last = (first_bit + bits) / 6;
    let letter = |n: usize| {
        let sextet = (0..6).fold(0, |sextet, k| sextet << 1 | bit(n * 6 + k - first_bit));
        ALPHABET[usize::from(sextet)]
    };
    (first..last).map(letter).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// With bytes that are special for grep, and bytes that differ between the two kinds of base64.
    const SECRET: &[u8] = b"ab\n\0.*[\\\xff\xff\xff\xfb\xef\xbe\r secret\nend";

    fn hits(bytes: &[u8]) -> Vec<(usize, &'static str)> {
        let mut needles = Needles::default();
        needles.add(0, &[b"quite another secret".into()]).unwrap();
        needles.add(1, &[SECRET.into()]).unwrap();
        let mut file = tempfile::NamedTempFile::new().unwrap();
        file.write_all(bytes).unwrap();
        needles.search(file.path()).unwrap().0.iter().map(|hit| (hit.secret, hit.written)).collect()
    }

    #[test]
    fn a_planted_secret_is_found_once_in_each_encoding_and_at_each_alignment() {
        for before in 0..3 {
            let mut file = tempfile::NamedTempFile::new().unwrap();
            file.write_all(&[&b"xx"[..before], SECRET, b"yyy"].concat()).unwrap();
            for (written, encoder) in [
                ("raw", "cat"),
                ("hex", "basenc -w0 --base16 | tr A-F a-f"),
                ("upper hex", "basenc -w0 --base16"),
                ("base64", "basenc -w0 --base64"),
                ("base64url", "basenc -w0 --base64url"),
            ] {
                let encoded = Command::new("sh").args(["-c", encoder]).stdin(file.reopen().unwrap()).output();
                assert_eq!(hits(&encoded.unwrap().stdout), [(1, written)], "behind {before} bytes");
            }
        }
    }

    #[test]
    fn a_changed_byte_is_no_hit_and_a_short_secret_is_refused() {
        assert_eq!(hits(&[b"A", &SECRET[1..]].concat()), []);
        assert!(Needles::default().add(0, &[b"password".into()]).is_err());
    }
}
