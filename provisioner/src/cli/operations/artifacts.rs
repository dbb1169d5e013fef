//! Reads and extends the register of images and releases, in the store or through the running provisioner.

use crate::api::artifacts::ArtifactRow;
use crate::api::routes;
use crate::cli::clients::provisioner::Client;
use crate::cli::clients::store_access::open_store;
use crate::cli::options::Common;
use crate::cli::terminal::exit::Failure;
use crate::cli::terminal::{print, spinner};
use crate::store::artifacts::{register, without_lost};
use crate::store::rows::ARTIFACTS;
use crate::store::state_dir::StateDir;
use crate::store::{Read, StoreError};

/// Registers artifacts whose files are in place, and prints them.
pub(crate) fn register_all(common: &Common, state: &StateDir, rows: &[ArtifactRow]) -> Result<(), Failure> {
    spinner::during("registering the files", || save_or_send(common, state, rows))?;
    for row in rows {
        let bytes: u64 = row.files.iter().map(|file| file.bytes).sum();
        let line = format!("{} {} {} {}", row.kind, row.arch, row.version, print::bytes(bytes));
        print::out(&format!("{}\n", print::clean(&line)))?;
    }
    Ok(())
}

/// Sends the new artifacts to the running provisioner. If none runs, adds them to the store itself.
fn save_or_send(common: &Common, state: &StateDir, rows: &[ArtifactRow]) -> Result<(), Failure> {
    match open_store(common) {
        Ok(store) => {
            let folder = state.artifacts();
            Ok(store.write(|tx| rows.iter().try_for_each(|row| register(tx, &folder, row)))?)
        }
        Err(StoreError::Held { .. }) => {
            let mut client = Client::new(common)?;
            rows.iter().try_for_each(|row| client.call(routes::REGISTER_IMAGE, row))
        }
        Err(error) => Err(error.into()),
    }
}

/// The registered artifacts, from the store or from the provisioner that uses it.
pub(crate) fn list_registered(common: &Common) -> Result<Vec<ArtifactRow>, Failure> {
    match open_store(common) {
        Ok(store) => Ok(store.view()?.all(ARTIFACTS, "")?.into_iter().map(|(_, row)| row).collect()),
        Err(error) if error.is_loss() || matches!(error, StoreError::Newer { .. }) => Err(error.into()),
        // A provisioner uses the store, or it runs as another user or on another host. Ask it.
        Err(_) => Client::new(common)?.get(routes::IMAGES),
    }
}

/// The registered artifacts whose files are in this host's state directory.
pub(crate) fn list_available(common: &Common) -> Result<Vec<ArtifactRow>, Failure> {
    Ok(without_lost(&StateDir::new(&common.state).artifacts(), list_registered(common)?)?)
}
