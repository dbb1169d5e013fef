//! Warns of erases that were ordered and are not done. They belong to the cluster, because the machine may be undeclared.

use crate::api::erase::ErasureRow;
use crate::machines::erasure::list_erasures;
use crate::machines::known::machine_row;
use crate::store::{Read, StoreError};
use muster_protocol::condition::{Condition, ConditionCode};

pub(super) fn check_erasures(view: &impl Read) -> Result<Vec<Condition>, StoreError> {
    let mut found = Vec::new();
    for ErasureRow { target, state, .. } in list_erasures(view)? {
        let name = &target.node;
        let admitted = machine_row(view, name)?.key();
        // A node that is still leaving shows the steps of its removal.
        if state.is_done() || admitted == Some(target.key) {
            continue;
        }
        let next = match admitted {
            // By that name, the command would erase its successor.
            Some(_) if state.is_open() => "power that machine on".into(),
            Some(_) => format!("power that machine on, and muster node erase {} tries again", target.key),
            None if state.is_open() => {
                format!("power it on, and muster node remove {name} --erase waits for it")
            }
            None => format!("muster node remove {name} --erase tries again"),
        };
        let outcome = if state.is_open() { "is not done yet" } else { "has failed" };
        let message = format!("the erase of the removed {name}, disk {}, {outcome}", target.disk);
        let when = admitted.map_or("", |_| " while its successor has no change, drain or rollout");
        let hint = format!("{next}; muster node cancel {name} withdraws the order{when}");
        found.push(ConditionCode::EraseUnfinished.because(message).with_hint(hint));
    }
    Ok(found)
}
