//! Connects the notifier to the status, the store and the operator's requests.

use super::Core;
use super::operator::OperatorError;
use crate::alerts::notifier::{Delivery, Notifier};
use crate::alerts::retry::DeliveryError;
use crate::api::alerts::{AlertSettings, Webhook};
use crate::api::status::ClusterStatus;
use crate::context::{Now, OperatorId};
use crate::store::{StoreError, events};

impl Core {
    pub fn notifier(&self) -> &Notifier {
        &self.notifier
    }

    /// The status, including the condition of the webhook.
    pub fn status(&self, now: Now) -> Result<ClusterStatus, StoreError> {
        let mut status = self.sources().status(now)?;
        status.cluster.conditions.extend(self.notifier.check_delivery());
        status.cluster.conditions.extend(self.check_workloads()?);
        if self.teardown_phase()?.is_some() {
            self.sources().show_teardown(now, &mut status)?;
        }
        Ok(status)
    }

    pub fn configure_alerts(
        &mut self,
        now: Now,
        by: OperatorId,
        settings: AlertSettings,
    ) -> Result<(), OperatorError> {
        let is_new = self.notifier.settings().unwrap_or_default().webhook != settings.webhook;
        let event = match &settings.webhook {
            Some(webhook) => format!("alerts go to a new {} webhook", webhook.service()),
            None => "alerts were disabled".into(),
        };
        self.notifier.configure::<OperatorError>(&self.cx.store, settings)?;
        if is_new {
            self.cx.store.write(|tx| events::note(tx, now.unix_ms, events::CLUSTER, event, Some(by.key)))?;
        }
        Ok(())
    }

    pub fn start_alert_test(&mut self, now: Now, webhook: Webhook) -> u64 {
        self.notifier.start_test(&self.cx.trust.cluster_name, now, webhook)
    }

    pub fn finish_delivery(
        &mut self,
        now: Now,
        delivery: &Delivery,
        result: Result<(), DeliveryError>,
    ) -> Result<(), StoreError> {
        self.notifier.finish_delivery(&self.cx.store, now, delivery, result)
    }

    pub(super) fn queue_due_alerts(&mut self, now: Now) -> Result<(), StoreError> {
        self.notifier.expire_stops(&self.cx.store, now, &self.observed)?;
        if !self.notifier.is_survey_due(now) {
            return Ok(());
        }
        let status = self.sources().status(now)?;
        self.notifier.survey(&self.cx, now, &status)
    }
}
