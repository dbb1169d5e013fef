//! Says how old the provisioner's last good backup is, and warns if it is missing or lacks changes.

use super::BackupError;
use crate::api::recovery::BackupPart;
use crate::store::rows::COUNTERS;
use crate::store::state_dir::StateDir;
use crate::store::{Read, Store, StoreError};
use muster_protocol::hint;

/// Changes may be in no backup for this long, because a full disk is often free again soon.
const LATE_MS: u64 = 3_600_000;
/// Nodes copy a new backup within seconds. A node that has just been installed needs a little longer.
const UNCOPIED_MS: u64 = 600_000;
/// The counter with the time of the last good backup.
pub const MADE: &str = "backup-unix-ms";

/// What the warning depends on.
#[derive(Debug, Clone, Copy, Default)]
pub struct BackupFacts<'a> {
    pub made_unix_ms: Option<u64>,
    /// `trust.signed` is missing, and only an operator can put it back.
    pub lacks_trust: bool,
    /// Why the last attempt failed. Without a change since the last good backup, there is no attempt.
    pub failure: Option<&'a str>,
    /// For how long nodes have been there, and none of them had the newest backup.
    pub uncopied_ms: Option<u64>,
}

pub fn warning(now_unix_ms: u64, facts: &BackupFacts<'_>) -> Option<String> {
    // A backup from the future was made while the clock was wrong, so its age is not known.
    let age_ms = facts.made_unix_ms.and_then(|made| now_unix_ms.checked_sub(made));
    let is_late = age_ms.is_none_or(|age| age > LATE_MS);
    let lacks_trust = facts.lacks_trust.then(|| hint::in_one_line(&BackupError::NoTrust, None));
    if let Some(why) = lacks_trust.as_deref().or(facts.failure.filter(|_| is_late)) {
        let what = match facts.made_unix_ms {
            None => "there is no backup of this provisioner",
            Some(_) => "recent changes to this provisioner are not backed up",
        };
        return Some(format!("{what}: {why}"));
    }
    facts.uncopied_ms.filter(|ms| *ms > UNCOPIED_MS).map(|_| {
        "no node has a copy of the newest backup (hint: `journalctl -u muster-agent` on a node says why; `muster backup FILE` writes one to a file)".into()
    })
}

/// The same while no provisioner runs. Then nothing changes.
pub fn of_stopped(store: &Store, state: &StateDir) -> Result<BackupPart, StoreError> {
    let made_unix_ms = store.view()?.get(COUNTERS, MADE)?;
    let lacks_trust = !state.signed_trust().exists();
    let facts = BackupFacts { made_unix_ms, lacks_trust, ..BackupFacts::default() };
    Ok(BackupPart { made_unix_ms, copies: None, warning: warning(0, &facts) })
}

pub fn failure_text(error: &BackupError) -> String {
    let why = hint::in_one_line(error, Some("journalctl -u muster"));
    if matches!(error, BackupError::Store(_)) { why } else { format!("cannot create a backup: {why}") }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: u64 = 100 * LATE_MS;

    #[test]
    fn a_failure_is_worth_a_warning_when_the_last_good_backup_is_old_or_missing() {
        let fresh = BackupFacts { made_unix_ms: Some(NOW - LATE_MS), ..BackupFacts::default() };
        let failed = BackupFacts { failure: Some("disk full"), ..fresh };
        let warns = |facts| warning(NOW, &facts).is_some();
        assert!(!warns(BackupFacts::default()), "the first one is made within a second");
        assert!(!warns(BackupFacts { made_unix_ms: Some(0), ..fresh }), "nothing has changed since");
        assert!(!warns(failed), "the next attempt may work");
        assert!(warns(BackupFacts { lacks_trust: true, ..fresh }));
        assert!(warns(BackupFacts { made_unix_ms: Some(NOW - LATE_MS - 1), ..failed }));
        assert!(warns(BackupFacts { made_unix_ms: Some(NOW + 1), ..failed }), "the clock was wrong");
        let none = warning(NOW, &BackupFacts { made_unix_ms: None, ..failed }).unwrap();
        assert_eq!(none, "there is no backup of this provisioner: disk full");
    }

    #[test]
    fn a_backup_that_no_node_copies_is_worth_a_warning_after_some_minutes() {
        let uncopied =
            |ms| BackupFacts { made_unix_ms: Some(NOW), uncopied_ms: Some(ms), ..BackupFacts::default() };
        assert_eq!(warning(NOW, &uncopied(UNCOPIED_MS)), None);
        assert!(warning(NOW, &uncopied(UNCOPIED_MS + 1)).unwrap().starts_with("no node has a copy"));
    }
}
