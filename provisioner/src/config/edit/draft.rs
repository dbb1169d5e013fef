//! Checks a changed `cluster.toml`, and replaces the file with it in one step.

use super::EditError;
use crate::config::checked::Config;
use crate::config::{ConfigError, parse, text};
use crate::durable::{NewFile, PRIVATE};
use std::fs::{self, File, TryLockError};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{MetadataExt, fchown};
use std::path::{Path, PathBuf};

/// A valid change that is not saved yet.
#[derive(Debug)]
pub struct Draft {
    path: PathBuf,
    old: Vec<u8>,
    /// In the encoding of `old`.
    new: Vec<u8>,
    /// What `config::load` gives after [`Self::save`].
    pub config: Config,
}

impl Draft {
    /// Refuses a change that makes the file invalid, or adds unusable values.
    pub fn new(
        path: &Path,
        change: impl FnOnce(&str) -> Result<String, EditError>,
    ) -> Result<Self, EditError> {
        let unreadable = |source| ConfigError::Unreadable { path: path.into(), source };
        let decode = |bytes: &[u8]| text::decode(bytes).map_err(|why| unreadable(io::Error::other(why)));
        let old = text::read_config_bytes(path).map_err(unreadable)?;
        let text = decode(&old)?;
        let encoding = Encoding::of(&old, &text);
        let encoding =
            encoding.ok_or_else(|| unreadable(io::Error::other("its encoding cannot be preserved")))?;
        let new = encoding.encode(&change(&text)?);
        let name = path.display().to_string();
        let accepted = parse(&name, &text).map(|config| config.unusable).unwrap_or_default();
        let config = parse(&name, &decode(&new)?).and_then(|config| config.usable(&name, &accepted));
        Ok(Self { path: path.into(), old, new, config: config.map_err(EditError::Invalid)? })
    }

    /// After a crash, the file is the old one or the new one. Its mode and owner stay, and so does a link to it.
    pub fn save(&self) -> Result<(), EditError> {
        let failed = |source: io::Error| match source.kind() {
            ErrorKind::ResourceBusy => EditError::Mounted(self.path.clone()),
            _ => EditError::Unwritable { path: self.path.clone(), source },
        };
        if fs::read(&self.path).is_ok_and(|now| now == self.new) {
            return Ok(());
        }
        let target = fs::canonicalize(&self.path).map_err(failed)?;
        // A rename alone would also replace a write-protected file.
        let old = File::options().write(true).open(&target).map_err(failed)?;
        // Another muster is saving it, or has just replaced the file that this lock is on.
        let is_locked = matches!(old.try_lock(), Err(TryLockError::WouldBlock));
        let is_changed = || fs::read(&target).map(|now| now != self.old).map_err(failed);
        if is_locked || is_changed()? {
            return Err(EditError::Changed(self.path.clone()));
        }
        let new = write_like(&old, &target, &self.new).map_err(failed)?;
        // Editors take no lock, and the flush may have taken seconds.
        if is_changed()? {
            return Err(EditError::Changed(self.path.clone()));
        }
        new.replace(&target).map_err(failed)
    }
}

/// Writes a new file beside `target`, with the owner and mode of `model`.
fn write_like(model: &File, target: &Path, bytes: &[u8]) -> io::Result<NewFile> {
    let new = NewFile::beside(target, bytes, PRIVATE)?;
    let model = model.metadata()?;
    fchown(&new.file, Some(model.uid()), Some(model.gid()))?;
    new.file.set_permissions(model.permissions())?;
    new.file.sync_all()?;
    Ok(new)
}

/// A byte order.
type Utf16 = fn(u16) -> [u8; 2];

/// What [`text::decode`] has taken out of a file.
#[derive(Clone, Copy)]
struct Encoding {
    /// `None` for UTF-8.
    utf16: Option<Utf16>,
    mark: &'static str,
    line_end: &'static str,
}

impl Encoding {
    /// The one that gives these very bytes.
    fn of(bytes: &[u8], text: &str) -> Option<Self> {
        let units: [Option<Utf16>; 3] = [None, Some(u16::to_le_bytes), Some(u16::to_be_bytes)];
        let forms = [("", "\n"), ("\u{feff}", "\n"), ("", "\r"), ("\u{feff}", "\r")];
        let all = units.map(|utf16| forms.map(|(mark, line_end)| Self { utf16, mark, line_end }));
        all.into_iter().flatten().find(|encoding| encoding.encode(text) == bytes)
    }

    fn encode(self, text: &str) -> Vec<u8> {
        let text = [self.mark, &text.replace('\n', self.line_end)].concat();
        match self.utf16 {
            Some(unit) => text.encode_utf16().flat_map(unit).collect(),
            None => text.into_bytes(),
        }
    }
}
