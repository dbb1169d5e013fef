//! Finds hints, their commands and the answers to questions in the text of a screen.

use muster_protocol::keys::Fingerprint;

/// How `muster` begins a line that says what to do. The last is the list of `muster node explain`.
const HINT_PREFIXES: [&str; 3] = ["hint: ", "next: ", "- "];

/// A sentence that says what to do.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Hint(pub(super) String);

impl Hint {
    /// The commands of one alternative, in their order: the preferred one, or else the first that can be typed.
    /// `is_accepted` says whether `muster` takes these arguments, which tells a command from the prose after it.
    pub(super) fn commands(
        &self,
        placeholders: &[(String, String)],
        preferred_words: &[String],
        is_accepted: impl Fn(&[&str]) -> bool,
    ) -> Vec<String> {
        let text = self.0.replace("; then ", ", then ").replace(" or muster ", "; muster ");
        let mut alternatives: Vec<&str> = text.split("; ").flat_map(|part| part.split(", or ")).collect();
        alternatives.sort_by_key(|part| !preferred_words.iter().any(|words| part.contains(words)));
        let read_alternative = |part: &str| -> Option<Vec<String>> {
            let starts = part.match_indices("muster ").map(|(at, program)| &part[at + program.len()..]);
            starts.map(|rest| read_command(rest, placeholders, &is_accepted)).collect()
        };
        alternatives.into_iter().filter_map(read_alternative).find(|it| !it.is_empty()).unwrap_or_default()
    }
}

/// Reads the command whose arguments begin `text`. `None` if it has an unknown placeholder.
fn read_command(
    text: &str,
    placeholders: &[(String, String)],
    is_accepted: impl Fn(&[&str]) -> bool,
) -> Option<String> {
    let clause = text.split(['`', ',', '(', ')']).next()?.split(". ").next()?.split(" muster ").next()?;
    let look_up =
        |word| placeholders.iter().find(|(name, _)| name == word).map_or(word, |(_, it)| it.as_str());
    let words = clause.trim_end_matches('.').split_whitespace();
    let words: Vec<&str> = words.map(look_up).flat_map(str::split_whitespace).collect();
    // A wrong subcommand or option is typed as it stands, so that it is refused.
    let is_end = |length: &usize| {
        words.get(*length).is_none_or(|next| !next.starts_with('-') && !is_placeholder(next))
            && is_accepted(&words[..*length])
    };
    let shortest = words.iter().position(|word| word.starts_with("--")).map_or(1, |at| at + 1);
    let command = &words[..(shortest..=words.len()).rev().find(is_end).unwrap_or(words.len())];
    (!command.iter().any(|word| is_placeholder(word))).then(|| format!("muster {}", command.join(" ")))
}

fn is_placeholder(word: &str) -> bool {
    word.starts_with(|c: char| c.is_ascii_uppercase())
        && word.chars().all(|c| c.is_ascii_uppercase() || "@-:".contains(c))
        && word.parse::<Fingerprint>().is_err()
}

/// The hints on lines of their own. Those inside a line of progress are outdated when the command ends.
pub(super) fn find_command_hints(screen: &str) -> Vec<Hint> {
    let strip = |line: &str| {
        HINT_PREFIXES
            .iter()
            .find_map(|prefix| line.trim_start().strip_prefix(prefix))
            .map(|it| Hint(it.into()))
    };
    unwrap_lines(screen).lines().filter_map(strip).collect()
}

/// The hints of `muster status` that name `node`, and then those that name no machine of its table.
pub(super) fn find_status_hints(screen: &str, node: &str) -> Vec<Hint> {
    let rows = screen.lines().skip_while(|line| !line.starts_with("NAME ")).skip(1);
    let machines: Vec<&str> = rows.map_while(|row| row.split_whitespace().next()).collect();
    let text = unwrap_lines(screen).replace("\n  hint: ", " hint: ");
    let own = text.lines().filter(|note| mentions(note, node));
    let general =
        text.lines().filter(|note| !machines.iter().chain([&node]).any(|name| mentions(note, name)));
    own.chain(general).filter_map(|note| Some(Hint(note.split_once("hint: ")?.1.into()))).collect()
}

fn mentions(text: &str, name: &str) -> bool {
    text.split(|c: char| !c.is_alphanumeric() && c != '-').any(|word| word == name)
}

fn unwrap_lines(screen: &str) -> String {
    screen.replace("\n    ", " ")
}

/// Whether the cursor's line waits for an answer.
pub(super) fn is_question(line: &str) -> bool {
    [": ", "] ", "? "].iter().any(|end| line.ends_with(end))
}

/// The answer of somebody who wants to go on: the quoted text, yes, or the default.
pub(super) fn find_obvious_answer(question: &str) -> Option<&str> {
    if let Some((_, quoted)) = question.split_once("Type \"") {
        return quoted.split('"').next();
    }
    if question.to_lowercase().contains("y/n") {
        return Some("y");
    }
    question.ends_with("]: ").then_some("")
}
