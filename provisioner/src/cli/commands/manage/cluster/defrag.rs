//! `muster cluster defrag`: has each server in turn shrink its etcd database. The provisioner's permit keeps the quorum.

use crate::api::node::{ActOnNode, NodeAction};
use crate::api::routes;
use crate::api::status::MachinePart;
use crate::cli::clients::provisioner::Client;
use crate::cli::operations::progress::{self, judge_command, read_command};
use crate::cli::options::Common;
use crate::cli::terminal::exit::{Code, Failure};
use muster_protocol::capability::Capability;
use muster_protocol::condition::ConditionCode;
use muster_protocol::ids::{NodeName, Role};
use std::ops::ControlFlow::{Break, Continue};
use std::time::{Duration, Instant};

/// The provisioner gives up a server's command before this.
const SERVER_TIMEOUT_S: u64 = 900;
/// Within this time a kubelet writes, so a database that is still too large raises its alarm, and a server reports that.
const ALARM_DELAY: Duration = Duration::from_secs(20);
const INTERRUPTED: &str =
    "the current server finishes, and no other one begins\nhint: muster cluster defrag starts over";
const STILL_FULL: &str = "etcd is still full, because its current objects fill the quota\n\
    hint: delete objects with kubectl, or raise quota-backend-bytes with `etcd-arg` in [k3s] extra; then run muster cluster defrag";

pub(super) fn run(common: &Common) -> Result<(), Failure> {
    let mut client = Client::new(common)?;
    let status = client.get(routes::STATUS)?;
    let mut servers = status.machines;
    servers.retain(|it| it.has_role(Role::Server) && it.is_admitted);
    if !status.cluster.is_up() {
        return Err(Code::Failed.because("the cluster is not created yet\nhint: muster status"));
    }
    servers.iter().try_for_each(check_server)?;
    for server in &servers {
        defragment_member(&mut client, &server.name.parse()?)?;
    }
    let began = Instant::now();
    progress::wait(SERVER_TIMEOUT_S, "all servers are defragmented\nhint: muster status", || {
        if began.elapsed() < ALARM_DELAY {
            return Ok(Continue("checking that etcd raises no new alarm".into()));
        }
        match client.get(routes::STATUS)?.machines.iter().any(|it| it.conditions.has(ConditionCode::EtcdFull))
        {
            true => Err(Code::Failed.because(STILL_FULL)),
            false => Ok(Break("etcd is defragmented, and no server reports it as full".into())),
        }
    })
}

/// An alarm ends only when every member has had its turn.
fn check_server(server: &MachinePart) -> Result<(), Failure> {
    let name = &server.name;
    if server.is_silent() {
        return Err(Code::Failed.because(format!("{name} does not report\nhint: muster node explain {name}")));
    }
    if server.agent_lacks(Capability::Defragment) {
        return Err(Code::Failed.because(format!(
            "the agent on {name} or the provisioner is too old to defragment etcd\nhint: upgrade muster, then run muster apply --system"
        )));
    }
    Ok(())
}

fn defragment_member(client: &mut Client, name: &NodeName) -> Result<(), Failure> {
    let ask = ActOnNode { action: NodeAction::Defragment, key: None, force: false, dry_run: false };
    let number = client.call(routes::ACT.at(name), &ask)?.command.unwrap_or_default();
    progress::wait(SERVER_TIMEOUT_S, INTERRUPTED, || {
        let flow = judge_command(name, "defragmentation", read_command(client, &number)?)?;
        Ok(flow.map_break(|result| format!("{name}: {result}")))
    })
}
