//! Offers the commands that existing nodes wait for. Each loses data, so neither Enter nor `--yes` starts one.

use super::{Up, heading};
use crate::api::apply::Compare;
use crate::api::node::NodeAction;
use crate::api::reinstall::{DueReinstall, ReinstallPlan};
use crate::api::routes;
use crate::cli::clients::provisioner::Client;
use crate::cli::operations::node_change::follow_renaming_change;
use crate::cli::operations::reinstall::{ReinstallOptions, find_due_reinstalls, prepare_reinstall};
use crate::cli::operations::remove_node::remove_deleted_node;
use crate::cli::terminal::ask::{confirm_fingerprint, has_terminal, question};
use crate::cli::terminal::exit::{Code, Failure};
use crate::cli::terminal::print;
use crate::cluster::edits::awaits_only_removals;
use muster_protocol::ids::NodeName;
use muster_protocol::keys::Fingerprint;

impl Up<'_> {
    /// For nodes whose entries were deleted. The provisioner refuses the file while they are in the cluster.
    fn offer_removals(&self, client: &mut Client) -> Result<(), Failure> {
        let difference = client.call(routes::COMPARE, &Compare { text: self.config()?.text })?;
        // A removal cannot be undone, so the file must be acceptable afterwards.
        if !difference.refusal.as_deref().is_some_and(awaits_only_removals)
            || client.get(routes::STATUS)?.cluster.missing_servers > 0
        {
            return Ok(());
        }
        let deleted = difference.edits.iter().filter(|edit| edit.key == "machine" && edit.to.is_empty());
        for name in deleted.filter_map(|edit| edit.machine.as_ref()) {
            let machine = client.machine(name)?;
            if machine.is_admitted && !machine.is_removed() {
                heading(&format!("{name} is no longer in cluster.toml (muster node remove {name})"));
                print::note("To keep it, answer n and restore its entry.");
                remove_deleted_node(client, name)?;
            }
        }
        Ok(())
    }

    /// For deleted entries, and nodes with a new disk, name, role or address. Those in `offered` are not offered again.
    pub(super) fn offer_repairs(
        &self,
        client: &mut Client,
        offered: &mut Vec<DueReinstall>,
    ) -> Result<(), Failure> {
        if !has_terminal() {
            return Ok(());
        }
        self.offer_removals(client)?;
        while let Some(due) =
            find_due_reinstalls(&self.common, client)?.into_iter().find(|it| !offered.contains(it))
        {
            let DueReinstall { name, key, why } = &due;
            heading(&format!("{name} needs a reinstall (muster node reinstall {name})"));
            print::note(&print::clean(why));
            let is_trusted = match key {
                Some(key) => confirm_fingerprint(name, key, "")?,
                None => true,
            };
            if is_trusted && let Some(started) = self.offer_reinstall(client, name, *key)? {
                // A second server joins only once a third is installed, so that reinstall must be offered first.
                let is_growing = client.get(routes::STATUS)?.etcd.members.len() == 1;
                if !is_growing || find_due_reinstalls(&self.common, client)?.is_empty() {
                    self.wait_for_reinstall(client, &started)?;
                }
            }
            offered.push(due);
        }
        Ok(())
    }

    /// Shows the plan, asks, and starts it. `None` if the operator or the provisioner refuses, and nothing has changed.
    pub(super) fn offer_reinstall(
        &self,
        client: &mut Client,
        name: &NodeName,
        key: Option<Fingerprint>,
    ) -> Result<Option<ReinstallPlan>, Failure> {
        let options = ReinstallOptions { key, ..ReinstallOptions::new(name.clone()) };
        let confirm = || match question(&format!("Reinstall {name}?"), "").explicit_yes_or_no()? {
            true => Ok(()),
            false => Err(Failure { code: Code::Usage, error: None }),
        };
        match prepare_reinstall(&self.common, client, &options, confirm) {
            Ok(prepared) => prepared.start(client).map(Some),
            Err(refusal) => {
                refusal.say();
                Ok(None)
            }
        }
    }

    pub(super) fn wait_for_reinstall(
        &self,
        client: &mut Client,
        plan: &ReinstallPlan,
    ) -> Result<(), Failure> {
        follow_renaming_change(client, &plan.name, &plan.new_name, NodeAction::Reinstall, self.args.timeout)
    }
}
