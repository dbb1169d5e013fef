//! Creates the data partition's ext4 file system with its first files, with `mke2fs -d`.
//!
//! mke2fs gets the whole disk and an offset. So the partition's device node need not exist yet, nothing must
//! be mounted, and tests can use a file. A resumed install simply creates the file system again.

use super::seed::{Content, SeedFile};
use crate::disk::device::{Disk, read};
use crate::disk::plan::Partition;
use crate::durable::write_whole;
use crate::program::{FileSystemTool, Program};
use crate::remove::remove_tree;
use std::fs::{self, DirBuilder, Permissions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::{Path, PathBuf};

#[derive(Debug, thiserror::Error)]
pub enum DataError {
    #[error("cannot stage the initial files in {folder}")]
    Stage { folder: PathBuf, source: io::Error },
    #[error("cannot run mke2fs on the disk")]
    Run(#[source] io::Error),
    #[error("mke2fs failed ({status}): {said}")]
    Failed { status: String, said: String },
    #[error("disk I/O failed")]
    Disk(#[source] io::Error),
    #[error("the new file system is not valid: {why}")]
    ReadBack { why: &'static str },
}

/// `mke2fs` is the path of the program, `stage` a temporary directory for the files. It must be in memory.
pub fn make(
    disk: &mut dyn Disk,
    part: &Partition,
    seeds: &[SeedFile],
    mke2fs: &Path,
    stage: &Path,
) -> Result<(), DataError> {
    let staged = StagingFolder::new(stage, seeds)
        .map_err(|source| DataError::Stage { folder: stage.into(), source })?;
    let mut outcome = Ok(());
    disk.lend(&mut |path| {
        let output = command(mke2fs, path, part, &staged.0).run_blocking()?;
        if !output.status.success() {
            let said = String::from_utf8_lossy(&output.stderr).trim().to_owned();
            outcome = Err(DataError::Failed { status: output.status.to_string(), said });
        }
        Ok(())
    })
    .map_err(DataError::Run)?;
    outcome?;
    // mke2fs has written everything. This also flushes the disk's own cache.
    disk.flush().map_err(DataError::Disk)?;
    check(disk, part)
}

fn command(mke2fs: &Path, disk: &Path, part: &Partition, stage: &Path) -> Program {
    let uuid = part.guid;
    let mut command = Program::without_timeout(FileSystemTool::Mke2fs(mke2fs));
    command
        .args(["-q", "-F", "-t", "ext4", "-b", "4096", "-m", "1", "-L", part.name])
        .args(["-U", &uuid.to_string()])
        // A fixed hash seed gives the same result each time. Discarding can take minutes on some disks.
        .args(["-E", &format!("offset={},hash_seed={uuid},nodiscard,root_owner=0:0", part.bytes.start)])
        .arg("-d")
        .arg(stage)
        .arg(disk)
        .arg(format!("{}k", (part.bytes.end - part.bytes.start) / 1024));
    command
}

/// Reads the superblock back and checks that it is the new file system's, and clean.
pub fn check(disk: &mut dyn Disk, part: &Partition) -> Result<(), DataError> {
    let block = read(disk, part.bytes.start, 4096).map_err(DataError::Disk)?;
    let superblock = &block[1024..2048];
    if superblock[0x38..0x3a] != [0x53, 0xef] {
        return Err(DataError::ReadBack { why: "it has no ext4 superblock" });
    }
    if superblock[0x68..0x78] != part.guid.big_endian() {
        return Err(DataError::ReadBack { why: "its UUID does not match" });
    }
    // Bit 0 of the state means "cleanly unmounted".
    if superblock[0x3a] & 1 == 0 {
        return Err(DataError::ReadBack { why: "it is not clean" });
    }
    Ok(())
}

/// A temporary directory with the first files. Removed when dropped.
struct StagingFolder(PathBuf);

impl StagingFolder {
    fn new(folder: &Path, seeds: &[SeedFile]) -> io::Result<Self> {
        // An earlier attempt may have left the directory.
        remove_tree(folder)?;
        DirBuilder::new().mode(0o700).create(folder)?;
        let stage = Self(folder.into());
        for seed in seeds {
            let path = folder.join(seed.path);
            match &seed.what {
                Content::Folder => DirBuilder::new().mode(0o700).create(&path)?,
                Content::File(bytes) => write_whole(&path, bytes, 0o600)?,
            }
            fs::set_permissions(&path, Permissions::from_mode(seed.mode))?;
        }
        // The root of the file system gets this directory's mode.
        fs::set_permissions(folder, Permissions::from_mode(0o755))?;
        Ok(stage)
    }
}

impl Drop for StagingFolder {
    fn drop(&mut self) {
        // An error does no harm: the directory is in memory and the machine reboots soon.
        remove_tree(&self.0).unwrap_or_default();
    }
}
