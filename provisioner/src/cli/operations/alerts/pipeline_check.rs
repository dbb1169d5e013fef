//! Checks the way from VictoriaMetrics to the chat. It reaches Alertmanager through the API server's proxy.

use crate::api::alerts::ChatService;
use crate::cli::clients::kubernetes::Api;
use crate::store::founding::random;
use anyhow::{Result, bail};
use hyper::Method;
use serde_json::json;
use std::time::Duration;
use tokio::time::{Instant, sleep};

const ALERTMANAGER: &str = "/api/v1/namespaces/alerting/services/alertmanager:http/proxy";
/// vmalert evaluates the rules every 30 s.
const WATCHDOG_TIMEOUT: Duration = Duration::from_secs(120);
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Waits until vmalert sends the Watchdog alert again, which it does only after a query to VictoriaMetrics.
pub(super) async fn wait_for_watchdog(api: &mut Api) -> Result<()> {
    let path = format!("{ALERTMANAGER}/api/v2/alerts?filter=alertname%3DWatchdog");
    let deadline = Instant::now() + WATCHDOG_TIMEOUT;
    api.retry_until = Some(deadline);
    let before = api.get(&path).await?;
    while Instant::now() < deadline {
        sleep(POLL_INTERVAL).await;
        let updated = &api.get(&path).await?[0]["updatedAt"];
        if updated.is_string() && *updated != before[0]["updatedAt"] {
            return Ok(());
        }
    }
    bail!(
        "vmalert sends no alerts; it may not reach VictoriaMetrics\n\
         hint: read `kubectl -n alerting logs deploy/vmalert`; muster alerts enable --victoria-metrics URL sets the address"
    )
}

pub(super) async fn send_test_alert(api: &mut Api, service: ChatService) -> Result<()> {
    let before = fetch_delivery_count(api, service).await?;
    // Alertmanager would not repeat an alert with the same labels.
    let alerts =
        json!([{"labels": {"alertname": "MusterTest", "run": u64::from_le_bytes(random()?).to_string()}}]);
    api.call(Method::POST, &format!("{ALERTMANAGER}/api/v2/alerts"), &alerts).await?;
    let deadline = Instant::now() + DELIVERY_TIMEOUT;
    while Instant::now() < deadline {
        sleep(POLL_INTERVAL).await;
        if fetch_delivery_count(api, service).await? > before {
            return Ok(());
        }
    }
    bail!(
        "Alertmanager's test message did not reach {service}\n\
         hint: pods need DNS and internet access, and after HTTP 429 the service needs a few minutes; read `kubectl -n alerting logs deploy/alertmanager`"
    )
}

async fn fetch_delivery_count(api: &mut Api, service: ChatService) -> Result<f64> {
    let metrics = api.get(&format!("{ALERTMANAGER}/metrics")).await?;
    Ok(count_deliveries(metrics.as_str().unwrap_or_default(), service))
}

/// Alertmanager counts a request when it has ended.
fn count_deliveries(metrics: &str, service: ChatService) -> f64 {
    let sum_counter = |name: &str| -> f64 {
        let prefix = format!("alertmanager_notification_{name}_total{{integration=\"{}\"", service.key());
        metrics
            .lines()
            .filter_map(|line| line.strip_prefix(&prefix)?.rsplit(' ').next()?.parse::<f64>().ok())
            .sum()
    };
    sum_counter("requests") - sum_counter("requests_failed")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failed_requests_and_those_to_another_service_are_no_deliveries() {
        let metrics = "alertmanager_notification_requests_total{integration=\"slack\"} 5\n\
                       alertmanager_notification_requests_failed_total{integration=\"slack\"} 3\n";
        assert_eq!(
            [ChatService::Slack, ChatService::Discord].map(|it| count_deliveries(metrics, it)),
            [2.0, 0.0]
        );
    }
}
