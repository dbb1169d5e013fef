//! Decides from a port's own counters whether it hangs, and when and how it is reset. Pure.
//!
//! What the port receives does not matter. One on a silent LAN still completes its transmissions.

use crate::node::run::sickness::Onset;

/// A driver resets its NIC after each transmit timeout. This many in the window show that it has not helped.
const MAX_TIMEOUTS: usize = 3;
const TIMEOUT_WINDOW_MS: u64 = 180_000;
const STALL_MS: u64 = 30_000;
/// The pause after a reset doubles with each further one.
const FIRST_PAUSE_MS: u64 = 60_000;
const MAX_PAUSE_MS: u64 = 3_600_000;
/// A port that hangs again within this time after its pause needs more than the last reset.
const RELAPSE_MS: u64 = 600_000;
/// For this time after the last reset, the status reports the resets, and they lengthen the next pause.
const REMEMBERED_MS: u64 = 86_400_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum PortReading {
    Counters(TransmitCounters),
    /// Its PCI device answers no read.
    OffBus,
    /// It has no interface any more.
    Gone,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct TransmitCounters {
    pub(super) has_link: bool,
    pub(super) timeouts: u64,
    pub(super) packets: u64,
    /// What the NIC was given, and has not confirmed.
    pub(super) queued_bytes: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(super) enum Hang {
    #[error("its transmissions kept timing out")]
    Timeouts,
    #[error("it had stopped sending")]
    Stall,
    #[error("it had hung, and then found no link")]
    NoLink,
    #[error("it had dropped off the PCI bus")]
    OffBus,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ResetMethod {
    /// The interface stays, and so does everything on top of it.
    RestartLink,
    RebindDriver,
    RescanBus,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct LastReset {
    pub(super) count: u32,
    pub(super) why: Hang,
    method: ResetMethod,
    at_ms: u64,
}

#[derive(Debug, Default)]
pub(super) struct PortHistory {
    last: Option<TransmitCounters>,
    timeouts_ms: Vec<u64>,
    stall: Onset,
    off_bus: Onset,
    /// It has sent nothing since a timeout or a reset. Only then does a missing link count.
    is_suspect: bool,
    no_link: Onset,
    pub(super) reset: Option<LastReset>,
}

impl PortHistory {
    /// Notes a reading, and returns the reset that is due now.
    pub(super) fn handle(&mut self, reading: PortReading, now_ms: u64) -> Option<ResetMethod> {
        self.reset.take_if(|last| now_ms > last.at_ms + REMEMBERED_MS);
        let why = self.find_hang(reading, now_ms)?;
        let pause_end_ms = self
            .reset
            .map(|last| last.at_ms + (FIRST_PAUSE_MS << (last.count - 1).min(16)).min(MAX_PAUSE_MS));
        let method = match pause_end_ms {
            Some(end_ms) if now_ms < end_ms => return None,
            _ if why == Hang::OffBus => ResetMethod::RescanBus,
            Some(end_ms) if now_ms < end_ms + RELAPSE_MS => ResetMethod::RebindDriver,
            Some(_) | None => ResetMethod::RestartLink,
        };
        let count = self.reset.map_or(1, |last| last.count.saturating_add(1));
        *self = Self {
            reset: Some(LastReset { count, why, method, at_ms: now_ms }),
            is_suspect: true,
            ..Self::default()
        };
        Some(method)
    }

    fn find_hang(&mut self, reading: PortReading, now_ms: u64) -> Option<Hang> {
        let off_bus_ms = self.off_bus.measure(reading == PortReading::OffBus, now_ms);
        let counters = match reading {
            PortReading::Counters(counters) => counters,
            PortReading::OffBus => return (off_bus_ms >= STALL_MS).then_some(Hang::OffBus),
            // Only a port that our own reset has taken away is brought back. Any other was unplugged, or given to a pod.
            PortReading::Gone => {
                let is_ours =
                    |last: &LastReset| last.method != ResetMethod::RestartLink && self.last.is_none();
                return self.reset.filter(is_ours).map(|last| last.why);
            }
        };
        let before = self.last.replace(counters)?;
        let has_timed_out = counters.timeouts > before.timeouts;
        self.timeouts_ms.retain(|at_ms| now_ms < at_ms + TIMEOUT_WINDOW_MS);
        self.timeouts_ms.extend(has_timed_out.then_some(now_ms));
        let has_sent = counters.has_link && counters.packets > before.packets;
        self.is_suspect = has_timed_out || self.is_suspect && !has_sent;
        if self.no_link.measure(self.is_suspect && !counters.has_link, now_ms) >= STALL_MS {
            return Some(Hang::NoLink);
        }
        let is_stalled = counters.has_link && counters.queued_bytes > 0 && counters.packets == before.packets;
        if self.stall.measure(is_stalled, now_ms) >= STALL_MS {
            return Some(Hang::Stall);
        }
        (has_timed_out && self.timeouts_ms.len() >= MAX_TIMEOUTS).then_some(Hang::Timeouts)
    }
}

#[cfg(test)]
mod tests {
    use super::ResetMethod::{RebindDriver, RescanBus, RestartLink};
    use super::*;

    /// The resets within twenty minutes, each with its second.
    fn list_resets(read: impl Fn(u64) -> PortReading) -> Vec<(u64, ResetMethod)> {
        let mut port = PortHistory::default();
        (0..1200)
            .step_by(5)
            .filter_map(|second| Some((second, port.handle(read(second), second * 1000)?)))
            .collect()
    }

    fn counters(has_link: bool, timeouts: u64, packets: u64, queued_bytes: u64) -> PortReading {
        PortReading::Counters(TransmitCounters { has_link, timeouts, packets, queued_bytes })
    }

    #[test]
    fn a_port_that_is_idle_busy_unplugged_or_cured_by_its_driver_is_left_alone() {
        assert_eq!(list_resets(|_| counters(true, 7, 0, 0)), []);
        assert_eq!(list_resets(|second| counters(true, 0, second, 9000)), []);
        assert_eq!(list_resets(|_| counters(false, 0, 0, 9000)), []);
        assert_eq!(list_resets(|second| counters(true, second / 100, second, 0)), []);
        assert_eq!(list_resets(|_| PortReading::Gone), []);
    }

    #[test]
    fn a_port_that_stays_hung_is_reset_more_thoroughly_and_with_growing_pauses() {
        let resets = list_resets(|second| counters(true, second / 10, second, 0));
        assert_eq!(resets[0], (30, RestartLink));
        assert_eq!(resets[1..], [90, 210, 450, 930].map(|second| (second, RebindDriver)));
        assert_eq!(
            list_resets(|second| counters(true, 0, second.saturating_sub(40), 60)),
            [(35, RestartLink)]
        );
    }

    #[test]
    fn a_missing_link_counts_only_until_the_port_has_sent_again_after_a_hang() {
        let resets = list_resets(|second| match second {
            0..10 => counters(true, 0, second, 0),
            110..200 => counters(true, 1, second, 0),
            _ => counters(false, 1, 5, 0),
        });
        assert_eq!(resets, [(40, RestartLink), (100, RebindDriver)]);
    }

    #[test]
    fn a_port_that_a_reset_has_not_brought_back_is_tried_again() {
        let resets = list_resets(|second| match second {
            0..=30 => PortReading::OffBus,
            100..200 => counters(true, 0, second, 0),
            _ => PortReading::Gone,
        });
        assert_eq!(resets, [(30, RescanBus), (90, RescanBus)]);
    }
}
