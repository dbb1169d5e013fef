//! Holds the webhook and the queue of messages, and saves what must survive a restart. It sends nothing itself.
//!
//! The URL is only in a file with mode 0600, so neither the store nor a backup has it.

use super::incidents::{IncidentTimers, OpenIncidents};
use super::message::ChatMessage;
use super::ordered_stops::{OrderedStops, RunningBoot, StopKind};
use super::retry::{DeliveryError, RetrySchedule};
use super::survey::{Trial, survey_cluster};
use crate::api::alerts::{AlertSettings, TestOutcome, Webhook};
use crate::api::node::NodeAction;
use crate::api::status::ClusterStatus;
use crate::context::{Context, Now};
use crate::machines::settings_trials::list_trials;
use crate::status::live::SILENT_MS;
use crate::status::observed::Observed;
use crate::store::keys::{KeyError, replace_private};
use crate::store::{Read, Store, StoreError, Table, regular};
use muster_protocol::condition::{Condition, ConditionCode};
use muster_protocol::ids::{InstanceId, NodeName};
use muster_protocol::status::State;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeSet, VecDeque};
use std::fs::File;
use std::path::PathBuf;

/// The row shares a table, because an older muster refuses a backup with a table that it does not know.
const ALERTS: Table<AlertsRow> = Table::new("applied");
const ALERTS_KEY: &str = "alerts";
const SURVEY_INTERVAL_MS: u64 = 5_000;
/// A longer queue loses its oldest message.
const MAX_QUEUED_MESSAGES: usize = 20;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
struct AlertsRow {
    /// `None`: the operator has not chosen yet.
    enabled: Option<bool>,
    install_pending: bool,
    open: OpenIncidents,
    stops: OrderedStops,
    queue: VecDeque<ChatMessage>,
}

/// One request for the task that sends them.
#[derive(Debug, Clone)]
pub struct Delivery {
    pub webhook: Webhook,
    message: ChatMessage,
    test_id: Option<u64>,
}

impl Delivery {
    pub fn render_body(&self) -> String {
        self.message.render_body(self.webhook.service()).to_string()
    }
}

#[derive(Debug)]
pub struct Notifier {
    webhook_file: PathBuf,
    webhook: Option<Webhook>,
    row: AlertsRow,
    timers: IncidentTimers,
    next_survey_ms: u64,
    retries: RetrySchedule,
    newest_test: Option<(Delivery, TestOutcome)>,
}

impl Notifier {
    /// A missing or damaged file does not stop the provisioner: it becomes a condition.
    pub fn load(view: &impl Read, webhook_file: PathBuf) -> Result<Self, StoreError> {
        let row = view.get(ALERTS, ALERTS_KEY)?.unwrap_or_default();
        let text = regular::open(File::options().read(true), &webhook_file).and_then(std::io::read_to_string);
        Ok(Self {
            webhook: text.ok().filter(|_| row.enabled == Some(true)).and_then(|text| text.try_into().ok()),
            webhook_file,
            row,
            timers: IncidentTimers::default(),
            next_survey_ms: 0,
            retries: RetrySchedule::default(),
            newest_test: None,
        })
    }

    /// `None`: the operator has not chosen yet.
    pub fn settings(&self) -> Option<AlertSettings> {
        let settings =
            AlertSettings { webhook: self.webhook.clone(), install_pending: self.row.install_pending };
        self.row.enabled.map(|_| settings)
    }

    pub fn configure<E: From<StoreError> + From<KeyError>>(
        &mut self,
        store: &Store,
        settings: AlertSettings,
    ) -> Result<(), E> {
        let AlertSettings { webhook, install_pending } = settings;
        let path = self.webhook_file.clone();
        let row = if let Some(webhook) = &webhook {
            replace_private(&path, webhook.expose_url().as_bytes())?;
            AlertsRow { enabled: Some(true), install_pending, ..self.row.clone() }
        } else {
            regular::remove(&path).map_err(|source| KeyError::Unwritable { path, source })?;
            self.timers = IncidentTimers::default();
            AlertsRow { enabled: Some(false), stops: self.row.stops.clone(), ..AlertsRow::default() }
        };
        self.save(store, row)?;
        if webhook != self.webhook {
            self.webhook = webhook;
            self.retries = RetrySchedule::default();
        }
        Ok(())
    }

    /// Call this when an operator's action was accepted. `boot` is the node's current one.
    pub fn note_action(
        &mut self,
        store: &Store,
        now: Now,
        node: &NodeName,
        action: NodeAction,
        boot: Option<InstanceId>,
    ) -> Result<(), StoreError> {
        use NodeAction::*;
        let kind = match action {
            Reboot | CutPower | EndVolumeUsers { .. } => StopKind::Restart,
            ShutDown => StopKind::Shutdown,
            // These either stop nothing, or are changes that the status shows.
            Reinstall | Remove | Drain | Uncordon | Defragment | Rollback | Cancel => return Ok(()),
        };
        let mut row = self.row.clone();
        row.stops.add(now.mono_ms, node.as_str(), kind, boot);
        self.save(store, row)
    }

    /// The nodes that were told to power off. The status shows them, so orders are tracked without a webhook, too.
    pub fn list_shutdowns(&self) -> BTreeSet<&str> {
        self.row.stops.list_shutdowns()
    }

    pub fn expire_stops(&mut self, store: &Store, now: Now, observed: &Observed) -> Result<(), StoreError> {
        let mut row = self.row.clone();
        row.stops.expire(now.mono_ms, |node| {
            let report = observed.recent_status(&node.parse().ok()?, now, SILENT_MS)?;
            Some(RunningBoot { id: report.boot, is_ready: report.state == State::Ready })
        });
        self.save(store, row)
    }

    pub fn is_survey_due(&self, now: Now) -> bool {
        self.webhook.is_some() && now.mono_ms >= self.next_survey_ms
    }

    /// Queues the message that this status calls for, if any.
    pub fn survey(&mut self, cx: &Context, now: Now, status: &ClusterStatus) -> Result<(), StoreError> {
        self.next_survey_ms = now.mono_ms + SURVEY_INTERVAL_MS;
        // The cluster is being created or restored.
        if !status.cluster.is_up() {
            self.timers = IncidentTimers::default();
            return Ok(());
        }
        let mut row = self.row.clone();
        let trials = list_trials(&cx.store.view()?)?;
        // Any further one is the repair of a server, which has its own alert.
        let trial = trials.first().map(|row| Trial { node: row.node.as_str(), has_failed: row.has_failed });
        let survey = survey_cluster(status, &row.stops, trial);
        let lines = self.timers.handle(now.mono_ms, &survey, &mut row.open);
        if !lines.is_empty() {
            row.queue.push_back(ChatMessage::new(&status.cluster.name, now.unix_ms, &lines));
        }
        if row.queue.len() > MAX_QUEUED_MESSAGES {
            tracing::warn!("the oldest undelivered alert was dropped");
            row.queue.pop_front();
        }
        self.save(&cx.store, row)
    }

    /// Has one test message sent to this webhook, which need not be the saved one. Returns the test's ID.
    pub fn start_test(&mut self, cluster: &str, now: Now, webhook: Webhook) -> u64 {
        let line = "TEST: the provisioner posts here about dead nodes, lost quorum and rollbacks".into();
        let message = ChatMessage::new(cluster, now.unix_ms, &[line]);
        self.newest_test =
            Some((Delivery { webhook, message, test_id: Some(now.unix_ms) }, TestOutcome::Pending));
        now.unix_ms
    }

    pub fn test_outcome(&self, id: u64) -> TestOutcome {
        match &self.newest_test {
            Some((test, outcome)) if test.test_id == Some(id) => outcome.clone(),
            Some(_) | None => {
                TestOutcome::Failed("a restart or another test came in between\nhint: try again".into())
            }
        }
    }

    pub fn next_delivery(&self, now: Now) -> Option<Delivery> {
        if let Some((test, TestOutcome::Pending)) = &self.newest_test {
            return Some(test.clone());
        }
        let message = self.row.queue.front().filter(|_| self.retries.is_due(now.mono_ms))?.clone();
        Some(Delivery { webhook: self.webhook.clone()?, message, test_id: None })
    }

    /// The webhook, the queue and the test may all have changed since [`Self::next_delivery`].
    pub fn finish_delivery(
        &mut self,
        store: &Store,
        now: Now,
        delivery: &Delivery,
        result: Result<(), DeliveryError>,
    ) -> Result<(), StoreError> {
        if let Some((test, outcome)) = &mut self.newest_test
            && test.test_id == delivery.test_id
        {
            *outcome = match result {
                Ok(()) => TestOutcome::Delivered,
                Err(error) => TestOutcome::Failed(format!("{error}\nhint: {}", error.hint())),
            };
        }
        if self.webhook.as_ref() != Some(&delivery.webhook) {
            return Ok(());
        }
        self.retries.record_result(now.mono_ms, result);
        let mut row = self.row.clone();
        if result.err().is_none_or(DeliveryError::rejects_message)
            && row.queue.front() == Some(&delivery.message)
        {
            row.queue.pop_front();
        }
        self.save(store, row)
    }

    /// The condition for `muster status` while alerts do not arrive.
    pub fn check_delivery(&self) -> Option<Condition> {
        let code = ConditionCode::WebhookFailing;
        if self.row.enabled == Some(true) && self.webhook.is_none() {
            let message = "the provisioner posts no alerts: its webhook is missing, as after a restore";
            return Some(code.because(message).with_hint("muster alerts enable"));
        }
        let error = self.retries.last_error?;
        let message = format!("cannot post alerts ({} waiting): {error}", self.row.queue.len());
        Some(code.because(message).with_hint(format!("{}; muster alerts test checks it", error.hint())))
    }

    /// Writes only what has changed, because the disk may be an SD card.
    fn save(&mut self, store: &Store, row: AlertsRow) -> Result<(), StoreError> {
        if row != self.row {
            store.write(|tx| tx.put(ALERTS, ALERTS_KEY, &row))?;
            self.row = row;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_open_warnings_of_0_4_0_stay_readable() {
        let sample =
            r#"{"subjects":[],"etcd":false,"warnings":[{"warning":{"node":"a","code":"os-outdated"}}]}"#;
        let open: OpenIncidents = serde_json::from_str(sample).unwrap();
        assert_eq!(serde_json::to_string(&open).unwrap(), sample);
    }

    #[test]
    fn the_first_format_of_the_row_stays_readable() {
        let sample = r#"{"enabled":true,"install_pending":false,
            "open":{"subjects":[{"server":"a"},{"worker":"b"},"os-update",{"settings":"b"}],"etcd":true},
            "stops":{"a":{"kind":"shutdown","boot":null},"b":{"kind":"restart","boot":null}},"queue":[{"text":"x"}]}"#;
        let sample: serde_json::Value = serde_json::from_str(sample).unwrap();
        let row: AlertsRow = serde_json::from_value(sample.clone()).unwrap();
        assert_eq!(serde_json::to_value(row).unwrap(), sample);
    }
}
