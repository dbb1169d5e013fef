//! Wraps messages to the width of a standard terminal, and keeps the commands in them on one line.

use super::print;
use muster_protocol::hint::Hinted;

pub(crate) const WIDTH: usize = 80;
const INDENT: &str = "    ";
/// The space for text on a continuation line.
const ROOM: usize = WIDTH - INDENT.len();
const PROGRAMS: &[&str] = &["muster", "muster-agent", "kubectl", "systemctl", "journalctl"];

/// Wraps a message. A trailing "(hint: ...)" starts a line of its own.
pub(crate) fn message(text: &str) -> String {
    let text = print::clean(text);
    match Hinted::of_line(&text) {
        Hinted { message, hint: Some(hint) } if text.ends_with(')') => {
            format!("{}{}", fill("", &message), fill("  ", &format!("hint: {hint}")))
        }
        _ => fill("", &text),
    }
}

fn fill(indent: &str, text: &str) -> String {
    let words: Vec<&str> = text.split_whitespace().collect();
    let (mut filled, mut column) = (indent.to_owned(), indent.len());
    for (at, word) in words.iter().enumerate() {
        if at > 0 && column + 1 + unbreakable(&words[at..]) <= WIDTH {
            filled.push(' ');
            column += 1;
        } else if at > 0 {
            // Start a new line for this word.
            column = WIDTH;
        }
        for c in word.chars() {
            if column == WIDTH {
                filled.push('\n');
                filled.push_str(INDENT);
                column = INDENT.len();
            }
            filled.push(c);
            column += 1;
        }
    }
    filled + "\n"
}

/// How many columns must stay together: the first word, or its whole clause if it starts a command.
fn unbreakable(words: &[&str]) -> usize {
    let is_command = words.first().is_some_and(|word| PROGRAMS.contains(&word.trim_start_matches('`')));
    let last = words.iter().position(|word| !is_command || word.ends_with([';', ',', '`']));
    let clause = last.map_or(words, |last| &words[..=last]);
    clause.join(" ").chars().count().min(ROOM)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_line_is_too_long_and_a_command_stays_whole() {
        let command = "muster node approve mini-pc-1 ABCD-EFGH-IJKL-MNOP";
        for length in 1..200 {
            let (word, words) = ("é".repeat(length), "so ".repeat(length));
            let text = message(&format!("{word} {words}ends (hint: {words}run {command}; then wait)"));
            assert!(text.lines().all(|line| line.chars().count() <= WIDTH), "{text}");
            assert!(text.contains(command) && text.matches('é').count() == length, "{text}");
            assert!(
                text.replace("\n    ", " ").contains(&format!("{words}ends\n  hint: {words}run")),
                "{text}"
            );
        }
    }
}
