//! Watches the health of the machine: its disks, its NIC, and how its last boots ended.

/// Finds dead disks, and collects the SMART logs.
mod disks;
/// Asks NVMe disks for their SMART log.
mod nvme;
/// Counts restarts without a shutdown.
pub mod restarts;
/// Wake-on-LAN in the NIC.
mod wake;

use crate::clock::unix_ms;
use crate::detect::text;
use crate::state::{BootRecord, Root};
use crate::tasks::Task;
use disks::DiskWatch;
use muster_protocol::health::{Health, WakeOnLan};
use muster_protocol::ids::Mac;
use restarts::Boots;
use std::sync::{Arc, Mutex, PoisonError};

const AGAIN_MS: u64 = 600_000;

#[derive(Debug, Default)]
pub(crate) struct HealthWatch {
    disks: DiskWatch,
    /// What ethtool said last, and for which interface it was asked.
    wake_on_lan: Arc<Mutex<Option<WakeOnLan>>>,
    port: Option<String>,
    asking: Task<()>,
    boots: Option<Boots>,
}

impl HealthWatch {
    /// Returns what is known, and asks again in the background when it is time. `macs` are the declared ones.
    pub(crate) fn look(&mut self, root: &Root, boot: &BootRecord, macs: &[Mac], now_ms: u64) -> Health {
        let now_unix = unix_ms() / 1000;
        if self.port != boot.interface {
            (self.port, self.asking) = (boot.interface.clone(), Task::default());
        }
        self.asking.repeat(now_ms, AGAIN_MS, || {
            self.boots = self.boots.take().or_else(|| restarts::service_starts(root, now_unix));
            let cards = self.port.as_ref().map(|port| wake::cards(root, port, macs)).unwrap_or_default();
            // The network of an adopted machine is its owner's.
            let (root, found, is_ours) = (root.clone(), self.wake_on_lan.clone(), !boot.adopted);
            Task::start(async move {
                let new = wake::look(&root, &cards, is_ours).await;
                *found.lock().unwrap_or_else(PoisonError::into_inner) = new;
            })
        });
        let (disks, unread_disks) = self.disks.look(root, now_ms);
        Health {
            disks,
            unread_disks,
            unclean_restarts: self.boots.as_ref().map(|boots| boots.unclean_this_week(now_unix)),
            wake_on_lan: *self.wake_on_lan.lock().unwrap_or_else(PoisonError::into_inner),
            watchdog: Some(has_active_watchdog(root)),
        }
    }
}

/// Firmware can disable the chip, and an adopted machine's systemd usually leaves it off.
fn has_active_watchdog(root: &Root) -> bool {
    let devices = text::entries(&root.path("/sys/class/watchdog"), usize::MAX);
    devices.iter().any(|(_, device)| text::attribute(device.join("state")).as_deref() == Some("active"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_watchdog_counts_only_while_it_is_armed() {
        let root = crate::testing::scratch();
        assert!(!has_active_watchdog(&root));
        for (state, is_active) in [("inactive\n", false), ("active\n", true)] {
            root.publish("/sys/class/watchdog/watchdog0/state", state.as_bytes()).unwrap();
            assert_eq!(has_active_watchdog(&root), is_active);
        }
    }
}
