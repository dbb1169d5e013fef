//! Turns a message into the request body for Slack or Discord. Pure.
//!
//! Machines write parts of the text. So each body turns formatting and mentions off, and the text itself keeps nothing
//! that a chat client could take for a mention or a link.

use crate::api::alerts::ChatService;
use crate::api::spelling::date;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

const MAX_LINE_BYTES: usize = 400;
/// Discord accepts 2,000 characters, and Slack more. The rest is for the title and the last line.
const MAX_TEXT_BYTES: usize = 1800;
/// Discord's message flag that turns link previews off.
const SUPPRESS_EMBEDS: u32 = 1 << 2;

/// A text that is safe to post, and short enough.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ChatMessage {
    text: String,
}

impl ChatMessage {
    /// The title has the time, because the delivery may be late.
    pub(super) fn new(cluster: &str, unix_ms: u64, lines: &[String]) -> Self {
        let mut text = defuse_line(&format!("Muster cluster {cluster}, {} UTC", date(unix_ms)));
        for (index, line) in lines.iter().enumerate() {
            let line = defuse_line(line);
            if text.len() + line.len() > MAX_TEXT_BYTES {
                text.push_str(&format!("\nand {} more; muster status shows all", lines.len() - index));
                break;
            }
            text.push('\n');
            text.push_str(&line);
        }
        Self { text }
    }

    pub(super) fn render_body(&self, service: ChatService) -> Value {
        match service {
            ChatService::Slack => json!({
                "text": self.text.replace('&', "&amp;"),
                "mrkdwn": false,
                "unfurl_links": false,
                "unfurl_media": false,
            }),
            ChatService::Discord => json!({
                "content": format!("```\n{}\n```", self.text),
                "allowed_mentions": {"parse": []},
                "flags": SUPPRESS_EMBEDS,
            }),
        }
    }
}

/// Returns one line of printable ASCII without markup, URLs and domain names. Slack links even a bare `example.com`.
fn defuse_line(line: &str) -> String {
    let mut safe = String::new();
    for (index, character) in line.char_indices() {
        if safe.len() >= MAX_LINE_BYTES {
            return safe + "...";
        }
        let rest = &line[index + character.len_utf8()..];
        let next_word = rest.split(|c: char| !c.is_ascii_alphanumeric()).next().unwrap_or_default();
        match character {
            '<' => safe.push('('),
            '>' => safe.push(')'),
            '`' => safe.push('\''),
            // Hints contain `USER@HOST` and `cluster.toml`.
            '@' if next_word != "HOST" => safe.push_str("(at)"),
            '.' if next_word != "toml" && rest.starts_with(char::is_alphabetic) => safe.push_str("[.]"),
            ':' if rest.starts_with('/') => safe.push_str("[:]"),
            ' '..='~' => safe.push(character),
            _ if character.is_whitespace() => safe.push(' '),
            _ => safe.push('?'),
        }
    }
    safe
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn mentions_and_links_are_defused_and_hints_stay() {
        let hint = "edit cluster.toml, then muster adopt a-1 --ssh USER@HOST; 10.77.0.11:6443, v1.34.3+k3s1.";
        for (line, safe) in [
            (hint, hint),
            ("<!channel> <@U1> @everyone <#1>", "(!channel) ((at)U1) (at)everyone (#1)"),
            ("[a](https://b.test) www.b.test", "[a](https[:]//b[.]test) www[.]b[.]test"),
            ("```\nRESOLVED\u{202e} b\u{3002}test", "''' RESOLVED? b?test"),
        ] {
            assert_eq!(defuse_line(line), safe);
        }
    }

    #[test]
    fn a_long_message_counts_what_it_leaves_out() {
        let message = ChatMessage::new("lab", 0, &vec!["x".repeat(5000); 70]);
        assert!(message.text.ends_with("...\nand 66 more; muster status shows all"), "{}", message.text);
    }

    proptest! {
        #[test]
        fn no_text_leaves_discords_code_block_or_its_limit(lines in prop::collection::vec("(`|<|@here|://|\\.com|.){0,150}", 0..12)) {
            let body = ChatMessage::new("lab", 0, &lines).render_body(ChatService::Discord);
            let content = body["content"].as_str().unwrap();
            prop_assert!(content.len() <= 2000 && content.matches('`').count() == 6);
            prop_assert!(["<", "@here", "://", ".com"].iter().all(|markup| !content.contains(markup)));
        }
    }
}
