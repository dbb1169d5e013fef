//! `muster node reinstall`.

use super::change::ChangeArgs;
use crate::api::node::{ActOnNode, NodeAction};
use crate::api::routes;
use crate::api::status::ClusterStatus;
use crate::cli::clients::provisioner::Client;
use crate::cli::operations::node_change::{confirm_and_order, follow_renaming_change};
use crate::cli::operations::older_file::offer_update;
use crate::cli::operations::reinstall::{
    ReinstallOptions, can_plan_reinstalls, prepare_reinstall, replaceable_nodes,
};
use crate::cli::options::Common;
use crate::cli::terminal::confirm::confirm;
use crate::cli::terminal::exit::{Code, Failure};
use crate::cli::terminal::print;
use clap::Args;
use muster_protocol::ids::NodeName;
use muster_protocol::keys::Fingerprint;
use muster_protocol::order::PlanId;

#[derive(Debug, Args)]
pub(crate) struct ReinstallArgs {
    #[command(flatten)]
    change: ChangeArgs,
    /// The machine that takes over this name, as its screen and `muster discovery list` show it
    #[arg(long, value_name = "FINGERPRINT")]
    key: Option<Fingerprint>,
    /// The disk to install on, such as nvme0n1 or serial:X [default: the one with its install, or `disk` in cluster.toml]
    #[arg(long)]
    disk: Option<String>,
    /// Erase the disk with this plan ID; --yes alone erases only the node's own install
    #[arg(long, value_name = "PLAN-ID")]
    wipe: Option<PlanId>,
}

pub(crate) fn run(common: &Common, args: &ReinstallArgs) -> Result<(), Failure> {
    let ReinstallArgs { change: ChangeArgs { ref name, wait, timeout, force, yes }, key, ref disk, wipe } =
        *args;
    offer_update(common, yes)?;
    let mut client = Client::new(common)?;
    let action = NodeAction::Reinstall;
    let (name, new_name) = if can_plan_reinstalls(&mut client)? {
        let options = ReinstallOptions { name: name.clone(), key, disk: disk.clone(), wipe, force, yes };
        let plan = prepare_reinstall(common, &mut client, &options, || confirm(yes))?.start(&mut client)?;
        // The reinstall is ordered, so a failure here must not end the command.
        if plan.hardware.macs.is_some() && close_spent_window(&mut client, &plan.name).is_err() {
            print::note("warning: the discovery window may still be open (hint: muster discovery close)");
        }
        (plan.name, plan.new_name)
    } else if disk.is_some() || wipe.is_some() {
        return Err(Code::Usage.because(
            "the provisioner is too old for --disk and --wipe\nhint: update muster there, and restart it",
        ));
    } else {
        confirm_and_order(&mut client, name, ActOnNode { action, key, force, dry_run: true }, yes)?;
        (name.clone(), name.clone())
    };
    if wait {
        return follow_renaming_change(&mut client, &name, &new_name, action, timeout);
    }
    print::note(&format!("{name}: started. muster status --watch shows the progress"));
    Ok(())
}

fn close_spent_window(client: &mut Client, replaced: &NodeName) -> Result<(), Failure> {
    if is_window_spent(&client.get(routes::STATUS)?, replaced) {
        client.call(routes::CLOSE_DISCOVERY, &())?;
        print::note("The discovery window is closed.");
    }
    Ok(())
}

/// Whether a discovery window is open, although no machine waits in it and no other node may need a replacement.
fn is_window_spent(status: &ClusterStatus, replaced: &NodeName) -> bool {
    status.discovery.until_unix_ms.is_some()
        && status.discovery.waiting == 0
        && replaceable_nodes(status).iter().all(|node| node == replaced)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::status::MachinePart;

    #[test]
    fn a_replacement_closes_the_discovery_window_unless_another_machine_needs_it() {
        for (waiting, silent, is_spent) in
            [(0, "replaced", true), (1, "replaced", false), (0, "other", false)]
        {
            let mut status = ClusterStatus::default();
            status.discovery.until_unix_ms = Some(1);
            status.discovery.waiting = waiting;
            status.machines.push(MachinePart {
                name: silent.into(),
                state: "silent".into(),
                is_admitted: true,
                ..MachinePart::default()
            });
            assert_eq!(is_window_spent(&status, &"replaced".parse().unwrap()), is_spent);
        }
    }
}
