//! Counts the failed attempts at an install order.
//! An installed machine gives up after some and boots instead.

use crate::install::failed::Failed;
use muster_protocol::ids::Number;

/// Attempts after errors that may be temporary, such as a lost network or a provisioner that restarts.
const TRIES: u8 = 3;

#[derive(Debug, Default)]
pub(super) struct Attempts {
    order: Option<Number>,
    left: u8,
}

impl Attempts {
    /// Counts a failed attempt at this order. `why` is `None` if the installer panicked.
    pub(super) fn failed(&mut self, order: Number, why: Option<&Failed>) {
        if self.order != Some(order) {
            *self = Self { order: Some(order), left: TRIES };
        }
        let is_temporary = why.is_some_and(|failed| failed.cause.is_temporary());
        self.left = if is_temporary { self.left.saturating_sub(1) } else { 0 };
    }

    pub(super) fn given_up(&self) -> Option<Number> {
        self.order.filter(|_| self.left == 0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::install::choose::DiskRefusal;
    use crate::install::failed::{Cause, Step};
    use crate::testing::Cluster;

    #[test]
    fn what_may_pass_is_tried_three_times_and_what_may_not_once() {
        let lost = Failed { step: Step::Claim, cause: Cause::NoAnswer(anyhow::anyhow!("timed out")) };
        let refused = Failed { step: Step::Choose, cause: Cause::Refused(DiskRefusal::Nameless) };
        let mut attempts = Attempts::default();
        assert_eq!(attempts.given_up(), None);
        for left in [2, 1, 0] {
            attempts.failed(Cluster::number(6), Some(&lost));
            assert_eq!(attempts.given_up().is_some(), left == 0);
        }
        attempts.failed(Cluster::number(7), Some(&lost));
        assert_eq!(attempts.given_up(), None, "another order begins anew");
        attempts.failed(Cluster::number(7), Some(&refused));
        assert_eq!(attempts.given_up(), Some(Cluster::number(7)));
    }
}
