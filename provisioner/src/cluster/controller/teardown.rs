//! The controller's part in a teardown. Between these two calls it gets no event, so it decides nothing.

use super::{Controller, Moment, Unsaved};
use crate::cluster::disruption::holders::SLOW_STOP_S;
use crate::cluster::permit::{Disruption, OrderedStop};
use crate::cluster::phases::{RemovePhase, Work};
use muster_protocol::ids::NodeName;

impl Controller {
    /// Ends every change that a cancel could end. A join keeps its lock, because its disk may hold a grant.
    pub fn begin_teardown(&self, moment: &Moment<'_>) -> Unsaved {
        let mut unsaved = Unsaved::after(self, moment);
        for change in self.record.changes() {
            let is_uninstalling = matches!(change.work, Work::Remove { phase: RemovePhase::Uninstall, .. });
            if Disruption::of(&change.work) != Disruption::Join && !is_uninstalling {
                unsaved.end_change(moment, &change.node);
                unsaved.note(Some(&change.node), "its operation was ended by the teardown");
            }
        }
        unsaved.end_commands(|_| true);
        unsaved.next.record.rollout.queue.clear();
        unsaved.next.grants.clear();
        unsaved.next.waiting.clear();
        unsaved.compared_with(self, moment)
    }

    /// The `stopping` nodes have an order that cannot be recalled, so no quorum may count on them yet.
    pub fn cancel_teardown(&self, moment: &Moment<'_>, stopping: &[&NodeName]) -> Unsaved {
        let mut unsaved = Unsaved::after(self, moment);
        let next = &mut unsaved.next;
        for &node in stopping {
            let boot = self.servers.get(node).or_else(|| self.workers.get(node)).map(|latest| latest.boot);
            let stop = OrderedStop { reason: Disruption::Reboot, boot, command: None, within_s: SLOW_STOP_S };
            next.record.stops.insert(node.clone(), stop);
            next.timers.ordered_at.remove(node);
        }
        // The time without reports proves no server lost.
        for server in moment.config.servers() {
            next.life.note_server(moment.now_ms, &server.name, true);
        }
        unsaved.compared_with(self, moment)
    }
}
