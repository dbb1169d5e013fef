//! Spaces the attempts of a job that keeps failing. Pure.

/// The pause after the first failure. It doubles with each further one.
const FIRST_MS: u64 = 60_000;
const LONGEST_MS: u64 = 30 * 60_000;

#[derive(Debug, Default)]
pub(super) struct Backoff {
    pause_ms: u64,
    due_ms: u64,
}

impl Backoff {
    pub(super) fn ended(&mut self, is_ok: bool, now_ms: u64) {
        self.pause_ms = if is_ok { 0 } else { (2 * self.pause_ms).clamp(FIRST_MS, LONGEST_MS) };
        self.due_ms = now_ms + self.pause_ms;
    }

    pub(super) fn is_due(&self, now_ms: u64) -> bool {
        now_ms >= self.due_ms
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_failure_doubles_the_pause_until_an_attempt_succeeds() {
        let mut backoff = Backoff::default();
        let minutes = [false, false, false, false, false, false, false, true, false].map(|is_ok| {
            backoff.ended(is_ok, 0);
            (0..).find(|minutes| backoff.is_due(minutes * 60_000)).unwrap()
        });
        assert_eq!(minutes, [1, 2, 4, 8, 16, 30, 30, 0, 1]);
    }
}
