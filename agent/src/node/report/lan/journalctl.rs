//! Reads the journal, for `muster support-bundle` and `muster node logs`.

use std::process::Stdio;
use std::time::Duration;
use tokio::io::AsyncReadExt;
use tokio::process::Command;

const LIMIT: Duration = Duration::from_secs(10);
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
const PAGE: u64 = 1 << 20;
/// Without `--all`, long messages are left out.
const AS_JSON: &[&str] =
    &["--quiet", "--no-pager", "--all", "--output=json", "--output-fields=MESSAGE,SYSLOG_IDENTIFIER"];

/// The newest lines of the agent and k3s. `None` if there is no journal.
pub(super) async fn newest() -> Option<Vec<u8>> {
    let done = crate::tasks::output(Command::new("journalctl").args(ARGUMENTS), None, LIMIT).await.ok()??;
    done.status.success().then_some(done.stdout)
}

/// The arguments for `/journal/UNIT`. The query is `lines=N` for the last entries, or `cursor=C` for those from that one
/// on. Without it, they start at the oldest. `None` for any other request.
pub(super) fn selection(unit: &str, query: Option<&str>) -> Option<Vec<String>> {
    let filter: &[&str] = match unit {
        "agent" => &["--unit=muster-agent"],
        "k3s" => &["--unit=k3s", "--unit=k3s-agent"],
        // `--dmesg` would hide the previous boots.
        "kernel" => &["_TRANSPORT=kernel"],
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
    let mut command = Command::new("journalctl");
    command.args(AS_JSON).args(selection).stdin(Stdio::null()).stdout(Stdio::piped());
    // Its warnings would go into the journal that is being followed.
    let mut child = command.stderr(Stdio::null()).kill_on_drop(true).spawn().ok()?;
    let read = async {
        let mut page = Vec::new();
        let length = child.stdout.take()?.take(PAGE).read_to_end(&mut page).await.ok()?;
        (length as u64 == PAGE || child.wait().await.ok()?.success()).then_some(page)
    };
    tokio::time::timeout(LIMIT, read).await.ok()?
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_cannot_choose_other_units_or_options() {
        for (unit, query, arguments) in [
            ("agent", Some("lines=5"), Some("--lines=5|--unit=muster-agent")),
            ("kernel", Some("cursor=s=1;i=2"), Some("--cursor=s=1;i=2|_TRANSPORT=kernel")),
            ("k3s", None, Some("--no-tail|--unit=k3s|--unit=k3s-agent")),
            ("ssh", None, None),
            ("agent", Some("vacuum-size=1"), None),
        ] {
            assert_eq!(selection(unit, query).map(|all| all.join("|")).as_deref(), arguments);
        }
    }
}
