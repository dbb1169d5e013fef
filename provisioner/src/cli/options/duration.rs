//! Parses the options that take a time: a whole number with the unit `s`, `m` or `h`.
//!
//! Each option has its own limits, and its own unit for a number without one.

use crate::api::admission::WINDOW_MINUTES;
use anyhow::Context;
use std::ops::RangeInclusive;

/// A unit: its suffix, its name and its length in seconds.
struct Unit(char, &'static str, u64);

const SECONDS: Unit = Unit('s', "seconds", 1);
const MINUTES: Unit = Unit('m', "minutes", 60);
const HOURS: Unit = Unit('h', "hours", 3600);
const UNITS: [Unit; 3] = [HOURS, MINUTES, SECONDS];
const DAY_S: u64 = 24 * 3600;

/// `admission open --for`, in minutes. It rounds down, so that a window is never open longer than requested.
pub(crate) fn parse_window(text: &str) -> anyhow::Result<u64> {
    Ok(parse(text, MINUTES, WINDOW_MINUTES.start() * 60..=WINDOW_MINUTES.end() * 60)? / 60)
}

/// `support-bundle --capture`, in seconds.
pub(crate) fn parse_capture(text: &str) -> anyhow::Result<u64> {
    parse(text, MINUTES, 0..=DAY_S)
}

/// `--timeout` of `verify` and `cluster start`, in seconds.
pub(crate) fn parse_timeout(text: &str) -> anyhow::Result<u64> {
    parse(text, SECONDS, 30..=3600)
}

/// `--timeout` of the commands that wait for a change, in seconds.
pub(crate) fn parse_wait(text: &str) -> anyhow::Result<u64> {
    parse(text, SECONDS, 30..=DAY_S)
}

/// `status --timeout`, in seconds. With 0, it checks once.
pub(crate) fn parse_health_wait(text: &str) -> anyhow::Result<u64> {
    parse(text, SECONDS, 0..=DAY_S)
}

/// `apply --ready-within`, in seconds.
pub(crate) fn parse_ready_within(text: &str) -> anyhow::Result<u32> {
    Ok(parse(text, SECONDS, 30..=DAY_S)?.try_into()?)
}

/// Returns seconds, which is also the unit of `limits`.
fn parse(text: &str, default: Unit, limits: RangeInclusive<u64>) -> anyhow::Result<u64> {
    let Unit(_, default_name, default_length) = default;
    let with_unit =
        UNITS.iter().find_map(|&Unit(suffix, _, length)| Some((text.strip_suffix(suffix)?, length)));
    let (number, length) = with_unit.unwrap_or((text, default_length));
    let seconds = number.parse::<u64>().ok().and_then(|number| number.checked_mul(length));
    seconds.filter(|seconds| limits.contains(seconds)).with_context(|| {
        let (min, max) = (format(*limits.start()), format(*limits.end()));
        format!("expected a time from {min} to {max}, such as 90s, 5m or 1h; a number without a unit means {default_name}")
    })
}

/// Uses the largest unit that gives a whole number.
fn format(seconds: u64) -> String {
    let fits = |&Unit(_, _, length): &Unit| seconds >= length && seconds.is_multiple_of(length);
    let Unit(suffix, _, length) = UNITS.into_iter().find(fits).unwrap_or(SECONDS);
    format!("{}{suffix}", seconds / length)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// What `--for` (in minutes), `--capture`, `--timeout` and `--ready-within` make of a text.
    fn parse_all(text: &str) -> [Option<u64>; 4] {
        let ready_within = parse_ready_within(text).map(u64::from);
        [parse_window(text), parse_capture(text), parse_timeout(text), ready_within].map(Result::ok)
    }

    #[test]
    fn each_option_has_its_own_limits_and_default_unit() {
        for (text, expected) in [
            ("0", [None, Some(0), None, None]),
            ("1", [Some(1), Some(60), None, None]),
            ("29", [Some(29), Some(1740), None, None]),
            ("30", [Some(30), Some(1800), Some(30), Some(30)]),
            ("90", [Some(90), Some(5400), Some(90), Some(90)]),
            ("+090", [Some(90), Some(5400), Some(90), Some(90)]),
            ("1440", [Some(1440), Some(86_400), Some(1440), Some(1440)]),
            ("1441", [None, None, Some(1441), Some(1441)]),
            ("3600", [None, None, Some(3600), Some(3600)]),
            ("3601", [None, None, None, Some(3601)]),
            ("86400", [None, None, None, Some(86_400)]),
            ("86401", [None; 4]),
            ("29s", [None, Some(29), None, None]),
            ("59s", [None, Some(59), Some(59), Some(59)]),
            ("90s", [Some(1), Some(90), Some(90), Some(90)]),
            ("86401s", [None; 4]),
            ("3m", [Some(3), Some(180), Some(180), Some(180)]),
            ("30m", [Some(30), Some(1800), Some(1800), Some(1800)]),
            ("60m", [Some(60), Some(3600), Some(3600), Some(3600)]),
            ("1h", [Some(60), Some(3600), Some(3600), Some(3600)]),
            ("2h", [Some(120), Some(7200), None, Some(7200)]),
            ("24h", [Some(1440), Some(86_400), None, Some(86_400)]),
            ("25h", [None; 4]),
        ] {
            assert_eq!(parse_all(text), expected, "{text}");
        }
    }

    #[test]
    fn malformed_and_huge_times_are_refused() {
        let malformed = ["", "m", "soon", "30 m", "-5m", "1.5h", "1h30m", "90ms", "5M", "1d", "5\u{b5}"];
        // The last one is 60 s modulo 2^64.
        let huge = [
            "99999999999999999999m",
            "18446744073709551615m",
            "18446744073709551615h",
            "4611686018427387905m",
        ];
        for text in malformed.into_iter().chain(huge) {
            assert_eq!(parse_all(text), [None; 4], "{text}");
        }
    }

    #[test]
    fn an_error_says_what_is_accepted() {
        assert_eq!(
            parse_window("soon").unwrap_err().to_string(),
            "expected a time from 1m to 24h, such as 90s, 5m or 1h; a number without a unit means minutes"
        );
        assert!(parse_timeout("2h").unwrap_err().to_string().contains("from 30s to 1h"));
        assert!(parse_capture("25h").unwrap_err().to_string().contains("from 0s to 24h"));
    }
}
