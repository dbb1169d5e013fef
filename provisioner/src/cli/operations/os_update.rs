//! Shows which nodes get another system, asks, and starts the rollout.

use super::old_agents;
use super::pod_data::{PodFacts, drained};
use super::progress::{self, AWAY, status_unless_away};
use crate::api::change::ChangeKind;
use crate::api::os_update::{ApplySystem, NodeSystemPlan, READY_WITHIN_S, SystemPlan, SystemStep};
use crate::api::recipe::Recipe;
use crate::api::routes;
use crate::api::status::{ClusterStatus, MachinePart};
use crate::cli::clients::provisioner::Client;
use crate::cli::options::{Common, Output, PlanOptions, duration};
use crate::cli::terminal::confirm::confirm;
use crate::cli::terminal::consent::{Terms, confirm_current};
use crate::cli::terminal::exit::{Code, Failure};
use crate::cli::terminal::print;
use crate::cluster::reasons::Refusal;
use crate::config::{self, ConfigError};
use anyhow::anyhow;
use clap::Args;
use muster_protocol::condition::{ConditionCode, Severity};
use muster_protocol::ids::{NodeName, Role};
use std::ops::ControlFlow::{self, Break, Continue};
use std::path::PathBuf;

/// What `--wait` allows each node for its download, drain and restart.
const PER_NODE_S: u64 = 30 * 60;
/// Printed when `--wait` ends before the rollout does.
const CONTINUES: &str = "the rollout continues\nhint: muster status --watch shows the progress; muster node cancel NAME cancels it";

#[derive(Debug, Default, Args)]
pub(crate) struct OsUpdateOptions {
    /// Roll out an OS update (the newest node image and boot image), one node at a time, instead of applying cluster.toml
    #[arg(long)]
    pub(crate) system: bool,
    /// Roll back a node that is not ready after this time: 90s, 10m [default: 10m]
    #[arg(long, value_name = "TIME", requires = "system", value_parser = duration::parse_ready_within)]
    ready_within: Option<u32>,
    /// Also update nodes that run a newer node image than the one being rolled out
    #[arg(long, requires = "system")]
    allow_older: bool,
    /// First copy the current agent, as root over SSH, to nodes that have an agent of Muster 0.1.0
    #[arg(long, requires = "system")]
    ssh: bool,
    /// The directory with muster-agent-ARCH [default: beside this program, then /usr/local/lib/muster and /usr/lib/muster]
    #[arg(long, value_name = "DIR", requires = "ssh")]
    parts: Option<PathBuf>,
    /// Wait until all nodes are updated, and fail if one rolls back
    #[arg(long, requires = "system")]
    wait: bool,
    /// Stop waiting after this time; the rollout continues: 90m, 4h [default: for each node, 30m plus --ready-within]
    #[arg(long, value_name = "TIME", requires = "wait", value_parser = duration::parse_wait)]
    timeout: Option<u64>,
    #[arg(skip)]
    skips_absent_workers: bool,
}

impl OsUpdateOptions {
    /// `--system --wait --timeout`, without a wait for workers that are off.
    pub(crate) fn waiting(timeout_s: u64) -> Self {
        Self {
            system: true,
            wait: true,
            timeout: Some(timeout_s),
            skips_absent_workers: true,
            ..Self::default()
        }
    }
}

pub(crate) fn update_os(
    common: &Common,
    options: &PlanOptions,
    args: &OsUpdateOptions,
) -> Result<(), Failure> {
    let mut client = Client::new(common)?;
    let ask = ApplySystem {
        dry_run: true,
        force: options.force,
        ready_within_s: args.ready_within,
        allow_older: args.allow_older,
        images: None,
        recipe: recipe_of_file(common),
    };
    let gather = || plan_update(&mut client, &ask, args.ssh);
    let update = confirm_current(gather, |update, terms| confirm_update(update, terms, options, args))?;
    if options.plan {
        return Ok(());
    }
    let plan = &update.plan;
    for node in plan.nodes.iter().filter(|node| update.new_agents.contains(&node.name)) {
        old_agents::replace(&mut client, args.parts.as_deref(), node)?;
    }
    // If nothing changes, this only ends the warning about an earlier rollout.
    let images = Some(plan.nodes.iter().map(|node| node.image).collect());
    let plan = client.call(routes::APPLY_SYSTEM, &ApplySystem { dry_run: false, images, ..ask.clone() })?;
    if update.changes_nothing() {
        return Ok(());
    }
    let limit_s = args.timeout.unwrap_or_else(|| default_limit_s(plan.nodes.len(), args.ready_within));
    let absent = match args.skips_absent_workers {
        true => await_present_nodes(&mut client, limit_s, CONTINUES)?,
        false => follow_rollout(&mut client, args.wait, limit_s, CONTINUES).map(|()| Vec::new())?,
    };
    let mut after = if args.wait { client.call(routes::APPLY_SYSTEM, &ask)?.nodes } else { Vec::new() };
    after.retain(|node| !absent.contains(&node.name.to_string()));
    check_complete(&plan.nodes, &after)
}

struct PlannedUpdate {
    plan: SystemPlan,
    /// The nodes that first get a new agent over SSH.
    new_agents: Vec<NodeName>,
}

impl PlannedUpdate {
    fn restarted_nodes(&self) -> impl Iterator<Item = &NodeName> {
        self.plan
            .nodes
            .iter()
            .filter(|node| node.step.restarts())
            .map(|node| &node.name)
            .chain(&self.new_agents)
    }

    fn changes_nothing(&self) -> bool {
        self.plan.nodes.iter().all(|node| node.step == SystemStep::Current)
    }
}

fn plan_update(
    client: &mut Client,
    ask: &ApplySystem,
    uses_ssh: bool,
) -> Result<(PlannedUpdate, Terms), Failure> {
    let plan = client.call(routes::APPLY_SYSTEM, ask)?;
    let at_risk = old_agents::at_risk(&plan.nodes, &client.get(routes::STATUS)?);
    let gets_agent = |node: &&NodeSystemPlan| {
        uses_ssh && (node.step == SystemStep::OldAgent || at_risk.contains(&node.name))
    };
    let new_agents = plan.nodes.iter().filter(gets_agent).map(|node| node.name.clone()).collect();
    let mut update = PlannedUpdate { plan, new_agents };
    let nodes = drained(client, |name| update.restarted_nodes().any(|it| it == name))?;
    let facts = PodFacts::gather(client, &nodes)?;
    update.plan.empty_dirs = facts.evicted();
    let mut terms = facts.terms_of_drain();
    terms.pin(&update.plan.nodes);
    old_agents::note(&at_risk, uses_ssh).iter().for_each(|note| terms.state(note));
    for failed in &update.plan.failed {
        terms.state(&format!("warning: {}", print::clean(&failed.describe())));
    }
    Ok((update, terms))
}

/// Shows the plan, and asks if it restarts a node.
fn confirm_update(
    update: &PlannedUpdate,
    terms: &Terms,
    options: &PlanOptions,
    args: &OsUpdateOptions,
) -> Result<(), Failure> {
    let plan = &update.plan;
    match options.output {
        Output::Json => print::json(plan)?,
        Output::Table => print::out(&table(&plan.nodes, args.ssh))?,
    }
    terms.print();
    if update.changes_nothing() {
        print::note(
            "nothing changes (hint: muster image build --fresh builds an OS image from current Debian packages)",
        );
    }
    if let Some(node) = plan.nodes.iter().find(|node| node.is_downgrade() && !args.allow_older) {
        let refusal = Refusal::OlderImage(node.name.clone());
        if !options.plan {
            return Err(Code::Failed.because(refusal.to_string()));
        }
        print::note(&format!("warning: {refusal}"));
    }
    match update.restarted_nodes().next() {
        Some(_) => confirm(options.yes || options.plan),
        None if options.plan || update.changes_nothing() => Ok(()),
        None => Err(anyhow!("no node can be updated; the table shows why").into()),
    }
}

/// An operator's host needs no `cluster.toml`, and a mistake in it must not hold up a security update.
fn recipe_of_file(common: &Common) -> Option<Recipe> {
    let path = config::find(common.config.as_deref()).ok()?;
    let loaded = config::load(&path);
    if matches!(loaded, Err(ConfigError::Faulty(_))) {
        print::note("warning: cluster.toml has errors, so its [image] is not compared (hint: muster check)");
    }
    Some(loaded.ok()?.image)
}

pub(crate) fn default_limit_s(nodes: usize, ready_within_s: Option<u32>) -> u64 {
    nodes as u64 * (PER_NODE_S + u64::from(ready_within_s.unwrap_or(READY_WITHIN_S)))
}

/// Fails if the plan has left out a node. `after` is the plan after the end of the rollout, if that was awaited.
fn check_complete(plan: &[NodeSystemPlan], after: &[NodeSystemPlan]) -> Result<(), Failure> {
    let names = |is_meant: &dyn Fn(&NodeSystemPlan) -> bool| {
        let names: Vec<&str> =
            plan.iter().filter(|node| is_meant(node)).map(|node| node.name.as_str()).collect();
        (!names.is_empty()).then(|| names.join(", "))
    };
    let is_still_due = |node: &NodeSystemPlan| {
        after.iter().any(|now| now.name == node.name && now.image == node.image && now.step.restarts())
    };
    if let Some(names) = names(&is_still_due) {
        let hint = "hint: muster apply --system starts it again";
        return Err(Code::Failed.because(format!("the rollout ended before it updated {names}\n{hint}")));
    }
    match names(&|node| node.step != SystemStep::Current && !node.step.restarts()) {
        Some(names) => Err(Code::Findings.because(format!(
            "left out of the update: {names}\nhint: muster apply --system --plan says why"
        ))),
        None => Ok(()),
    }
}

fn table(nodes: &[NodeSystemPlan], ssh: bool) -> String {
    let row = |node: &NodeSystemPlan| {
        let what = match &node.step {
            SystemStep::Current => "nothing: it has the newest OS image".into(),
            SystemStep::Restart => "it is drained and rebooted; volumes are kept".into(),
            SystemStep::Downtime => {
                "it reboots, and the Kubernetes API is unavailable meanwhile; volumes are kept".into()
            }
            SystemStep::NodeImageOnly { why } => {
                format!("it reboots, but keeps its kernel, kernel arguments and agent: {why}")
            }
            SystemStep::Impossible { why } => {
                format!(
                    "nothing: it cannot try a new kernel or kernel arguments: {why} (hint: muster node reinstall {})",
                    node.name
                )
            }
            SystemStep::OldAgent if ssh => {
                "it gets the current agent over SSH, and reboots; volumes are kept".into()
            }
            SystemStep::OldAgent => "nothing: its agent is too old for OS updates (hint: add --ssh)".into(),
        };
        [
            node.name.to_string(),
            dated(&node.from, node.from_built_at),
            dated(&node.to, node.to_built_at),
            what,
        ]
    };
    print::table(&["MACHINE", "FROM", "TO", "WHAT HAPPENS"], nodes.iter().map(row))
}

fn dated(version: &str, built_at: Option<u64>) -> String {
    let Some(unix) = built_at else { return version.into() };
    let time = print::date(unix.saturating_mul(1000));
    format!("{version} ({})", time.split(' ').next().unwrap_or_default())
}

/// With `wait`, shows each phase until the rollout has ended.
pub(crate) fn follow_rollout(
    client: &mut Client,
    wait: bool,
    limit_s: u64,
    continues: &str,
) -> Result<(), Failure> {
    if !wait {
        print::note("started. muster status --watch shows the progress");
        return Ok(());
    }
    progress::wait(limit_s, continues, || evaluate_rollout(status_unless_away(client)?.as_ref()))
}

/// Waits until the rollout has only absent workers left, and returns those.
pub(crate) fn await_present_nodes(
    client: &mut Client,
    limit_s: u64,
    continues: &str,
) -> Result<Vec<String>, Failure> {
    let mut absent = Vec::new();
    progress::wait(limit_s, continues, || {
        let mut status = status_unless_away(client)?;
        if let Some(ClusterStatus { cluster, machines, .. }) = &mut status {
            let is_absent =
                |name: &mut String| machines.iter().any(|it| it.name == *name && is_absent_worker(it));
            absent = cluster.rollout.left.extract_if(.., is_absent).collect();
        }
        evaluate_rollout(status.as_ref())
    })?;
    Ok(absent)
}

/// It is off or not installed. A rollout passes over it, and reaches it when it returns.
pub(crate) fn is_absent_worker(node: &MachinePart) -> bool {
    !node.has_role(Role::Server) && (node.is_silent() || node.versions.k3s.is_none())
}

/// The next line of `--wait`, or its end. `status` is `None` if the provisioner does not answer.
fn evaluate_rollout(status: Option<&ClusterStatus>) -> Result<ControlFlow<String, String>, Failure> {
    let stopped = status.and_then(|status| status.cluster.rollout.stopped.as_ref());
    match (status.map_or(Some(AWAY.into()), describe_rollout), stopped) {
        (Some(now), _) => Ok(Continue(print::clean(&now))),
        (None, Some(why)) => Err(anyhow!("the rollout has stopped: {}", print::clean(why)).into()),
        (None, None) => Ok(Break("the rollout has ended".into())),
    }
}

/// What the rollout does or waits for. `None` if it is over.
fn describe_rollout(status: &ClusterStatus) -> Option<String> {
    let changing = status.machines.iter().find_map(|machine| {
        let change = machine.change.as_ref().filter(|change| change.kind == ChangeKind::System)?;
        let now = machine.describe_activity().unwrap_or_else(|| change.why.clone());
        Some(format!("{}: {now}", machine.name))
    });
    changing.or_else(|| {
        let next = status.cluster.rollout.left.first()?;
        let machine = status.machines.iter().find(|machine| machine.name == *next);
        let why = machine.and_then(|machine| {
            // A warning holds up nothing.
            let obstacle = machine
                .conditions
                .iter()
                .find(|it| matches!(it.severity, Severity::Blocking | Severity::Progress));
            machine.conditions.find(ConditionCode::ClusterWaits).or(obstacle)
        });
        Some(format!("{next} is next{}", why.map_or_else(String::new, |why| format!(": {why}"))))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn planned(name: &str, step: SystemStep) -> NodeSystemPlan {
        NodeSystemPlan {
            name: name.parse().unwrap(),
            from: "d-2".into(),
            to: "d-1".into(),
            from_built_at: Some(1_798_070_400),
            to_built_at: Some(1_795_478_400),
            image: muster_protocol::ids::Digest([1; 32]),
            step,
        }
    }

    #[test]
    fn a_warning_is_not_given_as_the_reason_why_a_rollout_waits() {
        let mut status = ClusterStatus::default();
        status.cluster.rollout.left = vec!["a".into()];
        status.machines.push(MachinePart { name: "a".into(), ..Default::default() });
        status.machines[0].conditions.add(ConditionCode::UncleanRestarts.because("2 unclean restarts"));
        assert_eq!(describe_rollout(&status).unwrap(), "a is next");
        status.machines[0].conditions.add(ConditionCode::Silent.because("not seen"));
        assert_eq!(describe_rollout(&status).unwrap(), "a is next: not seen");
    }

    #[test]
    fn the_plan_shows_both_dates() {
        let table = table(&[planned("a", SystemStep::Restart)], false);
        assert!(table.contains("d-2 (2026-12-24)  d-1 (2026-11-24)"), "{table}");
    }

    #[test]
    fn the_exit_code_is_0_only_if_every_node_is_updated() {
        let code = |plan: &[_], after: &[_]| check_complete(plan, after).err().map(|failure| failure.code);
        let (due, done) = ([planned("a", SystemStep::Restart)], [planned("a", SystemStep::Current)]);
        assert_eq!((code(&due, &[]), code(&due, &done)), (None, None));
        assert_eq!(code(&due, &due), Some(Code::Failed), "it was cancelled");
        for step in [SystemStep::OldAgent, SystemStep::Impossible { why: String::new() }] {
            let failure = check_complete(&[due[0].clone(), planned("b", step)], &done).unwrap_err();
            assert_eq!(failure.code, Code::Findings);
            assert!(failure.into_error().to_string().starts_with("left out of the update: b\n"));
        }
    }

    #[test]
    fn the_wait_for_a_node_or_a_provisioner_that_is_off_ends() {
        let mut status = ClusterStatus::default();
        assert!(evaluate_rollout(Some(&status)).unwrap().is_break());
        status.cluster.rollout.left = vec!["w".into()];
        for status in [Some(&status), None] {
            assert!(evaluate_rollout(status).unwrap().is_continue());
            assert_eq!(
                progress::wait(0, CONTINUES, || evaluate_rollout(status)).unwrap_err().code,
                Code::TimedOut
            );
        }
    }
}
