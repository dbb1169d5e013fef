//! Shows mistakes in `cluster.toml`: file, line, column, the line itself with a mark,
//! and what to write instead.

use super::text::invisible;
use crate::api::spelling::{counted, nearest, shorten};
use std::fmt;
use std::ops::Range;

const MAX_SHOWN_FAULTS: usize = 20;
pub(super) const MAX_MESSAGE_CHARS: usize = 400;
/// How much of a line is shown on each side of the place where a mistake begins.
const CONTEXT_CHARS: usize = 160;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Fault {
    /// Where it is, in bytes of the file.
    pub span: Range<usize>,
    pub what: String,
    pub hint: String,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Faults {
    pub file: String,
    pub text: String,
    pub faults: Vec<Fault>,
}

impl std::error::Error for Faults {}

impl fmt::Display for Faults {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (at, fault) in self.faults.iter().take(MAX_SHOWN_FAULTS).enumerate() {
            if at > 0 {
                f.write_str("\n\n")?;
            }
            show(f, &self.file, &self.text, fault)?;
        }
        if self.faults.len() > MAX_SHOWN_FAULTS {
            write!(f, "\n\nand {}", counted(self.faults.len() - MAX_SHOWN_FAULTS, "more mistake"))?;
        }
        Ok(())
    }
}

fn show(f: &mut fmt::Formatter<'_>, file: &str, text: &str, fault: &Fault) -> fmt::Result {
    let place = Place::of(text, &fault.span);
    let number = place.line.to_string();
    let margin = " ".repeat(number.len());
    writeln!(f, "{}", shorten(&fault.what, MAX_MESSAGE_CHARS))?;
    writeln!(f, "{margin}--> {file}:{number}:{}", place.column)?;
    writeln!(f, "{margin} |")?;
    let indent = (place.column - 1).min(CONTEXT_CHARS);
    let line = hide_secret(place.content);
    let excerpt: String = line.chars().skip(place.column - 1 - indent).take(indent + CONTEXT_CHARS).collect();
    writeln!(f, "{number} | {excerpt}")?;
    write!(f, "{margin} | {}{}", " ".repeat(indent), "^".repeat(place.width.min(CONTEXT_CHARS)))?;
    if !fault.hint.is_empty() {
        write!(f, "\nhint: {}", fault.hint)?;
    }
    Ok(())
}

/// Mistakes are shown and logged with their line. So this hides a value with a proxy's password or a private key.
fn hide_secret(line: &str) -> String {
    let compact = line.to_ascii_lowercase().replace([' ', '\t'], "");
    let has_secret = compact.contains("proxy") && compact.contains('@')
        || ["privatekey", "presharedkey", "\\nkey="].iter().any(|word| compact.contains(word));
    match line.split_once('=').filter(|_| has_secret) {
        Some((key, _)) => format!("{key}= (hidden)"),
        None => line.into(),
    }
}

/// The place where a span begins. Lines and columns are counted from one, columns in characters.
struct Place<'a> {
    line: usize,
    column: usize,
    width: usize,
    content: &'a str,
}

impl<'a> Place<'a> {
    fn of(text: &'a str, span: &Range<usize>) -> Self {
        let start = text.floor_char_boundary(span.start);
        let line_start = text[..start].rfind('\n').map_or(0, |at| at + 1);
        let line_end = text[start..].find('\n').map_or(text.len(), |at| start + at);
        let end = text.ceil_char_boundary(span.end.clamp(start, line_end));
        Self {
            line: text[..start].matches('\n').count() + 1,
            column: text[line_start..start].chars().count() + 1,
            width: text[start..end].chars().count().max(1),
            content: text[line_start..line_end].trim_end_matches('\r'),
        }
    }
}

/// Translates an error of the TOML parser. Unknown keys and words get a "did you mean".
pub fn of_toml(error: &toml::de::Error, text: &str) -> Fault {
    let message = error.message();
    let span = error.span().unwrap_or(0..0);
    let mut names = message.split('`').skip(1).step_by(2);
    let (what, hint) = if let Some(name) = unquoted(message, text, span.start) {
        (format!("the name `{name}` needs quotes"), format!("write it as \"{name}\""))
    } else if message.starts_with("unknown field") {
        let unknown = names.next().unwrap_or_default();
        // `password` is a known key only so that it can be refused.
        let known: Vec<&str> = names.filter(|name| *name != "password").collect();
        (format!("unknown key `{unknown}`"), did_you_mean(unknown, &known))
    } else if message.starts_with("missing field") {
        missing(names.next().unwrap_or_default())
    } else if let Some(start) = message.strip_suffix("expected a sequence") {
        (
            format!("{start}expected a list"),
            "write a list as [\"…\"], and [[machine]] above each machine".into(),
        )
    } else if message.starts_with("invalid type") || message.starts_with("invalid value") {
        (message.to_string(), format!("{EXAMPLE} with its type"))
    } else {
        syntax(message.lines().next().unwrap_or_default(), Place::of(text, &span).content)
    };
    // If a key is missing, the parser returns the span of a whole table. Its first line is enough. At the end
    // of an empty file, there is no character to mark.
    Fault { span: span.start.min(text.len())..span.end, what, hint }
}

/// The parser reports a missing section like a missing key, at the start of the file.
fn missing(name: &str) -> (String, String) {
    let key = match name {
        "cluster" => "name",
        "provisioner" => "interface",
        "k3s" => "version",
        _ => return (format!("`{name}` is missing"), format!("add `{name} = …` here; {EXAMPLE}")),
    };
    (
        format!("the section [{name}] is missing"),
        format!("add a [{name}] section with `{key} = …`; {EXAMPLE}"),
    )
}

/// A name of a registry, a label or an option that TOML takes for several names, or for none.
fn unquoted<'a>(message: &str, text: &'a str, at: usize) -> Option<&'a str> {
    let can_need_quotes = message.starts_with("invalid unquoted key")
        || message.starts_with("invalid type: map, expected a string")
        || message.starts_with("unknown field") && message.contains("`mirrors`");
    let (before, after) = text.split_at_checked(at).filter(|_| can_need_quotes)?;
    let ends = |c: char| !c.is_ascii_alphanumeric() && !"-_./:+".contains(c);
    let start = before.rfind(ends).map_or(0, |at| at + 1);
    let end = at + after.find(ends).unwrap_or(after.len());
    let name = text.get(start..end)?;
    let name = ["registries.", "labels."].iter().find_map(|table| name.strip_prefix(table)).unwrap_or(name);
    let keys = [".username", ".mirrors", ".password"];
    let name = keys.iter().find_map(|key| name.strip_suffix(key)).unwrap_or(name);
    (name.contains(['.', '/', ':', '+']) && !name.starts_with('.')).then_some(name)
}

/// A line that is not TOML.
fn syntax(message: &str, line: &str) -> (String, String) {
    let code = line.split('#').next().unwrap_or_default();
    if let Some(c) = invisible(code) {
        let what = format!("there is an invisible character in this line: {c}");
        return (what, "delete the line and type it again".into());
    }
    if let Some(mark) = code.chars().find(|c| "“”„‟«»‘’‚‛′″".contains(*c)) {
        let hint = "word processors replace quotes; use straight ones: \"…\"".into();
        return (format!("`{mark}` is not a TOML quotation mark"), hint);
    }
    let hint = match message {
        _ if message.starts_with("duplicate key") => {
            "remove one of them, and begin each machine with [[machine]]"
        }
        _ if message.starts_with("invalid boolean") => "write true or false in lower case",
        _ if message.starts_with("key with no value") => "write each setting as KEY = VALUE",
        _ => "put strings and addresses in quotes, and write [[machine]] above each machine",
    };
    (format!("not valid TOML: {message}"), hint.into())
}

/// The hint for an unknown word: the nearest known one, or all of them.
pub fn did_you_mean(unknown: &str, known: &[&str]) -> String {
    match nearest(unknown, known) {
        Some(word) => format!("did you mean `{word}`?"),
        None if known.is_empty() => String::new(),
        None => {
            format!(
                "expected one of {}",
                known.iter().map(|w| format!("`{w}`")).collect::<Vec<_>>().join(", ")
            )
        }
    }
}

const EXAMPLE: &str =
    "/usr/share/doc/muster/cluster.toml (in a clone: examples/cluster.toml) shows every key";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_near_word_is_proposed_and_a_far_one_is_not() {
        assert_eq!(did_you_mean("nmae", &["name", "mac"]), "did you mean `name`?");
        assert_eq!(did_you_mean("colour", &["name", "mac"]), "expected one of `name`, `mac`");
    }

    #[test]
    fn a_missing_section_is_not_called_a_key() {
        let text = "[cluster]\nname = 'lab'\n[provisioner]\ninterface = 'eth0'\n";
        let said = crate::config::parse("t", text).unwrap_err().to_string();
        assert!(said.contains("hint: add a [k3s] section with `version = …`"), "{said}");
    }

    #[test]
    fn a_place_counts_characters_not_bytes() {
        let text = "a = 1\n# é\nb = \"ü\" x\n";
        let at = text.find('x').unwrap();
        let place = Place::of(text, &(at..at + 1));
        assert_eq!((place.line, place.column, place.width), (3, 9, 1));
    }

    #[test]
    fn a_span_beyond_the_text_does_not_panic() {
        let fault = Fault { span: 90..99, what: "w".into(), hint: "h".into() };
        let faults = Faults { file: "f".into(), text: String::new(), faults: vec![fault] };
        assert!(faults.to_string().starts_with("w\n --> f:1:1"));
    }
}
