//! The webhook to which the provisioner posts, and test messages.

use hyper::Uri;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::net::Ipv4Addr;
use zeroize::Zeroizing;

const MAX_URL_BYTES: usize = 1024;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ChatService {
    Slack,
    Discord,
}

impl ChatService {
    /// Its name in the Secret `alerting-webhooks` and in Alertmanager's metrics.
    pub fn key(self) -> &'static str {
        match self {
            Self::Slack => "slack",
            Self::Discord => "discord",
        }
    }
}

impl fmt::Display for ChatService {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}

/// A webhook's URL. Whoever knows it can post, so neither `Debug` nor any error shows it.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Webhook {
    service: ChatService,
    url: Zeroizing<String>,
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum WebhookError {
    #[error(
        "this is not the URL of a Slack or Discord webhook\nhint: write https://hooks.slack.com/services/TEAM/BOT/TOKEN or https://discord.com/api/webhooks/ID/TOKEN; for Mattermost and Rocket.Chat, https://HOST/hooks/TOKEN"
    )]
    Unknown,
    #[error("the webhook's URL would cross the internet unencrypted\nhint: write https://")]
    Unencrypted,
}

impl Webhook {
    /// The path selects the service, so a relay on another host works too. Plain HTTP needs a private address.
    pub fn parse(text: &str) -> Result<Self, WebhookError> {
        let url = text.trim();
        let uri: Uri = url.parse().map_err(|_| WebhookError::Unknown)?;
        // A hidden prompt invites pasting twice.
        if url.len() > MAX_URL_BYTES || url.matches("://").count() != 1 || !url.is_ascii() {
            return Err(WebhookError::Unknown);
        }
        let segments: Vec<&str> = uri.path().split('/').filter(|segment| !segment.is_empty()).collect();
        let service = match *segments {
            ["services", _, _, _] => ChatService::Slack,
            // Mattermost and Rocket.Chat take Slack's messages.
            [.., "hooks", _] | [.., "hooks", _, _] => ChatService::Slack,
            // These suffixes select other formats, in which mentions cannot be switched off.
            ["api", .., "webhooks", _, _, suffix @ ("slack" | "github")] => {
                let path = uri.path().trim_end_matches('/').trim_end_matches(suffix).trim_end_matches('/');
                return Self::parse(&Zeroizing::new(url.replacen(uri.path(), path, 1)));
            }
            ["api", "webhooks", _, _] | ["api", _, "webhooks", _, _] => ChatService::Discord,
            _ => return Err(WebhookError::Unknown),
        };
        let address = uri.host().and_then(|host| host.parse::<Ipv4Addr>().ok());
        let is_private = address.is_some_and(|address| address.is_private() || address.is_loopback());
        match uri.scheme_str() {
            Some("http") if !is_private => Err(WebhookError::Unencrypted),
            Some("http" | "https") => Ok(Self { service, url: Zeroizing::new(url.into()) }),
            _ => Err(WebhookError::Unknown),
        }
    }

    pub fn service(&self) -> ChatService {
        self.service
    }

    pub fn expose_url(&self) -> &str {
        &self.url
    }
}

impl fmt::Debug for Webhook {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Webhook({})", self.service)
    }
}

impl TryFrom<String> for Webhook {
    type Error = WebhookError;

    fn try_from(text: String) -> Result<Self, WebhookError> {
        Self::parse(&Zeroizing::new(text))
    }
}

impl From<Webhook> for String {
    fn from(webhook: Webhook) -> Self {
        webhook.expose_url().into()
    }
}

/// What the operator has chosen.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct AlertSettings {
    /// `None`: the provisioner posts nothing.
    pub webhook: Option<Webhook>,
    /// `muster up` has yet to install the alerts in the cluster.
    pub install_pending: bool,
}

/// What became of a test message.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum TestOutcome {
    Pending,
    Delivered,
    Failed(String),
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_url_selects_the_service_and_is_never_shown() {
        for (url, expected) in [
            (" https://hooks.slack.com/services/T/B/hunter2\r\n", Ok(ChatService::Slack)),
            ("https://discord.com/api/webhooks/1/hunter2?thread_id=2", Ok(ChatService::Discord)),
            ("https://discord.com/api/v10/webhooks/1/hunter2", Ok(ChatService::Discord)),
            ("http://10.77.0.9:8080/services/T/B/hunter2", Ok(ChatService::Slack)),
            ("http://hooks.slack.com/services/T/B/hunter2", Err(WebhookError::Unencrypted)),
            ("https://hooks.slack.com/services/hunter2", Err(WebhookError::Unknown)),
            ("https://discord.com/channels/1/hunter2", Err(WebhookError::Unknown)),
            ("/services/T/B/hunter2", Err(WebhookError::Unknown)),
            ("https://discord.com/api/webhooks/1/hunter2/slack", Ok(ChatService::Discord)),
            ("https://mattermost.test/hooks/hunter2", Ok(ChatService::Slack)),
            ("https://example.test/rocket/hooks/1/hunter2", Ok(ChatService::Slack)),
            ("", Err(WebhookError::Unknown)),
        ] {
            let parsed = Webhook::parse(url);
            assert!(!format!("{parsed:?}").contains("hunter2"));
            assert_eq!(parsed.map(|webhook| webhook.service()), expected, "{url}");
        }
    }

    #[test]
    fn discord_gets_its_own_format_whatever_suffix_was_pasted() {
        for (end, kept) in [("/slack", ""), ("/github/", ""), ("/slack?thread_id=2", "?thread_id=2")] {
            let url = "https://discord.com/api/v10/webhooks/1/slack-token";
            assert_eq!(Webhook::parse(&format!("{url}{end}")).unwrap().expose_url(), format!("{url}{kept}"));
        }
    }
}
