//! An answer of the API, before it becomes HTTP. Refusals are problem+json (RFC 9457) with a hint.

use crate::api::problem::Problem;
use crate::cluster::temporary::longest_wait_s;
use crate::core::CoreError;
use crate::core::operator::OperatorError;
use crate::machines::error::MachineError;
use muster_protocol::hint::Hinted;
use serde::Serialize;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Answer {
    pub status: u16,
    pub(super) content_type: &'static str,
    pub body: Vec<u8>,
}

pub(super) const OCTETS: &str = "application/octet-stream";

pub(super) fn json(value: &impl Serialize) -> Answer {
    match serde_json::to_vec(value) {
        Ok(body) => Answer { status: 200, content_type: "application/json", body },
        Err(_) => problem(500, "the answer cannot be written as JSON", None),
    }
}

pub(super) fn problem(status: u16, title: &str, hint: Option<&str>) -> Answer {
    problem_answer(&Problem { title: title.into(), status, hint: hint.map(Into::into), retry_for_s: None })
}

fn problem_answer(problem: &Problem) -> Answer {
    let body = serde_json::to_vec(problem).unwrap_or_default();
    Answer { status: problem.status, content_type: "application/problem+json", body }
}

/// An internal error. The client gets a short answer, the details are in the log.
pub(super) fn failed(error: &CoreError) -> Answer {
    let chain = anyhow::Chain::new(error).map(ToString::to_string).collect::<Vec<_>>().join(": ");
    tracing::error!(error = chain, "answering a request failed");
    if matches!(error, CoreError::Store(error) if error.is_disk_full()) {
        let hint = "free some space there (`df -h`), start the provisioner if it has stopped, and try again";
        return problem(500, "the disk with the provisioner's state directory is full", Some(hint));
    }
    problem(500, "the provisioner failed to handle the request; see its log", None)
}

pub(super) fn refused(refusal: OperatorError) -> Answer {
    let status = match refusal {
        OperatorError::Machine(
            MachineError::NoSuchMachine(_) | MachineError::NoSuchKey { .. } | MachineError::NotWaiting(_),
        ) => 404,
        OperatorError::Machine(MachineError::WindowLength) | OperatorError::Config(_) => 422,
        OperatorError::OperatorName(_) => 422,
        OperatorError::NoSuchOperator(_) => 404,
        OperatorError::WebhookFile(_) => 500,
        OperatorError::Machine(MachineError::Store(error)) | OperatorError::Store(error) => {
            return failed(&error.into());
        }
        OperatorError::Machine(_)
        | OperatorError::Cluster(_)
        | OperatorError::Temporary(_)
        | OperatorError::OtherBase
        | OperatorError::Edits(_)
        | OperatorError::Frozen(_)
        | OperatorError::NotFrozen
        | OperatorError::NoBackups
        | OperatorError::OperatorExists(_)
        | OperatorError::TooManyOperators(_)
        | OperatorError::LastAdministrator(_)
        | OperatorError::InTeardown
        | OperatorError::NoTeardown
        | OperatorError::TeardownChanged
        | OperatorError::Destroyed
        | OperatorError::Backup(_) => 409,
    };
    let Hinted { message, hint } = Hinted::of_error(&refusal);
    let retry_for_s =
        if let OperatorError::Temporary(why) = &refusal { Some(longest_wait_s(why)) } else { None };
    problem_answer(&Problem { title: message, status, hint, retry_for_s })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_state_disk_is_named_in_the_answer() {
        let full = redb::StorageError::Io(std::io::ErrorKind::StorageFull.into());
        let body = String::from_utf8(refused(OperatorError::Store(full.into())).body).unwrap();
        assert!(body.contains("is full") && body.contains("df -h"), "{body}");
    }
}
