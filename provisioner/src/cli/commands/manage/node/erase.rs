//! `muster node erase`. It names a retired machine by its key, because its name now means its successor.

use crate::api::erase::{EraseNode, ErasePlan, EraseState, EraseTarget};
use crate::api::routes;
use crate::cli::clients::provisioner::{Client, REQUEST_TIMEOUT};
use crate::cli::operations::erase_question::ask_to_erase;
use crate::cli::operations::progress::{self, AWAY};
use crate::cli::operations::remove_node::THOROUGHNESS;
use crate::cli::options::{Common, duration};
use crate::cli::terminal::consent::{Terms, confirm_current};
use crate::cli::terminal::exit::{Code, Failure};
use crate::cli::terminal::print;
use clap::Args;
use muster_protocol::keys::Fingerprint;
use muster_protocol::removal::EraseProgress;
use std::ops::ControlFlow::{self, Break, Continue};

#[derive(Debug, Args)]
pub(crate) struct EraseArgs {
    /// The machine's key, from its screen or from `muster status`
    fingerprint: Fingerprint,
    /// Stop waiting after this time; the erase continues
    #[arg(long, value_name = "TIME", default_value = "1h", value_parser = duration::parse_wait)]
    timeout: u64,
    /// Do not ask for confirmation
    #[arg(short, long)]
    yes: bool,
}

pub(super) fn run(common: &Common, args: &EraseArgs) -> Result<(), Failure> {
    let key = &args.fingerprint;
    let mut client = Client::new(common)?;
    let gather = || {
        let plan: ErasePlan = client.call(routes::ERASE_RETIRED.at(key), &EraseNode::default())?;
        let mut terms = Terms::default();
        terms.pin(&plan.target);
        Ok((plan, terms))
    };
    // An erase that is under way is followed without a question.
    let plan = confirm_current(gather, |plan, _| {
        if plan.state.is_some() { Ok(()) } else { confirm_target(&plan.target, args.yes) }
    })?;
    if plan.state.is_none() {
        client
            .call(routes::ERASE_RETIRED.at(key), &EraseNode { confirmed: Some(plan.target), force: false })?;
    }
    let continues = format!("the erase stays ordered\nhint: muster node erase {key} waits for it again");
    progress::wait(args.timeout, &continues, || {
        match client.call_within(&routes::ERASURES, &(), REQUEST_TIMEOUT) {
            Err(failure) if failure.is_transient() => Ok(Continue(format!("{key}: {AWAY}"))),
            rows => evaluate_progress(
                key,
                rows?.into_iter().find(|row| row.target.key == *key).map(|row| row.state),
            ),
        }
    })
}

fn confirm_target(EraseTarget { node, key, disk, .. }: &EraseTarget, yes: bool) -> Result<(), Failure> {
    print::note(&format!(
        "The retired machine {key}, which was {node}, will erase its disk\n\
         {disk}, its key and its boot entries, and power off.\n\
         Its successor is not affected.\n{THOROUGHNESS}"
    ));
    let description = format!("{disk} in the retired machine");
    let mut found = vec!["its old OS, its keys and cluster secrets, and the data of its pods".to_owned()];
    found.extend_from_slice(&disk.changed_partitions);
    let is_own = disk.changed_partitions.is_empty();
    let in_scripts = if is_own {
        "--yes confirms without a prompt"
    } else {
        "run it on a terminal; --yes erases only what Muster has installed"
    };
    if yes && is_own || ask_to_erase(node, &disk.name, &description, &found, in_scripts)? {
        return Ok(());
    }
    Err(Code::Usage.because("not confirmed, so nothing was changed"))
}

fn evaluate_progress(
    key: &Fingerprint,
    state: Option<EraseState>,
) -> Result<ControlFlow<String, String>, Failure> {
    let doing = |what: &str| Ok(Continue(format!("{key}: {what}")));
    let fail = |what: &str| {
        Err(Code::Failed.because(format!("the erase {what}\nhint: muster node erase {key} orders it again")))
    };
    match state {
        None => fail("was cancelled"),
        Some(EraseState::Ordered) => doing("waiting for it to begin (power it on if it is off)"),
        Some(EraseState::AgentTooOld) => {
            fail("needs a newer agent; boot it from the network in a discovery window")
        }
        Some(EraseState::Reported(progress)) => match progress {
            EraseProgress::Erasing { percent } => doing(&format!("erasing, {percent}%")),
            EraseProgress::DiskErased => doing("deleting its key"),
            EraseProgress::Failed { reason } => fail(&format!("failed: {}", print::clean(&reason))),
            EraseProgress::Done => Ok(Break(format!("the disk, key and boot entries of {key} are erased"))),
        },
    }
}
