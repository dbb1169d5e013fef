//! `muster node rollback`: restarts a node with its previous system, and checks that it runs that afterwards.

use super::change::ChangeArgs;
use crate::api::node::{ActOnNode, NodeAction};
use crate::api::os_update::SystemPart;
use crate::cli::clients::provisioner::Client;
use crate::cli::operations::node_change::{confirm_and_order, describe_continuation};
use crate::cli::operations::os_update::follow_rollout;
use crate::cli::options::Common;
use crate::cli::terminal::exit::{Code, Failure};

pub(super) fn run(common: &Common, args: &ChangeArgs) -> Result<(), Failure> {
    let (mut client, name) = (Client::new(common)?, &args.name);
    let before = client.machine(name)?.system;
    let ask = ActOnNode { action: NodeAction::Rollback, key: None, force: args.force, dry_run: true };
    confirm_and_order(&mut client, name, ask, args.yes)?;
    follow_rollout(&mut client, args.wait, args.timeout, &describe_continuation("rollback", name))?;
    if args.wait && !has_changed(before.as_ref(), client.machine(name)?.system.as_ref()) {
        return Err(Code::Failed.because(format!(
            "the rollback of {name} was cancelled before it booted its previous OS\nhint: muster node show {name}"
        )));
    }
    Ok(())
}

/// A machine that is restarting reports no system.
fn has_changed(before: Option<&SystemPart>, after: Option<&SystemPart>) -> bool {
    after.is_some_and(|after| {
        before.is_none_or(|before| (before.id, &before.version) != (after.id, &after.version))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use muster_protocol::ids::Digest;
    use muster_protocol::system::SystemId;

    #[test]
    fn a_rollback_is_done_only_if_the_node_runs_another_system() {
        let system = |version: &str, uki: Option<u8>| {
            let id = uki.map(|uki| SystemId { image: Digest([0; 32]), uki: Digest([uki; 32]) });
            Some(SystemPart { version: version.into(), id, ..SystemPart::default() })
        };
        for (after, is_done) in [
            (system("2", Some(2)), false),
            (None, false),
            (system("2", Some(1)), true),
            (system("unknown", None), true),
        ] {
            assert_eq!(has_changed(system("2", Some(2)).as_ref(), after.as_ref()), is_done, "{after:?}");
        }
    }
}
