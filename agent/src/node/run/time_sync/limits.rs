//! Decides whether a time source may move the clock by a large amount. Pure.
//!
//! That NTP and the provisioner agree proves nothing, because the provisioner may have its time from the same server.

const DAY_S: u64 = 86_400;
/// Enough for a virtual machine that was paused, and far less than k3s's certificates normally have left.
const MAX_STEP_S: u64 = 30 * DAY_S;

/// What speaks for or against the node's present time.
#[derive(Debug, Clone, Copy, Default)]
pub(in crate::node::run) struct ClockFacts {
    pub k3s_runs: bool,
    /// The machine has booted without a time, and nobody has confirmed one since.
    pub is_guess: bool,
    /// How long k3s's certificates last by the present time. `None` if there are no valid ones.
    pub certificates_left_s: Option<u64>,
    /// The clock of an adopted machine is not ours to set.
    pub is_adopted: bool,
}

/// `offset_s` is how far the source is ahead of the clock, and `witness_s` the same for another source.
pub(super) fn is_credible(offset_s: i64, witness_s: Option<i64>, facts: ClockFacts) -> bool {
    let distance_s = offset_s.unsigned_abs();
    if distance_s <= DAY_S || facts.is_guess {
        return true;
    }
    let is_outvoted =
        witness_s.is_some_and(|witness_s| witness_s.unsigned_abs() < witness_s.abs_diff(offset_s));
    let ends_certificates =
        offset_s > 0 && facts.certificates_left_s.is_some_and(|left_s| distance_s >= left_s);
    let endangers_k3s = facts.k3s_runs && (distance_s > MAX_STEP_S || ends_certificates);
    !is_outvoted && !endangers_k3s
}

/// The warning about a source that is not credible.
pub(super) fn describe_refusal(source: &str, offset_s: i64) -> String {
    let days = offset_s.unsigned_abs() / DAY_S;
    let direction = if offset_s > 0 { "ahead of" } else { "behind" };
    format!(
        "{source} is {days} d {direction} this node, which keeps its own time \
         (hint: correct that clock; if it is right, correct the other time sources and reboot this node)"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_clock_without_a_time_or_without_k3s_moves_by_years() {
        let running =
            ClockFacts { k3s_runs: true, certificates_left_s: Some(200 * DAY_S), ..ClockFacts::default() };
        let stopped = ClockFacts { k3s_runs: false, ..running };
        for (days, witness_days, facts, expected, case) in [
            (730, None, running, false, "the provisioner is off"),
            (-730, None, running, false, "a source in the past"),
            (730, Some(730), running, false, "the provisioner has the same wrong source"),
            (730, None, ClockFacts { is_guess: true, ..running }, true, "a flat battery"),
            (730, None, stopped, true, "before k3s starts"),
            (730, Some(0), stopped, false, "the provisioner confirms the clock"),
            (20, None, running, true, "a paused VM"),
            (20, Some(20), running, true, "a paused VM with its provisioner"),
            (20, None, ClockFacts { certificates_left_s: Some(DAY_S), ..running }, false, "old certificates"),
        ] {
            assert_eq!(
                is_credible(days * 86_400, witness_days.map(|it| it * 86_400), facts),
                expected,
                "{case}"
            );
        }
    }
}
