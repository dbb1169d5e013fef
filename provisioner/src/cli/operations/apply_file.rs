//! Shows what a changed cluster.toml changes, asks, and lets the provisioner do it.

use super::pod_data::{PodFacts, drained, members};
use super::workload_files::{check_workload_files, fetch_listings};
use crate::api::apply::{Apply, ApplyPlan, Edit, Overwrite, When};
use crate::api::routes;
use crate::api::spelling::counted;
use crate::api::spelling::shorten;
use crate::cli::clients::provisioner::Client;
use crate::cli::options::{Common, Output, PlanOptions};
use crate::cli::terminal::confirm::confirm;
use crate::cli::terminal::consent::{Terms, confirm_current};
use crate::cli::terminal::exit::Failure;
use crate::cli::terminal::print;
use crate::config;
use crate::config::checked::Config;
use muster_protocol::hint::Hinted;
use muster_protocol::ids::NodeName;
use std::path::Path;
use std::time::Duration;

/// A small provisioner needs seconds for each large manifest.
const UPLOAD_TIMEOUT: Duration = Duration::from_secs(120);

pub(crate) fn apply_file(common: &Common, args: &PlanOptions, overwrite: Overwrite) -> Result<(), Failure> {
    let path = config::find(common.config.as_deref())?;
    let first = config::load(&path)?;
    let mut client = Client::new(common)?;
    // With --force, an upgrade that waits for such pods continues.
    let has_work = |plan: &ApplyPlan| {
        !args.plan && (args.force || overwrite == Overwrite::Always || !plan.edits.is_empty())
    };
    // A pipe can be read only once.
    let reread = || if path.is_file() { config::load(&path) } else { Ok(first.clone()) };
    let gather = || plan_file(&mut client, &path, reread()?, args.force, overwrite);
    let (request, plan) = confirm_current(gather, |(_, plan), terms| {
        match args.output {
            Output::Json => print::json(plan)?,
            Output::Table if plan.edits.is_empty() && overwrite == Overwrite::Always => {
                print::note("the file has no changes")
            }
            Output::Table if plan.edits.is_empty() => print::note("nothing changes"),
            Output::Table => print_edits(&plan.edits)?,
        }
        terms.print();
        confirm(args.yes || !has_work(plan))
    })?;
    if has_work(&plan) {
        let request = Apply { dry_run: false, base: Some(plan.base), ..request };
        match request.manifests.contents.is_empty() {
            true => client.call(routes::APPLY, &request)?,
            false => client.call_within(&routes::APPLY, &request, UPLOAD_TIMEOUT)?,
        };
        print::note("applied. muster status --watch shows the progress");
    }
    Ok(())
}

fn plan_file(
    client: &mut Client,
    path: &Path,
    config: Config,
    force: bool,
    overwrite: Overwrite,
) -> Result<((Apply, ApplyPlan), Terms), Failure> {
    let mut terms = Terms::default();
    terms.pin_with_note(&config.text, "The file was edited.");
    // The provisioner refuses new ones.
    for unusable in &config.unusable {
        terms.explain(&format!("warning: {unusable}"));
    }
    if let Some(warning) = describe_missing_servers(&config) {
        terms.explain(&format!("warning: {}", warning.two_lines()));
    }
    let (files, notes) = check_workload_files(path, &config, || fetch_listings(client))?;
    notes.iter().for_each(|note| terms.explain(&format!("note: {note}")));
    let request =
        Apply { text: config.text, dry_run: true, force, base: None, manifests: files.upload, overwrite };
    let mut plan = client.call(routes::APPLY, &request)?;
    let is_resumed = force && plan.edits.is_empty();
    terms.append(describe_harm(client, &mut plan, is_resumed)?);
    Ok(((request, plan), terms))
}

/// Says what the edits do to running pods, and fills in the plan's `empty_dirs`.
pub(super) fn describe_harm(
    client: &mut Client,
    plan: &mut ApplyPlan,
    drains_all: bool,
) -> Result<Terms, Failure> {
    let nodes = drained(client, |name| drains_all || plan.edits.iter().any(|edit| upgrades(edit, name)))?;
    let facts = PodFacts::gather(client, &nodes)?;
    plan.empty_dirs = facts.evicted();
    let mut terms = facts.terms_of_drain();
    terms.pin_with_note(plan.base, "Another cluster.toml was applied.");
    terms.pin(&plan.edits);
    for warning in &plan.warnings {
        terms.state(&format!("warning: {}", print::clean(warning)));
    }
    terms.append(deleted_by_taints(client, &plan.edits)?);
    Ok(terms)
}

fn upgrades(edit: &Edit, node: &NodeName) -> bool {
    matches!(edit.when, When::Upgrade | When::Downtime) && edit.machine.as_ref().is_none_or(|it| it == node)
}

/// Names the pods that new `NoExecute` taints delete.
fn deleted_by_taints(client: &mut Client, edits: &[Edit]) -> Result<Terms, Failure> {
    let taints: Vec<(&NodeName, &str)> = edits.iter().filter_map(Edit::evicting_taint).collect();
    let nodes = members(client, |node| taints.iter().any(|(name, _)| *name == node))?;
    let facts = PodFacts::gather(client, &nodes)?;
    let text: String = taints.iter().map(|(name, taint)| facts.describe_taint(name, taint)).collect();
    Ok(facts.terms_of_eviction(&text))
}

pub(super) fn print_edits(edits: &[Edit]) -> std::io::Result<()> {
    /// The JSON has the whole value.
    const MAX_VALUE_CHARS: usize = 240;
    let or = |text: &str| if text.is_empty() { "-".to_owned() } else { shorten(text, MAX_VALUE_CHARS) };
    let row = |edit: &Edit| {
        let machine = edit.machine.as_ref().map_or_else(String::new, ToString::to_string);
        [or(&machine), edit.key.clone(), or(&edit.from), or(&edit.to), edit.when_words().into()]
    };
    print::out(&print::table(&["MACHINE", "WHAT", "FROM", "TO", "WHEN"], edits.iter().map(row)))
}

pub(crate) fn describe_missing_servers(config: &Config) -> Option<Hinted> {
    let (has, needs) = (config.servers().count(), config.topology.fewest_servers());
    let single = if has == 1 { "; or write topology = \"single\" into [cluster]" } else { "" };
    (has < needs).then(|| Hinted {
        message: format!(
            "no cluster is created yet: topology `{}` needs {} with role = \"server\", and the file has {has}",
            config.topology,
            counted(needs, "machine")
        ),
        hint: Some(format!("muster node add, or add a [[machine]] and run muster apply{single}")),
    })
}
