//! Shows the proposal in the terminal, as JSON, and in the chat.

use super::proposal::{Component, Proposal, UpdateAction, UpdateState};
use crate::alerts::post::post_lines;
use crate::api::routes;
use crate::api::spelling::{counted, shorten};
use crate::cli::clients::provisioner::Client;
use crate::cli::clock::now_unix_ms;
use crate::cli::options::Output;
use crate::cli::terminal::exit::Failure;
use crate::cli::terminal::print;
use anyhow::Context;

/// The JSON has all packages, with their versions.
const MAX_PACKAGE_CHARS: usize = 300;

pub(super) fn print_proposal(proposal: &Proposal, output: Output) -> Result<(), Failure> {
    if output == Output::Json {
        return Ok(print::json(proposal)?);
    }
    let row = |(name, component): (String, &Component)| {
        let running = component.running.iter().cloned().reduce(|all, next| format!("{all}, {next}"));
        let action = component.action.as_ref().map(|action| match action {
            UpdateAction::RollOut { version } => version.as_str(),
            UpdateAction::Build => "a new image",
        });
        [name, print::or_dash(running), describe_available(component), print::or_dash(action)]
    };
    print::out(&print::table(&["WHAT", "RUNS", "AVAILABLE", "UPGRADE TO"], proposal.components().map(row)))?;
    list_details(proposal).iter().try_for_each(|line| print::out(&format!("{}\n", print::clean(line))))?;
    Ok(())
}

pub(super) fn post_proposal(client: &mut Client, proposal: &Proposal) -> Result<(), Failure> {
    let webhook = client.get(routes::ALERTS)?.and_then(|settings| settings.webhook);
    let webhook = webhook.context("there is no webhook to post to\nhint: muster alerts enable")?;
    // The last patch of an abandoned minor version stays "up to date" for ever.
    if proposal.components().all(|(_, it)| it.state == UpdateState::UpToDate && it.minor.is_none()) {
        return Ok(());
    }
    let mut lines = vec!["Updates for muster upgrade:".into()];
    lines.extend(proposal.components().map(|(name, it)| format!("{name}: {}", describe_available(it))));
    lines.extend(list_details(proposal));
    let posted = post_lines(&webhook, &client.credential().trust.cluster_name, now_unix_ms(), &lines);
    Ok(posted.context("cannot post the report\nhint: muster alerts test")?)
}

fn describe_available(component: &Component) -> String {
    let packages =
        (!component.packages.is_empty()).then(|| counted(component.packages.len(), "newer package"));
    let update = component.patch.clone().or(packages).or(match component.state {
        UpdateState::Unknown => Some("unknown".into()),
        UpdateState::Available | UpdateState::UpToDate if component.minor.is_some() => None,
        UpdateState::Available => Some("not on all nodes yet".into()),
        UpdateState::UpToDate => Some("up to date".into()),
    });
    let minor = component.minor.iter().map(|version| format!("{version} with --minor"));
    Vec::from_iter(update.into_iter().chain(minor)).join("; ")
}

fn list_details(proposal: &Proposal) -> Vec<String> {
    let mut lines = Vec::new();
    for (name, component) in proposal.components() {
        let packages = Vec::from_iter(component.packages.iter().map(|it| it.name.as_str())).join(", ");
        lines.extend(
            (!packages.is_empty()).then(|| format!("{name}: {}", shorten(&packages, MAX_PACKAGE_CHARS))),
        );
        lines.extend(component.notes.iter().map(|note| format!("{name}: {note}")));
    }
    lines
}
