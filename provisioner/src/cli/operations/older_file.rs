//! Notices that this host's `cluster.toml` is older than the applied one, and updates it.
//!
//! Going back can be deliberate, so an older file is never refused: scripts get a warning, and people a question.

use crate::api::apply::{Compare, OlderFile};
use crate::api::routes;
use crate::cli::clients::provisioner::Client;
use crate::cli::clients::store_access::open_store;
use crate::cli::clock::now_unix_ms;
use crate::cli::options::Common;
use crate::cli::terminal::ask::{has_terminal, question};
use crate::cli::terminal::exit::{Code, Failure};
use crate::cli::terminal::print;
use crate::cluster::file_history::recognise_older;
use crate::config;
use crate::config::edit::{Draft, keep_provisioner};
use crate::store::Read;
use crate::store::rows::APPLIED;
use anyhow::Context;
use muster_protocol::hint::Hinted;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

const COMPARE_TIMEOUT: Duration = Duration::from_secs(10);

/// Call this before a command reads the file in order to apply it. `yes` means that it must ask nothing. A missing file
/// or provisioner is left for the command to report.
pub(crate) fn offer_update(common: &Common, yes: bool) -> Result<(), Failure> {
    let Some((path, text)) = read_own_file(common) else { return Ok(()) };
    let Ok(mut client) = Client::new(common) else { return Ok(()) };
    match query_older(&mut client, text) {
        Some(older) if wants_update(&path, older, yes)? => update_file(&path, &fetch_applied(&mut client)?),
        Some(_) | None => Ok(()),
    }
}

/// The same on the provisioner's host, where the service may be stopped.
pub(crate) fn offer_update_on_provisioner(common: &Common, yes: bool) -> Result<(), Failure> {
    let Ok(store) = open_store(common) else { return offer_update(common, yes) };
    let Some((path, text)) = read_own_file(common) else { return Ok(()) };
    let found =
        store.view().and_then(|view| Ok(recognise_older(&view, &text)?.zip(view.get(APPLIED, "config")?)));
    // The service must be able to start while the question is open.
    drop(store);
    match found? {
        Some((older, applied)) if wants_update(&path, older, yes)? => update_file(&path, &applied.text),
        Some(_) | None => Ok(()),
    }
}

pub(super) fn query_older(client: &mut Client, text: String) -> Option<OlderFile> {
    client.call_within(&routes::COMPARE, &Compare { text }, COMPARE_TIMEOUT).ok()?.older
}

pub(crate) fn describe_older(path: &Path, older: OlderFile) -> Hinted {
    let what = if older.is_edited { "looks like an edited copy of an older version" } else { "is older" };
    let when = print::ago(now_unix_ms(), older.applied_unix_ms);
    Hinted {
        message: format!("{} {what} than the one applied {when}, so it would undo changes", path.display()),
        hint: Some("muster config pull updates it; to go back on purpose, muster apply".into()),
    }
}

pub(crate) fn fetch_applied(client: &mut Client) -> Result<String, Failure> {
    client.get_unless_too_old(routes::APPLIED_CONFIG, "send its cluster.toml")
}

/// Replaces the file with the applied text, and keeps a copy. `[provisioner]` stays, because the service reads it from here.
pub(crate) fn update_file(path: &Path, applied: &str) -> Result<(), Failure> {
    let own = config::load(path)?;
    let draft = Draft::new(path, |text| keep_provisioner(applied, text))?;
    let shown = path.display();
    if own.name != draft.config.name {
        let cluster = &draft.config.name;
        return Err(Code::Usage.because(format!(
            "`{shown}` is not the file of `{cluster}`\nhint: name that with --config FILE"
        )));
    }
    if own.text == draft.config.text {
        print::note(&format!("{shown} is up to date"));
        return Ok(());
    }
    let copy = keep_copy(path).with_context(|| {
        format!("cannot keep a copy of `{shown}`\nhint: run this as its owner, or as root")
    })?;
    draft.save()?;
    print::note(&format!("updated {shown}; its previous text is in {}", copy.display()));
    Ok(())
}

fn read_own_file(common: &Common) -> Option<(PathBuf, String)> {
    // A pipe can be read only once.
    let path = config::find(common.config.as_deref()).ok().filter(|path| path.is_file())?;
    config::text::read_config(&path).ok().map(|text| (path, text))
}

fn wants_update(path: &Path, older: OlderFile, yes: bool) -> Result<bool, Failure> {
    let warning = describe_older(path, older);
    if yes || !has_terminal() {
        print::note(&format!("warning: {}", warning.two_lines()));
        return Ok(false);
    }
    print::note(&format!("warning: {}", warning.message));
    // Enter must not discard what the operator has just written.
    let applied_at = UNIX_EPOCH + Duration::from_millis(older.applied_unix_ms);
    let is_untouched = fs::metadata(path).and_then(|it| it.modified()).is_ok_and(|at| at <= applied_at);
    question("Update the file to the applied version first?", "").yes_or_no(is_untouched)
}

/// Copies the file to `NAME.old`, or `NAME.old.2` and so on. It overwrites nothing.
fn keep_copy(path: &Path) -> std::io::Result<PathBuf> {
    let bytes = fs::read(path)?;
    let mut copy = path.with_added_extension("old");
    let mut number = 1;
    while copy.symlink_metadata().is_ok() {
        if fs::read(&copy).is_ok_and(|kept| kept == bytes) {
            return Ok(copy);
        }
        number += 1;
        copy = path.with_added_extension(format!("old.{number}"));
    }
    fs::copy(path, &copy)?;
    fs::File::open(&copy)?.sync_all()?;
    Ok(copy)
}
