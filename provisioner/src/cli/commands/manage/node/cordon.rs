//! Orders a drain, an uncordon or a cancellation, and shows its progress until a server has done it.

use crate::api::node::{ActOnNode, CommandState, NodeAction};
use crate::api::routes;
use crate::cli::clients::provisioner::Client;
use crate::cli::operations::progress::{self, judge_command, read_command};
use crate::cli::options::{Common, duration};
use crate::cli::terminal::exit::{Code, Failure};
use crate::cli::terminal::print;
use clap::Args;
use muster_protocol::hint::Hinted;
use muster_protocol::ids::NodeName;
use std::ops::ControlFlow::Break;

#[derive(Debug, Args)]
pub(crate) struct CancelArgs {
    name: NodeName,
    /// Stop waiting after this time for evictions to end and the node to be uncordoned
    #[arg(long, value_name = "TIME", default_value = "10m", value_parser = duration::parse_wait)]
    timeout: u64,
}

/// `action` is a drain or an uncordon.
pub(super) fn command(
    common: &Common,
    name: &NodeName,
    action: NodeAction,
    force: bool,
    timeout_s: u64,
) -> Result<(), Failure> {
    let mut client = Client::new(common)?;
    let ask = ActOnNode { action, key: None, force, dry_run: false };
    let number = client.call(routes::ACT.at(name), &ask)?.command.unwrap_or_default();
    let (what, hint) = match action {
        NodeAction::Drain => ("drain", format!("muster node cancel {name} cancels it")),
        _ => ("uncordon", format!("muster node drain {name} reverses it")),
    };
    let continues = format!("the {what} of {name} continues\nhint: {hint}");
    progress::wait(timeout_s, &continues, || judge_command(name, what, read_command(&mut client, &number)?))
}

pub(super) fn cancel(common: &Common, CancelArgs { name, timeout }: &CancelArgs) -> Result<(), Failure> {
    let mut client = Client::new(common)?;
    let ask = ActOnNode { action: NodeAction::Cancel, key: None, force: false, dry_run: false };
    let plan = client.call(routes::ACT.at(name), &ask)?;
    for note in &plan.steps {
        print::note(&Hinted::of_line(&format!("{name}: {}", print::clean(note))).two_lines());
    }
    let continues =
        format!("{name} is still being cancelled\nhint: muster status --watch shows the progress");
    progress::wait(*timeout, &continues, || {
        if let Some(drain) = &plan.cancelled_drain {
            let part = read_command(&mut client, drain)?;
            if part.state == CommandState::Pending {
                return judge_command(name, "end of the drain", part);
            }
        }
        let Some(uncordon) = &plan.command else { return Ok(Break(format!("{name}: cancelled"))) };
        let part = read_command(&mut client, uncordon)?;
        if part.state == CommandState::Failed {
            // kubectl logs each of its attempts before it gives the cause.
            let cause = print::clean(part.text.lines().last().unwrap_or_default());
            return Err(Code::Failed.because(format!(
                "{name} is cancelled, but still cordoned: {cause}\nhint: the provisioner keeps trying; muster status shows the cordon"
            )));
        }
        let flow = judge_command(name, "uncordon", part)?;
        Ok(flow.map_break(|_| format!("{name}: cancelled and uncordoned")))
    })
}
