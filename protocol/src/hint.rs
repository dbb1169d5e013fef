//! A message can have a hint, which says what to do. As text, an error has it in a last line `hint: ...`, and the one
//! line of a status has it in brackets. Only this file takes such texts apart.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::error::Error;

const OWN_LINE: &str = "\nhint: ";
const BRACKET: &str = " (hint: ";

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Hinted {
    pub message: String,
    pub hint: Option<String>,
}

impl Hinted {
    pub fn new(message: impl Into<String>, hint: impl Into<String>) -> Self {
        Self { message: message.into(), hint: Some(hint.into()) }
    }

    /// The message and the hint of this error, without its causes.
    pub fn of_error(error: &dyn Error) -> Self {
        let text = error.to_string();
        let (message, hint) = text.split_once(OWN_LINE).unzip();
        Self { message: message.unwrap_or(&text).into(), hint: hint.map(Into::into) }
    }

    /// Reads what [`one_line`](Self::one_line) wrote.
    pub fn of_line(text: &str) -> Self {
        let (message, hint) = text.split_once(BRACKET).unzip();
        let hint = hint.map(|hint| hint.strip_suffix(')').unwrap_or(hint).into());
        Self { message: message.unwrap_or(text).into(), hint }
    }

    /// The first of several messages, each in either form.
    pub fn of_first(text: &str) -> Self {
        let (line, rest) = text.split_at(text.find('\n').unwrap_or(text.len()));
        match rest.strip_prefix(OWN_LINE).and_then(|rest| rest.lines().next()) {
            Some(hint) => Self { message: line.into(), hint: Some(hint.into()) },
            None => Self::of_line(line),
        }
    }

    /// The form for a status.
    pub fn one_line(self) -> String {
        self.message + &self.hint.map(|hint| format!("{BRACKET}{hint})")).unwrap_or_default()
    }

    /// The form for an error.
    pub fn two_lines(self) -> String {
        self.message + &self.hint.map(|hint| format!("{OWN_LINE}{hint}")).unwrap_or_default()
    }
}

/// The messages of an error and its causes as one text, and all their hints.
pub fn with_causes(error: &(dyn Error + 'static)) -> (String, Vec<String>) {
    let causes = core::iter::successors(Some(error), |error| (**error).source());
    let mut causes: Vec<Hinted> = causes.map(Hinted::of_error).collect();
    // A transparent error has the same text as its source.
    causes.dedup_by(|cause, error| cause.message == error.message);
    let messages: Vec<&str> = causes.iter().map(|cause| cause.message.as_str()).collect();
    (messages.join(": "), causes.into_iter().filter_map(|cause| cause.hint).collect())
}

/// The messages of an error and its causes, and the first hint at the end. `otherwise` is the hint if there is none.
pub fn in_one_line(error: &(dyn Error + 'static), otherwise: Option<&str>) -> String {
    let (message, hints) = with_causes(error);
    Hinted { message, hint: hints.into_iter().next().or(otherwise.map(Into::into)) }.one_line()
}
