//! Changes `cluster.toml` and keeps every other byte of it.
//!
//! `toml_edit` normalises line ends when it prints a document. So it only finds the places here, and the new text is
//! spliced in.

/// Checks a changed file, and saves it.
mod draft;
#[cfg(test)]
mod tests;

pub use draft::Draft;

use super::ConfigError;
use super::checked::{Install, Os};
use super::faults::{Faults, of_toml};
use super::text::invisible;
use crate::api::reinstall::HardwareEdits;
use muster_protocol::class::Class;
use muster_protocol::ids::{Cidr, Mac, NodeName, Role};
use std::ops::Range;
use std::path::PathBuf;
use toml_edit::{Array, Document, Item, Key, TableLike, Value};

#[derive(Debug, thiserror::Error)]
pub enum EditError {
    #[error(transparent)]
    Config(#[from] ConfigError),
    #[error("`{}` was not changed, because the result would be invalid: {}", .0.file, .0)]
    Invalid(Faults),
    #[error("cluster.toml already has a machine `{0}`\nhint: choose another name")]
    Declared(NodeName),
    #[error("cluster.toml has no machine `{0}`")]
    NotDeclared(NodeName),
    #[error(
        "`{0}` in cluster.toml has an unexpected type or form\nhint: run muster check, or edit the file by hand"
    )]
    Form(String),
    #[error("`{}` has changed since it was read, so it was not saved\nhint: run the command again", .0.display())]
    Changed(PathBuf),
    #[error(
        "`{}` is mounted as a single file, so it cannot be replaced safely\nhint: mount its directory instead, or edit it by hand",
        .0.display()
    )]
    Mounted(PathBuf),
    #[error(
        "cannot save `{}`\nhint: this needs write access to the file and its directory, as its owner or as root",
        path.display()
    )]
    Unwritable { path: PathBuf, source: std::io::Error },
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NewMachine {
    pub name: NodeName,
    pub class: Class,
    pub role: Role,
    pub macs: Vec<Mac>,
    pub address: Option<Cidr>,
    pub os: Os,
    pub install: Install,
    /// The value of `disk`.
    pub disk: Option<String>,
    /// The value of `sandbox`. `None` leaves it to the class.
    pub sandbox: Option<bool>,
    /// What the machine said about itself (model); untrusted.
    pub comment: Option<String>,
}

impl NewMachine {
    /// Its entry as a `[[machine]]` table.
    pub fn entry(&self) -> String {
        format!("{}[[machine]]\n{}\n", self.comment_line(""), self.pairs().join("\n"))
    }

    fn pairs(&self) -> Vec<String> {
        let pair = |key: &str, text: &str| format!("{key} = {}", Value::from(text));
        let macs: Array = self.macs.iter().map(ToString::to_string).collect();
        let mut pairs = vec![
            pair("name", self.name.as_str()),
            pair("class", self.class.word()),
            pair("role", self.role.word()),
            format!("mac = {macs}"),
        ];
        pairs.extend(self.address.map(|address| pair("address", &address.to_string())));
        pairs.extend(self.disk.iter().map(|rule| pair("disk", rule)));
        pairs.push(pair("os", self.os.word()));
        pairs.extend((self.install != Install::Manual).then(|| pair("install", self.install.word())));
        pairs.extend(self.sandbox.map(|sandbox| format!("sandbox = {sandbox}")));
        pairs
    }

    /// One short line of visible characters, or nothing.
    fn comment_line(&self, indent: &str) -> String {
        let visible = |c: char| if invisible(c.encode_utf8(&mut [0; 4])).is_some() { ' ' } else { c };
        let text: String = self.comment.iter().flat_map(|text| text.chars()).map(visible).collect();
        let words = text.split_whitespace().collect::<Vec<_>>().join(" ");
        match words.chars().take(COMMENT_CHARS).collect::<String>().trim_end() {
            "" => String::new(),
            text => format!("{indent}# {text}\n"),
        }
    }
}

#[derive(Debug, Clone, Copy)]
pub enum Place<'a> {
    /// Such as `cluster` or `k3s.extra`.
    Table(&'a str),
    Machine(&'a NodeName),
}

/// Declares a machine after all others.
pub fn add_machine(text: &str, machine: &NewMachine) -> Result<String, EditError> {
    let document = parse(text)?;
    if find_machine(&document, &machine.name).is_some() {
        return Err(EditError::Declared(machine.name.clone()));
    }
    let (list, span) = match document.get("machine").map(|item| (item, item.span())) {
        None | Some((Item::ArrayOfTables(_), _)) => return Ok(append(text, &lines(text, &machine.entry()))),
        Some((Item::Value(Value::Array(list)), Some(span))) => (list, span),
        Some(_) => return Err(EditError::Form("machine".into())),
    };
    // TOML cannot continue `machine = [...]` with `[[machine]]`.
    let bracket = span.end - 1;
    let indented = text[..bracket].trim_end_matches([' ', '\t']);
    let (at, start) = if indented.ends_with('\n') { (indented.len(), "") } else { (bracket, "\n") };
    let entry = format!("{start}{}  {{ {} }},\n", machine.comment_line("  "), machine.pairs().join(", "));
    let added = splice(text, at..at, &lines(text, &entry));
    Ok(match list.iter().last().and_then(Value::span).filter(|_| !list.trailing_comma()) {
        Some(last) => splice(&added, last.end..last.end, ","),
        None => added,
    })
}

/// Adds an entry of `[[manifests]]` after all others.
pub fn add_workload(text: &str, path: &str) -> String {
    append(text, &lines(text, &format!("[[manifests]]\npath = {}\n", Value::from(path))))
}

/// Adds or replaces a value. A missing table is added.
pub fn set(text: &str, place: Place<'_>, key: &str, value: Value) -> Result<String, EditError> {
    let document = parse(text)?;
    let (start, mut path) = match place {
        Place::Table(name) => (document.as_item(), name.split('.').collect()),
        Place::Machine(name) => {
            (find_machine(&document, name).ok_or_else(|| EditError::NotDeclared(name.clone()))?, Vec::new())
        }
    };
    let value = value.decorated("", "");
    let form = |name: &str| EditError::Form(name.into());
    // `owner` is the last table on the way that has a header or braces, `depth` how much of the path leads to it.
    let (mut table, mut owner, mut depth) = (Some(start), start, 0);
    for (at, name) in path.iter().enumerate() {
        table = table.and_then(|table| table.get(*name));
        if let Some(item) = table {
            let is_dotted = item.as_table_like().ok_or_else(|| form(name))?.is_dotted();
            (owner, depth) = if is_dotted { (owner, depth) } else { (item, at + 1) };
        }
    }
    if let Some(old) = table.and_then(|table| table.get(key)) {
        let is_dotted = old.as_table_like().is_some_and(TableLike::is_dotted);
        let span = old.as_value().filter(|_| !is_dotted).and_then(Value::span).ok_or_else(|| form(key))?;
        return Ok(splice(text, span, &value.to_string()));
    }
    let has_no_header = |item: &Item| item.as_table().is_some_and(|it| it.is_implicit() && !it.is_dotted());
    if !owner.is_inline_table() && table.is_none_or(has_no_header) {
        let start = lines(text, &format!("[{}]\n{} = ", dotted(&path), Key::new(key)));
        return Ok(append(text, &format!("{start}{value}{}", line_end(text))));
    }
    path.push(key);
    let pair = format!("{} = {value}", dotted(&path[depth..]));
    let values = owner.as_table_like().map(TableLike::get_values).unwrap_or_default();
    let last = values.iter().filter_map(|(_, value)| Some(value.span()?.end)).max();
    let first = owner.span().ok_or_else(|| form(key))?.start;
    let (at, new) = match (owner.is_inline_table(), last) {
        (true, Some(last)) => (last, format!(", {pair}")),
        (true, None) => (first + 1, format!(" {pair} ")),
        (false, last) => {
            let last = last.unwrap_or(first);
            match text[last..].find('\n') {
                Some(end) => (last + end + 1, format!("{pair}{}", line_end(text))),
                None => (text.len(), format!("{}{pair}", line_end(text))),
            }
        }
    };
    Ok(splice(text, at..at, &new))
}

/// Writes a machine's new hardware into its entry.
pub fn set_hardware(text: &str, name: &NodeName, edits: &HardwareEdits) -> Result<String, EditError> {
    let values = [
        ("mac", edits.macs.as_ref().map(|macs| macs.iter().map(ToString::to_string).collect())),
        ("serial", edits.serial.as_ref().map(Value::from)),
        ("disk", edits.disk.as_ref().map(Value::from)),
    ];
    let mut changed = values.into_iter().filter_map(|(key, value)| Some((key, value?)));
    changed.try_fold(text.to_owned(), |text, (key, value)| set(&text, Place::Machine(name), key, value))
}

/// Gives a machine's entry the hardware that it has in the text `earlier`.
pub fn restore_hardware(
    text: &str,
    name: &NodeName,
    earlier: &str,
    earlier_name: &NodeName,
) -> Result<String, EditError> {
    let undeclared = || EditError::NotDeclared(name.clone());
    let document = parse(earlier)?;
    let entry = find_machine(&document, earlier_name).ok_or_else(undeclared)?;
    ["mac", "serial", "disk"].into_iter().try_fold(text.to_owned(), |text, key| {
        let current = parse(&text)?;
        let table = find_machine(&current, name).and_then(Item::as_table_like).ok_or_else(undeclared)?;
        let spans = table.get_key_value(key).and_then(|(key, value)| key.span().zip(value.span()));
        Ok(match (spans, entry.get(key).and_then(Item::span)) {
            (Some((_, value)), Some(old)) => splice(&text, value, &earlier[old]),
            // `set` has added it, after a line break or a comma.
            (Some((key, value)), None) => {
                let before = text[..key.start].trim_end_matches([' ', '\t']);
                let before =
                    ["\r\n", "\n", ","].iter().find_map(|end| before.strip_suffix(end)).unwrap_or(before);
                splice(&text, before.len()..value.end, "")
            }
            (None, _) => text.clone(),
        })
    })
}

/// Gives `text` exactly the values of `[provisioner]` that `own` has.
pub fn keep_provisioner(text: &str, own: &str) -> Result<String, EditError> {
    let own = parse(own)?;
    let section = own.get("provisioner").and_then(Item::as_table_like);
    let mut text = text.to_owned();
    while let Some(span) =
        find_provisioner_key(&text, |key| section.is_some_and(|own| !own.contains_key(key)))?
    {
        text = splice(&text, span, "");
    }
    let mut values =
        section.into_iter().flat_map(TableLike::iter).filter_map(|(key, item)| Some((key, item.as_value()?)));
    values.try_fold(text, |text, (key, value)| {
        let is_same = |old: &Item| old.as_str() == value.as_str() && old.as_integer() == value.as_integer();
        let has_value =
            parse(&text)?.get("provisioner").and_then(|section| section.get(key)).is_some_and(is_same);
        if has_value { Ok(text) } else { set(&text, Place::Table("provisioner"), key, value.clone()) }
    })
}

/// The text of such a key of `[provisioner]`: its line, or in an inline table its pair with one comma.
fn find_provisioner_key(
    text: &str,
    is_meant: impl Fn(&str) -> bool,
) -> Result<Option<Range<usize>>, EditError> {
    Ok(parse(text)?.get("provisioner").and_then(|section| {
        let table = section.as_table_like()?;
        let (key, value) = table.get_key_value(table.iter().find(|(key, _)| is_meant(key))?.0)?;
        let (before, after) = (&text[..key.span()?.start], &text[value.span()?.end..]);
        let (before, after) = match (section.is_inline_table(), after.trim_start().strip_prefix(',')) {
            (true, Some(rest)) => (before, rest),
            (true, None) => (before.trim_end().trim_end_matches(','), after),
            (false, _) => {
                (before.trim_end_matches(|c| c != '\n'), after.split_once('\n').map_or("", |(_, rest)| rest))
            }
        };
        Some(before.len()..text.len() - after.len())
    }))
}

/// Whether the text has an entry with this name.
pub fn declares(text: &str, name: &NodeName) -> bool {
    parse(text).is_ok_and(|document| find_machine(&document, name).is_some())
}

fn parse(text: &str) -> Result<Document<&str>, EditError> {
    Document::parse(text).map_err(|_| {
        // Both crates use the same parser. The errors of `toml` have our hints.
        let faults = toml::de::DeTable::parse(text).err().iter().map(|error| of_toml(error, text)).collect();
        ConfigError::Faulty(Faults { file: "cluster.toml".into(), text: text.into(), faults }).into()
    })
}

fn find_machine<'a>(document: &'a Document<&str>, name: &NodeName) -> Option<&'a Item> {
    let all = document.get("machine")?;
    let mut machines = (0..usize::MAX).map_while(|at| all.get(at));
    machines.find(|machine| machine.get("name").and_then(Item::as_str) == Some(name.as_str()))
}

fn dotted(path: &[&str]) -> String {
    path.iter().map(|name| Key::new(*name).to_string()).collect::<Vec<_>>().join(".")
}

fn splice(text: &str, span: Range<usize>, new: &str) -> String {
    [&text[..span.start], new, &text[span.end..]].concat()
}

/// Adds a table at the end, after an empty line.
fn append(text: &str, table: &str) -> String {
    let blanks = &text[text.trim_end().len()..];
    let missing = if text.is_empty() { 0 } else { 2_usize.saturating_sub(blanks.matches('\n').count()) };
    [text, &line_end(text).repeat(missing), table].concat()
}

/// `new` with the line ends of `text`.
fn lines(text: &str, new: &str) -> String {
    new.replace('\n', line_end(text))
}

/// That of most lines.
fn line_end(text: &str) -> &'static str {
    if 2 * text.matches("\r\n").count() > text.matches('\n').count() { "\r\n" } else { "\n" }
}

const COMMENT_CHARS: usize = 100;
