//! `muster node wake` and `muster node power`: switches one machine on and off. The operator's own host does it; the
//! provisioner only says whether the cluster can do without the machine.

use crate::api::node::{ActOnNode, NodeAction};
use crate::api::routes;
use crate::api::status::{MachinePart, StatusSource};
use crate::cli::clients::credential::Credential;
use crate::cli::clients::provisioner::{Client, find_machine};
use crate::cli::operations::power::plug::{Plug, Switch};
use crate::cli::operations::power::wake;
use crate::cli::operations::read_status::Watcher;
use crate::cli::options::Common;
use crate::cli::terminal::confirm::confirm;
use crate::cli::terminal::exit::Failure;
use crate::cli::terminal::print;
use clap::Args;
use muster_protocol::ids::NodeName;

#[derive(Debug, Args)]
pub(crate) struct PowerArgs {
    name: NodeName,
    #[arg(value_enum)]
    switch: Switch,
    /// Do not ask for confirmation
    #[arg(short, long)]
    yes: bool,
}

pub(super) fn wake(common: &Common, name: &NodeName) -> Result<(), Failure> {
    let machine = known_machine(common, name)?;
    wake::send(common, &machine)?;
    print::note(&format!("Wake-on-LAN was sent to {name}. muster status --watch shows whether it starts"));
    if let Some(why) = &machine.cannot_wake {
        print::note(&format!("this will probably not work: {why}"));
    }
    Ok(())
}

pub(super) fn switch(common: &Common, args: &PowerArgs) -> Result<(), Failure> {
    let PowerArgs { name, switch, yes } = args;
    let plug = Plug::required(&Credential::load(common)?.trust.cluster_name)?;
    if *switch == Switch::On {
        known_machine(common, name)?;
    } else {
        let mut client = Client::new(common)?;
        let ask = ActOnNode { action: NodeAction::CutPower, key: None, force: false, dry_run: true };
        let plan = client.call(routes::ACT.at(name), &ask)?;
        print::note(&format!("{name} ({}): {}", plan.role, plan.steps.join(", ")));
        confirm(*yes)?;
        // The answer may have taken a while, so the quorum is checked again.
        client.call(routes::ACT.at(name), &ActOnNode { dry_run: false, ..ask })?;
    }
    plug.run(*switch, name.as_str())?;
    print::note(&format!("{name}: power {}", switch.word()));
    Ok(())
}

/// Also works when everything is off.
fn known_machine(common: &Common, name: &NodeName) -> Result<MachinePart, Failure> {
    let last = Credential::load(common)?.last_status();
    let (mut machines, is_complete, failure) = match Watcher::default().look(common) {
        Ok(status) => (status.machines, status.source == StatusSource::Provisioner, None),
        Err(failure) if failure.is_transient() => (Vec::new(), false, last.is_none().then_some(failure)),
        Err(failure) => return Err(failure),
    };
    machines.extend(last.into_iter().flat_map(|last| last.machines));
    find_machine(&machines, name).cloned().or_else(|unknown| {
        let declared = if is_complete { None } else { wake::declared(common, name.as_str())? };
        declared.ok_or(failure.unwrap_or(unknown))
    })
}
