//! `muster backup`: writes the provisioner's backup to a file. The nodes keep the same one.

use crate::api::routes;
use crate::cli::clients::provisioner::Client;
use crate::cli::operations::backup_file::write_backup;
use crate::cli::options::Common;
use crate::cli::terminal::exit::Failure;
use crate::cli::terminal::print;
use anyhow::Context;
use clap::Args;
use std::path::PathBuf;

#[derive(Debug, Args)]
pub(crate) struct BackupArgs {
    /// The file to write; an existing backup is replaced
    #[arg(value_name = "FILE")]
    file: PathBuf,
}

pub(crate) fn run(common: &Common, args: &BackupArgs) -> Result<(), Failure> {
    let bytes = Client::new(common)?.download(routes::BACKUP)?;
    write_backup(&args.file, &bytes).with_context(|| format!("cannot write `{}`", args.file.display()))?;
    print::note(&format!(
        "{} written to `{}`; only the recovery key can decrypt it",
        print::bytes(bytes.len() as u64),
        args.file.display()
    ));
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_backup_is_not_written_into_a_folder_that_is_missing() {
        let folder = tempfile::tempdir().unwrap();
        let usb = folder.path().join("usb");
        assert!(write_backup(&usb.join("backup"), b"one").is_err() && !usb.exists());
        std::fs::create_dir(&usb).unwrap();
        write_backup(&usb.join("backup"), b"two").unwrap();
        assert_eq!(std::fs::read(usb.join("backup")).unwrap(), b"two");
    }
}
