//! Sets up alerts for `muster alerts` and `muster up`: the provisioner's webhook, and the programs in the cluster.

/// Applies and deletes the objects, with the operator's own access to the cluster.
mod install;
/// Builds the Kubernetes objects from the files of `images/addons/alerting`. Pure.
mod objects;
/// Checks the way from VictoriaMetrics to the chat.
mod pipeline_check;

use super::progress;
use crate::api::alerts::{AlertSettings, TestOutcome, Webhook};
use crate::api::routes;
use crate::cli::clients::kubernetes::{Access, Api};
use crate::cli::clients::new_runtime;
use crate::cli::clients::provisioner::Client;
use crate::cli::clock::pause;
use crate::cli::options::Common;
use crate::cli::terminal::exit::{Code, Failure};
use crate::cli::terminal::{print, spinner};
use crate::config::text;
use anyhow::Context;
use std::fs::File;
use std::io::Read;
use std::ops::ControlFlow;
use std::path::Path;
use std::time::Duration;
use tokio::runtime::Runtime;
use zeroize::Zeroizing;

const MAX_WEBHOOK_FILE_BYTES: u64 = 4096;
/// How long requests are repeated while the Kubernetes API is unavailable.
const API_RETRY_TIME: Duration = Duration::from_secs(30);
const PODS_CONTINUE: &str = "Kubernetes keeps trying to start the pods, and the provisioner already posts\n\
    hint: `kubectl -n alerting describe pods` shows why they wait; muster alerts test checks them later";

/// Reads the URL from a file, or from stdin for `-`. No error repeats `path`, which may be the URL by mistake.
pub(crate) fn read_webhook_file(path: &Path) -> Result<Webhook, Failure> {
    let read = || -> anyhow::Result<Webhook> {
        let source: Box<dyn Read> = match path == Path::new("-") {
            true => Box::new(std::io::stdin()),
            false => Box::new(File::open(path).context(
                "cannot open the webhook's file\nhint: name a file that contains the URL, or - for stdin",
            )?),
        };
        let mut bytes = Zeroizing::new(Vec::new());
        source
            .take(MAX_WEBHOOK_FILE_BYTES)
            .read_to_end(&mut bytes)
            .context("cannot read the webhook's file")?;
        Ok(text::decode(&bytes).context("cannot read the webhook's file")?.try_into()?)
    };
    read().map_err(|error| Failure::new(Code::Usage, error))
}

/// `None`: the operator has not chosen yet. An older provisioner gives [`Code::NotFound`].
pub(crate) fn fetch_alert_settings(client: &mut Client) -> Result<Option<AlertSettings>, Failure> {
    client.get(routes::ALERTS).map_err(|failure| match failure.code == Code::NotFound {
        true => Code::NotFound.because(
            "the running provisioner is too old for alerts\nhint: upgrade it, and restart its service",
        ),
        false => failure,
    })
}

/// Has the provisioner post a test message, and waits for the result.
pub(crate) fn test_from_provisioner(client: &mut Client, webhook: &Webhook) -> Result<(), Failure> {
    let id = client.call(routes::TEST_WEBHOOK, webhook)?;
    spinner::during("sending a test message", || {
        loop {
            match client.get(routes::WEBHOOK_TEST.at(id))? {
                TestOutcome::Pending => pause(),
                TestOutcome::Delivered => return Ok(()),
                TestOutcome::Failed(why) => {
                    return Err(Code::Failed.because(format!("the provisioner's test message failed: {why}")));
                }
            }
        }
    })?;
    print::note(&format!("{} accepted the provisioner's test message", webhook.service()));
    Ok(())
}

/// Tests the webhook first, so that a mistyped one never replaces one that works.
pub(crate) fn set_webhook(
    client: &mut Client,
    webhook: &Webhook,
    install_pending: bool,
) -> Result<(), Failure> {
    test_from_provisioner(client, webhook)?;
    client.call(routes::SET_ALERTS, &AlertSettings { webhook: Some(webhook.clone()), install_pending })
}

/// The part of the alerts that runs in the cluster.
pub(crate) struct ClusterAlerts {
    api: Api,
    runtime: Runtime,
}

impl ClusterAlerts {
    pub(crate) fn connect(common: &Common) -> Result<Self, Failure> {
        Ok(Self { api: Api::new(&Access::ask(common)?)?, runtime: new_runtime()? })
    }

    /// Without `metrics_url`, it keeps the VictoriaMetrics of the last run, or installs one.
    pub(crate) fn install(&mut self, webhook: &Webhook, metrics_url: Option<&str>) -> Result<(), Failure> {
        let has_own_metrics =
            self.call(async |api| install::apply_objects(api, webhook, metrics_url).await)?;
        print::note(match has_own_metrics {
            true => {
                "applied VictoriaMetrics, kube-state-metrics, vmalert and Alertmanager in the namespace alerting\n\
                     note: OpenSandbox must push its metrics to http://victoria-metrics.alerting:8428/opentelemetry/v1/metrics"
            }
            false => {
                "applied vmalert and Alertmanager in the namespace alerting\n\
                      note: your VictoriaMetrics needs the scrape jobs of docs/alerting.md; the alert MetricMissing names what it lacks"
            }
        });
        Ok(())
    }

    pub(crate) fn is_installed(&mut self) -> Result<bool, Failure> {
        Ok(!self.call(install::list_deployments)?.is_empty())
    }

    /// Waits for the pods, and sends a test message through Alertmanager.
    pub(crate) fn test(&mut self, webhook: &Webhook, timeout_s: u64) -> Result<(), Failure> {
        self.call(install::update_network_policy)?;
        progress::wait(timeout_s, PODS_CONTINUE, || {
            let deployments = self.call(install::list_deployments)?;
            let waiting = deployments.iter().filter(|deployment| !install::is_rolled_out(deployment));
            let names: Vec<&str> = waiting.map(objects::name_of).collect();
            Ok(match names.is_empty() {
                true => ControlFlow::Break("the pods are ready".into()),
                false => ControlFlow::Continue(format!("waiting for {}", names.join(", "))),
            })
        })?;
        spinner::during("waiting for vmalert to evaluate the rules", || {
            self.call(pipeline_check::wait_for_watchdog)
        })?;
        let service = webhook.service();
        spinner::during("sending a test alert", || {
            self.call(async |api| pipeline_check::send_test_alert(api, service).await)
        })?;
        print::note(&format!("{service} accepted Alertmanager's test message"));
        Ok(())
    }

    /// Returns how many objects it has deleted.
    pub(crate) fn uninstall(&mut self) -> Result<usize, Failure> {
        self.call(async |api| install::delete_objects_except(api, &[]).await)
    }

    fn call<T>(&mut self, work: impl AsyncFnOnce(&mut Api) -> anyhow::Result<T>) -> Result<T, Failure> {
        self.api.retry_until = Some(tokio::time::Instant::now() + API_RETRY_TIME);
        Ok(self.runtime.block_on(work(&mut self.api))?)
    }
}
