//! Keeps the clock from being earlier than a time that has surely passed, for machines with a wrong or empty clock. Later,
//! NTP or the provisioner's signed time corrects it (`node::run::time_sync`).

use crate::clock::unix_ms;
use crate::state::{CLOCK_IS_GUESS, LAST_RIGHT, Root};
use muster_protocol::signed::Trust;
use std::time::UNIX_EPOCH;

/// The Unix time in seconds for expiry checks:
/// the system clock, but never earlier than the image's build time.
pub fn now(trust: &Trust) -> u64 {
    trust.build_epoch.max(unix_ms() / 1000)
}

/// Sets the clock if it is too early. `data` has the files of the installed node, if they are mounted.
pub(super) fn floor(trust: &Trust, data: &Root) -> anyhow::Result<()> {
    let earliest = earliest(trust, data);
    if unix_ms() / 1000 < earliest {
        tracing::info!(to = earliest, "the clock was in the past; set it to the last known good time");
        crate::clock::set(earliest.saturating_mul(1000))?;
        Root::new("/").publish(CLOCK_IS_GUESS, b"")?;
    }
    Ok(())
}

/// When this image was built, or when this node last knew the right time. k3s's certificates may be newer than the image.
fn earliest(trust: &Trust, data: &Root) -> u64 {
    let written = data.path(LAST_RIGHT).metadata().and_then(|file| file.modified()).ok();
    let written = written.and_then(|at| at.duration_since(UNIX_EPOCH).ok());
    written.map_or(0, |at| at.as_secs()).max(trust.build_epoch)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{Cluster, scratch};
    use std::fs::File;
    use std::time::Duration;

    #[test]
    fn the_clock_counts_unless_it_is_below_the_images_own_time() {
        let trust = |build_epoch| Trust { build_epoch, ..Cluster::new().trust };
        assert!(now(&trust(1)).abs_diff(unix_ms() / 1000) <= 1);
        let later = unix_ms() / 1000 + 1000;
        assert_eq!(now(&trust(later)), later);
    }

    #[test]
    fn after_a_power_cut_the_clock_goes_on_where_the_node_last_knew_the_time() {
        let (root, trust) = (scratch(), Cluster::new().trust);
        assert_eq!(earliest(&trust, &root), trust.build_epoch, "it was never known");
        root.write(LAST_RIGHT, b"", 0o600).unwrap();
        let file = File::options().write(true).open(root.path(LAST_RIGHT)).unwrap();
        for (written, expected) in [(300 * 86_400, 300 * 86_400), (-5, 0)] {
            let at = trust.build_epoch.saturating_add_signed(written);
            file.set_modified(UNIX_EPOCH + Duration::from_secs(at)).unwrap();
            assert_eq!(earliest(&trust, &root), trust.build_epoch.saturating_add_signed(expected));
        }
    }
}
