//! Adds our entries to a kubeconfig. Pure.
//!
//! Only the lines of our own entries and of `current-context` change. All others stay as they are, with their
//! comments, order and quotes. So this works on lines. A YAML parser then checks that the result means what it
//! should, and nothing is written if it does not.

use crate::config::text::invisible;
use std::collections::BTreeMap;
use std::ops::Range;
use yaml_rust2::{Yaml, YamlLoader};

/// What kubectl writes for a configuration without entries.
const EMPTY: &str = "apiVersion: v1
clusters:
contexts:
current-context: \"\"
kind: Config
preferences: {}
users:
";

/// An entry of a list: which list, its name, and its lines.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ListEntry {
    pub(super) list: &'static str,
    pub(super) name: String,
    /// The lines after `name:`, with an indent of two.
    pub(super) rest: String,
}

impl ListEntry {
    fn replaces(&self, item: &Yaml) -> bool {
        item["name"].as_str() == Some(&self.name)
    }
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum MergeError {
    #[error("it is not YAML: {0}")]
    NotYaml(String),
    #[error("it is not a kubeconfig")]
    NotAKubeconfig,
    #[error("its layout is not the one that kubectl writes")]
    Layout,
}

pub(super) fn current_context(text: &str) -> Option<String> {
    let document = YamlLoader::load_from_str(text).ok()?.into_iter().next()?;
    document["current-context"].as_str().map(ToString::to_string)
}

/// Adds the entries, replaces those with the same names, and sets the current context.
pub(crate) fn merge(old: &str, entries: &[ListEntry], current: &str) -> Result<String, MergeError> {
    let old = if old.trim().is_empty() { EMPTY } else { old };
    let before = parse(old)?;
    let mut lines: Vec<String> = old.split_inclusive('\n').map(ToString::to_string).collect();
    if let Some(last) = lines.last_mut().filter(|last| !last.ends_with('\n')) {
        last.push('\n');
    }
    for entry in entries {
        put(&mut lines, entry);
    }
    let line = format!("current-context: {}\n", scalar(current));
    match section(&lines, "current-context") {
        Some(found) => lines[found.start] = line,
        None => lines.push(line),
    }
    let text = lines.concat();
    match (parse(&text).ok().and_then(top_level), expected(before, entries, current)) {
        (Some(after), Some(expected)) if after == expected => Ok(text),
        _ => Err(MergeError::Layout),
    }
}

fn parse(text: &str) -> Result<Yaml, MergeError> {
    let documents = YamlLoader::load_from_str(text).map_err(|error| {
        MergeError::NotYaml(match invisible(text) {
            Some(c) => format!("there is an invisible character in it, {c}"),
            None => error.to_string(),
        })
    })?;
    match <[Yaml; 1]>::try_from(documents) {
        Ok([document]) if document.as_hash().is_some() => Ok(document),
        _ => Err(MergeError::NotAKubeconfig),
    }
}

fn put(lines: &mut Vec<String>, entry: &ListEntry) {
    let Some(found) = section(lines, entry.list) else {
        lines.push(format!("{}:\n", entry.list));
        lines.push(block("", entry));
        return;
    };
    let items = items(lines, &found);
    let Some(first) = items.first() else {
        // `clusters:`, `clusters: null` or `clusters: []`. If it has other content,
        // the check at the end fails.
        lines[found.start] = format!("{}:\n", entry.list);
        lines.insert(found.start + 1, block("", entry));
        return;
    };
    let indent = lines[first.start].split('-').next().unwrap_or_default().to_string();
    let is_named = |item: &&Range<usize>| {
        parse_item(&lines[(*item).clone()].concat()).is_some_and(|item| entry.replaces(&item))
    };
    let place = match items.iter().find(is_named) {
        Some(same) => same.clone(),
        None => items.last().map_or(found.end..found.end, |last| last.end..last.end),
    };
    lines.splice(place, [block(&indent, entry)]);
}

/// The lines of a key at the top level.
fn section(lines: &[String], key: &str) -> Option<Range<usize>> {
    let start = lines.iter().position(|line| {
        line.strip_prefix(key)
            .and_then(|rest| rest.strip_prefix(':'))
            .is_some_and(|rest| rest.is_empty() || rest.starts_with(char::is_whitespace))
    })?;
    let is_key = |line: &String| !line.starts_with([' ', '\t', '-', '#', '\r', '\n']);
    let end = lines[start + 1..].iter().position(is_key).map_or(lines.len(), |length| start + 1 + length);
    Some(start..end)
}

/// The lines of each item of a list. Comments and blank lines after an item are not part of it.
fn items(lines: &[String], section: &Range<usize>) -> Vec<Range<usize>> {
    let body = section.start + 1..section.end;
    let indent = |line: &str| line.len() - line.trim_start_matches(' ').len();
    let is_item = |line: &str| line.trim_start_matches(' ').starts_with("- ");
    let Some(width) = lines[body.clone()].iter().find(|line| is_item(line)).map(|line| indent(line)) else {
        return Vec::new();
    };
    let starts: Vec<usize> =
        body.clone().filter(|at| is_item(&lines[*at]) && indent(&lines[*at]) == width).collect();
    let ends = starts.iter().skip(1).copied().chain([body.end]);
    let is_filler = |line: &String| line.trim().is_empty() || line.trim_start().starts_with('#');
    let range = |(start, end): (&usize, usize)| {
        let filler = lines[*start..end].iter().rev().take_while(|line| is_filler(line)).count();
        *start..end - filler
    };
    starts.iter().zip(ends).map(range).collect()
}

fn block(indent: &str, entry: &ListEntry) -> String {
    let lines = format!("- name: {}\n{}", scalar(&entry.name), entry.rest);
    lines.split_inclusive('\n').map(|line| format!("{indent}{line}")).collect()
}

/// Words such as `true` and numbers need quotes.
pub(super) fn scalar(text: &str) -> String {
    let plain = text.contains('-')
        && text.starts_with(|c: char| c.is_ascii_alphabetic())
        && text.bytes().all(|c| c.is_ascii_alphanumeric() || b"-._".contains(&c));
    if plain { text.into() } else { serde_json::Value::from(text).to_string() }
}

fn parse_item(text: &str) -> Option<Yaml> {
    YamlLoader::load_from_str(text).ok()?.pop()?.into_iter().next()
}

fn top_level(document: Yaml) -> Option<BTreeMap<Yaml, Yaml>> {
    Some(document.into_hash()?.into_iter().collect())
}

/// Makes the same change on the parsed file: each of our entries is there once, and everything else is as before.
fn expected(before: Yaml, entries: &[ListEntry], current: &str) -> Option<BTreeMap<Yaml, Yaml>> {
    let text = |text: &str| Yaml::String(text.into());
    let mut document = top_level(before)?;
    for entry in entries {
        let list = document.remove(&text(entry.list)).filter(|list| !list.is_null());
        let mut list = list.map_or(Some(Vec::new()), Yaml::into_vec)?;
        let at = list.iter().position(|item| entry.replaces(item)).unwrap_or(list.len());
        list.retain(|item| !entry.replaces(item));
        list.insert(at, parse_item(&block("", entry))?);
        document.insert(text(entry.list), Yaml::Array(list));
    }
    document.insert(text("current-context"), text(current));
    Some(document)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn entries(url: &str) -> Vec<ListEntry> {
        let entry = |list, rest: &str| ListEntry { list, name: "lab-one".into(), rest: rest.into() };
        vec![
            entry("clusters", &format!("  cluster:\n    server: {url}\n")),
            entry("contexts", "  context:\n    cluster: lab-one\n    user: lab-one\n"),
            entry("users", "  user:\n    client-key-data: c2VjcmV0\n"),
        ]
    }

    /// A file that kubectl has written and the operator has edited.
    const MINE: &str = "# my clusters
apiVersion: v1
clusters:
- cluster:
    server: https://work.example:6443   # the old one
  name: work
# comment between lists
contexts:
- context:
    cluster: work
    user: \"me\"
  name: work

current-context: work
kind: Config
preferences: {}
users:
- name: me
  user:
    exec:
      args: [token, --for, 'work']
      command: helper
";

    #[test]
    fn all_other_lines_of_the_file_stay() {
        let merged = merge(MINE, &entries("https://10.0.0.1:6443"), "lab-one").unwrap();
        let mut rest = merged.lines();
        for line in MINE.lines().filter(|line| *line != "current-context: work") {
            assert!(rest.any(|have| have == line), "`{line}` is not where it was:\n{merged}");
        }
        assert_eq!(current_context(&merged).as_deref(), Some("lab-one"));
        let added = merged.lines().count() - MINE.lines().count();
        assert_eq!(added, 3 + 4 + 3, "{merged}");
    }

    #[test]
    fn a_second_run_replaces_only_its_own_entries() {
        let first = merge(MINE, &entries("https://10.0.0.1:6443"), "lab-one").unwrap();
        assert_eq!(merge(&first, &entries("https://10.0.0.1:6443"), "lab-one").unwrap(), first);
        let second = merge(&first, &entries("https://10.0.0.2:6443"), "lab-one").unwrap();
        assert_eq!(second, first.replace("10.0.0.1", "10.0.0.2"));
    }

    #[test]
    fn files_without_entries_and_indented_lists_work() {
        let empty =
            "apiVersion: v1\nclusters: null\ncontexts: []\ncurrent-context: \"\"\nkind: Config\nusers: null";
        let indented = MINE.replace("\n ", "\n   ").replace("\n- ", "\n  - ");
        for old in ["", "\n", empty, "kind: Config\n", &indented] {
            let merged = merge(old, &entries("https://10.0.0.1:6443"), "lab-one");
            let merged = merged.unwrap_or_else(|error| panic!("{error}:\n{old}"));
            assert_eq!(
                parse(&merged).unwrap()["contexts"].as_vec().unwrap().last().unwrap()["name"].as_str(),
                Some("lab-one")
            );
        }
    }

    #[test]
    fn what_cannot_be_changed_safely_is_refused() {
        let refused = |old: &str| merge(old, &entries("https://10.0.0.1:6443"), "lab-one").unwrap_err();
        assert_eq!(refused("{\"clusters\": [], \"kind\": \"Config\"}"), MergeError::Layout);
        assert_eq!(refused("clusters: [{name: work}]\n"), MergeError::Layout);
        assert_eq!(refused("clusters: text\n"), MergeError::Layout);
        assert_eq!(refused("- a\n- b\n"), MergeError::NotAKubeconfig);
        assert_eq!(refused("a: 1\n---\nb: 2\n"), MergeError::NotAKubeconfig);
        assert!(matches!(refused("a: [\n"), MergeError::NotYaml(_)));
    }

    proptest! {
        /// Whatever is in the file: it is refused, or all of its other entries are still there.
        #[test]
        fn nothing_is_lost(cuts in proptest::collection::vec((0usize..400, "[-:#\\[\\]{}\"' a\n]{0,3}"), 0..4)) {
            let mut old = MINE.to_string();
            for (at, text) in cuts {
                let at = old.floor_char_boundary(at.min(old.len()));
                old.insert_str(at, &text);
            }
            if let Ok(merged) = merge(&old, &entries("https://10.0.0.1:6443"), "lab-one") {
                let (before, after) = (parse(&old).unwrap(), parse(&merged).unwrap());
                for list in ["clusters", "contexts", "users"] {
                    for item in before[list].as_vec().into_iter().flatten() {
                        prop_assert!(after[list].as_vec().unwrap().contains(item));
                    }
                }
            }
        }
    }
}
