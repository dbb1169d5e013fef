//! Sends one request to a webhook. It blocks, and follows no redirect.

use super::message::ChatMessage;
use super::retry::DeliveryError;
use crate::api::alerts::{ChatService, Webhook};
use crate::fetch::source::build_web_client;
use std::io::ErrorKind;
use std::time::Duration;
use ureq::http::header::RETRY_AFTER;

/// For a command, which tries only once.
pub fn post_lines(
    webhook: &Webhook,
    cluster: &str,
    unix_ms: u64,
    lines: &[String],
) -> Result<(), DeliveryError> {
    let body = ChatMessage::new(cluster, unix_ms, lines).render_body(webhook.service());
    post_to_webhook(webhook, &body.to_string(), Duration::from_secs(30))
}

pub fn post_to_webhook(webhook: &Webhook, body: &str, timeout: Duration) -> Result<(), DeliveryError> {
    let url = webhook.expose_url();
    let web = build_web_client(url.starts_with("http://"))
        .map_err(|_| DeliveryError::Unreachable("this host lacks the package ca-certificates"))?;
    let mut request = web.select_agent(url).post(url).config().timeout_global(Some(timeout)).build();
    if webhook.service() == ChatService::Discord {
        // Otherwise Discord reports success before it has saved the message.
        request = request.query("wait", "true");
    }
    let response = request.content_type("application/json").send(body).map_err(classify_error)?;
    if response.status().is_success() {
        return Ok(());
    }
    let seconds =
        response.headers().get(RETRY_AFTER).and_then(|value| value.to_str().ok()?.parse::<f64>().ok());
    let retry_after_ms = seconds.map(|seconds| (seconds * 1000.0).ceil() as u64);
    Err(DeliveryError::Status { status: response.status().as_u16(), retry_after_ms })
}

fn classify_error(error: ureq::Error) -> DeliveryError {
    DeliveryError::Unreachable(match error {
        ureq::Error::Timeout(_) => "the request timed out",
        ureq::Error::Io(error) if error.kind() == ErrorKind::ConnectionRefused => {
            "the connection was refused"
        }
        ureq::Error::Io(error) if error.kind() == ErrorKind::InvalidData => "the TLS handshake failed",
        ureq::Error::ConnectProxyFailed(_) => "the proxy refused the connection",
        _ => "the DNS lookup or the connection failed",
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use rig::webhook::{MockWebhook, Reply};

    #[test]
    fn each_answer_of_a_webhook_is_classified() {
        let mock = MockWebhook::on_loopback();
        let webhook = Webhook::parse(&mock.discord_url()).unwrap();
        let refusal = |status, retry_after_ms| Err(DeliveryError::Status { status, retry_after_ms });
        for (reply, expected) in [
            (Reply::Status(200), Ok(())),
            (Reply::RetryAfter("1.5"), refusal(429, Some(1500))),
            (Reply::RetryAfter("soon"), refusal(429, None)),
            (Reply::Status(500), refusal(500, None)),
            (Reply::Status(404), refusal(404, None)),
        ] {
            mock.reply_with(reply);
            assert_eq!(post_to_webhook(&webhook, "{}", rig::wait::LIMIT), expected);
        }
        mock.reply_with(Reply::Never);
        let result = post_to_webhook(&webhook, "{}", Duration::from_millis(100));
        assert_eq!(result, Err(DeliveryError::Unreachable("the request timed out")));
    }
}
