//! The one model of health. Nodes, machines and the cluster have conditions, and every display only renders them.
//!
//! Programs decide by code and severity. Message and hint are for people, and may change in any release.

mod codes;

pub use codes::ConditionCode;

use crate::hint::Hinted;
use crate::ids::{Word, words};
use crate::wire::first;
use alloc::{string::String, string::ToString, vec::Vec};
use core::fmt;
use serde::{Deserialize, Deserializer, Serialize};

words!(Severity {
    /// A machine is not ready because of it, or the cluster cannot work or change.
    Blocking = "blocking",
    /// It needs the operator, but does not decide readiness.
    Warning = "warning",
    /// Muster is working on it, or waits for something.
    Progress = "progress",
    Info = "info",
});

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Condition {
    /// A [`ConditionCode`], or a word of a newer release.
    pub code: Word,
    #[serde(deserialize_with = "read_severity")]
    pub severity: Severity,
    pub message: String,
    /// The next step, usually a command.
    #[serde(default)]
    pub hint: Option<String>,
}

impl ConditionCode {
    /// What keeps a running node from running pods. No planned change causes these, and none counts against a server's vote.
    pub const SICKNESSES: [Self; 8] = [
        Self::SystemDiskUnusable,
        Self::EtcdFull,
        Self::K3sCrashing,
        Self::EtcdFailing,
        Self::RuntimeHung,
        Self::NodeDeleted,
        Self::NodePressure,
        Self::KubeletUnhealthy,
    ];

    /// A condition with this code. `text` is the message. If it has arrived as text, from an error or another program,
    /// it may end with "(hint: ...)".
    pub fn because(self, text: impl AsRef<str>) -> Condition {
        self.hinted(Hinted::of_line(text.as_ref()))
    }

    /// A condition with this code, message and hint.
    pub fn hinted(self, Hinted { message, hint }: Hinted) -> Condition {
        Condition { code: self.into(), severity: self.severity(), message, hint }
    }
}

impl Condition {
    /// Wraps a sentence of a release that has no conditions.
    pub fn from_untyped(text: &str, is_blocking: bool) -> Self {
        let severity = if is_blocking { Severity::Blocking } else { Severity::Warning };
        Self { severity, ..ConditionCode::Other.because(text) }
    }

    #[must_use]
    pub fn with_hint(self, hint: impl Into<String>) -> Self {
        Self { hint: Some(hint.into()), ..self }
    }

    /// The code, or `Other` for one of a newer release.
    pub fn known_code(&self) -> ConditionCode {
        self.code.as_str().parse().unwrap_or(ConditionCode::Other)
    }

    pub fn is_sickness(&self) -> bool {
        ConditionCode::SICKNESSES.contains(&self.known_code())
    }

    pub fn is_blocking(&self) -> bool {
        self.severity == Severity::Blocking
    }
}

/// The message and the hint in one line.
impl fmt::Display for Condition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&Hinted { message: self.message.clone(), hint: self.hint.clone() }.one_line())
    }
}

/// The conditions of one subject, in the order of their codes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Conditions(#[serde(deserialize_with = "first::<256, _, _>")] Vec<Condition>);

impl Conditions {
    /// Of two conditions with the same text, the one that was added first stays: agents repeat what they were told.
    pub fn add(&mut self, new: Condition) {
        if !self.iter().any(|known| known.message == new.message && known.hint == new.hint) {
            let code = new.known_code();
            self.0.insert(self.0.partition_point(|known| known.known_code() <= code), new);
        }
    }

    pub fn iter(&self) -> core::slice::Iter<'_, Condition> {
        self.0.iter()
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn find(&self, code: ConditionCode) -> Option<&Condition> {
        self.iter().find(|condition| condition.code == code)
    }

    pub fn has(&self, code: ConditionCode) -> bool {
        self.find(code).is_some()
    }

    pub fn retain(&mut self, keep: impl FnMut(&Condition) -> bool) {
        self.0.retain(keep);
    }

    /// The condition for a display that has one line: the likeliest cause. `None` if there are only notes.
    pub fn most_relevant(&self) -> Option<&Condition> {
        self.iter().filter(|condition| condition.severity != Severity::Info).min_by_key(|it| it.known_code())
    }

    pub fn to_lines(&self) -> Vec<String> {
        self.iter().map(ToString::to_string).collect()
    }
}

impl Extend<Condition> for Conditions {
    fn extend<I: IntoIterator<Item = Condition>>(&mut self, conditions: I) {
        conditions.into_iter().for_each(|condition| self.add(condition));
    }
}

impl FromIterator<Condition> for Conditions {
    fn from_iter<I: IntoIterator<Item = Condition>>(conditions: I) -> Self {
        let mut all = Self::default();
        all.extend(conditions);
        all
    }
}

impl IntoIterator for Conditions {
    type Item = Condition;
    type IntoIter = alloc::vec::IntoIter<Condition>;

    fn into_iter(self) -> Self::IntoIter {
        self.0.into_iter()
    }
}

/// A severity of a newer release is shown as a warning.
fn read_severity<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Severity, D::Error> {
    Ok(Word::deserialize(deserializer)?.as_str().parse().unwrap_or(Severity::Warning))
}

#[cfg(test)]
mod tests {
    use super::ConditionCode::*;
    use super::*;
    use alloc::format;

    #[test]
    fn the_troubleshooting_page_lists_exactly_these_codes() {
        let page = include_str!("../../../docs/troubleshooting.md");
        let (_, section) = page.split_once("\n## Condition codes\n").unwrap();
        for code in ConditionCode::ALL {
            let row = format!("\n| `{code}` | {} | ", code.severity());
            assert!(section.contains(&row), "docs/troubleshooting.md lacks the row {row}");
        }
        assert_eq!(section.matches("\n| `").count(), ConditionCode::ALL.len());
    }

    #[test]
    fn a_cause_comes_before_its_symptom_in_whatever_order_they_are_found() {
        let found = [Cordoned.because("note"), K3sNotStarted.because("symptom"), Download.because("cause")];
        let conditions = Conditions::from_iter(found.clone());
        assert_eq!(conditions, found.into_iter().rev().collect());
        assert_eq!(conditions.to_lines(), ["cause", "symptom", "note"]);
        assert_eq!(conditions.most_relevant().unwrap().code, Download);
    }

    #[test]
    fn a_condition_of_a_newer_release_keeps_its_code_and_is_shown() {
        let json = r#"[{"code":"fan","severity":"fatal","message":"it stands still","since":1}]"#;
        let conditions: Conditions = serde_json::from_str(json).unwrap();
        let shown = conditions.most_relevant().unwrap();
        assert_eq!((shown.code.as_str(), shown.severity), ("fan", Severity::Warning));
    }
}
