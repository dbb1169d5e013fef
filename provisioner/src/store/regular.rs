//! Opens files in directories that belong to the service's user, for root as well. That user may have put a link
//! to a file of root there, or a pipe that nobody writes to.

use nix::fcntl::OFlag;
use std::fs::{File, OpenOptions};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

#[derive(Debug, thiserror::Error)]
#[error("`{}` is {what}, so it is not used\nhint: delete it with `rm {}`, and run this again", path.display(), path.display())]
pub struct Unexpected {
    pub path: PathBuf,
    pub what: &'static str,
}

impl From<Unexpected> for io::Error {
    fn from(error: Unexpected) -> Self {
        Self::new(io::ErrorKind::InvalidInput, error)
    }
}

/// Opens a regular file. Follows no link, and does not wait for the other end of a pipe. `options` must not
/// truncate, because that would come before the check.
pub fn open(options: &mut OpenOptions, path: &Path) -> io::Result<File> {
    open_as(options, path, path)
}

fn open_as(options: &mut OpenOptions, path: &Path, shown: &Path) -> io::Result<File> {
    let unexpected = |what| io::Error::from(Unexpected { path: shown.into(), what });
    let file = match options.custom_flags((OFlag::O_NOFOLLOW | OFlag::O_NONBLOCK).bits()).open(path) {
        Err(error) if error.raw_os_error() == Some(libc::ELOOP) => return Err(unexpected("a link")),
        file => file?,
    };
    if file.metadata()?.is_file() { Ok(file) } else { Err(unexpected("not a regular file")) }
}

/// Removes a file or a link, if there is one.
pub fn remove(path: &Path) -> io::Result<()> {
    match std::fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        Ok(()) | Err(_) => Ok(()),
    }
}

/// An open directory. It stays the same directory if somebody puts a link in its place later.
#[derive(Debug)]
pub struct Folder(File);

impl Folder {
    /// Makes the directory if it is missing. It may be a link, for example to a larger disk. But if another user than root
    /// and ourselves can have planted the link, it must lead to a directory of that user.
    pub fn open(path: &Path) -> io::Result<Self> {
        let open = |flags: OFlag| File::options().read(true).custom_flags(flags.bits()).open(path);
        std::fs::create_dir_all(path)?;
        if let Ok(folder) = open(OFlag::O_DIRECTORY | OFlag::O_NOFOLLOW) {
            return Ok(Self(folder));
        }
        let folder = open(OFlag::O_DIRECTORY)?;
        let planter = std::fs::metadata(path.with_file_name("."))?.uid();
        match [0, nix::unistd::geteuid().as_raw(), folder.metadata()?.uid()].contains(&planter) {
            true => Ok(Self(folder)),
            false => Err(Unexpected { path: path.into(), what: "a link to another user's directory" }.into()),
        }
    }

    /// A path to the very directory that was opened.
    pub fn pinned(&self) -> PathBuf {
        format!("/proc/self/fd/{}", self.0.as_raw_fd()).into()
    }

    /// A path to the file of this name in the very directory that was opened.
    pub fn pin(&self, file: &Path) -> PathBuf {
        self.pinned().join(file.file_name().unwrap_or_default())
    }

    /// As [`open`], for a file in this directory.
    pub fn open_file(&self, options: &mut OpenOptions, file: &Path) -> io::Result<File> {
        open_as(options, &self.pin(file), file)
    }
}
