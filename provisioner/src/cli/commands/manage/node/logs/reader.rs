//! Turns pages of a node's journal into text, and remembers where the next page starts. Pure.
//!
//! A page starts at the last entry of the previous one, not after it. That shows whether the journal still has this entry,
//! and avoids `--after-cursor`, which can skip an entry in older versions of systemd.

use crate::bundle::redact;
use crate::cli::terminal::print;
use anyhow::{Context, ensure};
use serde::Deserialize;
use serde_json::Value;

pub(super) struct Reader {
    /// How many of the last entries are still to be printed.
    left: u32,
    follows: bool,
    is_started: bool,
    last: Option<Entry>,
    /// The last entry was part of a private key.
    is_in_key: bool,
}

pub(super) struct Page {
    pub(super) text: String,
    /// The journal no longer has the previous entry, after a rotation, a power cut or a reinstall.
    pub(super) has_gap: bool,
    pub(super) is_last: bool,
}

/// As `journalctl --output=json` writes it.
#[derive(Deserialize)]
struct Entry {
    #[serde(rename = "__CURSOR")]
    cursor: String,
    #[serde(rename = "__REALTIME_TIMESTAMP")]
    unix_us: String,
    #[serde(rename = "_BOOT_ID", default)]
    boot: Value,
    #[serde(rename = "SYSLOG_IDENTIFIER", default)]
    program: Value,
    #[serde(rename = "MESSAGE", default)]
    message: Value,
}

impl Reader {
    pub(super) fn new(lines: u32, follows: bool) -> Self {
        Self { left: lines, follows, is_started: false, last: None, is_in_key: false }
    }

    /// The end of the next request's path.
    pub(super) fn query(&self) -> String {
        match &self.last {
            Some(last) => format!("?cursor={}", last.cursor),
            // The journal was empty, so all entries are new.
            None if self.is_started => String::new(),
            // Even for no lines, one entry is needed for its cursor.
            None => format!("?lines={}", self.left.max(1)),
        }
    }

    pub(super) fn read(&mut self, body: &[u8]) -> anyhow::Result<Page> {
        // The agent cuts long pages off.
        let whole = body.split_inclusive(|byte| *byte == b'\n').filter(|line| line.ends_with(b"\n"));
        let entries: Result<Vec<Entry>, _> = whole.map(serde_json::from_slice).collect();
        let mut entries = entries.context("the node's journal cannot be read")?;
        let is_cursor =
            |text: &str| text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"=;".contains(&byte));
        ensure!(
            entries.iter().all(|entry| is_cursor(&entry.cursor)),
            "the node's journal has an invalid cursor"
        );
        let continues =
            self.last.as_ref().zip(entries.first()).map(|(last, first)| last.cursor == first.cursor);
        if continues == Some(true) {
            entries.remove(0);
        }
        ensure!(
            !entries.is_empty() || body.last().is_none_or(|byte| *byte == b'\n'),
            "the next entry of the node's journal is too long\nhint: log in to the node and use journalctl"
        );
        let (mut text, is_at_end) = (String::new(), entries.is_empty());
        for entry in entries {
            if self.left > 0 || (self.follows && self.is_started) {
                if self.last.as_ref().is_some_and(|last| last.boot != entry.boot) {
                    text.push_str("-- reboot --\n");
                }
                let message = self.redact(&field(&entry.message));
                let unix_ms = entry.unix_us.parse::<u64>().unwrap_or(0) / 1000;
                text.push_str(&line(
                    unix_ms,
                    &format!("{}: {message}", redact::text(&field(&entry.program))),
                ));
            }
            self.left = self.left.saturating_sub(1);
            self.last = Some(entry);
        }
        self.is_started = true;
        Ok(Page {
            text,
            has_gap: continues == Some(false),
            is_last: !self.follows && (is_at_end || self.left == 0),
        })
    }

    /// journald makes an entry of each line of a private key. The body of a key has no spaces, so a missing end hides no
    /// ordinary messages.
    fn redact(&mut self, message: &str) -> String {
        self.is_in_key = match message.contains("-----BEGIN") && message.contains("PRIVATE KEY") {
            true => !message.contains("-----END"),
            false => self.is_in_key && !message.trim().contains(' '),
        };
        if self.is_in_key { redact::GONE.into() } else { redact::text(message) }
    }
}

/// Further lines are indented, so that they cannot pass for entries.
pub(super) fn line(unix_ms: u64, text: &str) -> String {
    let text = print::clean_lines(&text.replace('\t', "    ")).replace('\n', "\n    ");
    format!("{} {text}\n", print::date(unix_ms))
}

/// Text with control characters or invalid UTF-8 is an array of bytes, and a repeated field an array of values.
fn field(value: &Value) -> String {
    match value {
        Value::String(text) => text.clone(),
        Value::Array(items) => match Vec::<u8>::deserialize(value) {
            Ok(bytes) => String::from_utf8_lossy(&bytes).into_owned(),
            Err(_) => items.iter().map(field).collect::<Vec<_>>().join("\n"),
        },
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::Object(_) => "-".into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    /// Entries from 10 on belong to the second boot.
    fn entry(n: u32, message: &Value) -> String {
        let entry = json!({
            "__CURSOR": format!("i={n}"), "__REALTIME_TIMESTAMP": "1000000", "_BOOT_ID": (n / 10).to_string(),
            "SYSLOG_IDENTIFIER": "k3s", "MESSAGE": message,
        });
        format!("{entry}\n")
    }

    fn read(reader: &mut Reader, body: &str) -> String {
        let page = reader.read(body.as_bytes()).unwrap();
        let text = page.text.replace("1970-01-01 00:00:01 k3s: ", "").replace('\n', "|");
        format!("{}{text}{}", if page.has_gap { "gap|" } else { "" }, if page.is_last { "end" } else { "" })
    }

    /// The query, the entries of its answer, and what is printed.
    type Step = (&'static str, &'static [u32], &'static str);

    #[test]
    fn pages_continue_without_a_lost_or_repeated_line() {
        let cases: [(u32, bool, &[Step]); 7] = [
            (2, false, &[("?lines=2", &[1, 2], "1|2|end")]),
            (3, false, &[("?lines=3", &[1, 2], "1|2|"), ("?cursor=i=2", &[2, 3, 4], "3|end")]),
            (3, false, &[("?lines=3", &[1], "1|"), ("?cursor=i=1", &[1], "end")]),
            (0, true, &[("?lines=1", &[5], ""), ("?cursor=i=5", &[5], ""), ("?cursor=i=5", &[5, 6], "6|")]),
            (1, true, &[("?lines=1", &[], ""), ("", &[1, 2], "1|2|")]),
            (1, true, &[("?lines=1", &[8], "8|"), ("?cursor=i=8", &[8, 9, 10], "9|-- reboot --|10|")]),
            (1, true, &[("?lines=1", &[1], "1|"), ("?cursor=i=1", &[], ""), ("?cursor=i=1", &[4], "gap|4|")]),
        ];
        for (lines, follows, steps) in cases {
            let mut reader = Reader::new(lines, follows);
            for (query, entries, printed) in steps {
                let body: String = entries.iter().map(|n| entry(*n, &n.to_string().into())).collect();
                assert_eq!((&*reader.query(), &*read(&mut reader, &body)), (*query, *printed));
            }
        }
    }

    #[test]
    fn messages_stay_text_and_lose_their_secrets() {
        let mut reader = Reader::new(1, true);
        for (n, (message, printed)) in (0..).zip([
            (json!(b"a\x1b[2J\r\xff"), "a\u{fffd}[2J\u{fffd}\u{fffd}|"),
            (json!("a\n\tb"), "a|        b|"),
            (json!(["a", "b"]), "a|    b|"),
            (json!(null), "-|"),
            (json!("k3s agent --token abc"), "k3s agent --token (left out)|"),
            (json!("-----BEGIN EC PRIVATE KEY-----"), "(left out)|"),
            (json!("c2hvcnQ="), "(left out)|"),
            (json!("the next message"), "the next message|"),
        ]) {
            assert_eq!(read(&mut reader, &entry(n, &message)).trim_start_matches("gap|"), printed);
        }
    }

    #[test]
    fn a_cut_entry_is_asked_for_again_and_nonsense_is_an_error() {
        let (mut reader, first) = (Reader::new(9, false), entry(1, &"a".into()));
        let cut = format!("{first}{{\"MESSAGE\":\"b");
        assert_eq!(read(&mut reader, &cut), "a|");
        for body in [cut, "text\n".into(), first.replace("i=1", "i=1 HTTP")] {
            assert!(reader.read(body.as_bytes()).is_err(), "{body}");
        }
    }
}
