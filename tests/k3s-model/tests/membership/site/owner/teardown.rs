//! `muster cluster destroy`. A run ends when the cluster does.

use super::ErasingCommand;
use crate::site::Site;
use muster::api::routes;
use muster::api::teardown::{TeardownPlan, TeardownRequest, TeardownWork};

/// Longer than the provisioner waits for a machine that has its order.
const PATIENCE_MINUTES: usize = 12;

impl Site {
    pub(super) fn confirm_teardown(&mut self) -> Result<(), String> {
        let targets = self.ask(routes::TEARDOWN, &())?.list_targets();
        self.ask(
            routes::TEAR_DOWN,
            &TeardownRequest::Confirm { cluster: "lab".into(), targets: targets.clone() },
        )?;
        self.witness.teardown_at = Some(self.now);
        for target in targets {
            if let TeardownWork::Erase(erase) = target.work {
                self.confirm_erase(&erase, ErasingCommand::Teardown);
            }
        }
        Ok(())
    }

    pub(super) fn cancel_teardown(&mut self) -> Result<(), String> {
        self.ask(routes::TEAR_DOWN, &TeardownRequest::Cancel)?;
        self.owner.last_cancel_at = self.now;
        self.owner.confirmations.retain(|it| it.command != ErasingCommand::Teardown);
        Ok(())
    }

    /// It abandons the machines that are not done, if the provisioner agrees.
    pub(super) fn finish_teardown(&mut self) -> Result<(), String> {
        let plan = self.ask(routes::TEARDOWN, &())?;
        let abandoned = plan.list_unfinished().map(|it| it.target.key).collect();
        self.ask(routes::TEAR_DOWN, &TeardownRequest::Finish { abandoned })?;
        self.owner.has_destroyed_cluster = true;
        self.check_secrets(&plan);
        Ok(())
    }

    /// The command warns of clones, and of machines that a backup has missed.
    fn check_secrets(&mut self, plan: &TeardownPlan) {
        for at in 0..self.machines.len() {
            let Some(node) = self.installed_on(at).map(|id| &self.nodes[id]) else { continue };
            let is_named = plan.list_unfinished().any(|it| it.target.key == node.key.fingerprint())
                || plan
                    .former_disks
                    .iter()
                    .any(|it| it.ends_with(&format!("DISK-{}", self.machines[at].disk.serial)));
            let is_unknown = self.owner.forgotten_installs.contains(&node.slot.0) && !self.is_admitted(at)
                || self.nodes.iter().any(|it| it.key == node.key && self.machines[it.at].is_clone);
            if node.marker.is_some() && node.certificates_end.is_some() && !is_named && !is_unknown {
                self.violate(format!(
                    "a teardown leaves secrets on a disk that it does not name: machine {at}"
                ));
            }
        }
    }

    /// Once the faults are over, a teardown reaches every machine that still has its install.
    pub(super) fn complete_teardown(&mut self) {
        for _ in 0..PATIENCE_MINUTES {
            for left in self
                .ask(routes::TEARDOWN, &())
                .unwrap()
                .list_unfinished()
                .filter(|it| it.detail.contains("restart the machine"))
            {
                self.find_place(left.target.node.as_str())
                    .into_iter()
                    .for_each(|place| self.power_cycle(self.holder(place)));
            }
            self.run_for(10);
            let _refused = (self.ask(routes::THAW, &()), self.confirm_teardown());
            self.run_for(50);
            if self.ask(routes::TEARDOWN, &()).unwrap().list_unfinished().next().is_none() {
                break;
            }
        }
        for left in self.ask(routes::TEARDOWN, &()).unwrap().list_unfinished() {
            let mut running =
                self.nodes.iter().filter(|node| node.run.is_on && !node.systems.has_old_agent());
            // One that was installed after the backup has its own hint.
            if running.any(|node| node.key.fingerprint() == left.target.key)
                && !left.detail.contains("node approve")
            {
                self.violate(format!(
                    "a teardown misses a running node: {}: {}",
                    left.target.node, left.detail
                ));
            }
        }
        if let Err(refusal) = self.finish_teardown() {
            self.violate(format!("a teardown does not end: {refusal}"));
        }
    }
}
