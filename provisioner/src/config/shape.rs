//! Reads `cluster.toml` as it is written, and collects every unknown key, wrong type and missing key.
//!
//! The parser stops at the first mistake. So the entry with the mistake is removed, and the rest is read
//! again.

use super::faults::{Fault, of_toml};
use super::reader::Reader;
use super::text::invisible;
use super::wire;
use serde::Deserialize;
use std::ops::Range;
use toml::Spanned;
use toml::de::{DeArray, DeTable, DeValue, ValueDeserializer};

/// Each mistake costs another reading, so a file full of them is not read to its end.
const MOST: usize = 50;

pub(super) fn read(text: &str) -> Result<wire::File, Vec<Fault>> {
    let table = DeTable::parse(text).map_err(|error| vec![of_toml(&error, text)])?;
    let mut rest = Spanned::new(table.span(), DeValue::Table(table.into_inner()));
    let mut faults = Vec::new();
    // A key that we removed is not missing.
    let mut incomplete = Vec::new();
    while faults.len() < MOST {
        let error = match wire::File::deserialize(ValueDeserializer::from(rest.clone())) {
            Ok(file) if faults.is_empty() => return Ok(file),
            Ok(_) => break,
            Err(error) => error,
        };
        let at = error.span().unwrap_or_default();
        if !error.message().starts_with("missing field") || !incomplete.contains(&at) {
            faults.push(of_toml(&error, text));
        }
        let Some(table) = remove(&mut rest, &at) else { break };
        incomplete.push(table);
    }
    faults.sort_by_key(|fault| fault.span.start);
    Err(faults)
}

/// Finds texts with a character that nobody sees. Such a value looks right, and fits nothing.
pub(super) fn hidden(reader: &mut Reader<'_>, text: &str) {
    let Ok(mut table) = DeTable::parse(text) else { return };
    // Anything can stand in the comments of SSH keys. The keys themselves are checked.
    table.get_mut().remove("ssh");
    in_table(reader, "", table.get_ref());
}

fn in_table(reader: &mut Reader<'_>, path: &str, table: &DeTable<'_>) {
    // A message would show the password.
    for (key, value) in table.iter().filter(|(key, _)| key.get_ref() != "password") {
        let path = format!("{path}{}", key.get_ref());
        in_text(reader, &path, key, key.get_ref());
        in_value(reader, &path, value);
    }
}

fn in_value(reader: &mut Reader<'_>, path: &str, value: &Spanned<DeValue<'_>>) {
    match value.get_ref() {
        DeValue::String(text) => in_text(reader, path, value, text),
        DeValue::Array(list) => list.iter().for_each(|value| in_value(reader, path, value)),
        DeValue::Table(table) => in_table(reader, &format!("{path}."), table),
        _ => {}
    }
}

fn in_text<T>(reader: &mut Reader<'_>, path: &str, at: &Spanned<T>, text: &str) {
    if let Some(c) = invisible(text) {
        let what = format!("there is an invisible character in this string: {c}");
        reader.cannot_work(at, (path, text), what, "delete the string and type it again");
    }
}

/// Removes what stands at a place, and returns the place of the table or list that had it. Looks inside first,
/// because a list of tables has the same place as its first table.
fn remove(from: &mut Spanned<DeValue<'_>>, at: &Range<usize>) -> Option<Range<usize>> {
    let place = from.span();
    match from.get_mut() {
        DeValue::Table(table) => table.iter_mut().find_map(|(_, value)| remove(value, at)).or_else(|| {
            let found = table.iter().find(|(key, value)| key.span() == *at || value.span() == *at);
            let key = found?.0.clone();
            table.remove(&key).map(|_| place)
        }),
        DeValue::Array(list) => list.iter_mut().find_map(|value| remove(value, at)).or_else(|| {
            let before = list.len();
            let others = std::mem::replace(list, DeArray::new()).into_iter();
            *list = others.filter(|value| value.span() != *at).collect();
            (list.len() < before).then_some(place)
        }),
        _ => None,
    }
}
