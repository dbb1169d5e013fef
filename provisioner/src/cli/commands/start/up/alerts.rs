//! Asks for a webhook before the long wait, and installs the alerts after it. The provisioner remembers the answer.

use super::{Up, heading};
use crate::api::alerts::{AlertSettings, Webhook};
use crate::api::routes;
use crate::cli::clients::provisioner::Client;
use crate::cli::operations::alerts::{ClusterAlerts, fetch_alert_settings, set_webhook};
use crate::cli::terminal::ask::{has_terminal, question};
use crate::cli::terminal::exit::{Code, Failure};
use crate::cli::terminal::print;

const POD_TIMEOUT_S: u64 = 5 * 60;

impl Up<'_> {
    /// `given` is the webhook of `--webhook-file`.
    pub(super) fn choose_webhook(&self, client: &mut Client, given: Option<&Webhook>) -> Result<(), Failure> {
        let settings = match fetch_alert_settings(client) {
            Err(failure) if failure.code == Code::NotFound && given.is_none() => return Ok(()),
            settings => settings?,
        };
        match given {
            Some(_) if settings.as_ref().is_some_and(|it| it.webhook.as_ref() == given) => Ok(()),
            Some(webhook) => set_webhook(client, webhook, true),
            None if settings.is_some() || self.args.yes || !has_terminal() => Ok(()),
            None => {
                let ask = question(
                    "Slack or Discord webhook URL for alerts (hidden) [none]",
                    "--webhook-file FILE",
                );
                let is_set = ask.secret(|typed| {
                    if !typed.is_empty() {
                        set_webhook(client, &Webhook::parse(typed)?, true).map_err(Failure::into_error)?;
                    }
                    Ok(!typed.is_empty())
                })?;
                if is_set { Ok(()) } else { client.call(routes::SET_ALERTS, &AlertSettings::default()) }
            }
        }
    }

    pub(super) fn install_alerts(&self, client: &mut Client) -> Result<(), Failure> {
        let settings = match fetch_alert_settings(client) {
            Err(failure) if failure.code == Code::NotFound => return Ok(()),
            settings => settings?.unwrap_or_default(),
        };
        let Some(webhook) = &settings.webhook else {
            print::note("\nFor alerts in Slack or Discord, run `muster alerts enable`.");
            return Ok(());
        };
        if !settings.install_pending {
            return Ok(());
        }
        heading("Installing the alerts (muster alerts enable)");
        let mut cluster = ClusterAlerts::connect(&self.common)?;
        cluster.install(webhook, None)?;
        cluster.test(webhook, POD_TIMEOUT_S)?;
        client.call(routes::SET_ALERTS, &AlertSettings { install_pending: false, ..settings })
    }
}
