//! The node's current problems. The status contains them.

use muster_protocol::hint::in_one_line;
use std::collections::BTreeMap;

/// Current problems by topic, each in one line.
#[derive(Debug, Default)]
pub(super) struct Problems(BTreeMap<&'static str, String>);

impl Problems {
    /// Logs a new problem once and keeps it. `None` removes it.
    pub(super) fn update(&mut self, about: &'static str, problem: Option<String>) {
        let Some(text) = problem else { return drop(self.0.remove(about)) };
        if self.0.get(about) != Some(&text) {
            tracing::warn!("{about}: {text}");
            self.0.insert(about, text);
        }
    }

    pub(super) fn error(&mut self, about: &'static str, error: &(dyn std::error::Error + 'static)) {
        self.update(about, Some(in_one_line(error, None)));
    }

    /// Keeps an error as the problem. A success removes it and returns the value.
    pub(super) fn check<T>(
        &mut self,
        about: &'static str,
        result: Result<T, impl std::error::Error + 'static>,
    ) -> Option<T> {
        self.update(about, result.as_ref().err().map(|error| in_one_line(error, None)));
        result.ok()
    }

    /// The problems whose topic is `wanted`.
    pub(super) fn lines(&self, wanted: impl Fn(&str) -> bool) -> Vec<String> {
        self.0.iter().filter(|(about, _)| wanted(about)).map(|(_, text)| text.clone()).collect()
    }
}

/// The messages of an error and its causes.
pub(super) fn chain(error: &(dyn std::error::Error + 'static)) -> Vec<String> {
    std::iter::successors(Some(error), |error| error.source()).map(ToString::to_string).collect()
}
