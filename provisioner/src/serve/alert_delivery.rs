//! Sends the notifier's messages, one at a time. It does not hold the core while it waits for the webhook.

use super::shared::Shared;
use crate::alerts::notifier::Delivery;
use crate::alerts::post::post_to_webhook;
use crate::alerts::retry::DeliveryError;
use std::time::Duration;
use tokio::sync::oneshot;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);

pub(super) async fn run(shared: Shared) -> anyhow::Result<()> {
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let Some(delivery) = shared.ask(|core, now| core.notifier().next_delivery(now)).await? else {
            continue;
        };
        let service = delivery.webhook.service();
        let result = post_on_own_thread(delivery.clone()).await;
        match result {
            Ok(()) => tracing::info!(%service, "posted an alert"),
            Err(error) => tracing::warn!(%service, %error, "cannot post an alert"),
        }
        shared.ask(move |core, now| core.finish_delivery(now, &delivery, result)).await??;
    }
}

/// With `spawn_blocking`, a slow webhook would delay the end of the service.
async fn post_on_own_thread(delivery: Delivery) -> Result<(), DeliveryError> {
    let (sender, receiver) = oneshot::channel();
    let post =
        move || sender.send(post_to_webhook(&delivery.webhook, &delivery.render_body(), REQUEST_TIMEOUT));
    // If the thread cannot start, the sender is dropped.
    let _detached = std::thread::Builder::new().name("webhook".into()).spawn(post);
    receiver.await.unwrap_or(Err(DeliveryError::Unreachable("this host cannot start a thread")))
}
