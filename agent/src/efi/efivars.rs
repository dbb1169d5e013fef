//! EFI variables through efivarfs. Each is a file that begins with four bytes of attributes.
//!
//! The kernel makes most files immutable, so that `rm -rf` cannot damage the firmware. To change one, clear
//! that flag first. A variable must be written with a single write. After each mount, all variables are
//! readable by everybody (0644), so the mode of one with a secret must be changed at each boot.

use super::bootentry::Variables;
use crate::immutable::{is_immutable, set_immutable};
use nix::sys::statfs::{FsType, fstatfs};
use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

/// EFI_GLOBAL_VARIABLE
pub const GLOBAL: &str = "8be4df61-93ca-11d2-aa0d-00e098032b8c";
/// NON_VOLATILE, BOOTSERVICE_ACCESS, RUNTIME_ACCESS
const ATTRIBUTES: u32 = 7;
/// EFIVARFS_MAGIC
const EFIVARFS: FsType = FsType(0xde5e_81e4);
/// The mode of all variables that we write. Only the node key needs it.
const SECRET: u32 = 0o600;
/// The maximum length of a variable that is read.
const LONGEST: u64 = 64 << 10;

/// The variables of one vendor GUID.
pub struct Efivars {
    folder: PathBuf,
    vendor: String,
}

impl Efivars {
    /// `None` if there is no UEFI or efivarfs is not mounted.
    pub fn at(root: &Path, vendor: &str) -> Option<Self> {
        let folder = root.join("sys/firmware/efi/efivars");
        let any = fs::read_dir(&folder).ok()?.next().is_some();
        any.then(|| Self { folder, vendor: vendor.into() })
    }

    /// The kernel mounts the variables read-only if the firmware cannot change them while a system runs.
    pub fn is_writable(&self) -> bool {
        use nix::sys::statvfs::{FsFlags, statvfs};
        statvfs(&self.folder).is_ok_and(|facts| !facts.flags().contains(FsFlags::ST_RDONLY))
    }

    /// Makes a variable readable by root only, until efivarfs is mounted again.
    /// A missing variable is no error.
    pub fn hide(&self, name: &str) -> io::Result<()> {
        let path = self.path(name);
        if !path.exists() {
            return Ok(());
        }
        let was = make_mutable(&path)?;
        fs::set_permissions(&path, fs::Permissions::from_mode(SECRET))?;
        if was {
            set_immutable(&File::open(&path)?, true)?;
        }
        let mode = fs::metadata(&path)?.permissions().mode() & 0o777;
        let stuck = io::Error::other(format!("its mode is still {mode:o}"));
        if mode == SECRET { Ok(()) } else { Err(stuck) }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.folder.join(format!("{name}-{}", self.vendor))
    }
}

impl Variables for Efivars {
    fn names(&mut self) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in fs::read_dir(&self.folder)? {
            let name = entry?.file_name().into_string().unwrap_or_default();
            names.extend(name.strip_suffix(&format!("-{}", self.vendor)).map(str::to_owned));
        }
        names.sort();
        Ok(names)
    }

    fn read(&mut self, name: &str) -> io::Result<Option<Vec<u8>>> {
        let path = self.path(name);
        match fs::metadata(&path) {
            Ok(metadata) if metadata.len() > LONGEST => {
                return Err(io::Error::new(
                    io::ErrorKind::InvalidData,
                    format!("variable {name} is too long"),
                ));
            }
            Ok(_) => (),
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(error),
        }
        let bytes = fs::read(&path)?;
        Ok(bytes.get(4..).map(<[u8]>::to_vec))
    }

    fn write(&mut self, name: &str, value: &[u8]) -> io::Result<()> {
        let path = self.path(name);
        if path.exists() {
            make_mutable(&path)?;
        }
        let mut bytes = ATTRIBUTES.to_le_bytes().to_vec();
        bytes.extend_from_slice(value);
        let mut options = OpenOptions::new();
        options.write(true).create(true).truncate(false).mode(SECRET);
        let mut file = options.open(&path)?;
        file.write_all(&bytes)?;
        // efivarfs replaces the whole variable. The plain files of container machines keep the end of a longer value.
        if fstatfs(&file).is_ok_and(|found| found.filesystem_type() != EFIVARFS) {
            file.set_len(bytes.len() as u64)?;
        }
        Ok(())
    }

    fn delete(&mut self, name: &str) -> io::Result<()> {
        let path = self.path(name);
        if !path.exists() {
            return Ok(());
        }
        make_mutable(&path)?;
        fs::remove_file(&path)
    }
}

/// Clears the immutable flag. Returns whether it was set.
fn make_mutable(path: &Path) -> io::Result<bool> {
    let file = File::open(path)?;
    let was = is_immutable(&file);
    set_immutable(&file, false).map(|()| was)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hidden_variable_is_for_root_alone_and_none_is_fine() {
        let root = tempfile::tempdir().unwrap();
        let folder = root.path().join("sys/firmware/efi/efivars");
        fs::create_dir_all(&folder).unwrap();
        fs::write(folder.join("BootOrder-x"), [0; 6]).unwrap();
        let mut variables = Efivars::at(root.path(), "vendor").unwrap();
        let mode = |name: &str| {
            let metadata = fs::metadata(folder.join(format!("{name}-vendor"))).unwrap();
            metadata.permissions().mode() & 0o777
        };
        variables.hide("Key").unwrap();
        variables.write("Key", &[1; 32]).unwrap();
        assert_eq!(mode("Key"), 0o600, "made so");
        fs::set_permissions(folder.join("Key-vendor"), fs::Permissions::from_mode(0o644)).unwrap();
        variables.hide("Key").unwrap();
        assert_eq!(mode("Key"), 0o600);
        assert_eq!(variables.read("Key").unwrap().unwrap(), [1; 32]);
        variables.write("Key", &[2; 4]).unwrap();
        assert_eq!(variables.read("Key").unwrap().unwrap(), [2; 4]);
    }
}
