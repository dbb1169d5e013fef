//! Gives every `muster` command in the docs to the real parser of the command line.
//!
//! A command in a code block must be complete. One in a sentence may omit arguments, as in "run `muster adopt` again".
//! A `console` block shows output, so only its lines after a `$` are commands.

use crate::doc_examples::read_pages;
use clap::Parser;
use clap::error::ErrorKind;
use muster::cli::Cli;

/// What a reader would type for a placeholder. The parser takes all other placeholders as they are.
const PLACEHOLDERS: &[(&str, &str)] = &[
    ("ADDRESS", "10.77.0.11"),
    ("COMMAND", "status"),
    ("FINGERPRINT", "ABCD-EFGH-IJKL-MNOP"),
    ("NAME", "mini-pc-1"),
    ("PLAN-ID", "0123456789abcdef"),
    ("VERSION", "v1.36.6+k3s1"),
];

#[test]
fn every_command_in_the_docs_is_accepted() {
    let mut count = 0;
    let mut refused = Vec::new();
    for (name, page) in read_pages() {
        count += find_commands(&page).len();
        refused.extend(find_refusals(&page).iter().map(|refusal| format!("{name}: {refusal}")));
    }
    assert!(refused.is_empty(), "{}", refused.join("\n"));
    assert!(count >= 300, "only {count} commands");
}

#[test]
fn a_wrong_command_is_found_wherever_it_stands() {
    for page in [
        "Run `muster node\nrestart NAME`.",
        "Run `muster node reboot --typo`.",
        "Run `muster status -o typo`.",
        "```\nmuster node reboot   # without a name\n```",
        "1. Run:\n   ```\n   ssh HOST sudo muster typo\n   ```",
        "```\ndocker compose exec muster muster typo\n```",
        "```\nmuster fetch && muster typo | less\n```",
        "```ini\nExecStart=muster upgrade --typo\n```",
        "```console\n$ muster typo\nmuster prints this\n```",
    ] {
        assert_eq!(find_refusals(page).len(), 1, "{page}");
    }
}

struct Example {
    words: Vec<String>,
    is_in_block: bool,
}

fn find_refusals(page: &str) -> Vec<String> {
    let refusals = find_commands(page).into_iter().filter_map(|example| {
        let error = Cli::try_parse_from(&example.words).err()?;
        let is_allowed = error.exit_code() == 0 || (!example.is_in_block && is_omission(&error));
        (!is_allowed).then(|| format!("`{}`: {error}", example.words.join(" ")))
    });
    refusals.collect()
}

fn is_omission(error: &clap::Error) -> bool {
    use ErrorKind::{DisplayHelpOnMissingArgumentOrSubcommand, MissingRequiredArgument};
    matches!(error.kind(), MissingRequiredArgument | DisplayHelpOnMissingArgumentOrSubcommand)
}

fn find_commands(page: &str) -> Vec<Example> {
    let mut examples = Vec::new();
    for (index, part) in page.split("```").enumerate() {
        let is_in_block = index % 2 == 1;
        let lines: Vec<&str> = match part.lines().next().filter(|_| is_in_block) {
            None => part.split('`').skip(1).step_by(2).collect(),
            Some("console") => part.lines().filter_map(|line| line.trim().strip_prefix("$ ")).collect(),
            Some("" | "sh" | "ini") => part.lines().collect(),
            Some(_) => Vec::new(),
        };
        let commands = lines.iter().flat_map(|line| line.split(" #").next().unwrap().split(['|', ';', '&']));
        examples.extend(commands.filter_map(find_muster_call).map(|words| Example { words, is_in_block }));
    }
    examples
}

/// The words from `muster` on, if this shell command calls it. A container and a file may have that name too.
fn find_muster_call(command: &str) -> Option<Vec<String>> {
    let words: Vec<&str> = command.trim_start_matches("ExecStart=").split_whitespace().collect();
    let start = words.iter().rposition(|word| *word == "muster")?;
    let is_called =
        words[..start].last().is_none_or(|word| ["sudo", "muster"].contains(word) || word.contains('='));
    let fill_in =
        |word: &&str| PLACEHOLDERS.iter().find(|it| it.0 == *word).map_or(*word, |it| it.1).to_owned();
    (is_called && start + 1 < words.len()).then(|| words[start..].iter().map(fill_in).collect())
}
