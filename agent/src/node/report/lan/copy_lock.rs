//! Lets a machine that leaves the cluster wait for the work on its copies of snapshot and backup. That work cannot be
//! cancelled, and would write into directories that are being removed.

use std::sync::Arc;
use tokio::sync::{OwnedRwLockReadGuard, RwLock};

/// Holds whether it is closed.
#[derive(Debug, Clone, Default)]
pub(crate) struct CopyLock(Arc<RwLock<bool>>);

impl CopyLock {
    /// Hold the result while writing. `None` if the machine is leaving.
    pub(crate) fn enter(&self) -> Option<OwnedRwLockReadGuard<bool>> {
        self.0.clone().try_read_owned().ok().filter(|is_closed| !**is_closed)
    }

    /// Waits until nobody writes, and lets nobody start again.
    pub(crate) async fn close(&self) {
        *self.0.write().await = true;
    }
}
