//! Holds a little space and some inodes back, so that the agent can still save its small files on a full disk.
//!
//! The reserve has many pieces, because whatever filled the disk also takes the space that is freed.

use super::Root;
use crate::durable::{make_folder, write_whole};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::{fs, io};

const DIRECTORY: &str = "/var/lib/muster/reserve";
const PIECES: usize = 32;
const PIECE_BYTES: usize = 64 << 10;

impl Root {
    /// Replaces the pieces that were spent. Call this only while the disk has room.
    pub(crate) fn refill_reserve(&self) -> io::Result<()> {
        let directory = self.path(DIRECTORY);
        make_folder(&directory)?;
        for piece in (0..PIECES).map(|number| directory.join(number.to_string())) {
            if !piece.metadata().is_ok_and(|found| found.len() == PIECE_BYTES as u64) {
                // A file system that compresses would store no zeros.
                let mut bytes = vec![0; PIECE_BYTES];
                getrandom::fill(&mut bytes).map_err(io::Error::other)?;
                fs::write(piece, bytes)?;
            }
        }
        Ok(())
    }

    /// Replaces a file atomically, and spends as much of the reserve as that needs.
    pub(super) fn write_with_reserve(&self, path: &Path, bytes: &[u8], mode: u32) -> io::Result<()> {
        loop {
            let written = write_whole(path, bytes, mode);
            let is_full = written.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::StorageFull);
            if !is_full || bytes.len() > PIECE_BYTES || self.spend_piece(path).is_none() {
                return written;
            }
        }
    }

    /// `None` if no piece is left on the file system of `path`.
    fn spend_piece(&self, path: &Path) -> Option<()> {
        let device = path.ancestors().find_map(|part| part.metadata().ok())?.dev();
        let piece = fs::read_dir(self.path(DIRECTORY)).ok()?.next()?.ok()?;
        piece.metadata().ok().filter(|found| found.dev() == device)?;
        fs::remove_file(piece.path()).ok()
    }
}
