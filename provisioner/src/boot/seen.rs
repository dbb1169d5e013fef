//! Remembers machines that boot over the network and are not declared. In memory only.

use super::firmware::Firmware;
use muster_protocol::ids::Mac;
use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

#[derive(Debug, Default)]
pub struct UndeclaredMachines {
    by_mac: BTreeMap<Mac, UndeclaredMachine>,
    /// When the recent lines of the log were written.
    logged: Vec<SystemTime>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct UndeclaredMachine {
    pub first: SystemTime,
    pub last: SystemTime,
    pub times: u64,
    pub firmware: Firmware,
    /// Its last request got a boot answer all the same.
    pub is_answered: bool,
}

impl UndeclaredMachine {
    pub fn is_recent(&self, now: SystemTime) -> bool {
        is_recent(self.last, now)
    }
}

impl UndeclaredMachines {
    /// Notes a request of `mac`. If there are too many machines, the one is forgotten that
    /// has been silent longest.
    ///
    /// Returns whether to log it: the machine has not asked recently, and the log has room.
    pub fn note(&mut self, now: SystemTime, mac: Mac, firmware: Firmware) -> bool {
        let known = self.by_mac.get(&mac).copied();
        if known.is_none() && self.by_mac.len() >= MOST {
            let oldest = self.by_mac.iter().min_by_key(|(_, machine)| machine.last).map(|(mac, _)| *mac);
            oldest.and_then(|mac| self.by_mac.remove(&mac));
        }
        let (first, times) = known.map_or((now, 1), |known| (known.first, known.times.saturating_add(1)));
        self.by_mac.insert(mac, UndeclaredMachine { first, last: now, times, firmware, is_answered: false });
        self.logged.retain(|at| is_recent(*at, now));
        let is_logged = self.logged.len() < LOG_LINES && !known.is_some_and(|known| known.is_recent(now));
        self.logged.extend(is_logged.then_some(now));
        is_logged
    }

    pub fn note_answer(&mut self, mac: Mac) {
        self.by_mac.entry(mac).and_modify(|machine| machine.is_answered = true);
    }

    /// The newest first.
    pub fn list(&self) -> Vec<(Mac, UndeclaredMachine)> {
        let mut list: Vec<_> = self.by_mac.iter().map(|(mac, machine)| (*mac, *machine)).collect();
        list.sort_by_key(|(mac, machine)| (std::cmp::Reverse(machine.last), *mac));
        list
    }
}

/// `then` can be after `now`, if the clock was set back.
fn is_recent(then: SystemTime, now: SystemTime) -> bool {
    now.duration_since(then).unwrap_or_else(|ahead| ahead.duration()) < RECENT
}

/// Room for a thousand machines. They need about 64 kB.
pub const MOST: usize = 1024;
/// Long enough to power on several machines and walk back to the desk.
const RECENT: Duration = Duration::from_secs(30 * 60);
/// The most lines that are logged within [`RECENT`].
const LOG_LINES: usize = 20;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::boot::firmware::{BootMethod, FirmwareArch};
    use muster_protocol::ids::Arch;

    const FIRMWARE: Firmware = Firmware { method: BootMethod::Pxe, arch: FirmwareArch::Uefi(Arch::X86_64) };

    fn mac(n: u32) -> Mac {
        let [a, b, c, d] = n.to_be_bytes();
        Mac([2, 0, a, b, c, d])
    }

    #[test]
    fn a_machine_is_logged_once_and_a_flood_only_in_part() {
        let (mut seen, now) = (UndeclaredMachines::default(), SystemTime::UNIX_EPOCH);
        assert_eq!([0, 0, 1].map(|n| seen.note(now, mac(n), FIRMWARE)), [true, false, true]);
        assert_eq!((2..1000).filter(|n| seen.note(now, mac(*n), FIRMWARE)).count(), LOG_LINES - 2);
        assert!(seen.note(now + RECENT, mac(0), FIRMWARE));
    }

    #[test]
    fn the_silent_longest_is_forgotten_first() {
        let mut seen = UndeclaredMachines::default();
        let at = |n: u32| SystemTime::UNIX_EPOCH + Duration::from_secs(n.into());
        for n in 0..1024 {
            seen.note(at(n), mac(n), FIRMWARE);
        }
        seen.note(at(2000), mac(0), FIRMWARE);
        seen.note(at(2001), mac(5000), FIRMWARE);
        let list = seen.list();
        assert_eq!(list.len(), 1024);
        assert_eq!((list[0].0, list[1].0, list[1].1.times), (mac(5000), mac(0), 2));
        assert!(!list.iter().any(|(have, _)| *have == mac(1)), "the oldest is gone");
    }
}
