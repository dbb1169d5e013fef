//! Lets months pass. Only the hours in which a certificate may be due are simulated, and of those only moments.

use super::Site;
use super::node::Node;

pub(super) const DAY_S: u64 = 86_400;
/// How many days a certificate has left when the nodes get a chance to renew it.
const CHANCES: [u64; 4] = [100, 60, 5, 2];
/// The nodes take turns of this length. There are at most so many.
const TURN_S: u64 = 600;
const TURNS: usize = 13;

impl Site {
    pub(super) fn pass_days(&mut self, days: u64) {
        self.run_until(300, |site| site.turn == 0 && site.is_quiet());
        self.skip_days(days);
    }

    pub(crate) fn skip_days(&mut self, days: u64) {
        let end = self.service.clock().unix() + days * DAY_S;
        // The others restart by themselves, are stopped on purpose, or have timers that a jump would falsify.
        let is_steady = |node: &&Node| node.has_kubelet() && !node.is_on_trial();
        let steady: Vec<_> = self
            .nodes
            .iter()
            .filter(is_steady)
            .map(|node| (node.slot.0, node.run.unit, node.certificates_end))
            .collect();
        let began = self.service.clock().unix();
        while let Some(chance) = self.find_next_chance().filter(|chance| *chance < end) {
            self.jump_to(chance);
            for _ in 0..TURNS {
                self.jump_to((self.service.clock().unix() + 1).next_multiple_of(TURN_S));
                let deadline = self.now + 120_000;
                let mut stops = self.witness.stopped.len();
                self.run_for(7);
                // After a jump, the election that follows a stop would seem to have taken days.
                while std::mem::replace(&mut stops, self.witness.stopped.len()) < stops && self.now < deadline
                {
                    self.run_for(30);
                }
            }
        }
        self.jump_to(end);
        for (id, unit, expiry) in steady {
            let node = &self.nodes[id];
            let was_due = expiry.is_some_and(|expiry| (began + 7 * DAY_S..end).contains(&expiry));
            if was_due
                && (node.run.unit, node.certificates_end) == (unit, expiry)
                && !node.is_on_trial()
                && self.machines[node.at].clock_offset_s == 0
            {
                self.violate(format!("a running node lets its certificates expire: {}", node.name()));
            }
        }
    }

    fn find_next_chance(&self) -> Option<u64> {
        let ends = self.nodes.iter().filter(|node| node.run.is_on).filter_map(|node| node.certificates_end);
        ends.flat_map(|end| CHANCES.map(|days| end - days * DAY_S))
            .filter(|at| *at > self.service.clock().unix())
            .min()
    }

    fn jump_to(&mut self, unix_s: u64) {
        let skipped_ms = unix_s.saturating_sub(self.service.clock().unix()) * 1000;
        self.service.skipped_ms += skipped_ms;
        for node in self.nodes.iter_mut().filter(|node| node.has_kubelet() && !node.is_on_trial()) {
            node.run.uptime_ms += skipped_ms;
        }
    }
}
