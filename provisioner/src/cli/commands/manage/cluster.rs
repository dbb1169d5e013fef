//! `muster cluster`: shows etcd's members, and lets the operator help when the cluster cannot go on by itself.

mod defrag;
mod destroy;
mod power;
mod restore;

use crate::api::recovery::NodeRequest;
use crate::api::route::Route;
use crate::api::routes;
use crate::api::status::{ClusterStatus, EtcdMemberPart};
use crate::cli::clients::provisioner::Client;
use crate::cli::operations::grow_cluster::grow_cluster;
use crate::cli::operations::read_status::Watcher;
use crate::cli::options::{Common, Output, duration};
use crate::cli::terminal::confirm::{Confirm, confirm_by_name};
use crate::cli::terminal::consent::{Terms, confirm_current};
use crate::cli::terminal::exit::{Code, Failure};
use crate::cli::terminal::{print, wrap};
use crate::recovery::freeze::THAWED;
use crate::status::cluster_conditions::{is_healthy_voter, summarize_health};
use clap::{Args, Subcommand};
use muster_protocol::condition::{ConditionCode, Severity};
use muster_protocol::ids::NodeName;
use restore::ClusterRestoreArgs;
use serde::Serialize;

#[derive(Debug, Subcommand)]
pub(crate) enum ClusterCommand {
    /// Show the etcd members and their health, the change in progress and recent events
    Status {
        #[arg(short, long, value_enum, default_value = "table")]
        output: Output,
    },
    /// Add two servers to a cluster that has one, while its pods keep running
    Grow {
        /// Stop waiting for the new servers after this time; they continue to join
        #[arg(long, value_name = "TIME", default_value = "30m", value_parser = duration::parse_wait)]
        timeout: u64,
    },
    /// Shrink etcd's database, one server at a time, and clear its alarm if it was full
    Defrag,
    /// Stop all pods, then power off the workers and the servers
    Stop(power::StopArgs),
    /// Wake all nodes, wait until they are ready, and report any that are missing
    Start(power::StartArgs),
    /// Erase all installed nodes, restore the adopted ones, and reset the provisioner
    Destroy(destroy::DestroyArgs),
    /// Create the cluster even though a server is missing
    Init {
        #[command(flatten)]
        way: InitChoice,
        /// Abandon the cluster even if a worker has a snapshot of it
        #[arg(long, conflicts_with = "without")]
        ignore_snapshots: bool,
        #[command(flatten)]
        confirm: Confirm,
    },
    /// After quorum loss, continue with the server on which you ran `muster-agent recover`
    Recovered {
        name: NodeName,
        #[command(flatten)]
        confirm: Confirm,
    },
    /// Restore the cluster from the nodes' etcd snapshot, after all servers were lost
    Restore(ClusterRestoreArgs),
    /// Show the age of each node's copy of the etcd snapshot
    Snapshots {
        #[arg(short, long, value_enum, default_value = "table")]
        output: Output,
    },
    /// Release the lock held by a server that will not come back
    Unlock {
        #[command(flatten)]
        confirm: Confirm,
    },
    /// Continue with an outdated copy of the store; use only if no newer one exists
    Thaw {
        #[command(flatten)]
        confirm: Confirm,
    },
}

#[derive(Debug, Args)]
#[group(id = "way", required = true, multiple = false)]
pub(crate) struct InitChoice {
    /// Do not wait for this server
    #[arg(long, value_name = "NAME")]
    without: Option<NodeName>,
    /// Start over, because the disk of this server was lost: the first one, or the only one
    #[arg(long, value_name = "NAME")]
    abandon: Option<NodeName>,
}

pub(crate) fn run(common: &Common, command: &ClusterCommand) -> Result<(), Failure> {
    let node = |name: &NodeName| NodeRequest { name: name.clone() };
    match command {
        ClusterCommand::Status { output } => status(&mut Client::new(common)?, *output),
        ClusterCommand::Grow { timeout } => grow_cluster(common, *timeout),
        ClusterCommand::Defrag => defrag::run(common),
        ClusterCommand::Stop(args) => power::stop(common, args),
        ClusterCommand::Start(args) => power::start(common, args),
        ClusterCommand::Destroy(args) => destroy::run(common, args),
        ClusterCommand::Restore(args) => restore::run(common, args),
        ClusterCommand::Snapshots { output } => restore::list(common, *output),
        ClusterCommand::Init { way, ignore_snapshots, confirm } => match (&way.without, &way.abandon) {
            (Some(name), _) => repair(common, confirm, routes::WITHOUT, &node(name)),
            (None, Some(name)) if *ignore_snapshots => {
                repair(common, confirm, routes::ABANDON_RESTORABLE, &node(name))
            }
            (None, Some(name)) => repair(common, confirm, routes::ABANDON, &node(name)),
            (None, None) => Err(Code::Usage.because("--without or --abandon is required")),
        },
        ClusterCommand::Recovered { name, confirm } => {
            repair(common, confirm, routes::RECOVERED, &node(name))?;
            // This saves which servers are lost, for a `cluster start` without the provisioner.
            let _saved = Watcher::default().look(common);
            Ok(())
        }
        ClusterCommand::Unlock { confirm } => repair(common, confirm, routes::UNLOCK, &()),
        ClusterCommand::Thaw { confirm } => {
            repair(common, confirm, routes::THAW, &())?;
            let events = Client::new(common)?.get(routes::EVENTS)?;
            let since_thaw = events.rsplit(|event| event.what == THAWED).next().unwrap_or_default();
            since_thaw.iter().for_each(|event| print::note(&print::clean(&event.what)));
            Ok(())
        }
    }
}

/// Sends the request once the operator has confirmed it with the cluster's name.
fn repair<Q: Serialize>(
    common: &Common,
    confirm: &Confirm,
    route: Route<Q, ()>,
    request: &Q,
) -> Result<(), Failure> {
    let mut client = Client::new(common)?;
    if [routes::ABANDON.path, routes::ABANDON_RESTORABLE.path].contains(&route.path) {
        client.warm_up = restore::SILENCE;
    }
    let name = client.credential().trust.cluster_name.clone();
    let gather = || {
        let mut terms = Terms::default();
        if !confirm.will_ask() {
            return Ok(((), terms));
        }
        let cluster = client.get(routes::STATUS)?.cluster;
        terms.pin_with_note((&cluster.state, cluster.frozen.is_some()), "See muster cluster status.");
        cluster
            .lock
            .iter()
            .for_each(|holder| terms.state(&format!("{} holds the lock", print::clean(holder))));
        Ok(((), terms))
    };
    confirm_current(gather, |(), terms| {
        terms.print();
        confirm_by_name(&name, confirm)
    })?;
    client.call(route, request)
}

fn status(client: &mut Client, output: Output) -> Result<(), Failure> {
    let status = client.get(routes::STATUS)?;
    let events = client.get(routes::EVENTS)?;
    if output == Output::Json {
        let value = serde_json::json!({ "cluster": status.cluster, "etcd": status.etcd, "events": events });
        return Ok(print::json(&value)?);
    }
    Ok(print::out(&(format_status(&status) + &print::events(&events)))?)
}

fn format_status(status: &ClusterStatus) -> String {
    let cluster = &status.cluster;
    let state = summarize_health(status);
    let mut text = format!("cluster {} ({}): {state}\n", cluster.name, cluster.topology);
    let problems =
        cluster.shown_conditions().filter(|it| matches!(it.severity, Severity::Blocking | Severity::Warning));
    // A freeze has its own line below.
    text.extend(
        problems.filter(|it| it.code != ConditionCode::Frozen).map(|it| wrap::message(&it.to_string())),
    );
    text.push_str(&match &cluster.lock {
        Some(holder) => format!("lock: {}\n", print::clean(holder)),
        None => "lock: free\n".into(),
    });
    if let Some(why) = &cluster.frozen {
        text.push_str(&format!("frozen, installs and joins are blocked: {}\n", print::clean(why)));
    }
    if let Some(id) = &status.etcd.cluster_id {
        text.push_str(&format!("etcd cluster id: {id}\n"));
    }
    let member = |part: &EtcdMemberPart| {
        let voter = if status.etcd.leader.as_ref() == Some(&part.name) { "leader" } else { "voter" };
        [
            part.name.clone(),
            part.id.clone(),
            if part.learner { "learner" } else { voter }.into(),
            describe_health(status, part),
        ]
    };
    if !status.etcd.members.is_empty() {
        text.push_str(&print::table(
            &["MEMBER", "ID", "ROLE", "HEALTH"],
            status.etcd.members.iter().map(member),
        ));
    }
    text
}

fn describe_health(status: &ClusterStatus, member: &EtcdMemberPart) -> String {
    // k3s names a member after its node, with a random suffix.
    let node = member.name.rsplit_once('-').map(|(node, _)| node);
    match status.machines.iter().find(|machine| Some(machine.name.as_str()) == node) {
        None => "unknown".into(),
        Some(server) if server.conditions.has(ConditionCode::ReportOverdue) => "unknown".into(),
        Some(server) if is_healthy_voter(server) => "healthy".into(),
        Some(server) => server.shown_state().to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::status::MachinePart;

    #[test]
    fn a_dead_server_shows_in_the_heading_and_in_its_row() {
        let mut status = ClusterStatus::default();
        status.cluster.state = "up".into();
        status.cluster.conditions.add(ConditionCode::RedundancyLost.because("2 of 3 servers are healthy"));
        for (name, state) in [("pc", "ready"), ("pc-2", "silent")] {
            status.machines.push(MachinePart {
                name: name.into(),
                state: state.into(),
                ..MachinePart::default()
            });
            status.etcd.members.push(EtcdMemberPart {
                name: format!("{name}-1a2b3c4d"),
                id: "7".into(),
                learner: false,
            });
        }
        let text = Vec::from_iter(format_status(&status).split_whitespace()).join(" ");
        assert!(
            text.contains("up, with warnings; 1 of 2 nodes not ready 2 of 3 servers are healthy"),
            "{text}"
        );
        assert!(text.ends_with("pc-1a2b3c4d 7 voter healthy pc-2-1a2b3c4d 7 voter silent"), "{text}");
        status.cluster.conditions.add(ConditionCode::ClusterStopped.because("off"));
        assert!(format_status(&status).contains("): stopped\n"));
    }
}
