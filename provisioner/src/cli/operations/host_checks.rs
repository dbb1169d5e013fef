//! Checks whether this machine and its LAN are ready for the first boot.

use super::{artifacts, unapplied};
use crate::api::recovery::{BackupPart, SnapshotPart};
use crate::api::routes;
use crate::api::status::API_VERSION;
use crate::cli::clients::credential::{self, Credential};
use crate::cli::clients::provisioner::Client;
use crate::cli::clients::store_access::{check_for_loss, is_served, open_store};
use crate::cli::clock::now_unix_ms;
use crate::cli::options::Common;
use crate::cli::terminal::exit::Failure;
use crate::cli::terminal::print;
use crate::cluster::reasons::Wait;
use crate::config::checked::Config;
use crate::doctor::{Finding, Level, examine};
use crate::machines::images::{Missing, missing, newest};
use crate::recovery::backup::report::of_stopped;
use crate::store::artifacts::Register;
use crate::store::state_dir::StateDir;
use muster_protocol::hint::{Hinted, with_causes};
use muster_protocol::ids::NodeName;
use serde::Serialize;
use std::path::Path;

/// What `-o json` prints.
#[derive(Debug, Serialize)]
pub(crate) struct Report {
    #[serde(rename = "apiVersion")]
    api_version: &'static str,
    /// The worst result of all checks.
    pub(crate) result: Level,
    pub(crate) checks: Vec<Finding>,
}

pub(crate) fn check_host(common: &Common, config: &Config) -> Report {
    let state = StateDir::new(&common.state);
    let mut checks = examine(config, &state, || is_served(common));
    if config.missing_servers() > 0 {
        let Hinted { message, hint } = Wait::MissingServers(config.missing_servers()).to_hinted();
        checks.push(Finding::warning("servers", message, hint.unwrap_or_default()));
    }
    if state.trust().exists() {
        checks.extend(check_credential(common, config));
        if let Err(failure) = check_for_loss(common) {
            checks.push(finding_of("state", Level::Problem, failure));
        } else {
            checks.extend(images(common, config));
            checks.extend(check_backup(common, &state));
            checks.extend(check_snapshot(common));
        }
    }
    let result = checks.iter().map(|finding| finding.result).max().unwrap_or(Level::Ok);
    Report { api_version: API_VERSION, result, checks }
}

/// A user without any credential gets only a warning, because another user may be the operator.
fn check_credential(common: &Common, config: &Config) -> Option<Finding> {
    let failure = Credential::load(common).err()?;
    let is_operator = credential::folder(config.name.as_str()).is_ok_and(|folder| folder.exists());
    Some(finding_of("operator", if is_operator { Level::Problem } else { Level::Warning }, failure))
}

fn finding_of(check: &'static str, result: Level, failure: Failure) -> Finding {
    let error = failure.into_error();
    let (what, hints) = with_causes(error.as_ref());
    Finding { check, result, what, next: hints.into_iter().next() }
}

pub(crate) fn check_edits(common: &Common, path: &Path, config: &Config) -> Option<Finding> {
    let unapplied = match open_store(common) {
        Ok(store) => unapplied::of_stopped(path, config, &store),
        Err(_) => unapplied::of_config(path, config, &mut Client::new(common).ok()?),
    };
    let Hinted { message, hint } = Hinted::of_line(&unapplied?.warning);
    Some(Finding::warning("config", message, hint?))
}

fn images(common: &Common, config: &Config) -> Vec<Finding> {
    const CHECK: &str = "images";
    let rows = match artifacts::list_available(common) {
        Ok(rows) => rows,
        Err(failure) => return vec![not_checked(CHECK, failure, "muster image list")],
    };
    let register = Register::of(&rows);
    let awaited = config.awaited_arch().and_then(|arch| newest(&register, arch).ok()?.err());
    let problem = |what: &Missing, names: &[NodeName]| {
        let names: Vec<&str> = names.iter().map(NodeName::as_str).collect();
        Finding::problem(CHECK, format!("{what}, needed by {}", names.join(", ")), what.hint())
    };
    match missing(&register, config) {
        Ok(all) if all.is_empty() => vec![match awaited {
            Some(what) => Finding::warning(CHECK, what.to_string(), what.hint()),
            None => Finding::ok(CHECK, "everything that the declared machines need is here"),
        }],
        Ok(all) => all.iter().map(|(what, names)| problem(what, names)).collect(),
        Err(error) => vec![Finding::warning(CHECK, format!("not checked: {error}"), "muster image list")],
    }
}

fn not_checked(check: &'static str, failure: Failure, next: &str) -> Finding {
    let why = format!("{:#}", failure.into_error());
    Finding::warning(check, format!("not checked: {}", why.lines().next().unwrap_or_default()), next)
}

/// `None` if the provisioner is older and says nothing about its backups.
fn check_backup(common: &Common, state: &StateDir) -> Option<Finding> {
    let part = match open_store(common) {
        Ok(store) => of_stopped(&store, state).map(Some).map_err(Failure::from),
        // A provisioner uses the store.
        Err(_) => Client::new(common)
            .and_then(|mut client| client.get(routes::STATUS))
            .map(|status| status.cluster.backup),
    };
    match part {
        Ok(part) => part.map(|part| judge_backup(&part, now_unix_ms())),
        Err(failure) => Some(not_checked("backup", failure, "muster status")),
    }
}

fn judge_backup(part: &BackupPart, now_unix_ms: u64) -> Finding {
    let Some(warning) = &part.warning else { return Finding::ok("backup", part.describe(now_unix_ms)) };
    let Hinted { message, hint } = Hinted::of_line(warning);
    Finding::warning("backup", message, hint.as_deref().unwrap_or("muster status"))
}

/// `None` if no provisioner runs, or it has no nodes to judge. The check `backup` says if it does not answer.
fn check_snapshot(common: &Common) -> Option<Finding> {
    if open_store(common).is_ok() {
        return None;
    }
    let status = Client::new(common).and_then(|mut client| client.get(routes::STATUS)).ok()?;
    Some(judge_snapshot(&status.cluster.snapshot?, now_unix_ms()))
}

fn judge_snapshot(part: &SnapshotPart, now_unix_ms: u64) -> Finding {
    let Some(warning) = &part.warning else { return Finding::ok("snapshot", part.describe(now_unix_ms)) };
    let Hinted { message, hint } = Hinted::of_line(&print::clean(warning));
    Finding::warning("snapshot", message, hint.as_deref().unwrap_or("muster cluster snapshots"))
}

pub(crate) fn format_report(report: &Report) -> String {
    let mut rows = Vec::new();
    for finding in &report.checks {
        rows.push(vec![finding.check.into(), finding.result.word().into(), finding.what.clone()]);
        rows.extend(
            finding.next.iter().map(|next| vec![String::new(), String::new(), format!("next: {next}")]),
        );
    }
    print::table(&["CHECK", "RESULT", ""], &rows)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::founding::create;
    use muster_protocol::keys::SecretKey;
    use muster_protocol::roster::Operator;

    #[test]
    fn without_the_signed_trust_file_it_warns_that_there_is_no_backup() {
        let folder = tempfile::tempdir().unwrap();
        let state = StateDir::new(folder.path().join("state"));
        let operator = Operator { name: "alice".into(), key: SecretKey::from_seed([1; 32]).public() };
        create(&state, "lab", operator, 1_000).unwrap();
        let common = Common { config: None, state: state.path().into(), server: None, cluster: None };
        let fresh = check_backup(&common, &state).unwrap();
        assert_eq!((fresh.result, fresh.what.as_str()), (Level::Ok, "none yet"));
        std::fs::remove_file(state.signed_trust()).unwrap();
        let finding = check_backup(&common, &state).unwrap();
        assert_eq!(finding.result, Level::Warning);
        assert!(
            finding.what.starts_with("there is no backup of this provisioner: `trust.signed`"),
            "{finding:?}"
        );
        assert!(finding.next.unwrap().starts_with("put a copy of it back"));
    }

    #[test]
    fn a_missing_snapshot_is_a_warning_with_the_next_step() {
        let part =
            SnapshotPart { warning: Some("there is none (hint: look)".into()), ..SnapshotPart::default() };
        let Finding { result, what, next, .. } = judge_snapshot(&part, 0);
        assert_eq!((result, what.as_str(), next.as_deref()), (Level::Warning, "there is none", Some("look")));
        assert_eq!(judge_snapshot(&SnapshotPart::default(), 0).result, Level::Ok);
    }
}
