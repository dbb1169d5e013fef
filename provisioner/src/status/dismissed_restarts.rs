//! Hides the warning about unclean restarts that an operator has explained, for example by a power cut.
//!
//! A node reports only how many it had in the last week. The dismissed number follows that count down as restarts
//! age, so that the next one exceeds it.

use super::observed::Observed;
use crate::api::status::MachinePart;
use crate::context::{Context, Now, OperatorId};
use crate::machines::error::{MachineError, declared};
use crate::store::{Read, StoreError, Table, Tx, events};
use muster_protocol::condition::ConditionCode;
use muster_protocol::ids::NodeName;
use serde::{Deserialize, Serialize};

/// The rows share a table, because an older muster refuses a backup with a table that it does not know.
const DISMISSALS: Table<DismissedRestarts> = Table::new("applied");
const WEEK_S: u64 = 7 * 86_400;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct DismissedRestarts {
    pub count: u32,
    /// By then, the node counts none of them, even if the provisioner was off and has not seen the count fall.
    pub until_unix: u64,
}

/// Dismisses the reported restarts of these nodes, or of all if none is named. Returns the nodes that had any.
pub fn dismiss_restarts(
    cx: &Context,
    observed: &Observed,
    now: Now,
    by: OperatorId,
    names: &[NodeName],
) -> Result<Vec<NodeName>, MachineError> {
    names.iter().try_for_each(|name| declared(&cx.config, name).map(drop))?;
    let all = cx.config.machines.iter().map(|machine| &machine.name);
    cx.store.write(|tx| {
        let mut dismissed = Vec::new();
        for name in all.filter(|name| names.is_empty() || names.contains(name)) {
            let Some(count @ 1..) = count_restarts(observed, name) else { continue };
            tx.put(
                DISMISSALS,
                &row_key(name),
                &DismissedRestarts { count, until_unix: now.unix() + WEEK_S },
            )?;
            events::note(
                tx,
                now.unix_ms,
                name.as_str(),
                "its unclean restarts were dismissed",
                Some(by.key),
            )?;
            dismissed.push(name.clone());
        }
        Ok(dismissed)
    })
}

/// Call this once a second.
pub fn expire_dismissals(cx: &Context, tx: &mut Tx, observed: &Observed) -> Result<(), StoreError> {
    for name in cx.config.machines.iter().map(|machine| &machine.name) {
        let Some(count) = count_restarts(observed, name) else { continue };
        let key = row_key(name);
        match tx.get(DISMISSALS, &key)? {
            Some(row) if count == 0 || count > row.count => tx.delete(DISMISSALS, &key)?,
            Some(row) if count < row.count => {
                tx.put(DISMISSALS, &key, &DismissedRestarts { count, ..row })?
            }
            Some(_) | None => {}
        }
    }
    Ok(())
}

/// Removes the node's warning if it was dismissed, and otherwise adds the command to its hint.
pub(super) fn apply_dismissal(
    view: &impl Read,
    now: Now,
    name: &NodeName,
    part: &mut MachinePart,
) -> Result<(), StoreError> {
    let Some(warning) = part.conditions.find(ConditionCode::UncleanRestarts).cloned() else { return Ok(()) };
    part.conditions.retain(|condition| *condition != warning);
    let count = part.evidence.health.unclean_restarts;
    let row = view.get(DISMISSALS, &row_key(name))?;
    if !row.is_some_and(|row| now.unix() < row.until_unix && count <= Some(row.count)) {
        let own_hint = warning.hint.as_ref().map(|hint| format!("{hint}; ")).unwrap_or_default();
        part.conditions.add(warning.with_hint(own_hint + "muster node dismiss-restarts hides this"));
    }
    Ok(())
}

fn count_restarts(observed: &Observed, name: &NodeName) -> Option<u32> {
    observed.status(name)?.evidence.health.unclean_restarts
}

fn row_key(name: &NodeName) -> String {
    format!("dismissed-restarts/{name}")
}
