//! Takes a machine's reports of its progress, and keeps the times of its stages.

use super::live::LiveStatus;
use super::timeline;
use crate::core::install::orders::close;
use crate::core::{Core, CoreError, Now, Requester, machine_row, macs_of, name_of};
use crate::store::events;
use crate::store::rows::TIMELINES;
use crate::store::{Read, StoreError};
use muster_protocol::ids::NodeName;
use muster_protocol::status::Status;
use muster_protocol::sync::{Report, ReportReply};

pub(super) const NEWER_AGENT: &str = "its agent is newer than this muster: update muster";

impl Core {
    /// Progress from the boot image. Of a key that is not admitted it is only shown.
    pub fn report(
        &mut self,
        now: Now,
        requester: &Requester,
        report: &Report,
    ) -> Result<ReportReply, CoreError> {
        let admitted = name_of(&self.store.view()?, &requester.key)?;
        if let Some(name) = admitted.clone().or_else(|| self.named.get(&requester.fingerprint()).cloned()) {
            self.note_status(now, requester, &name, &report.status)?;
        }
        if let Some(name) = admitted {
            if report.installed.is_some()
                && let Some(live) = self.shown(&name, requester)?
            {
                live.restarts = true;
            }
            let cluster = self.trust.cluster;
            self.store.write(|tx| -> Result<(), StoreError> {
                if let Some(number) = report.installed {
                    close(tx, now, cluster, &name, requester.fingerprint(), number)?;
                }
                for line in report.log.iter().rev().take(20).rev() {
                    events::note(tx, now.unix_ms, name.as_str(), format!("log: {line}"), None)?;
                }
                Ok(())
            })?;
        }
        Ok(ReportReply { next_ms: next_ms(&report.status) })
    }

    /// An agent said what only a newer muster can read. Its machine goes on as it is; the status tells a person, the answer
    /// the agent.
    pub fn note_newer_agent(&mut self, now: Now, requester: &Requester) -> Result<&'static str, CoreError> {
        let admitted = name_of(&self.store.view()?, &requester.key)?;
        if let Some(name) = admitted.or_else(|| self.named.get(&requester.fingerprint()).cloned())
            && let Some(live) = self.shown(&name, requester)?
        {
            live.note_newer_agent(requester, now);
        }
        Ok(NEWER_AGENT)
    }

    /// Keeps the status in memory and its stages in the store.
    pub(in crate::core) fn note_status(
        &mut self,
        now: Now,
        requester: &Requester,
        name: &NodeName,
        status: &Status,
    ) -> Result<(), CoreError> {
        let Some(live) = self.shown(name, requester)? else { return Ok(()) };
        if !live.note_status(requester, now, status) {
            return Ok(());
        }
        let (kernel, hello) = (live.kernel_unix_ms, live.hello.clone());
        let boot = status.boot.to_string();
        let row = machine_row(&self.store.view()?, name)?;
        let macs = macs_of(&self.config, &row, name);
        let trace = self.traces.of(&macs).cloned();
        self.store.write(|tx| {
            let mut rows = tx.get(TIMELINES, name.as_str())?.unwrap_or_default();
            let mut changed = timeline::add(&mut rows, &boot, kernel, &status.stages);
            if !status.is_of_a_node() {
                let first = status.stages.iter().map(|stage| stage.started_ms).min();
                changed |=
                    timeline::add_netboot(&mut rows, &boot, kernel, trace.as_ref(), hello.as_ref(), first);
            }
            if changed { tx.put(TIMELINES, name.as_str(), &rows) } else { Ok(()) }
        })?;
        Ok(())
    }

    /// The machine's place in the picture, if this key may be shown in it: an admitted key is not pushed out of its
    /// place by another one that claims the same name.
    pub(in crate::core) fn shown(
        &mut self,
        name: &NodeName,
        requester: &Requester,
    ) -> Result<Option<&mut LiveStatus>, CoreError> {
        let admitted = machine_row(&self.store.view()?, name)?.admitted;
        if admitted.is_some_and(|admitted| admitted.key != requester.key)
            || self.config.machine(name).is_none()
        {
            return Ok(None);
        }
        let now = Now { mono_ms: 0, unix_ms: 0, clock: false };
        Ok(Some(self.live.entry(name.clone()).or_insert_with(|| LiveStatus::new(requester, now))))
    }
}

pub(in crate::core) fn next_ms(status: &Status) -> u32 {
    if status.step.is_some() { 1_000 } else { 5_000 }
}
