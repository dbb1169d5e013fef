//! `muster backup`: writes the provisioner's backup to a file. The nodes keep the same one.

use super::client::Client;
use super::exit::Failure;
use super::{Common, print};
use crate::api::routes;
use crate::store::partial::Partial;
use anyhow::Context;
use clap::Args;
use std::io::Write;
use std::path::{Path, PathBuf};

#[derive(Debug, Args)]
pub(super) struct BackupArgs {
    /// The file to write; an existing backup is replaced
    #[arg(value_name = "FILE")]
    file: PathBuf,
}

pub(super) fn run(common: &Common, args: &BackupArgs) -> Result<(), Failure> {
    let bytes = Client::new(common)?.download(routes::BACKUP)?;
    write(&args.file, &bytes).with_context(|| format!("cannot write `{}`", args.file.display()))?;
    print::note(&format!(
        "{} written to `{}`; only the recovery key can decrypt it",
        print::bytes(bytes.len() as u64),
        args.file.display()
    ));
    Ok(())
}

/// The old file stays until the new one is complete.
pub(super) fn write(file: &Path, bytes: &[u8]) -> std::io::Result<()> {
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_backup_is_not_written_into_a_folder_that_is_missing() {
        let folder = tempfile::tempdir().unwrap();
        let usb = folder.path().join("usb");
        assert!(write(&usb.join("backup"), b"one").is_err() && !usb.exists());
        std::fs::create_dir(&usb).unwrap();
        write(&usb.join("backup"), b"two").unwrap();
        assert_eq!(std::fs::read(usb.join("backup")).unwrap(), b"two");
    }
}
