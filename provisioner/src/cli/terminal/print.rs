//! Prints texts and tables for the operator. Control characters from machines are replaced, and no meaning
//! depends on colour alone.

use super::prompt_time::wait_for_operator;
use crate::api::history::EventRow;
use crate::api::operators::OperatorPart;
pub(crate) use crate::api::spelling::date;
use muster_protocol::keys::Fingerprint;
use serde::Serialize;
use std::io::{self, IsTerminal, Write};

/// Replaces control characters, so that text from a machine cannot change the terminal.
pub(crate) fn clean(text: &str) -> String {
    text.chars()
        .map(|c| {
            if c.is_control() || matches!(c, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}') {
                '\u{fffd}'
            } else {
                c
            }
        })
        .collect()
}

/// The same for text with several lines.
pub(crate) fn clean_lines(text: &str) -> String {
    text.lines().map(clean).collect::<Vec<_>>().join("\n")
}

pub(crate) fn error(text: &str, hints: &[String]) {
    let mut all = format!("muster: {}\n", clean_lines(text));
    for hint in hints {
        all.push_str(&format!("hint: {}\n", clean_lines(hint)));
    }
    // It does not matter if nobody reads this.
    let _told = io::stderr().lock().write_all(all.as_bytes());
}

/// Prints a message to stderr.
pub(crate) fn note(text: &str) {
    let _told = io::stderr().lock().write_all(format!("{}\n", clean_lines(text)).as_bytes());
}

/// The same for lines that end with a line break. Prints nothing if there are none.
pub(crate) fn notes(lines: &str) {
    lines.lines().for_each(note);
}

/// A command finishes its work although the reader of a pipe has gone, so that its exit code stays true.
pub(crate) fn out(text: &str) -> io::Result<()> {
    out_if_read(text).map(drop)
}

/// Returns whether stdout still has a reader.
pub(crate) fn out_if_read(text: &str) -> io::Result<bool> {
    let mut stdout = io::stdout().lock();
    match stdout.write_all(text.as_bytes()).and_then(|()| stdout.flush()) {
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(false),
        written => written.map(|()| true),
    }
}

/// Asks a question on the terminal. Returns nothing if there is no terminal.
pub(crate) fn answer(question: &str) -> io::Result<String> {
    let mut typed = String::new();
    if io::stdin().is_terminal() {
        let mut stderr = io::stderr();
        write!(stderr, "{question}")?;
        stderr.flush()?;
        wait_for_operator(|| io::stdin().read_line(&mut typed))?;
    }
    Ok(typed.trim().into())
}

pub(crate) fn json<T: Serialize>(value: &T) -> anyhow::Result<()> {
    let mut text = serde_json::to_string_pretty(value)?;
    text.push('\n');
    Ok(out(&text)?)
}

/// A wider cell moves only the rest of its own row.
const MAX_COLUMN_WIDTH: usize = 250;

/// Prints columns as wide as their widest cell. The last one is not padded.
pub(crate) fn table(head: &[&str], rows: impl IntoIterator<Item = impl AsRef<[String]>>) -> String {
    let rows: Vec<Vec<String>> =
        rows.into_iter().map(|row| row.as_ref().iter().map(|cell| clean(cell)).collect()).collect();
    let width = |column: usize| {
        let cells = rows.iter().filter_map(|row| row.get(column)).map(|cell| cell.chars().count());
        cells.chain(head.get(column).map(|head| head.len())).max().unwrap_or(0).min(MAX_COLUMN_WIDTH)
    };
    let widths: Vec<usize> = (0..head.len()).map(width).collect();
    let line = |cells: &mut dyn Iterator<Item = &str>| {
        let padded: Vec<String> = cells.zip(&widths).map(|(cell, width)| format!("{cell:<width$}")).collect();
        format!("{}\n", padded.join("  ").trim_end())
    };
    let mut text = line(&mut head.iter().copied());
    for row in &rows {
        text.push_str(&line(&mut row.iter().map(String::as_str)));
    }
    text
}

/// A cell of a table.
pub(crate) fn or_dash(value: Option<impl ToString>) -> String {
    value.map_or_else(|| "-".into(), |value| value.to_string())
}

/// "STATE: REASON", or only the reason if it begins with the state, as "waiting for approval" does.
pub(crate) fn state_and_reason(state: &impl ToString, reason: impl ToString) -> String {
    let reason = reason.to_string();
    let state = state.to_string();
    if reason.starts_with(&format!("{state} ")) { reason } else { format!("{state}: {reason}") }
}

/// The sort key of a machine's name: `pc-2` comes before `pc-10`.
pub(crate) fn name_order(name: &str) -> (String, usize, String) {
    (name.trim_end_matches(|c: char| c.is_ascii_digit()).into(), name.len(), name.into())
}

/// Lists the last events below an answer. Nothing if there are none.
pub(crate) fn events(events: &[EventRow]) -> String {
    let last = &events[events.len().saturating_sub(20)..];
    if last.is_empty() {
        return String::new();
    }
    let rows = last.iter().map(|event| {
        let by = event.operator.clone().or(event.by.map(|key| key.to_string()));
        [date(event.at_unix_ms), or_dash(by), event.what.clone()]
    });
    format!("\n{}", table(&["WHEN (UTC)", "BY", "EVENT"], rows))
}

/// A table of operators, in which the key `own` is marked.
pub(crate) fn operators(operators: &[OperatorPart], own: Fingerprint) -> String {
    let row = |OperatorPart { name, key, access }: &OperatorPart| {
        [name.clone(), access.to_string(), format!("{key}{}", if *key == own { " (you)" } else { "" })]
    };
    table(&["NAME", "ACCESS", "KEY"], operators.iter().map(row))
}

/// Such as `1.5 GiB`.
pub(crate) fn bytes(bytes: u64) -> String {
    const UNITS: &[(u64, &str)] = &[(1 << 40, "TiB"), (1 << 30, "GiB"), (1 << 20, "MiB"), (1 << 10, "KiB")];
    match UNITS.iter().find(|(size, _)| bytes >= *size) {
        Some((size, unit)) => {
            let tenths = u128::from(bytes) * 10 / u128::from(*size);
            format!("{}.{} {unit}", tenths / 10, tenths % 10)
        }
        None => format!("{bytes} B"),
    }
}

/// Such as `12 s ago` or `3 min ago`.
pub(crate) fn ago(now_unix_ms: u64, then_unix_ms: u64) -> String {
    match now_unix_ms.saturating_sub(then_unix_ms) / 1000 {
        s @ 0..120 => format!("{s} s ago"),
        s @ 120..7200 => format!("{} min ago", s / 60),
        s @ 7200..172_800 => format!("{} h ago", s / 3600),
        s => format!("{} d ago", s / 86_400),
    }
}

/// Whether to print colours.
pub(crate) fn coloured() -> bool {
    let set = |name: &str| std::env::var_os(name).is_some_and(|value| !value.is_empty());
    let dumb = std::env::var_os("TERM").is_some_and(|term| term == "dumb");
    !set("NO_COLOR") && (set("CLICOLOR_FORCE") || (io::stdout().is_terminal() && !dumb))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn control_bytes_do_not_reach_the_terminal() {
        assert_eq!(clean("a\x1b[31mb\u{9b}c\r\n"), "a\u{fffd}[31mb\u{fffd}c\u{fffd}\u{fffd}");
        assert_eq!(clean("a\u{202e}b"), "a\u{fffd}b");
        let text = table(&["A"], [["x\x07y".to_owned()]]);
        assert_eq!(text, "A\nx\u{fffd}y\n");
    }

    #[test]
    fn columns_are_as_wide_as_their_widest_cell() {
        let rows = [["long-name", "x"], ["b", "y"]].map(|row| row.map(String::from));
        assert_eq!(table(&["NAME", "S"], rows), "NAME       S\nlong-name  x\nb          y\n");
    }

    #[test]
    fn a_state_is_not_said_twice() {
        assert_eq!(state_and_reason(&"waiting", "waiting for approval"), "waiting for approval");
        assert_eq!(state_and_reason(&"waiting", "no usable disk"), "waiting: no usable disk");
    }

    #[test]
    fn sizes_and_times_are_for_people() {
        assert_eq!(bytes(512), "512 B");
        assert_eq!(bytes(64 << 30), "64.0 GiB");
        assert_eq!(ago(200_000, 80_000), "2 min ago");
        assert_eq!(date(0), "1970-01-01 00:00:00");
        assert_eq!(date(1_795_505_271_000), "2026-11-24 07:27:51");
        assert_eq!(date(951_782_400_000), "2000-02-29 00:00:00");
    }

    #[test]
    fn a_huge_cell_is_printed_and_does_not_widen_the_other_rows() {
        let text = table(&["A", "B"], [["x".repeat(70_000), "y".into()]]);
        assert!(text.ends_with("x  y\n") && text.len() < 71_000);
    }
}
