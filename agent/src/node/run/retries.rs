//! Retries of failed steps with back-off. Pure.
//!
//! The console shows each new cause once. The delay is reset when the provisioner answers again.

use std::time::Duration;

/// The delay before the first retry.
const FIRST: Duration = Duration::from_secs(5);
/// The maximum delay between retries.
const LONGEST: Duration = Duration::from_secs(60);

/// The number of failures in a row, and the cause that was last shown.
#[derive(Debug, Clone, Default)]
pub(super) struct Retries {
    failures: u32,
    shown: Option<(&'static str, String)>,
}

/// What to do after a failure.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Retry {
    pub(super) pause: Duration,
    /// A line for the console, if the cause is new.
    pub(super) line: Option<String>,
}

impl Retries {
    /// `chain` has the messages of the error and its causes. Only the last one is compared with the previous
    /// failure, because others contain changing numbers.
    pub(super) fn failed(&mut self, step: &'static str, chain: &[String]) -> Retry {
        let pause = FIRST.saturating_mul(1 << self.failures.min(16)).min(LONGEST);
        self.failures = self.failures.saturating_add(1);
        let cause = (step, chain.last().cloned().unwrap_or_default());
        if self.shown.as_ref() == Some(&cause) {
            return Retry { pause, line: None };
        }
        self.shown = Some(cause);
        // Hints appear only in the log.
        let parts: Vec<&str> = chain.iter().filter_map(|part| part.lines().next()).collect();
        let line = format!(
            "{step} failed: {}; retrying in {} s, backing off to {} s",
            parts.join(": "),
            pause.as_secs(),
            LONGEST.as_secs()
        );
        Retry { pause, line: Some(line) }
    }

    /// Resets the delay, because the provisioner answers again. Returns whether there is something to retry.
    pub(super) fn reset(&mut self) -> bool {
        std::mem::take(&mut self.failures) > 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn chain(parts: &[&str]) -> Vec<String> {
        parts.iter().map(|part| (*part).to_owned()).collect()
    }

    #[test]
    fn the_tries_get_rarer_until_the_provisioner_is_heard() {
        let mut retries = Retries::default();
        assert!(!retries.reset(), "nothing to retry");
        let mut pauses = |count: usize| -> Vec<u64> {
            let mut pause = || retries.failed("k3s", &chain(&["refused"])).pause.as_secs();
            let pauses = (0..count).map(|_| pause()).collect();
            assert!(retries.reset() && !retries.reset());
            pauses
        };
        assert_eq!(pauses(6), [5, 10, 20, 40, 60, 60]);
        assert_eq!(pauses(100).last(), Some(&60));
        assert_eq!(pauses(2), [5, 10]);
    }

    #[test]
    fn each_cause_is_told_once() {
        let mut retries = Retries::default();
        let broke = |bytes: u32| chain(&["cannot fetch k3s", &format!("broke after {bytes} bytes"), "reset"]);
        let first = retries.failed("k3s", &broke(1)).line.unwrap();
        assert!(
            first.starts_with("k3s failed: cannot fetch k3s: broke after 1 bytes: reset; retrying in 5 s")
        );
        assert_eq!(retries.failed("k3s", &broke(2)).line, None, "the same cause, further on");
        retries.reset();
        assert_eq!(retries.failed("k3s", &broke(2)).line, None);
        assert!(retries.failed("k3s", &chain(&["cannot fetch k3s", "refused"])).line.is_some());
        assert!(
            retries.failed("kata", &chain(&["cannot fetch k3s", "refused"])).line.is_some(),
            "another step"
        );
        let hinted = retries.failed("kata", &chain(&["a foreign template\nhint: remove it"])).line.unwrap();
        assert!(hinted.starts_with("kata failed: a foreign template; retrying"), "{hinted}");
    }
}
