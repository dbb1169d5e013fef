//! Adds one machine to `cluster.toml` and applies it, but no other edit of the file.

use super::older_file::query_older;
use crate::api::apply::{Apply, Edit, When};
use crate::api::routes;
use crate::cli::clients::provisioner::Client;
use crate::cli::options::Common;
use crate::cli::terminal::exit::{Code, Failure};
use crate::config;
use crate::config::checked::MachineConfig;
use crate::config::edit::{Draft, NewMachine, add_machine, declares};

/// Saves the file, then applies it. After an interruption, a second call with the same machine does the rest.
pub(crate) fn declare(common: &Common, client: &mut Client, machine: &NewMachine) -> Result<(), Failure> {
    let (draft, apply) = dry_run(common, client, machine)?;
    draft.save()?;
    client.call(routes::APPLY, &apply).map(drop)
}

/// Refuses what [`declare`] would refuse, and changes nothing. Returns the new file, and the request that applies it.
pub(crate) fn dry_run(
    common: &Common,
    client: &mut Client,
    machine: &NewMachine,
) -> Result<(Draft, Apply), Failure> {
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
    let adds = |edit: &Edit| edit.key == "machine" && edit.machine.as_ref() == Some(name);
    let Some(apply) = request(client, draft.config.text.clone(), adds)? else {
        return Err(Code::Failed.because(format!(
            "`{name}` is not added, because `{path}` has other changes that are not applied\n\
             hint: muster apply shows and applies them; then run this command again"
        )));
    };
    Ok((draft, apply))
}

/// Applies a saved file, if it has only the `expected` changes.
pub(crate) fn apply_only(
    client: &mut Client,
    text: String,
    expected: impl Fn(&Edit) -> bool,
) -> Result<(), Failure> {
    let apply = plan_only(client, text, expected)?;
    client.call(routes::APPLY, &apply).map(drop)
}

/// The request that applies `text`, if it has only the `expected` changes.
pub(crate) fn plan_only(
    client: &mut Client,
    text: String,
    expected: impl Fn(&Edit) -> bool,
) -> Result<Apply, Failure> {
    let refusal = "cluster.toml has other changes that are not applied\nhint: muster apply";
    request(client, text, expected)?.ok_or_else(|| Code::Failed.because(refusal))
}

/// The request that applies `text`. `None` if a dry run shows other changes than the `expected` ones.
fn request(
    client: &mut Client,
    text: String,
    expected: impl Fn(&Edit) -> bool,
) -> Result<Option<Apply>, Failure> {
    let ask = Apply { text, dry_run: true, ..Apply::default() };
    let plan = client.call(routes::APPLY, &ask);
    // `muster serve` reads [provisioner] from its own file, whatever is applied.
    let is_expected = plan
        .as_ref()
        .is_ok_and(|plan| plan.edits.iter().all(|edit| expected(edit) || edit.when == When::Serve));
    // The other hints would lead to applying it.
    if !is_expected && query_older(client, ask.text.clone()).is_some() {
        return Err(Code::Failed.because(
"cluster.toml is older than the applied one\nhint: muster config pull, then run this command again"));
    }
    let plan = plan?;
    Ok(is_expected.then_some(Apply { dry_run: false, base: Some(plan.base), ..ask }))
}

fn is_same(entry: &MachineConfig, new: &NewMachine) -> bool {
    entry.macs.iter().any(|mac| new.macs.contains(mac))
        && new.sandbox.is_none_or(|sandbox| sandbox == entry.sandbox)
        && (entry.class, entry.role, entry.address, entry.os, entry.install)
            == (new.class, new.role, new.address, new.os, new.install)
}
