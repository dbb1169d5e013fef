//! Checks that a text is YAML with Kubernetes objects, and has no Secret with data. Kubernetes judges everything else.
//!
//! It keeps only an outline of each document and never expands an alias. No message quotes a value.

use crate::config::text::invisible;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::str::Chars;
use yaml_rust2::parser::{Event, Parser};
use yaml_rust2::scanner::TScalarStyle;

const MAX_DEPTH: usize = 200;
const OUTLINE_KEYS: [&str; 7] = ["apiVersion", "kind", "metadata", "name", "items", "data", "stringData"];
const CORRECT_IT: &str = "correct the file, then run muster check";
const RENDER_IT: &str =
    "list only finished objects, such as the output of `kubectl kustomize` or `helm template`";

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("{file}:{line}: {what}\nhint: {hint}")]
pub struct DocumentFault {
    file: String,
    line: usize,
    what: String,
    hint: &'static str,
}

/// Returns `KIND/NAME` of each object. `file` is the text's name in messages.
pub fn list_objects(file: &str, text: &str) -> Result<Vec<String>, DocumentFault> {
    let mut reader = DocumentReader { file, parser: Parser::new_from_str(text), anchors: BTreeMap::new() };
    reader.check_lines(text)?;
    let mut objects = Vec::new();
    loop {
        match reader.next_event()?.0 {
            Event::StreamEnd => return Ok(objects),
            Event::DocumentStart => reader.anchors.clear(),
            _ => continue,
        }
        let Some(document) = reader.read_node(0, false)?.filter(|node| node.has_text) else { continue };
        match document.fields.get("items") {
            Some(list) => {
                reader.refuse_secret(&document)?;
                for item in &list.items {
                    objects.push(reader.check_object(item)?);
                }
            }
            None => objects.push(reader.check_object(&document)?),
        }
    }
}

/// What the checks need of a YAML node.
#[derive(Default)]
struct Outline {
    line: usize,
    /// Only a scalar has it. Null is empty.
    text: Option<String>,
    /// Whether it has a value that is not empty, at any depth.
    has_text: bool,
    fields: BTreeMap<&'static str, Rc<Self>>,
    items: Vec<Rc<Self>>,
    /// The depth of what it keeps. Aliases can make that greater than the depth of the text.
    height: usize,
}

impl Outline {
    fn text_of(&self, key: &str) -> Option<&str> {
        self.fields.get(key)?.text.as_deref().filter(|text| !text.is_empty())
    }
}

struct DocumentReader<'a> {
    file: &'a str,
    parser: Parser<Chars<'a>>,
    anchors: BTreeMap<usize, Rc<Outline>>,
}

impl DocumentReader<'_> {
    fn fault(&self, line: usize, what: impl Into<String>, hint: &'static str) -> DocumentFault {
        DocumentFault { file: self.file.into(), line, what: what.into(), hint }
    }

    /// kubectl splits a file at `---` before it parses it, and reads only the first document of each part.
    fn check_lines(&self, text: &str) -> Result<(), DocumentFault> {
        if text.trim().is_empty() {
            return Err(self.fault(1, "the file is empty", "download it again, or delete it"));
        }
        let has_content = |part: &str| part.trim_start().chars().next().is_some_and(|first| first != '#');
        let mut has_ended = false;
        for (number, line) in (1..).zip(text.lines()) {
            if line.contains(|c: char| c.is_control() && !matches!(c, '\t' | '\u{85}')) {
                return Err(self.fault(number, "this line has a control character", CORRECT_IT));
            }
            let after_separator = line.strip_prefix("---");
            if after_separator.map_or(has_ended && has_content(line), has_content) {
                return Err(self.fault(
                    number,
                    "kubectl needs a line with only `---` between objects",
                    CORRECT_IT,
                ));
            }
            has_ended = after_separator.is_none() && (has_ended || line.trim_end() == "...");
        }
        Ok(())
    }

    fn next_event(&mut self) -> Result<(Event, usize), DocumentFault> {
        match self.parser.next_token() {
            Ok((event, at)) => Ok((event, at.line())),
            Err(error) => {
                Err(self.fault(error.marker().line(), format!("invalid YAML: {}", error.info()), CORRECT_IT))
            }
        }
    }

    /// `None` at the end of a list or mapping.
    fn read_node(&mut self, depth: usize, keeps_items: bool) -> Result<Option<Rc<Outline>>, DocumentFault> {
        let (event, line) = self.next_event()?;
        self.check_depth(line, depth)?;
        let mut node = Outline { line, ..Outline::default() };
        let anchor = match event {
            Event::Alias(anchor) => {
                let unknown =
                    || self.fault(line, "this alias has no complete anchor in its document", CORRECT_IT);
                return self.anchors.get(&anchor).cloned().map(Some).ok_or_else(unknown);
            }
            Event::Scalar(mut text, style, anchor, _) => {
                if style == TScalarStyle::Plain && ["~", "null", "Null", "NULL"].contains(&&*text) {
                    text.clear();
                }
                node.has_text = !text.is_empty();
                node.text = Some(text);
                anchor
            }
            Event::SequenceStart(anchor, _) => {
                while let Some(item) = self.read_node(depth + 1, false)? {
                    node.has_text |= item.has_text;
                    node.items.extend((keeps_items || anchor != 0).then_some(item));
                }
                anchor
            }
            Event::MappingStart(anchor, _) => {
                self.read_fields(&mut node, depth)?;
                anchor
            }
            _ => return Ok(None),
        };
        node.height =
            node.fields.values().chain(&node.items).map(|inner| inner.height + 1).max().unwrap_or(0);
        self.check_depth(line, node.height)?;
        let node = Rc::new(node);
        if anchor != 0 {
            self.anchors.insert(anchor, Rc::clone(&node));
        }
        Ok(Some(node))
    }

    fn check_depth(&self, line: usize, depth: usize) -> Result<(), DocumentFault> {
        if depth > MAX_DEPTH {
            return Err(self.fault(line, format!("it has more than {MAX_DEPTH} levels"), CORRECT_IT));
        }
        Ok(())
    }

    fn read_fields(&mut self, node: &mut Outline, depth: usize) -> Result<(), DocumentFault> {
        let mut top_keys = BTreeSet::new();
        while let Some(key) = self.read_node(depth + 1, false)? {
            let Some(name) = key.text.as_deref() else {
                return Err(self.fault(
                    key.line,
                    "a key is not text, as in a template with {{ }}",
                    RENDER_IT,
                ));
            };
            if let Some(character) = invisible(name) {
                return Err(self.fault(
                    key.line,
                    format!("this key has an invisible character: {character}"),
                    "type the line again",
                ));
            }
            // kubectl silently takes the last one. Published charts rely on that in their labels.
            if depth == 0 && !top_keys.insert(name.to_owned()) {
                let hint = "if another object begins here, write a line with `---` before it";
                return Err(self.fault(key.line, "the object already has this key", hint));
            }
            let Some(value) = self.read_node(depth + 1, ["items", "<<"].contains(&name))? else { break };
            node.has_text |= value.has_text || depth == 0;
            if name == "<<" {
                for (name, merged) in value.items.iter().chain([&value]).flat_map(|source| &source.fields) {
                    node.fields.entry(name).or_insert_with(|| Rc::clone(merged));
                }
            } else if let Some(name) = OUTLINE_KEYS.into_iter().find(|known| *known == name) {
                node.fields.insert(name, value);
            }
        }
        Ok(())
    }

    fn check_object(&self, object: &Outline) -> Result<String, DocumentFault> {
        let lacks = |key: &str, hint| {
            self.fault(object.line, format!("this is not a Kubernetes object: it has no `{key}`"), hint)
        };
        let version = object.text_of("apiVersion").ok_or_else(|| lacks("apiVersion", RENDER_IT))?;
        let kind = object.text_of("kind").ok_or_else(|| lacks("kind", RENDER_IT))?;
        if !kind.chars().all(|c| c.is_ascii_alphanumeric() || c == '-') {
            return Err(self.fault(object.line, "the object's `kind` is not one word", CORRECT_IT));
        }
        if version.starts_with("kustomize.config.k8s.io/") {
            return Err(self.fault(object.line, "Muster does not run Kustomize", RENDER_IT));
        }
        if object.fields.contains_key("items") {
            return Err(self.fault(object.line, "a list cannot contain another list", CORRECT_IT));
        }
        self.refuse_secret(object)?;
        let name = object.fields.get("metadata").and_then(|metadata| metadata.text_of("name"));
        let name =
            name.ok_or_else(|| lacks("metadata.name", "add a name; `generateName` cannot be applied"))?;
        Ok(format!("{kind:.63}/{name:.253}"))
    }

    /// Install files contain empty Secrets, which their controllers fill.
    fn refuse_secret(&self, object: &Outline) -> Result<(), DocumentFault> {
        let is_secret = object.text_of("kind").is_some_and(|kind| kind.eq_ignore_ascii_case("Secret"));
        match ["data", "stringData"]
            .iter()
            .filter_map(|key| object.fields.get(key))
            .find(|data| is_secret && data.has_text)
        {
            Some(data) => Err(self.fault(
                data.line,
                "this Secret has data, which the provisioner would store unencrypted",
                "take it out of the file, and create it with kubectl",
            )),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MAP: &str = "apiVersion: v1\nkind: ConfigMap\nmetadata: {name: a}\n";
    const SECRET: &str = "apiVersion: v1\nkind: Secret\nmetadata: {name: b}\n";

    #[test]
    fn the_forms_of_published_files_are_accepted() {
        let json = r#"{"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "a"}}"#;
        let aliases: String = (1..90).map(|n| format!("a{n}: &a{n} [*a{0}, *a{0}]\n", n - 1)).collect();
        for (text, objects) in [
            (format!("# a\n---\n--- # b\n{MAP}...\n---\n{SECRET}---\n"), "ConfigMap/a Secret/b"),
            (format!("{SECRET}data: {{tls.crt: ''}}\nstringData: null\n"), "Secret/b"),
            (format!("{MAP}data:\n  x: |\n    ---\n    kind: Secret\n  y: a\n  y: b"), "ConfigMap/a"),
            (format!("apiVersion: v1\nkind: List\nitems: [{json}]"), "ConfigMap/a"),
            (format!("{MAP}a0: &a0 x\n{aliases}"), "ConfigMap/a"),
            (json.replace(", ", ",\n\t"), "ConfigMap/a"),
            ("# nothing yet\n".into(), ""),
        ] {
            assert_eq!(list_objects("f", &text).map(|all| all.join(" ")), Ok(objects.into()), "{text}");
        }
    }

    #[test]
    fn each_refusal_names_its_line_and_no_value() {
        for (text, start) in [
            (format!("{MAP}---\n{SECRET}stringData:\n  a: hunter2"), "f:9: this Secret has data"),
            (format!("{SECRET}x: &x {{data: {{a: hunter2}}}}\n<<: [*x]"), "f:4: this Secret has data"),
            (
                "items:\n- {apiVersion: v1, kind: 'Secret', data: {a: hunter2}}".into(),
                "f:2: this Secret has data",
            ),
            (format!("{MAP}data: a: hunter2"), "f:4: invalid YAML"),
            (format!("{MAP}{MAP}"), "f:4: the object already has this key"),
            (format!("{MAP}...\n{MAP}"), "f:5: kubectl needs a line"),
            (format!("{MAP}----\n{MAP}"), "f:4: kubectl needs a line"),
            (format!("{MAP}data: {{{{ .Values.x }}}}"), "f:4: a key is not text"),
            (format!("{MAP}x: &x [*x]"), "f:4: this alias"),
            (format!("{MAP}x: \u{1b}[0m"), "f:4: this line has a control character"),
            ("- ".repeat(100_000), "f:1: it has more than 200 levels"),
            ("404: Not Found".into(), "f:1: this is not a Kubernetes object: it has no `apiVersion`"),
            (
                MAP.replace("name", "generateName"),
                "f:1: this is not a Kubernetes object: it has no `metadata.name`",
            ),
            (MAP.replace("v1", "kustomize.config.k8s.io/v1beta1"), "f:1: Muster does not run Kustomize"),
            (MAP.replace("kind:", "kind\u{a0}:"), "f:2: this key has an invisible character"),
            (SECRET.replace("Secret", "Secret."), "f:1: the object's `kind`"),
            (SECRET.replace("Secret", "secret") + "data: {a: hunter2}", "f:4: this Secret has data"),
            ("\n".into(), "f:1: the file is empty"),
        ] {
            let said = list_objects("f", &text).unwrap_err().to_string();
            assert!(said.starts_with(start) && !said.contains("hunter2"), "{start}: {said}");
        }
    }
}
