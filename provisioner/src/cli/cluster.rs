//! `muster cluster`: shows etcd's members, and lets a person help when the cluster cannot go on by itself.

use super::client::Client;
use super::cluster_restore::{self, ClusterRestoreArgs};
use super::confirm::{Confirm, confirmed};
use super::exit::Failure;
use super::{Common, Output, power, print};
use crate::api::history::EventRow;
use crate::api::recovery::NodeRequest;
use crate::api::status::{ClusterStatus, EtcdMemberPart};
use clap::{Args, Subcommand};
use muster_protocol::ids::NodeName;

#[derive(Debug, Subcommand)]
pub(super) enum ClusterCommand {
    /// Show etcd's members, changes and the last events
    Status {
        #[arg(short, long, value_enum, default_value = "table")]
        output: Output,
    },
    /// End all pods, and switch the workers and then the servers off
    Stop(power::cluster::StopArgs),
    /// Wake all nodes, wait until they are ready, and say who is missing
    Start(power::cluster::StartArgs),
    /// Make the cluster although a server is missing
    Init(InitArgs),
    /// Go on with the server that `muster-agent recover` made the only one, after most servers were lost
    Recovered {
        name: NodeName,
        #[command(flatten)]
        confirm: Confirm,
    },
    /// Make the cluster again from the snapshot that the nodes keep, after all servers were lost
    Restore(ClusterRestoreArgs),
    /// Show how old each node's copy of etcd's snapshot is
    Snapshots,
    /// Free the lock of a server that will not come back
    Unlock {
        #[command(flatten)]
        confirm: Confirm,
    },
    /// Go on with an old copy of the store; only if no newer one exists
    Thaw {
        #[command(flatten)]
        confirm: Confirm,
    },
}

#[derive(Debug, Args)]
#[group(id = "way", required = true, multiple = false)]
pub(super) struct InitChoice {
    /// Do not wait for this server
    #[arg(long, value_name = "NAME")]
    without: Option<NodeName>,
    /// Start over, because the disk of this server was lost: the first one, or the only one
    #[arg(long, value_name = "NAME")]
    abandon: Option<NodeName>,
}

#[derive(Debug, Args)]
pub(super) struct InitArgs {
    #[command(flatten)]
    way: InitChoice,
    #[command(flatten)]
    confirm: Confirm,
}

pub(super) fn run(common: &Common, command: &ClusterCommand) -> Result<(), Failure> {
    let (confirm, route, name) = match command {
        ClusterCommand::Status { output } => return status(&mut Client::new(common)?, *output),
        ClusterCommand::Stop(args) => return power::cluster::stop(common, args),
        ClusterCommand::Start(args) => return power::cluster::start(common, args),
        ClusterCommand::Restore(args) => return cluster_restore::run(common, args),
        ClusterCommand::Snapshots => return cluster_restore::list(common),
        ClusterCommand::Init(InitArgs { way, confirm }) => match &way.without {
            Some(name) => (confirm, "/v1/cluster/without", Some(name)),
            None => (confirm, "/v1/cluster/abandon", way.abandon.as_ref()),
        },
        ClusterCommand::Recovered { name, confirm } => (confirm, "/v1/cluster/recovered", Some(name)),
        ClusterCommand::Unlock { confirm } => (confirm, "/v1/cluster/unlock", None),
        ClusterCommand::Thaw { confirm } => (confirm, "/v1/cluster/thaw", None),
    };
    let mut client = Client::new(common)?;
    confirmed(&client, confirm)?;
    client.post(route, &name.map(|name| NodeRequest { name: name.clone() }))
}

fn status(client: &mut Client, output: Output) -> Result<(), Failure> {
    let status: ClusterStatus = client.get("/v1/status")?;
    let events: Vec<EventRow> = client.get("/v1/events")?;
    if output == Output::Json {
        let value = serde_json::json!({ "cluster": status.cluster, "etcd": status.etcd, "events": events });
        return Ok(print::json(&value)?);
    }
    let cluster = &status.cluster;
    let mut text = format!("cluster {} ({}): {}\n", cluster.name, cluster.topology, cluster.state);
    text.push_str(&match &cluster.lock {
        Some(holder) => format!("lock: {}\n", print::clean(holder)),
        None => "lock: free\n".into(),
    });
    if let Some(why) = &cluster.frozen {
        text.push_str(&format!("frozen, nothing is handed out: {}\n", print::clean(why)));
    }
    if let Some(id) = &status.etcd.cluster_id {
        text.push_str(&format!("etcd cluster id: {id}\n"));
    }
    let member = |part: &EtcdMemberPart| {
        let leads = status.etcd.leader.as_deref() == Some(part.name.as_str());
        let what = if part.learner {
            "learner"
        } else if leads {
            "leader"
        } else {
            "voter"
        };
        vec![part.name.clone(), part.id.clone(), what.into()]
    };
    let members: Vec<Vec<String>> = status.etcd.members.iter().map(member).collect();
    if !members.is_empty() {
        text.push_str(&print::table(&["MEMBER", "ID", ""], &members));
    }
    text.push_str(&print::events(&events));
    Ok(print::out(&text)?)
}
