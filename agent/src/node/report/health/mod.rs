//! Watches the health of the machine: its disks, its network card, and how its last boots ended.

/// Asks NVMe disks for their SMART log.
mod nvme;
/// Counts restarts without a shutdown.
pub mod restarts;
/// Wake-on-LAN in the network card.
mod wake;

use crate::clock::unix_ms;
use crate::state::{BootRecord, Root};
use crate::tasks::Task;
use muster_protocol::health::Health;
use restarts::Boots;
use std::sync::{Arc, Mutex, PoisonError};

const AGAIN_MS: u64 = 600_000;

#[derive(Debug, Default)]
pub(crate) struct HealthWatch {
    /// What other programs said last.
    found: Arc<Mutex<Health>>,
    asking: Task<()>,
    boots: Option<Boots>,
}

impl HealthWatch {
    /// Returns what is known, and asks again in the background when it is time.
    pub(crate) fn look(&mut self, root: &Root, boot: &BootRecord, now_ms: u64) -> Health {
        let now_unix = unix_ms() / 1000;
        self.asking.repeat(now_ms, AGAIN_MS, || {
            self.boots = self.boots.take().or_else(|| restarts::service_starts(root, now_unix));
            let (root, found) = (root.clone(), self.found.clone());
            // The network of an adopted machine is its owner's.
            let (port, is_ours) = (boot.interface.clone(), !boot.adopted);
            Task::start(async move {
                let wake_on_lan = match port {
                    Some(port) => wake::look(&root, &port, is_ours).await,
                    None => None,
                };
                let new = Health { disks: nvme::disks(&root).await, wake_on_lan, ..Health::default() };
                *found.lock().unwrap_or_else(PoisonError::into_inner) = new;
            })
        });
        let unclean_restarts = self.boots.as_ref().map(|boots| boots.unclean_this_week(now_unix));
        Health { unclean_restarts, ..self.found.lock().unwrap_or_else(PoisonError::into_inner).clone() }
    }
}
