//! Defines the exit codes: 0 done, 1 failed or the answer is no, 2 wrong usage, 3 not found, 4 not allowed or
//! not signed, 5 not in time, 6 done and something was found.

use super::print;
use muster_protocol::hint;
use std::process::ExitCode;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Code {
    Failed = 1,
    Usage = 2,
    NotFound = 3,
    Denied = 4,
    TimedOut = 5,
    Findings = 6,
}

impl Code {
    pub(crate) fn because(self, message: impl Into<String>) -> Failure {
        Failure::new(self, anyhow::Error::msg(message.into()))
    }
}

/// The context of an error that means that nobody was reached.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct Unreachable(pub(crate) String);

/// The end of a command that has failed, or that has found something.
#[derive(Debug)]
pub struct Failure {
    pub code: Code,
    /// `None` if stdout has everything already.
    pub error: Option<anyhow::Error>,
}

impl Failure {
    pub(crate) fn new(code: Code, error: impl Into<anyhow::Error>) -> Self {
        Self { code, error: Some(error.into()) }
    }

    pub(crate) fn findings() -> Self {
        Self { code: Code::Findings, error: None }
    }

    /// Whether a request got no answer, so that it may succeed later. An error that the provisioner has sent is an answer.
    pub(crate) fn is_transient(&self) -> bool {
        let is_unreachable = self.error.as_ref().is_some_and(anyhow::Error::is::<Unreachable>);
        self.code == Code::TimedOut || (self.code == Code::Failed && is_unreachable)
    }

    pub(crate) fn into_error(self) -> anyhow::Error {
        self.error.unwrap_or_else(|| anyhow::anyhow!("failed"))
    }

    /// Prints the error, if there is one, and returns the exit code.
    pub fn report(&self) -> ExitCode {
        self.say();
        ExitCode::from(self.code as u8)
    }

    /// Prints each cause once, and then the hints.
    pub(crate) fn say(&self) {
        if let Some(error) = &self.error {
            let (message, hints) = hint::with_causes(error.as_ref());
            print::error(&message, &hints);
        }
    }
}

impl<E: Into<anyhow::Error>> From<E> for Failure {
    fn from(error: E) -> Self {
        Self::new(Code::Failed, error)
    }
}
