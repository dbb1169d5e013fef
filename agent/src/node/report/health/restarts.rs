//! Counts restarts without a shutdown. They are the only trace that a frozen machine leaves.
//!
//! A file names the boot in which the service runs, and a shutdown stops the service, which takes the name out. So a new
//! boot that finds a name there knows how the last one ended.

use crate::state::Root;
use muster_protocol::wire::{Growing, Wire};
use serde::{Deserialize, Serialize};

const BOOTS: &str = "/var/lib/muster/boots";
const BOOT_ID: &str = "/proc/sys/kernel/random/boot_id";
const WEEK_S: u64 = 7 * 86_400;
const KEPT: usize = 1000;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Boots {
    /// The kernel's ID of the boot in which the service was started and not stopped.
    pub running: Option<String>,
    /// When each restart without a shutdown was noticed, as Unix time.
    pub unclean: Vec<u64>,
}

impl Wire for Boots {
    type Form = Growing;
}

impl Boots {
    fn started(mut self, boot: &str, now_unix: u64) -> Self {
        if self.running.replace(boot.into()).is_some_and(|last| last != boot) {
            self.unclean.push(now_unix);
        }
        self.unclean.drain(..self.unclean.len().saturating_sub(KEPT));
        self
    }

    pub(super) fn unclean_this_week(&self, now_unix: u64) -> u32 {
        let recent = self.unclean.iter().filter(|at| at.abs_diff(now_unix) < WEEK_S);
        u32::try_from(recent.count()).unwrap_or(u32::MAX)
    }
}

/// `None` if nothing can be counted here. A damaged file starts over.
pub(super) fn service_starts(root: &Root, now_unix: u64) -> Option<Boots> {
    let boot = String::from_utf8(root.read(BOOT_ID).ok()??).ok()?;
    let boots = root.load::<Boots>(BOOTS).ok().flatten().unwrap_or_default().started(boot.trim(), now_unix);
    save(root, &boots).then_some(boots)
}

/// Makes no file: a machine that has left the cluster has none any more.
pub(crate) fn service_stops(root: &Root) {
    if let Ok(Some(boots)) = root.load::<Boots>(BOOTS) {
        save(root, &Boots { running: None, ..boots });
    }
}

fn save(root: &Root, boots: &Boots) -> bool {
    root.save(BOOTS, boots)
        .inspect_err(|error| tracing::warn!(%error, "cannot track unclean restarts"))
        .is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{sample_of, scratch};
    use muster_protocol::health::Health;
    use muster_protocol::status::Evidence;

    #[test]
    fn only_a_new_boot_after_no_shutdown_counts_and_only_for_a_week() {
        let root = scratch();
        assert_eq!(service_starts(&root, 0), None, "boots cannot be told apart");
        service_stops(&root);
        assert!(!root.exists(BOOTS));
        let start = |boot: &str, day: u64| {
            root.write(BOOT_ID, boot.as_bytes(), 0o644).unwrap();
            service_starts(&root, day * 86_400).unwrap().unclean_this_week(day * 86_400)
        };
        assert_eq!(start("a", 1), 0);
        assert_eq!(start("a", 1), 0, "only the service has crashed");
        service_stops(&root);
        assert_eq!(start("b", 1), 0, "it was shut down");
        assert_eq!([start("c", 2), start("d", 3), start("e", 4)], [1, 2, 3]);
        let health = Health { unclean_restarts: Some(start("e", 8)), ..Health::default() };
        let said = Evidence { health, ..Evidence::default() }.warnings().to_lines();
        assert!(said[0].starts_with("3 unclean restarts this week (hint: "), "{said:?}");
        assert_eq!(start("e", 10), 1);
        root.write(BOOTS, b"\x01{", 0o600).unwrap();
        assert_eq!(start("f", 10), 0);
    }

    #[test]
    fn the_boots_that_d9ec3ee4_recorded_are_read() {
        let boots: Boots = sample_of("d9ec3ee4", "nodes/mini-pc-1").load(BOOTS).unwrap().unwrap();
        assert!(boots.running.is_some());
    }
}
