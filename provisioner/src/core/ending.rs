//! Withdraws from the store what an operation has left there. This follows from the record, so it does not matter who or
//! what has ended the operation.

use super::transaction::Transaction;
use crate::cluster::file_history::remember_applied;
use crate::cluster::phases::Work;
use crate::cluster::record::{Change, Record};
use crate::config;
use crate::config::edit::restore_hardware;
use crate::machines::erasure::drop_cancelled_erasures;
use crate::machines::held_settings::hold_during_switch;
use crate::machines::{keys, orders};
use crate::store::rows::{APPLIED, AppliedRow, FORMER_HARDWARE, FormerHardware, former_hardware_key};
use crate::store::{Read, StoreError, events};
use muster_protocol::ids::NodeName;

impl Transaction<'_> {
    /// Call this when `new` is about to replace the controller's record.
    pub(super) fn tidy_ended_changes(&mut self, new: &Record) -> Result<(), StoreError> {
        drop_cancelled_erasures(self.tx, new)?;
        hold_during_switch(self.tx, &self.cx.config, self.cluster.record(), new)?;
        let is_reinstall = |change: &&Change| matches!(change.work, Work::Replace { .. });
        let reinstalls = self.cluster.record().changes().filter(is_reinstall);
        for node in reinstalls.map(|change| change.node.clone()).collect::<Vec<_>>() {
            let continued = new.change_of(&node).filter(is_reinstall);
            if continued.is_none() {
                orders::withdraw_unclaimed(self.cx, self.tx, &node)?;
            }
            let key = former_hardware_key(&node);
            let Some(former) = self.tx.get(FORMER_HARDWARE, &key)? else { continue };
            match continued {
                // Once the node has left the cluster, its name belongs to the new machine.
                Some(change) if !change.waits_for_install() => continue,
                Some(_) => {}
                None => self.restore_hardware(&node, former)?,
            }
            self.tx.delete(FORMER_HARDWARE, &key)?;
        }
        Ok(())
    }

    /// Gives the name back to the machine and disk that had it before the reinstall.
    fn restore_hardware(&mut self, node: &NodeName, former: FormerHardware) -> Result<(), StoreError> {
        // A teardown ends several reinstalls at once.
        let applied = self.new_config.clone().unwrap_or_else(|| self.cx.config.clone());
        let at_unix_ms = self.now.unix_ms;
        if keys::readmit(self.tx, node, former.row)? {
            self.observed.forget(node);
            events::note(self.tx, at_unix_ms, node.as_str(), "its previous key is admitted again", None)?;
        }
        let entry = applied.held_identity(node).map_or(node, |held| &held.to.name);
        // The entry may have got its new name only during the reinstall.
        let text = [entry, node]
            .into_iter()
            .find_map(|earlier| restore_hardware(&applied.text, entry, &former.config, earlier).ok());
        let Some(restored) = text.and_then(|text| config::parse("cluster.toml", &text).ok()) else {
            let what =
                "`mac`, `serial` and `disk` keep their new values, because its entry has changed since";
            return events::note(self.tx, at_unix_ms, node.as_str(), what, None);
        };
        if restored.text != applied.text {
            remember_applied(self.tx)?;
            self.tx.put(
                APPLIED,
                "config",
                &AppliedRow { text: restored.text.clone(), at_unix_ms, by: None },
            )?;
            *self.new_config = Some(restored.hold_identities(applied.held_identities.clone()));
        }
        Ok(())
    }
}
