//! Reads the journal, for `muster support-bundle` and `muster node logs`.

use crate::program::{Program, RunError};
use std::time::Duration;

const JOURNALCTL_TIMEOUT: Duration = Duration::from_secs(10);
const ARGUMENTS: &[&str] = &[
    "--boot",
    "--lines=1000",
    "--no-pager",
    "--output=short-iso",
    "--unit=muster-agent",
    "--unit=k3s",
    "--unit=k3s-agent",
];
/// The maximum length of an answer with entries. The last one may be cut off; the client continues at a cursor.
const PAGE: usize = 1 << 20;
/// Without `--all`, long messages are left out.
const AS_JSON: &[&str] =
    &["--quiet", "--no-pager", "--all", "--output=json", "--output-fields=MESSAGE,SYSLOG_IDENTIFIER"];

/// The newest lines of the agent and k3s. `None` if there is no journal.
pub(super) async fn newest() -> Option<Vec<u8>> {
    let done = Program::new("journalctl", JOURNALCTL_TIMEOUT).args(ARGUMENTS).run().await.ok()?;
    done.status.success().then_some(done.stdout)
}

/// The arguments for `/journal/UNIT`. The query is `lines=N` for the last entries, or `cursor=C` for those from that one
/// on. Without it, they start at the oldest. `None` for any other request.
pub(super) fn selection(unit: &str, query: Option<&str>) -> Option<Vec<String>> {
    let filter: &[&str] = match unit {
        "agent" => &["--unit=muster-agent"],
        "k3s" => &["--unit=k3s", "--unit=k3s-agent"],
        // `--dmesg` would hide the previous boots. The second match is what the agent repeats after `/var` has failed.
        "kernel" => &["_TRANSPORT=kernel", "+", "SYSLOG_IDENTIFIER=dmesg", "_UID=0"],
        _unknown => return None,
    };
    let start = match query {
        None => "no-tail",
        Some(query) if query.starts_with("lines=") || query.starts_with("cursor=") => query,
        Some(_) => return None,
    };
    Some([format!("--{start}")].into_iter().chain(filter.iter().map(ToString::to_string)).collect())
}

/// One JSON object for each entry, as journalctl writes it. `None` if journalctl fails or takes too long.
pub(super) async fn entries(selection: &[String]) -> Option<Vec<u8>> {
    match Program::new("journalctl", JOURNALCTL_TIMEOUT)
        .args(AS_JSON)
        .args(selection)
        .max_stdout(PAGE)
        .run()
        .await
    {
        Ok(done) => done.status.success().then_some(done.stdout),
        Err(RunError::TooMuchOutput(killed)) => Some(killed.stdout),
        Err(RunError::Io(_) | RunError::TimedOut(..)) => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_cannot_choose_other_units_or_options() {
        for (unit, query, arguments) in [
            ("agent", Some("lines=5"), Some("--lines=5|--unit=muster-agent")),
            (
                "kernel",
                Some("cursor=s=1;i=2"),
                Some("--cursor=s=1;i=2|_TRANSPORT=kernel|+|SYSLOG_IDENTIFIER=dmesg|_UID=0"),
            ),
            ("k3s", None, Some("--no-tail|--unit=k3s|--unit=k3s-agent")),
            ("ssh", None, None),
            ("agent", Some("vacuum-size=1"), None),
        ] {
            assert_eq!(selection(unit, query).map(|all| all.join("|")).as_deref(), arguments);
        }
    }
}
