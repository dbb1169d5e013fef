//! Reads single values of `cluster.toml`, and collects the mistakes in them.

use super::checked::Unusable;
use super::faults::{Fault, MAX_MESSAGE_CHARS, did_you_mean};
use crate::api::spelling::shorten;
use std::fmt::Display;
use std::net::Ipv4Addr;
use std::str::FromStr;
use toml::Spanned;

const MAX_WARNINGS: usize = 100;

/// Collects the mistakes. A value with a mistake becomes `None`.
pub(super) struct Reader<'a> {
    /// The whole file.
    pub(super) text: &'a str,
    pub(super) faults: Vec<Fault>,
    pub(super) unusable: Vec<Unusable>,
    pub(super) warnings: Vec<String>,
}

impl Reader<'_> {
    pub(super) fn fault<T>(&mut self, at: &Spanned<T>, what: impl Into<String>, hint: impl Into<String>) {
        self.faults.push(Fault { span: at.span(), what: what.into(), hint: hint.into() });
    }

    /// The same for a value that earlier releases have accepted. `setting` is its key, and the value for messages.
    pub(super) fn cannot_work<T>(
        &mut self,
        at: &Spanned<T>,
        (key, value): (&str, &str),
        what: impl Into<String>,
        hint: impl Into<String>,
    ) {
        let fault = Fault { span: at.span(), what: what.into(), hint: hint.into() };
        self.unusable.push(Unusable { key: key.into(), value: value.into(), is_left_out: false, fault });
    }

    /// The same for a value that no node gets.
    pub(super) fn leave_out<T>(
        &mut self,
        at: &Spanned<T>,
        (key, value): (&str, &str),
        what: String,
        hint: &str,
    ) {
        let fault = Fault { span: at.span(), what, hint: hint.into() };
        self.unusable.push(Unusable { key: key.into(), value: value.into(), is_left_out: true, fault });
    }

    /// For a value that is probably a mistake, but may be meant, or that is harmless without its effect.
    pub(super) fn warn(&mut self, what: &str, hint: &str) {
        let line = format!("{} (hint: {hint})", shorten(what, MAX_MESSAGE_CHARS));
        if self.warnings.len() < MAX_WARNINGS && !self.warnings.contains(&line) {
            self.warnings.push(line);
        }
    }

    pub(super) fn parse<T: FromStr>(&mut self, text: &Spanned<String>, hint: &str) -> Option<T>
    where
        T::Err: Display,
    {
        text.get_ref().parse().map_err(|error: T::Err| self.fault(text, error.to_string(), hint)).ok()
    }

    pub(super) fn address(&mut self, text: &Spanned<String>) -> Option<Ipv4Addr> {
        let parsed = text.get_ref().parse().ok();
        if parsed.is_none() {
            self.fault(text, format!("`{}` is not an IPv4 address", text.get_ref()), "write it as 10.77.0.1");
        }
        parsed
    }

    /// Reads one of a fixed set of words.
    pub(super) fn word<T: Copy>(
        &mut self,
        text: &Spanned<String>,
        key: &str,
        words: &[(&str, T)],
    ) -> Option<T> {
        let found = words.iter().find(|(word, _)| word == text.get_ref()).map(|(_, value)| *value);
        if found.is_none() {
            let known: Vec<&str> = words.iter().map(|(word, _)| *word).collect();
            let what = format!("`{}` is not a valid {key}", text.get_ref());
            self.fault(text, what, did_you_mean(text.get_ref(), &known));
        }
        found
    }

    /// The same for an optional key.
    pub(super) fn word_or<T: Copy>(
        &mut self,
        text: &Option<Spanned<String>>,
        key: &str,
        words: &[(&str, T)],
        default: T,
    ) -> Option<T> {
        text.as_ref().map_or(Some(default), |text| self.word(text, key, words))
    }
}
