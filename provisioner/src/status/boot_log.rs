//! Keeps the last packets and files of all boots in memory, for `muster support-bundle`.

use crate::api::history::BootLine;
use crate::boot::event::{BootEvent, BootEventKind};
use std::collections::VecDeque;
use std::time::UNIX_EPOCH;

/// Some boots of a few dozen machines; below 1 MB.
const KEPT: usize = 1000;
/// Firmware repeats itself; a line that is among so many newest ones is only counted.
const SAME: usize = 16;

#[derive(Debug, Default)]
pub struct BootLog(VecDeque<BootLine>);

impl BootLog {
    pub fn note(&mut self, event: &BootEvent) {
        // Nodes fetch images in many pieces over the same port; those are no boots.
        if let BootEventKind::HttpStart { name } | BootEventKind::HttpDone { name, .. } = &event.what
            && !name.ends_with(".efi")
        {
            return;
        }
        let since = event.at.duration_since(UNIX_EPOCH).unwrap_or_default();
        let mut line = BootLine {
            at_unix_ms: u64::try_from(since.as_millis()).unwrap_or(u64::MAX),
            mac: event.mac.map(|mac| mac.to_string()),
            from: event.peer.to_string(),
            what: event.what.to_string(),
            times: 1,
        };
        let same =
            |known: &BootLine| (&known.mac, &known.from, &known.what) == (&line.mac, &line.from, &line.what);
        let oldest = self.0.len().saturating_sub(SAME);
        if let Some(at) = self.0.iter().skip(oldest).position(same)
            && let Some(known) = self.0.remove(oldest + at)
        {
            line.times += known.times;
        }
        if self.0.len() >= KEPT {
            self.0.pop_front();
        }
        self.0.push_back(line);
    }

    /// Oldest first.
    pub fn lines(&self) -> Vec<BootLine> {
        self.0.iter().cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::IpAddr;
    use std::time::{Duration, SystemTime};

    fn event(second: u64, host: u8, what: BootEventKind) -> BootEvent {
        let at = SystemTime::UNIX_EPOCH + Duration::from_secs(second);
        BootEvent { at, mac: None, peer: IpAddr::from([10, 0, 0, host]), what }
    }

    fn tftp(name: &str) -> BootEventKind {
        BootEventKind::TftpStart { name: name.into() }
    }

    #[test]
    fn repeated_lines_are_counted_and_the_oldest_are_dropped() {
        let mut log = BootLog::default();
        for second in 0..5 {
            log.note(&event(second, 1, tftp("a.efi")));
            log.note(&event(second, 2, tftp("a.efi")));
        }
        let lines = log.lines();
        assert_eq!((lines.len(), lines[0].times, lines[0].at_unix_ms), (2, 5, 4000));
        (0..2000).for_each(|n| log.note(&event(9, 1, tftp(&format!("{n}.efi")))));
        let lines = log.lines();
        assert_eq!((lines.len(), &*lines[0].what), (KEPT, "TFTP: requests 1000.efi"));
    }

    #[test]
    fn pieces_of_images_are_no_boots() {
        let mut log = BootLog::default();
        log.note(&event(1, 1, BootEventKind::HttpStart { name: "artifact/1234".into() }));
        log.note(&event(1, 1, BootEventKind::HttpStart { name: "boot-x86_64.efi".into() }));
        assert_eq!(log.lines().len(), 1);
    }
}
