//! The steady clock: the time at which k3s started, plus the uptime since. It decides whether certificates are in their last
//! days, so that a wrong clock restarts no server that etcd needs.

use crate::state::Root;

/// When this boot began by the steady clock, in decimal Unix seconds. It outlasts a restart of the agent.
const BOOT_TIME: &str = "/run/muster/boot-time";
/// A later time counts once NTP or the provisioner has confirmed it for this long. A paused VM has really lost that time.
const CONFIRMED_S: u64 = 86_400;
/// Smaller differences come from reading two clocks, or from ordinary corrections.
const TOLERANCE_S: u64 = 60;

#[derive(Debug, Clone, Copy)]
pub(in crate::node::run) struct ClockReading {
    pub unix_s: u64,
    pub uptime_s: u64,
    pub is_confirmed: bool,
    pub k3s_runs: bool,
}

#[derive(Debug, Default)]
pub(in crate::node::run) struct SteadyClock {
    boot_s: Option<u64>,
    /// The boot time by the system clock, and the uptime since which that is confirmed.
    confirmed: Option<(u64, u64)>,
}

impl SteadyClock {
    pub(in crate::node::run) fn load(root: &Root) -> Self {
        let text = std::fs::read_to_string(root.path(BOOT_TIME)).unwrap_or_default();
        Self { boot_s: text.parse().ok(), confirmed: None }
    }

    /// Returns the steady Unix time, which is never later than the system clock. Call this in every round.
    pub(in crate::node::run) fn advance(&mut self, root: &Root, now: ClockReading) -> u64 {
        let boot_s = now.unix_s.saturating_sub(now.uptime_s);
        let is_same = |other_s: u64| other_s.abs_diff(boot_s) <= TOLERANCE_S;
        let unchanged = self.confirmed.filter(|(earlier_s, _)| is_same(*earlier_s));
        self.confirmed = now.is_confirmed.then(|| unchanged.unwrap_or((boot_s, now.uptime_s)));
        let is_proven = self.confirmed.is_some_and(|(_, since_s)| now.uptime_s >= since_s + CONFIRMED_S);
        // A k3s that starts judges its certificates by the system clock, and renews them if necessary.
        if self.boot_s.is_none_or(|saved_s| !is_same(saved_s) && (is_proven || !now.k3s_runs)) {
            self.boot_s = Some(boot_s);
            // Without the file, the next agent begins with the system clock.
            let _lost = root.publish(BOOT_TIME, boot_s.to_string().as_bytes());
        }
        now.unix_s.min(self.boot_s.unwrap_or(boot_s).saturating_add(now.uptime_s))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::scratch;

    const DAY_S: u64 = 86_400;

    fn reading(uptime_days: u64, ahead_days: u64, is_confirmed: bool) -> ClockReading {
        let uptime_s = uptime_days * DAY_S;
        ClockReading {
            unix_s: (1000 + ahead_days) * DAY_S + uptime_s,
            uptime_s,
            is_confirmed,
            k3s_runs: true,
        }
    }

    #[test]
    fn a_clock_jump_alone_does_not_bring_the_last_days_of_a_certificate() {
        let root = scratch();
        let mut clock = SteadyClock::load(&root);
        for (now, day, case) in [
            (reading(0, 0, true), 1000, "the start"),
            (reading(200, 0, true), 1200, "time passes"),
            (reading(201, 160, true), 1201, "a time server jumps"),
            (reading(202, 900, true), 1202, "it jumps again"),
            (reading(203, 900, false), 1203, "nobody confirms it"),
            (reading(364, 900, false), 1364, "the real last day comes all the same"),
        ] {
            assert_eq!(clock.advance(&root, now) / DAY_S, day, "{case}");
            assert_eq!(SteadyClock::load(&root).advance(&root, now) / DAY_S, day, "a new agent: {case}");
        }
    }

    #[test]
    fn a_jump_counts_before_k3s_starts_or_after_a_confirmed_day() {
        let root = scratch();
        let mut clock = SteadyClock::load(&root);
        let stopped = ClockReading { k3s_runs: false, ..reading(0, 10, false) };
        let readings =
            [reading(0, 0, false), stopped, reading(1, 50, true), reading(2, 50, true), reading(3, 0, false)];
        assert_eq!(readings.map(|now| clock.advance(&root, now) / DAY_S), [1000, 1010, 1011, 1052, 1003]);
    }
}
