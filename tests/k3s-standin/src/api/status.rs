//! Makes error answers in the form of k3s's supervisor (indented) and in that of the API server (one line).

use crate::base::web::Answer;
use serde_json::json;

/// An answer of the supervisor. The order of the fields and the indentation are as recorded.
pub fn supervisor(code: u16, reason: &str, message: &str, cause: Option<&str>) -> Answer {
    let details = cause.map_or_else(String::new, |cause| {
        format!(
            "  \"details\": {{\n    \"causes\": [\n      {{\n        \"message\": {}\n      }}\n    ]\n  }},\n",
            json!(cause)
        )
    });
    Answer::raw_json(
        code,
        format!(
            "{{\n  \"kind\": \"Status\",\n  \"metadata\": {{}},\n  \"status\": \"Failure\",\n  \"message\": {},\n  \"reason\": {},\n{details}  \"code\": {code}\n}}",
            json!(message),
            json!(reason),
        ),
    )
}

pub fn forbidden() -> Answer {
    supervisor(403, "Forbidden", "forbidden", None)
}

pub fn not_ready() -> Answer {
    supervisor(503, "ServiceUnavailable", k3s_model::texts::NOT_READY, None)
}

/// The answer of /db/info when there is no list.
pub fn no_member_list(why: &str) -> Answer {
    let cause = format!("{}: {why}", k3s_model::texts::MEMBER_LIST_FAILED);
    supervisor(500, "InternalError", &format!("Internal error occurred: {cause}"), Some(&cause))
}

/// An answer of the API server.
pub fn api(code: u16, reason: &str, message: &str) -> Answer {
    let status = json!({
        "kind": "Status", "apiVersion": "v1", "metadata": {}, "status": "Failure",
        "message": message, "reason": reason, "code": code,
    });
    Answer::json(code, &status)
}

pub fn unauthorized() -> Answer {
    api(401, "Unauthorized", "Unauthorized")
}

pub fn not_found(plural: &str, name: &str) -> Answer {
    api(404, "NotFound", &format!("{plural} {name:?} not found"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::Value;

    fn fixture(path: &str) -> String {
        std::fs::read_to_string(format!("{}/fixtures/db-info/{path}", env!("CARGO_MANIFEST_DIR"))).unwrap()
    }

    #[test]
    fn a_refusal_of_the_supervisor_is_the_recorded_bytes() {
        let recorded = fixture("403-remote-without-credentials.http").replace('\r', "");
        assert_eq!(recorded.split_once("\n\n").unwrap().1.trim_end(), forbidden().body);
    }

    #[test]
    fn every_recorded_500_of_db_info_is_the_same_object() {
        for (case, why) in [
            ("500-etcd-not-started", k3s_model::texts::ETCD_NOT_STARTED),
            ("500-learner-refuses", k3s_model::texts::NOT_FOR_LEARNER),
            ("500-no-answer-from-etcd", k3s_model::texts::DEADLINE),
            ("500-no-answer-from-etcd-2", k3s_model::texts::STREAM_CANCELLED),
        ] {
            let ours: Value = serde_json::from_slice(&no_member_list(why).body).unwrap();
            let recorded: Value = serde_json::from_str(&fixture(&format!("{case}.json"))).unwrap();
            assert_eq!(ours, recorded, "{case}");
        }
    }
}
