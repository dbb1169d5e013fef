//! Opens the store for a command that can also ask the provisioner that holds it.

use super::provisioner::Client;
use crate::api::routes;
use crate::cli::clock::pause;
use crate::cli::options::Common;
use crate::cli::terminal::exit::{Code, Failure};
use crate::store::keys::{KeyError, read_provisioner_keys};
use crate::store::state_dir::StateDir;
use crate::store::{Store, StoreError};
use std::time::{Duration, Instant};

const PATIENCE: Duration = Duration::from_secs(10);
const PROBE: Duration = Duration::from_secs(2);

/// Like [`Store::open`], but waits while its holder cannot be reached. That is another command, a provisioner that has not
/// opened its ports yet, or one that is about to exit. A container or systemd may start one at any moment.
pub(crate) fn open_store(common: &Common) -> Result<Store, StoreError> {
    let (path, began) = (StateDir::new(&common.state).store(), Instant::now());
    loop {
        let opened = Store::open(&path);
        let is_held = matches!(opened, Err(StoreError::Held { .. }));
        // After a timeout it listens, and the caller has its own limit.
        let is_absent = |failure: Failure| failure.is_transient() && failure.code != Code::TimedOut;
        if !is_held || began.elapsed() > PATIENCE || !probe(common, PROBE).is_err_and(is_absent) {
            return opened;
        }
        pause();
    }
}

/// Fails if a file that the provisioner needs for its start is missing or damaged, or if its disk is full.
pub(crate) fn check_for_loss(common: &Common) -> Result<(), Failure> {
    if let Err(error @ KeyError::Lost { .. }) = read_provisioner_keys(&StateDir::new(&common.state)) {
        return Err(error.into());
    }
    match open_store(common) {
        Err(error) if error.is_loss() || error.is_disk_full() => Err(error.into()),
        Ok(_) | Err(_) => Ok(()),
    }
}

/// Whether a provisioner holds this state directory, and answers.
pub(crate) fn is_served(common: &Common) -> bool {
    matches!(open_store(common), Err(StoreError::Held { .. })) && probe(common, PATIENCE).is_ok()
}

fn probe(common: &Common, limit: Duration) -> Result<(), Failure> {
    Client::new(common)?.call_within(&routes::IMAGES, &(), limit).map(drop)
}
