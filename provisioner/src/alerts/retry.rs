//! Decides when the next request to the webhook may be sent. Pure.
//!
//! Slack allows one message a second. Both services name a longer pause in `Retry-After`, and Discord forbids further
//! requests to a webhook that was deleted.

const MESSAGE_INTERVAL_MS: u64 = 2_000;
const FIRST_RETRY_DELAY_MS: u64 = 5_000;
const MAX_RETRY_DELAY_MS: u64 = 300_000;
/// The pause after a refusal that only an administrator of the chat or a proxy can end. It also bounds `Retry-After`.
const REFUSAL_DELAY_MS: u64 = 3_600_000;

/// Why a message was not delivered. It has no text of the HTTP client or the server, which could quote the URL.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum DeliveryError {
    #[error("the webhook answered with HTTP status {status}")]
    Status { status: u16, retry_after_ms: Option<u64> },
    #[error("the webhook cannot be reached: {0}")]
    Unreachable(&'static str),
}

impl DeliveryError {
    /// Whether the service refuses this very message, so that repeating it would only block the next ones.
    pub(super) fn rejects_message(self) -> bool {
        matches!(self, Self::Status { status: 400 | 413, .. })
    }

    pub(super) fn hint(self) -> &'static str {
        match self {
            Self::Status { status: 408 | 429 | 500.., .. } => "the service is busy or down; try again later",
            Self::Status { .. } => "create a new webhook, and run muster alerts enable",
            Self::Unreachable(_) => {
                "check the provisioner's internet access; behind a proxy, its service needs HTTPS_PROXY"
            }
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct RetrySchedule {
    not_before_ms: u64,
    backoff_ms: u64,
    /// The result of the last request.
    pub(super) last_error: Option<DeliveryError>,
}

impl RetrySchedule {
    pub(super) fn is_due(&self, now_ms: u64) -> bool {
        now_ms >= self.not_before_ms
    }

    pub(super) fn record_result(&mut self, now_ms: u64, result: Result<(), DeliveryError>) {
        self.last_error = result.err();
        self.backoff_ms = match result {
            Ok(()) => MESSAGE_INTERVAL_MS,
            Err(_) => (self.backoff_ms * 2).clamp(FIRST_RETRY_DELAY_MS, MAX_RETRY_DELAY_MS),
        };
        let demanded_ms = match result {
            Err(DeliveryError::Status { status: 404 | 410, .. }) => u64::MAX,
            Err(DeliveryError::Status { status: 401 | 403, .. }) => REFUSAL_DELAY_MS,
            Err(DeliveryError::Status { retry_after_ms, .. }) => {
                retry_after_ms.unwrap_or(0).min(REFUSAL_DELAY_MS)
            }
            Err(DeliveryError::Unreachable(_)) | Ok(()) => 0,
        };
        self.not_before_ms = now_ms.saturating_add(demanded_ms.max(self.backoff_ms));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_pause_grows_and_follows_the_service() {
        let mut schedule = RetrySchedule::default();
        let mut pause_after = |result| {
            schedule.record_result(0, result);
            schedule.not_before_ms / 1000
        };
        let refusal = |status, retry_after_ms| Err(DeliveryError::Status { status, retry_after_ms });
        assert_eq!([refusal(500, None); 8].map(&mut pause_after), [5, 10, 20, 40, 80, 160, 300, 300]);
        assert_eq!(pause_after(Ok(())), 2);
        assert_eq!(pause_after(refusal(429, Some(900_000))), 900);
        assert_eq!(pause_after(refusal(429, Some(u64::MAX))), 3600);
        assert_eq!(pause_after(refusal(403, None)), 3600);
        assert_eq!(pause_after(refusal(404, None)), u64::MAX / 1000);
    }
}
