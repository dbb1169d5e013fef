//! Unpacks a verified `tar.zst` into a directory and saves a list of all files with their digests.

use super::layout::is_unused;
use crate::durable::make_folder;
use crate::node::artifacts::download::{copy_hashed, digest_of};
use muster_protocol::ids::Digest;
use muster_protocol::wire::{self, Growing, Wire};
use ruzstd::decoding::StreamingDecoder;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use std::fs::{self, OpenOptions};
use std::io::{self, BufRead, Read, Write};
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt, symlink};
use std::path::{Component, Path, PathBuf};
use tar::{Archive, EntryType};

/// The name of the list. It is written last, so its presence means that unpacking is complete.
pub const CONTENTS: &str = ".muster-contents";
/// The prefix of all paths in the archive.
const PREFIX: &str = "opt/kata";

#[derive(Debug, thiserror::Error)]
pub enum UnpackError {
    #[error("cannot read the archive")]
    Archive(#[from] io::Error),
    #[error("`{path}` has the unsupported type {kind:?}")]
    Kind { path: String, kind: char },
    #[error("`{path}` is outside the target directory")]
    Path { path: String },
    #[error("the archive has no files in {PREFIX}")]
    Empty,
    #[error("cannot write {}", path.display())]
    Write { path: PathBuf, source: io::Error },
}

/// The list of unpacked files.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Contents {
    pub archive: Digest,
    pub files: Vec<Unpacked>,
}

impl Wire for Contents {
    type Form = Growing;
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Unpacked {
    pub path: String,
    pub what: UnpackedKind,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "kebab-case")]
pub enum UnpackedKind {
    File { mode: u32, digest: Digest },
    Symlink { target: String },
}

impl Contents {
    pub fn read(folder: &Path) -> Option<Self> {
        wire::decode(&fs::read(folder.join(CONTENTS)).ok()?).ok()
    }

    /// Whether all files are still as they were unpacked.
    pub fn is_intact(&self, folder: &Path) -> bool {
        self.files.iter().all(|file| {
            let path = folder.join(&file.path);
            match &file.what {
                UnpackedKind::Symlink { target } => {
                    fs::read_link(&path).is_ok_and(|found| found == Path::new(target))
                }
                UnpackedKind::File { mode, digest } => {
                    let fits = path
                        .symlink_metadata()
                        .is_ok_and(|found| found.is_file() && found.permissions().mode() & 0o7777 == *mode);
                    fits && digest_of(&path).is_ok_and(|found| found == *digest)
                }
            }
        })
    }
}

/// Unpacks into `folder`, which must be empty. Skips what only other shims use.
pub fn unpack(archive: Digest, zst: impl BufRead, folder: &Path) -> Result<(), UnpackError> {
    let mut tar = Archive::new(Frames::Between(zst));
    let mut files = Vec::new();
    for entry in tar.entries()? {
        let mut entry = entry?;
        let kind = entry.header().entry_type();
        if kind == EntryType::XGlobalHeader {
            continue;
        }
        let named = text(&entry.path_bytes())?;
        let path = match inside(&named)? {
            Some(path) => path,
            None if kind == EntryType::Directory => continue,
            None => return Err(UnpackError::Path { path: named }),
        };
        if is_unused(&path) {
            continue;
        }
        let to = folder.join(&path);
        let io = |source| UnpackError::Write { path: to.clone(), source };
        if let Some(parent) = to.parent() {
            no_link_on_the_way(folder, parent, &named)?;
            make_folder(parent).map_err(io)?;
        }
        let what = match kind {
            EntryType::Directory => {
                no_link_on_the_way(folder, &to, &named)?;
                make_folder(&to).map_err(io)?;
                continue;
            }
            EntryType::Symlink => {
                let target = text(&entry.link_name_bytes().unwrap_or_default())?;
                symlink(&target, &to).map_err(io)?;
                UnpackedKind::Symlink { target }
            }
            EntryType::Link => {
                let target = text(&entry.link_name_bytes().unwrap_or_default())?;
                let target = inside(&target)?.ok_or(UnpackError::Path { path: target })?;
                fs::hard_link(folder.join(&target), &to).map_err(io)?;
                let first: Option<&Unpacked> = files.iter().find(|file: &&Unpacked| file.path == target);
                first.map(|file| file.what.clone()).ok_or(UnpackError::Path { path: target })?
            }
            EntryType::Regular | EntryType::Continuous => {
                // Remove setuid bits, and write permission for group and others.
                let mode = entry.header().mode()? & 0o755;
                UnpackedKind::File { mode, digest: write_file(&mut entry, &to, mode).map_err(io)? }
            }
            other => return Err(UnpackError::Kind { path: named, kind: char::from(other.as_byte()) }),
        };
        files.push(Unpacked { path, what });
    }
    if files.is_empty() {
        return Err(UnpackError::Empty);
    }
    let list = folder.join(CONTENTS);
    let write = |source| UnpackError::Write { path: list.clone(), source };
    let mut file = fs::File::create(&list).map_err(write)?;
    file.write_all(&wire::encode(&Contents { archive, files })).map_err(write)?;
    file.sync_all().map_err(write)
}

fn write_file(from: &mut impl Read, to: &Path, mode: u32) -> io::Result<Digest> {
    let mut file = OpenOptions::new().write(true).create_new(true).mode(mode).open(to)?;
    file.set_permissions(fs::Permissions::from_mode(mode))?;
    let mut hasher = Sha256::new();
    copy_hashed(from, &mut file, &mut hasher)?;
    Ok(Digest(hasher.finalize().into()))
}

/// A name in the archive.
fn text(bytes: &[u8]) -> Result<String, UnpackError> {
    match std::str::from_utf8(bytes) {
        Ok(text) if !text.is_empty() => Ok(text.into()),
        Ok(_) | Err(_) => Err(UnpackError::Path { path: String::from_utf8_lossy(bytes).into() }),
    }
}

/// The path relative to `opt/kata`, or `None` for that directory and its parents.
fn inside(path: &str) -> Result<Option<String>, UnpackError> {
    let bad = || UnpackError::Path { path: path.into() };
    let mut parts = Vec::new();
    for part in Path::new(path).components() {
        match part {
            Component::CurDir => {}
            Component::Normal(part) => parts.push(part.to_str().ok_or_else(bad)?),
            Component::RootDir | Component::ParentDir | Component::Prefix(_) => return Err(bad()),
        }
    }
    match parts.as_slice() {
        ["opt", "kata", rest @ ..] if !rest.is_empty() => Ok(Some(rest.join("/"))),
        [] | ["opt"] | ["opt", "kata"] => Ok(None),
        _elsewhere => Err(bad()),
    }
}

/// Refuses paths through a symlink.
/// With one in the archive, a later file could be written outside the directory.
fn no_link_on_the_way(folder: &Path, to: &Path, named: &str) -> Result<(), UnpackError> {
    let Ok(below) = to.strip_prefix(folder) else { return Err(UnpackError::Path { path: named.into() }) };
    let mut at = folder.to_path_buf();
    for part in below.components() {
        at.push(part);
        if at.symlink_metadata().is_ok_and(|found| found.is_symlink()) {
            return Err(UnpackError::Path { path: named.into() });
        }
    }
    Ok(())
}

/// Decompresses several zstd frames in a row, as `zstd` with threads makes them.
///
/// The end of the input is an error. A complete tar archive has an end mark, and nothing is read after it. The
/// tar crate would take an archive that was cut off for a shorter one.
enum Frames<R: BufRead> {
    Between(R),
    Inside(Box<StreamingDecoder<R, ruzstd::decoding::FrameDecoder>>),
    Ended,
}

impl<R: BufRead> Read for Frames<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if buffer.is_empty() {
            return Ok(0);
        }
        loop {
            match std::mem::replace(self, Self::Ended) {
                Self::Ended => return Err(io::ErrorKind::UnexpectedEof.into()),
                Self::Between(mut source) => {
                    if source.fill_buf()?.is_empty() {
                        return Err(io::ErrorKind::UnexpectedEof.into());
                    }
                    let decoder = StreamingDecoder::new(source).map_err(io::Error::other)?;
                    *self = Self::Inside(Box::new(decoder));
                }
                Self::Inside(mut decoder) => match decoder.read(buffer)? {
                    0 => *self = Self::Between(decoder.into_inner()),
                    n => {
                        *self = Self::Inside(decoder);
                        return Ok(n);
                    }
                },
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::kata::testing::{header, tar, zst};
    use crate::testing::scratch;

    fn run(entries: &[(&str, char, &str)], folder: &Path) -> Result<(), UnpackError> {
        run_tar(&tar(entries), folder)
    }

    fn run_tar(tar: &[u8], folder: &Path) -> Result<(), UnpackError> {
        fs::create_dir(folder).unwrap();
        unpack(Digest([0; 32]), zst(tar).as_slice(), folder)
    }

    #[test]
    fn files_and_links_come_out_with_a_list_that_holds() {
        let root = scratch();
        let folder = root.path("/k");
        let entries = [
            ("./opt/kata/", '5', ""),
            ("./opt/kata/bin/shim", '0', "binary"),
            ("opt/kata/bin/kata", '2', "shim"),
            ("opt/kata/bin/cloud-hypervisor", '0', "unused"),
            ("opt/kata/bin/again", '1', "opt/kata/bin/shim"),
        ];
        run(&entries, &folder).unwrap();
        let contents = Contents::read(&folder).unwrap();
        assert_eq!(contents.files.len(), 3);
        assert!(!folder.join("bin/cloud-hypervisor").exists());
        assert!(contents.is_intact(&folder));
        assert_eq!(fs::read(folder.join("bin/kata")).unwrap(), b"binary");
        fs::write(folder.join("bin/shim"), "bXnary").unwrap();
        assert!(!contents.is_intact(&folder));
    }

    #[test]
    fn several_frames_are_one_archive() {
        let root = scratch();
        let bytes = tar(&[("opt/kata/a", '0', "one"), ("opt/kata/b", '0', "two")]);
        let (first, second) = bytes.split_at(700);
        let joined = [zst(first), zst(second)].concat();
        make_folder(&root.path("/k")).unwrap();
        unpack(Digest([0; 32]), joined.as_slice(), &root.path("/k")).unwrap();
        assert_eq!(fs::read(root.path("/k/b")).unwrap(), b"two");
    }

    #[test]
    fn nothing_leaves_the_directory() {
        let outside = scratch();
        let target = outside.path("/x").display().to_string();
        for entries in [
            vec![("opt/kata/../../x", '0', "1")],
            vec![("/opt/kata/x", '0', "1")],
            vec![("etc/passwd", '0', "1")],
            vec![("opt/kata/l", '2', outside.as_path().to_str().unwrap()), ("opt/kata/l/x", '0', "1")],
            vec![("opt/kata/l", '2', "/tmp"), ("opt/kata/l/", '5', "")],
            vec![("opt/kata/l", '2', &*target), ("opt/kata/l", '0', "1")],
            vec![("opt/kata/h", '1', "../../etc/passwd")],
            vec![("opt/kata/h", '1', "opt/kata/missing")],
        ] {
            let root = scratch();
            assert!(run(&entries, &root.path("/k")).is_err(), "{entries:?}");
            assert_eq!(fs::read_dir(outside.as_path()).unwrap().count(), 0);
        }
    }

    #[test]
    fn an_archive_cut_anywhere_has_no_list() {
        let bytes = zst(&tar(&[("opt/kata/a", '0', &"x".repeat(3000)), ("opt/kata/b", '0', "y")]));
        for at in 0..bytes.len() {
            let root = scratch();
            make_folder(&root.path("/k")).unwrap();
            assert!(unpack(Digest([0; 32]), &bytes[..at], &root.path("/k")).is_err(), "{at}");
            assert_eq!(Contents::read(&root.path("/k")), None);
        }
    }

    #[test]
    fn pax_and_gnu_long_names_are_used() {
        let root = scratch();
        let long = format!("opt/kata/{}end", "x/".repeat(100));
        let record = |length: usize| format!("{length} path={long}\n");
        let record = record(record(100).len());
        let mut bytes = tar(&[("pax", 'x', &record), ("short", '0', "1")]);
        bytes.truncate(bytes.len() - 1024);
        bytes.extend(tar(&[("@LongLink", 'L', &format!("{long}2\0")), ("short", '0', "2")]));
        run_tar(&bytes, &root.path("/k")).unwrap();
        let paths = Contents::read(&root.path("/k")).unwrap().files.into_iter().map(|file| file.path);
        let long = long.strip_prefix("opt/kata/").unwrap();
        assert_eq!(paths.collect::<Vec<_>>(), [long.to_owned(), format!("{long}2")]);
    }

    #[test]
    fn damage_at_any_byte_is_an_error_or_another_archive_but_no_panic() {
        let good = tar(&[("opt/kata/a", '0', "hello"), ("opt/kata/l", '2', "a")]);
        for at in 0..good.len() {
            let mut bad = good.clone();
            bad[at] ^= 0xff;
            let root = scratch();
            let _either = run_tar(&bad, &root.path("/k"));
        }
    }

    #[test]
    fn an_archive_without_its_end_is_refused_though_it_was_compressed_well() {
        let good = tar(&[("opt/kata/a", '0', "hello"), ("opt/kata/b", '0', &"x".repeat(1000))]);
        // The end mark has two blocks of zeros. One is enough.
        for at in 0..good.len() - 512 {
            let root = scratch();
            assert!(run_tar(&good[..at], &root.path("/k")).is_err(), "{at}");
        }
    }

    #[test]
    fn a_device_is_refused() {
        let root = scratch();
        let device = [header("opt/kata/dev", '3', 0, ""), vec![0; 1024]].concat();
        let refused = run_tar(&device, &root.path("/k"));
        assert!(matches!(refused, Err(UnpackError::Kind { kind: '3', .. })), "{refused:?}");
    }

    #[test]
    fn an_archive_of_something_else_is_refused() {
        let root = scratch();
        assert!(matches!(run(&[("opt/kata", '5', "")], &root.path("/k")), Err(UnpackError::Empty)));
    }
}
