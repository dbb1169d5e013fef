//! Adds one machine to `cluster.toml` and applies it, but no other edit of the file.

use super::Common;
use super::client::Client;
use super::exit::{Code, Failure};
use crate::api::apply::{Apply, Edit, When};
use crate::api::routes;
use crate::config;
use crate::config::checked::MachineConfig;
use crate::config::edit::{Draft, NewMachine, add_machine, declares};
use muster_protocol::ids::NodeName;

/// Saves the file, then applies it. After an interruption, a second call with the same machine does the rest.
pub(super) fn declare(common: &Common, client: &mut Client, machine: &NewMachine) -> Result<(), Failure> {
    let draft = dry_run(common, client, machine)?;
    draft.save()?;
    apply_only(client, draft.config.text, |edit| adds(edit, &machine.name))
}

/// Refuses what [`declare`] would refuse, and changes nothing.
pub(super) fn dry_run(common: &Common, client: &mut Client, machine: &NewMachine) -> Result<Draft, Failure> {
    let (path, name) = (config::find(common.config.as_deref())?, &machine.name);
    let draft = Draft::new(&path, |text| match declares(text, name) {
        true => Ok(text.into()),
        false => add_machine(text, machine),
    })?;
    let path = path.display();
    if !draft.config.machine(name).is_some_and(|entry| is_same(entry, machine)) {
        return Err(Code::Usage.because(format!(
            "`{path}` has a different entry for `{name}`\n\
             hint: if that is this machine, run muster apply; otherwise choose another name"
        )));
    }
    let ask = Apply { text: draft.config.text.clone(), dry_run: true, force: false, base: None };
    let plan = client.call(routes::APPLY, &ask)?;
    // `muster serve` reads [provisioner] from its own file, whatever is applied.
    if plan.edits.iter().any(|edit| !adds(edit, name) && edit.when != When::Serve) {
        return Err(Code::Failed.because(format!(
            "`{name}` is not added, because `{path}` has other changes that are not applied\n\
             hint: muster apply shows and applies them; then run this command again"
        )));
    }
    Ok(draft)
}

/// Applies a saved file, if it has only the `expected` changes.
pub(super) fn apply_only(
    client: &mut Client,
    text: String,
    expected: impl Fn(&Edit) -> bool,
) -> Result<(), Failure> {
    let ask = Apply { text, dry_run: true, force: false, base: None };
    let plan = client.call(routes::APPLY, &ask)?;
    if plan.edits.iter().any(|edit| !expected(edit) && edit.when != When::Serve) {
        return Err(
            Code::Failed.because("cluster.toml has other changes that are not applied\nhint: muster apply")
        );
    }
    client.call(routes::APPLY, &Apply { dry_run: false, base: Some(plan.base), ..ask }).map(drop)
}

fn adds(edit: &Edit, name: &NodeName) -> bool {
    edit.key == "machine" && edit.machine.as_ref() == Some(name)
}

fn is_same(entry: &MachineConfig, new: &NewMachine) -> bool {
    entry.macs.iter().any(|mac| new.macs.contains(mac))
        && (entry.class, entry.role, entry.address, entry.os, entry.install)
            == (new.class, new.role, new.address, new.os, new.install)
}
