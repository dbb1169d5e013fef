//! The order of a recovery: watch for a quorum, ask, watch again, and only then stop k3s. One look is not enough, because
//! after a power cut or during an election there is no quorum for a while.

use std::time::Duration;

/// How long to watch for a quorum before the question, and again after it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Patience {
    pub watch: Duration,
    /// The pause between two looks.
    pub every: Duration,
}

/// Tests of whole clusters have a program of their own with less patience. No option or variable changes this one.
pub(super) const PATIENCE: Patience =
    Patience { watch: Duration::from_secs(60), every: Duration::from_secs(5) };

/// What a recovery does. Tests have their own time and their own etcd.
pub(super) trait RecoverySteps {
    /// Monotonic.
    fn now(&self) -> Duration;
    async fn pause(&mut self, pause: Duration);
    /// Fails if there is a quorum, or if this server may not recover the cluster for another reason.
    async fn look(&mut self) -> anyhow::Result<()>;
    /// Tells the operator how long no quorum was seen.
    fn tell(&mut self, watched: Duration);
    /// Fails if the operator does not confirm.
    fn ask(&mut self) -> anyhow::Result<()>;
    /// Stops k3s and makes this server the only one.
    async fn carry_out(&mut self) -> anyhow::Result<()>;
}

/// Changes nothing before [`RecoverySteps::carry_out`], so it may be interrupted until then.
pub(super) async fn run(steps: &mut impl RecoverySteps, patience: Patience) -> anyhow::Result<()> {
    watch(steps, patience).await?;
    steps.ask()?;
    // The question may have been open for long.
    watch(steps, patience).await?;
    steps.carry_out().await
}

async fn watch(steps: &mut impl RecoverySteps, patience: Patience) -> anyhow::Result<()> {
    let began = steps.now();
    loop {
        steps.look().await?;
        let watched = steps.now().saturating_sub(began);
        steps.tell(watched);
        let Some(pause) = next_look(patience, watched) else { return Ok(()) };
        steps.pause(pause).await;
    }
}

/// The pause before the next look. `None` after the last one, which is never before the end.
fn next_look(patience: Patience, watched: Duration) -> Option<Duration> {
    let left = patience.watch.saturating_sub(watched);
    (!left.is_zero()).then_some(left.min(patience.every))
}

#[cfg(test)]
mod tests {
    use super::*;
    use anyhow::ensure;

    /// An operator answers after an hour. From a certain time on, there is a quorum.
    #[derive(Debug, Default)]
    struct Rehearsal {
        now: Duration,
        quorum_from: Option<Duration>,
        looks: Vec<u64>,
        is_asked: bool,
        is_k3s_stopped: bool,
    }

    const HOUR: Duration = Duration::from_secs(3600);

    impl RecoverySteps for Rehearsal {
        fn now(&self) -> Duration {
            self.now
        }

        async fn pause(&mut self, pause: Duration) {
            self.now += pause;
        }

        async fn look(&mut self) -> anyhow::Result<()> {
            self.looks.push(self.now.as_secs());
            ensure!(self.quorum_from.is_none_or(|from| self.now < from), "there is a quorum");
            Ok(())
        }

        fn tell(&mut self, _watched: Duration) {}

        fn ask(&mut self) -> anyhow::Result<()> {
            self.is_asked = true;
            self.now += HOUR;
            Ok(())
        }

        async fn carry_out(&mut self) -> anyhow::Result<()> {
            self.is_k3s_stopped = true;
            Ok(())
        }
    }

    /// Runs a recovery in which a quorum comes back at this second.
    async fn with_quorum_from(second: Option<u64>) -> (Rehearsal, bool) {
        let mut steps = Rehearsal { quorum_from: second.map(Duration::from_secs), ..Rehearsal::default() };
        let is_done = run(&mut steps, PATIENCE).await.is_ok();
        (steps, is_done)
    }

    #[tokio::test]
    async fn a_quorum_that_comes_back_at_any_time_ends_the_recovery_before_k3s_is_stopped() {
        for second in [0, 1, 59, 60] {
            let (steps, is_done) = with_quorum_from(Some(second)).await;
            assert!(!is_done && !steps.is_k3s_stopped && !steps.is_asked, "{second}: {steps:?}");
        }
        for second in [61, 3600, 3660, 3661, 3719, 3720] {
            let (steps, is_done) = with_quorum_from(Some(second)).await;
            assert!(!is_done && !steps.is_k3s_stopped && steps.is_asked, "{second}: {steps:?}");
        }
    }

    #[tokio::test]
    async fn it_looks_every_few_seconds_for_a_minute_before_and_after_the_question() {
        let (steps, is_done) = with_quorum_from(None).await;
        assert!(is_done && steps.is_k3s_stopped);
        let minute = |from: u64| (from..=from + 60).step_by(5);
        assert_eq!(steps.looks, minute(0).chain(minute(3660)).collect::<Vec<_>>());
    }
}
