//! Compares the node's clock with the provisioner's signed time, and sets it if NTP does not work.
//!
//! Without NTP, a clock can start up to a second wrong and then drifts. The clocks of etcd's members should
//! differ by less than a second.

/// Steps the clock to NTP's time.
mod chrony;
/// Decides whether a time source is believed.
pub(super) mod limits;
/// The time without jumps.
pub(super) mod steady;

use crate::clock::{unix_ms, uptime_ms};
use crate::state::{CLOCK_IS_GUESS, LAST_RIGHT, Root, StateError};
use anyhow::{Context, bail};
use chrony::{Chrony, NtpState};
use limits::{ClockFacts, describe_refusal, is_credible};
use muster_identity::clock::is_synchronised;
use muster_protocol::hint::Hinted;
use std::collections::VecDeque;

const WRITE_EVERY_MS: u64 = 3_600_000;

/// How many measurements are kept. The one with the shortest round trip is the most exact.
const SAMPLES: usize = 8;
const FRESH_MS: u64 = 120_000;
/// Smaller differences are not corrected.
const WORTH_MS: i64 = 250;
/// The maximum step back while k3s runs. This little does not disturb its certificates and leases.
const BACK_MS: i64 = 5000;
/// A clock that moves further than this against the uptime was set.
const JUMP_MS: u64 = 2000;

/// A measurement. The error is at most half the round trip.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Sample {
    /// The uptime when it was taken.
    pub at_ms: u64,
    /// Positive if our clock is behind the provisioner's, negative if it is ahead.
    pub offset_ms: i64,
    pub round_trip_ms: u64,
}

impl Sample {
    /// `said_ms` is the provisioner's time, `received_ms` ours when the answer arrived.
    pub(super) fn new(said_ms: u64, round_trip_ms: u64, received_ms: u64, at_ms: u64) -> Option<Self> {
        let there = i64::try_from(said_ms.checked_add(round_trip_ms / 2)?).ok()?;
        let offset_ms = there.checked_sub(i64::try_from(received_ms).ok()?)?;
        Some(Self { at_ms, offset_ms, round_trip_ms })
    }
}

/// The newest measurements, and what the last one showed.
#[derive(Debug, Default)]
pub(super) struct Samples {
    newest: VecDeque<Sample>,
    /// The clock agreed with the provisioner's or was set by NTP, and has not jumped since.
    agreed: bool,
    /// The clock minus the uptime, when they were last read.
    boot_unix_ms: u64,
    chrony: Chrony,
    /// How far the provisioner's clock was ahead of ours. `None` if that is unknown.
    pub offset_ms: Option<i64>,
    write_at_ms: u64,
}

impl Samples {
    /// Notices jumps, and lets NTP step the clock. Call this in every round. Returns a problem for the operator.
    pub(super) async fn follow_ntp(&mut self, root: &Root, facts: ClockFacts) -> Option<Hinted> {
        // The newest one, because a paused VM's earlier ones still look fresh.
        let newest = self.newest.back().filter(|it| uptime_ms().saturating_sub(it.at_ms) <= FRESH_MS);
        let provisioner_s = newest.map(|sample| sample.offset_ms / 1000);
        let has_stepped =
            !facts.is_adopted && self.chrony.step_if_due(root, facts, provisioner_s, uptime_ms()).await;
        self.forget_after_jump();
        self.agreed |= has_stepped;
        match self.chrony.state {
            NtpState::Slewing { offset_s } if offset_s < -BACK_MS / 1000 => {
                self.agreed = false;
                let ahead_s = offset_s.unsigned_abs();
                let message =
                    format!("the clock is {ahead_s} s ahead, and NTP only slows it while k3s is running");
                Some(Hinted::new(message, "wait, or reboot this node"))
            }
            NtpState::NoSource
            | NtpState::NothingToCorrect
            | NtpState::Stepped
            | NtpState::Slewing { .. } => self
                .chrony
                .refused_s
                .map(|offset_s| Hinted::of_line(&describe_refusal("its time server", offset_s))),
        }
    }

    /// Earlier measurements say nothing about a clock that was set since.
    fn forget_after_jump(&mut self) {
        let boot_unix_ms = unix_ms().saturating_sub(uptime_ms());
        if std::mem::replace(&mut self.boot_unix_ms, boot_unix_ms).abs_diff(boot_unix_ms) > JUMP_MS {
            self.newest.clear();
            self.offset_ms = None;
            self.agreed = false;
        }
    }

    /// Notes on the disk now and then that the clock is right.
    pub(super) fn save(&mut self, root: &Root, now_ms: u64) -> Result<(), StateError> {
        if !self.are_right() || now_ms < self.write_at_ms {
            return Ok(());
        }
        self.write_at_ms = now_ms + WRITE_EVERY_MS;
        root.remove(CLOCK_IS_GUESS)?;
        root.write(LAST_RIGHT, b"", 0o600)
    }

    /// Whether NTP or the provisioner confirmed the clock.
    pub(super) fn are_right(&self) -> bool {
        self.agreed || is_synchronised()
    }

    /// Adds a measurement and corrects the clock if necessary. An error is shown to the operator.
    pub(super) fn compare(&mut self, sample: Sample, facts: ClockFacts) -> anyhow::Result<()> {
        self.forget_after_jump();
        // The kernel calls such a clock unsynchronised, although NTP works. Two corrections would add up.
        if matches!(self.chrony.state, NtpState::Stepped | NtpState::Slewing { .. }) {
            self.newest = VecDeque::from([sample]);
            self.offset_ms = Some(sample.offset_ms);
            return Ok(());
        }
        self.note(sample);
        let Some(best) = self.best(sample.at_ms) else { return Ok(()) };
        self.offset_ms = Some(best.offset_ms);
        match correction(best, is_synchronised(), facts.k3s_runs) {
            Correction::Leave => self.agreed = true,
            Correction::TooFarAhead(ms) => {
                bail!(
                    "the clock is {ms} ms ahead and cannot be set while k3s is running (hint: configure a working NTP server, or reboot this node)"
                );
            }
            Correction::By(ms) if facts.is_adopted => {
                bail!(
                    "the clock is {} ms {} (hint: enable NTP, for example with timedatectl set-ntp true)",
                    ms.unsigned_abs(),
                    if ms > 0 { "behind" } else { "ahead" }
                );
            }
            Correction::By(ms) if !is_credible(ms / 1000, None, facts) => {
                bail!(describe_refusal("the provisioner's clock", ms / 1000));
            }
            Correction::By(ms) => {
                crate::clock::set(unix_ms().saturating_add_signed(ms)).context("cannot set the clock")?;
                tracing::info!(ms, "NTP is not working; set the clock from the provisioner");
                // Unknown until the next measurement.
                self.newest.clear();
                self.offset_ms = None;
            }
        }
        Ok(())
    }

    fn note(&mut self, sample: Sample) {
        if self.newest.len() == SAMPLES {
            self.newest.pop_front();
        }
        self.newest.push_back(sample);
    }

    /// The recent measurement with the shortest round trip.
    pub(super) fn best(&self, now_ms: u64) -> Option<Sample> {
        let fresh = |sample: &&Sample| now_ms.saturating_sub(sample.at_ms) <= FRESH_MS;
        self.newest.iter().filter(fresh).min_by_key(|sample| sample.round_trip_ms).copied()
    }
}

/// How to correct the clock.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Correction {
    /// Not at all: it is right, or NTP sets it.
    Leave,
    /// By this many milliseconds.
    By(i64),
    /// Not at all: k3s runs, and the step back would be too large.
    TooFarAhead(i64),
}

pub(super) fn correction(best: Sample, synchronised: bool, k3s_runs: bool) -> Correction {
    let Sample { offset_ms, round_trip_ms, .. } = best;
    // Below half the round trip, the clock may already be right.
    let doubt = i64::try_from(round_trip_ms / 2).unwrap_or(i64::MAX);
    if synchronised || offset_ms.saturating_abs() < WORTH_MS || offset_ms.saturating_abs() <= doubt {
        return Correction::Leave;
    }
    if k3s_runs && offset_ms < -BACK_MS {
        return Correction::TooFarAhead(offset_ms.saturating_abs());
    }
    Correction::By(offset_ms)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::scratch;

    const ADOPTED: ClockFacts =
        ClockFacts { k3s_runs: true, is_guess: false, certificates_left_s: None, is_adopted: true };

    fn sample(offset_ms: i64, round_trip_ms: u64) -> Sample {
        Sample { at_ms: 1000, offset_ms, round_trip_ms }
    }

    #[test]
    fn a_clock_that_is_right_leaves_its_time_on_the_disk_once_an_hour() {
        let root = scratch();
        let mut samples = Samples { agreed: true, ..Samples::default() };
        for (now_ms, writes) in [(5, true), (WRITE_EVERY_MS, false), (WRITE_EVERY_MS + 5, true)] {
            samples.save(&root, now_ms).unwrap();
            assert_eq!(root.exists(LAST_RIGHT), writes, "{now_ms}");
            root.remove(LAST_RIGHT).unwrap();
        }
    }

    #[test]
    fn the_offset_takes_half_the_way_into_account() {
        let sample = Sample::new(10_000, 100, 10_000, 0).unwrap();
        assert_eq!(sample.offset_ms, 50);
        assert_eq!(Sample::new(10_000, 0, 12_000, 0).unwrap().offset_ms, -2000);
        assert_eq!(Sample::new(u64::MAX, 9, 0, 0), None);
        assert_eq!(Sample::new(0, 0, u64::MAX, 0), None);
    }

    #[test]
    fn the_quickest_fresh_exchange_counts() {
        let mut samples = Samples::default();
        for (at_ms, round_trip_ms) in [(0, 1), (200_000, 900), (210_000, 40), (220_000, 500)] {
            samples.note(Sample { at_ms, offset_ms: 0, round_trip_ms });
        }
        assert_eq!(samples.best(221_000).unwrap().round_trip_ms, 40);
        assert_eq!(samples.best(340_001), None, "all are too old");
        (0..20).for_each(|n| samples.note(Sample { at_ms: n, offset_ms: 0, round_trip_ms: n }));
        assert_eq!(samples.best(20).unwrap().round_trip_ms, 12, "only the newest are kept");
    }

    #[test]
    fn a_clock_that_nobody_keeps_is_set_when_it_is_surely_wrong() {
        assert_eq!(correction(sample(1344, 20), false, true), Correction::By(1344));
        assert_eq!(correction(sample(-1344, 20), false, true), Correction::By(-1344));
        assert_eq!(correction(sample(1344, 20), true, false), Correction::Leave, "an NTP source keeps it");
        assert_eq!(correction(sample(200, 20), false, false), Correction::Leave, "too little");
        assert_eq!(
            correction(sample(1344, 2688), false, false),
            Correction::Leave,
            "it may as well be right"
        );
    }

    #[test]
    fn the_clock_of_an_adopted_machine_is_not_set() {
        let mut samples = Samples::default();
        let told = samples.compare(sample(90_000, 20), ADOPTED);
        assert!(is_synchronised() || told.unwrap_err().to_string().contains("90000 ms behind"));
    }

    #[tokio::test]
    async fn a_clock_that_has_jumped_is_no_longer_confirmed() {
        let mut samples = Samples::default();
        samples.compare(sample(0, 20), ADOPTED).unwrap();
        for (jump_ms, is_known) in [(0, true), (60_000, false)] {
            samples.boot_unix_ms += jump_ms;
            samples.follow_ntp(&scratch(), ADOPTED).await;
            assert_eq!([samples.agreed, samples.best(1000).is_some()], [is_known; 2]);
        }
    }

    #[tokio::test]
    async fn a_clock_that_ntp_slows_is_reported_and_left_to_ntp() {
        let mut samples = Samples::default();
        samples.chrony.state = NtpState::Slewing { offset_s: -90 };
        assert!(samples.follow_ntp(&scratch(), ADOPTED).await.unwrap().message.contains("90 s ahead"));
        samples.compare(sample(-90_000, 20), ADOPTED).unwrap();
        assert!(!samples.agreed);
    }

    #[test]
    fn k3s_is_not_taken_far_back_in_time() {
        assert_eq!(correction(sample(-60_000, 20), false, true), Correction::TooFarAhead(60_000));
        assert_eq!(correction(sample(-60_000, 20), false, false), Correction::By(-60_000));
        assert_eq!(correction(sample(60_000, 20), false, true), Correction::By(60_000));
        assert_eq!(correction(sample(i64::MIN, 20), false, true), Correction::TooFarAhead(i64::MAX));
    }
}
