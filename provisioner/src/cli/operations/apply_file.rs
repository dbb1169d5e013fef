//! Shows what a changed cluster.toml changes, asks, and lets the provisioner do it.

use super::pod_data::{PodFacts, drained, members};
use crate::api::apply::{Apply, ApplyPlan, Edit, When};
use crate::api::routes;
use crate::api::spelling::counted;
use crate::cli::clients::provisioner::Client;
use crate::cli::options::{Common, Output, PlanOptions};
use crate::cli::terminal::confirm::confirm;
use crate::cli::terminal::exit::Failure;
use crate::cli::terminal::print;
use crate::config;
use crate::config::checked::Config;
use muster_protocol::hint::Hinted;
use muster_protocol::ids::NodeName;

pub(crate) fn apply_file(common: &Common, args: &PlanOptions) -> Result<(), Failure> {
    let config = config::load(&config::find(common.config.as_deref())?)?;
    let mut client = Client::new(common)?;
    let incomplete = describe_missing_servers(&config);
    let ask = Apply { text: config.text, dry_run: true, force: args.force, base: None };
    let mut plan = client.call(routes::APPLY, &ask)?;
    let is_resumed = args.force && plan.edits.is_empty();
    let nodes =
        drained(&mut client, |name| is_resumed || plan.edits.iter().any(|edit| upgrades(edit, name)))?;
    let facts = PodFacts::gather(&mut client, &nodes)?;
    plan.empty_dirs = facts.evicted();
    // The provisioner has refused new ones.
    for unusable in &config.unusable {
        print::note(&format!("warning: {unusable}"));
    }
    if let Some(warning) = incomplete {
        print::note(&format!("warning: {}", warning.two_lines()));
    }
    match args.output {
        Output::Json => print::json(&plan)?,
        Output::Table if plan.edits.is_empty() => print::note("nothing changes"),
        Output::Table => print::out(&table(&plan.edits))?,
    }
    show_harm(&mut client, &plan, &facts)?;
    // With --force, an upgrade that waits for such pods continues.
    if args.plan || plan.edits.is_empty() && !args.force {
        return Ok(());
    }
    confirm(args.yes)?;
    client.call(routes::APPLY, &Apply { dry_run: false, base: Some(plan.base), ..ask })?;
    print::note("applied. muster status --watch shows the progress");
    Ok(())
}

/// Shows the edits that another command is about to apply, and what they do to running pods.
pub(super) fn show_edits(client: &mut Client, plan: &ApplyPlan) -> Result<(), Failure> {
    if !plan.edits.is_empty() {
        print::out(&table(&plan.edits))?;
    }
    let nodes = drained(client, |name| plan.edits.iter().any(|edit| upgrades(edit, name)))?;
    let facts = PodFacts::gather(client, &nodes)?;
    show_harm(client, plan, &facts)
}

fn show_harm(client: &mut Client, plan: &ApplyPlan, drained: &PodFacts) -> Result<(), Failure> {
    print::notes(&drained.describe_drain());
    for warning in &plan.warnings {
        print::note(&format!("warning: {}", print::clean(warning)));
    }
    print::notes(&deleted_by_taints(client, &plan.edits)?);
    Ok(())
}

fn upgrades(edit: &Edit, node: &NodeName) -> bool {
    matches!(edit.when, When::Upgrade | When::Downtime) && edit.machine.as_ref().is_none_or(|it| it == node)
}

/// Names the pods that new `NoExecute` taints delete.
fn deleted_by_taints(client: &mut Client, edits: &[Edit]) -> Result<String, Failure> {
    let taints: Vec<(&NodeName, &str)> = edits.iter().filter_map(Edit::evicting_taint).collect();
    let nodes = members(client, |node| taints.iter().any(|(name, _)| *name == node))?;
    let facts = PodFacts::gather(client, &nodes)?;
    Ok(taints.iter().map(|(name, taint)| facts.describe_taint(name, taint)).collect())
}

fn table(edits: &[Edit]) -> String {
    let or = |text: &str| if text.is_empty() { "-".to_owned() } else { text.to_owned() };
    let row = |edit: &Edit| {
        let machine = edit.machine.as_ref().map_or_else(String::new, ToString::to_string);
        [or(&machine), edit.key.clone(), or(&edit.from), or(&edit.to), edit.when_words().into()]
    };
    print::table(&["MACHINE", "WHAT", "FROM", "TO", "WHEN"], edits.iter().map(row))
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
