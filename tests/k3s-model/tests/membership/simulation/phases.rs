//! Runs a history with a single fault in one phase of one change. After a while the fault ends, and the change must
//! finish by itself.

use super::faults::Fault;
use super::history::{Broken, History, Outcome, SERVERS};
use muster::cluster::controller::Request;
use muster::cluster::phases::Work;

/// How long the fault lasts.
const FAULT_MS: u64 = 25_000;
const LIMIT_MS: u64 = 900_000;

/// A fault that happens when a change is in this phase.
#[derive(Debug, Clone)]
pub(crate) struct PhaseFault {
    pub(crate) work: Work,
    pub(crate) fault: Fault,
}

/// The server that goes through the change. The first one is etcd's leader at the beginning.
pub(crate) fn who(work: &Work) -> usize {
    match work {
        Work::Join { .. } => 2,
        Work::Init { .. }
        | Work::Replace { .. }
        | Work::Remove { .. }
        | Work::Upgrade { .. }
        | Work::System { .. } => 0,
    }
}

impl History {
    /// `None` if the phase was never reached.
    pub(crate) fn run_with_fault(mut self, planned: &PhaseFault) -> Result<Option<Outcome>, Broken> {
        self.planned = Some((planned.clone(), None));
        let mut ordered = false;
        while self.now < LIMIT_MS {
            self.now += super::history::STEP_MS;
            let outcome = self.outcome();
            let voters = SERVERS - usize::from(ordered && matches!(planned.work, Work::Remove { .. }));
            let is_whole = outcome.voters == voters
                && outcome.lock_free
                && (outcome.up_to_date || planned.work.upgrade_phase().is_none());
            if is_whole && self.injected_at().is_some_and(|at| self.now > at + FAULT_MS) {
                return Ok(Some(outcome));
            }
            if is_whole && !ordered {
                let node = &self.nodes[who(&planned.work)].server.name;
                let (now, force) = (self.now, false);
                match planned.work {
                    Work::Init { .. } | Work::Join { .. } => {}
                    Work::Replace { .. } => {
                        self.provisioner.request(now, &Request::Replace { node, force, installed: None });
                    }
                    Work::Remove { .. } => {
                        self.provisioner.request(now, &Request::Remove { node, force, adopted: false });
                    }
                    Work::Upgrade { .. } => self.provisioner.order_upgrade(now),
                    Work::System { .. } => self.order_system(false),
                }
                let is_upgrade = planned.work.upgrade_phase().is_some();
                ordered = is_upgrade || self.provisioner.store.record.change.is_some();
                self.inject_if_due();
            }
            if self.injected_at().is_some_and(|at| self.now == at + FAULT_MS) {
                self.repair_all();
            }
            if let Err(violation) = self.step(false) {
                return Err(Broken { violation, at_ms: self.now, faults: vec![(self.now, planned.fault)] });
            }
        }
        Ok(self.injected_at().map(|_| self.outcome()))
    }

    fn injected_at(&self) -> Option<u64> {
        self.planned.as_ref().and_then(|(_, at)| *at)
    }

    /// Some phases last less than one step, so this is checked after each message.
    pub(super) fn inject_if_due(&mut self) {
        let Some((planned, at @ None)) = &mut self.planned else { return };
        let change = self.provisioner.store.record.change.as_ref();
        let is_due = change.is_some_and(|change| {
            let node = &self.nodes[who(&planned.work)].server.name;
            (change.work.kind(), change.work.phase()) == (planned.work.kind(), planned.work.phase())
                && change.node == *node
        });
        if is_due {
            *at = Some(self.now);
            let fault = planned.fault;
            self.inject(fault);
        }
    }
}
