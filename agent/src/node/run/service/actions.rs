//! Carries out the actions that `round::next` decides.

use super::Service;
use crate::node::k3s::gate::{GRANT, restore};
use crate::node::k3s::units::{self, unit};
use crate::node::report::stages::begins;
use crate::node::run::prepare::prepare;
use crate::node::run::problems::Topic;
use crate::node::run::round::{Action, Memory};
use crate::tasks::Task;

impl Service {
    pub(super) async fn carry_out(&mut self, action: Action, now_ms: u64) {
        let unit = unit(self.local.manifest.get().role);
        let Memory { timeline, problems, .. } = &mut self.memory;
        match action {
            Action::SaveRecord(next) => {
                if problems.check(Topic::Record, next.save(&self.root)).is_some() {
                    if next.record != self.local.saved.record {
                        tracing::info!("this node is a member of the cluster");
                    }
                    self.local.saved = next;
                }
            }
            Action::CompleteTokens => {
                let done = self.local.tokens(&self.root).complete_from_k3s();
                self.memory.tokens_complete = problems.check(Topic::Token, done).is_some();
            }
            Action::SaveTimeline => timeline.save(&self.root),
            Action::Install => {
                let (root, manifest) = (self.root.clone(), self.local.manifest.get().clone());
                let artifacts = self.uplink.artifacts();
                // After the first start of k3s, only an upgrade may switch versions.
                let (may_replace, meter) = (!self.local.saved.started, self.meter.clone());
                self.installing = Task::start_blocking(move || {
                    (manifest.number, prepare(&root, &manifest, artifacts, may_replace, &meter))
                });
            }
            Action::RestartK3s(why) => {
                tracing::info!(unit, "restarting k3s {why}");
                problems.check(Topic::Systemd, units::restart(unit).await);
                self.seen.unit.process = None;
            }
            Action::Retire => {
                if problems
                    .check(Topic::Record, restore::retire(&self.root, self.local.restored).await)
                    .is_some()
                {
                    self.seen.unit.process = None;
                    self.memory.install_again();
                }
            }
            Action::RemoveGrant => drop(problems.check(Topic::Grant, self.root.remove(GRANT))),
            Action::StartK3s => {
                tracing::info!(unit, "starting");
                if timeline.started_k3s_ms.is_none() {
                    begins(&self.root, "joined");
                }
                if problems.check(Topic::Systemd, units::start(unit).await).is_some() {
                    timeline.started_k3s_ms.get_or_insert(now_ms);
                    timeline.save(&self.root);
                }
            }
            Action::Joined { started_ms } => {
                begins(&self.root, "ready");
                timeline.add(&self.root, "joined", started_ms, now_ms);
            }
        }
    }
}
