//! The stages of a boot, in milliseconds since the kernel started.

use crate::clock::uptime_ms;
use muster_protocol::status::Stage;

/// Runs one step and logs how long it took. The lab's tests read these lines.
pub(super) fn timed<T>(name: &str, work: impl FnOnce() -> anyhow::Result<T>) -> anyhow::Result<T> {
    let started = uptime_ms();
    let done = work();
    if done.is_ok() {
        tracing::info!("step {name} done in {} ms", uptime_ms().saturating_sub(started));
    }
    done
}

#[derive(Debug, Default)]
pub(super) struct Timeline {
    /// Where the first stage begins.
    began_ms: u64,
    stages: Vec<Stage>,
}

impl Timeline {
    /// The first stage, `kernel`, ends when PID 1 starts.
    pub(super) fn begin(now_ms: u64) -> Self {
        let mut timeline = Self::default();
        timeline.record("kernel", 0, now_ms);
        timeline
    }

    /// For a boot on a kernel that was already running. Its uptime is no stage of this boot.
    pub(super) fn without_kernel(now_ms: u64) -> Self {
        Self { began_ms: now_ms, stages: Vec::new() }
    }

    /// Adds a finished stage. Only the first one of each name counts.
    pub(super) fn record(&mut self, name: &str, started_ms: u64, now_ms: u64) {
        if self.stages.iter().all(|stage| stage.step != name) {
            let ms = now_ms.saturating_sub(started_ms);
            self.stages.push(Stage { step: name.into(), started_ms, ms, bytes: None });
        }
    }

    /// Adds a stage that began when the last one ended. Returns whether it is new.
    pub(super) fn follow(&mut self, name: &str, now_ms: u64) -> bool {
        let started = self.stages.last().map_or(self.began_ms, |last| last.started_ms + last.ms);
        let known = self.stages.len();
        self.record(name, started, now_ms);
        self.stages.len() > known
    }

    /// Adds a stage with its own times. It replaces one of the same name, because an install may run again.
    pub(super) fn push(&mut self, stage: Stage) {
        self.stages.retain(|known| known.step != stage.step);
        self.stages.push(stage);
    }

    pub(super) fn stages(&self) -> &[Stage] {
        &self.stages
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stages_follow_each_other_without_gaps_and_once() {
        let mut timeline = Timeline::begin(2000);
        timeline.follow("agent", 2600);
        timeline.follow("admitted", 9000);
        timeline.follow("admitted", 12_000);
        let seen: Vec<_> = timeline.stages().iter().map(|s| (s.step.as_str(), s.started_ms, s.ms)).collect();
        assert_eq!(seen, [("kernel", 0, 2000), ("agent", 2000, 600), ("admitted", 2600, 6400)]);
    }

    #[test]
    fn the_uptime_of_a_running_kernel_is_in_no_stage() {
        let mut timeline = Timeline::without_kernel(3_215_821);
        timeline.follow("agent", 3_216_421);
        let seen: Vec<_> = timeline.stages().iter().map(|s| (s.step.as_str(), s.ms)).collect();
        assert_eq!(seen, [("agent", 600)]);
    }
}
