//! Finds edits of this host's `cluster.toml` that are not applied, for `status`, `check`, `doctor` and `plan`.
//!
//! It never fails a command. It says nothing if there is no file of this cluster, or if the provisioner does not answer or is
//! too old for the question.

use super::older_file::describe_older;
use super::workload_files::list_unapplied_files;
use crate::api::apply::{Compare, Difference, Edit, Unapplied, When};
use crate::api::routes;
use crate::cli::clients::provisioner::Client;
use crate::cli::options::Common;
use crate::cluster::edits::edits;
use crate::cluster::file_history::recognise_older;
use crate::config;
use crate::config::checked::Config;
use crate::store::rows::APPLIED;
use crate::store::{Read, Store};
use muster_protocol::hint::Hinted;
use std::io::ErrorKind;
use std::path::Path;
use std::time::Duration;
use toml::de::DeTable;

const LIMIT: Duration = Duration::from_secs(3);

/// Reads the file, which may be invalid. `client` is `None` if the provisioner does not answer.
pub(crate) fn of_file(common: &Common, cluster: &str, client: Option<&mut Client>) -> Option<Unapplied> {
    // A second read of a pipe could wait for ever.
    let path = config::find(common.config.as_deref()).ok().filter(|path| path.is_file())?;
    let fault = match config::text::read_config(&path) {
        Ok(text) => match config::parse("cluster.toml", &text) {
            Ok(config) => return of_config(&path, &config, client?),
            Err(_) if cluster_name(&text).is_some_and(|name| name != cluster) => return None,
            Err(faults) => faults.to_string(),
        },
        Err(error) if error.kind() == ErrorKind::InvalidData => error.to_string(),
        Err(_) => return None,
    };
    let fault = fault.lines().next().unwrap_or_default();
    Some(Unapplied {
        changes: None,
        warning: format!("{} is invalid: {fault} (hint: muster check)", path.display()),
    })
}

pub(crate) fn of_config(path: &Path, config: &Config, client: &mut Client) -> Option<Unapplied> {
    if config.name.as_str() != client.credential().trust.cluster_name {
        return None;
    }
    let mut difference =
        client.call_within(&routes::COMPARE, &Compare { text: config.text.clone() }, LIMIT).ok()?;
    match list_unapplied_files(path, config, client) {
        Ok(edits) => difference.edits.extend(edits),
        Err(failure) if failure.is_transient() => {}
        Err(failure) => {
            difference.refusal = difference.refusal.or(Some(format!("{:#}", failure.into_error())))
        }
    }
    describe(path, &difference, "muster apply")
}

/// For a provisioner that does not run. Its next start takes only `[provisioner]` from the file.
pub(crate) fn of_stopped(path: &Path, config: &Config, store: &Store) -> Option<Unapplied> {
    let row = store.view().ok()?.get(APPLIED, "config").ok()??;
    let applied =
        config::parse("cluster.toml", &row.text).ok().filter(|applied| applied.name == config.name)?;
    let edits = edits(&Config { provisioner: config.provisioner.clone(), ..applied }, config);
    let older = recognise_older(&store.view().ok()?, &config.text).ok()?;
    describe(path, &Difference { edits, refusal: None, older }, "start the provisioner, then muster apply")
}

fn describe(path: &Path, Difference { edits, refusal, older }: &Difference, hint: &str) -> Option<Unapplied> {
    let changes = Some(edits.len()).filter(|count| *count > 0);
    // This comes before a refusal, whose hint would remove the nodes that were added since.
    if let Some(older) = older {
        return Some(Unapplied { changes, warning: describe_older(path, *older).one_line() });
    }
    let path = path.display();
    let what = match edits.len() {
        1 => format!("{path} has 1 change that is not applied"),
        count => format!("{path} has {count} changes that are not applied"),
    };
    let needs_restart = |edit: &Edit| edit.when == When::Serve;
    let warning = match refusal {
        Some(refusal) => {
            let why = Hinted::of_first(refusal);
            let hint = why.hint.as_deref().unwrap_or("muster apply --plan shows details");
            format!("{path} cannot be applied: {} (hint: {hint})", why.message)
        }
        None if edits.is_empty() => return None,
        None if edits.iter().all(needs_restart) => {
            format!(
                "{what} (hint: restart muster serve, which reads [provisioner] from the file on its host)"
            )
        }
        None => format!("{what} (hint: {hint})"),
    };
    Some(Unapplied { changes, warning })
}

/// As far as it can be read from an invalid file.
fn cluster_name(text: &str) -> Option<String> {
    let (file, _errors) = DeTable::parse_recoverable(text);
    let name = file.get_ref().get("cluster")?.get_ref().get("name")?;
    name.get_ref().as_str().map(Into::into)
}
