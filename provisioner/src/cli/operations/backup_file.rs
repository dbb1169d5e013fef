//! Writes a backup of the provisioner to a file.

use crate::store::partial::Partial;
use std::io::Write;
use std::path::Path;

/// The old file stays until the new one is complete.
pub(crate) fn write_backup(file: &Path, bytes: &[u8]) -> std::io::Result<()> {
    // `persist` takes only the last name, and would turn `usb/` into a file `usb`.
    if file.as_os_str().as_encoded_bytes().ends_with(b"/") {
        return Err(std::io::ErrorKind::NotADirectory.into());
    }
    let folder = file.parent().filter(|folder| *folder != Path::new("")).unwrap_or(Path::new("."));
    // This fails if the directory is missing. Otherwise it would be made here, and not on the missing USB stick.
    let mut partial = Partial::create(&folder.canonicalize()?)?;
    partial.write_all(bytes)?;
    partial.persist(file)
}
