//! The last events of each machine. Their number is limited, so that one machine cannot fill the disk.

use crate::api::history::EventRow;
use crate::store::operators::list_operators;
use crate::store::rows::EVENTS;
use crate::store::{Read, StoreError, Tx};
use muster_protocol::keys::Fingerprint;

/// Kept per machine; older ones are dropped.
const KEPT: usize = 200;
/// The cluster's own events are kept under this name, which no machine can have.
pub const CLUSTER: &str = "-";

pub fn note(
    tx: &mut Tx,
    unix_ms: u64,
    name: &str,
    what: impl Into<String>,
    by: Option<Fingerprint>,
) -> Result<(), StoreError> {
    let mut what: String = what.into();
    what.truncate(what.floor_char_boundary(1000));
    let rows = tx.all(EVENTS, &format!("{name}/"))?;
    let newest = rows.last().and_then(|(key, _)| key.rsplit_once('/')?.1.parse::<u64>().ok()).unwrap_or(0);
    for (key, _) in rows.iter().take((rows.len() + 1).saturating_sub(KEPT)) {
        tx.delete(EVENTS, key)?;
    }
    let operator = match by {
        Some(key) => list_operators(tx)?.into_iter().find(|it| it.key == key).map(|it| it.name),
        None => None,
    };
    tx.events_to_log.push((name.into(), what.clone(), operator.clone()));
    tx.put(
        EVENTS,
        &format!("{name}/{:020}", newest + 1),
        &EventRow { at_unix_ms: unix_ms, what, by, operator },
    )
}

/// Oldest first.
pub fn of(view: &impl Read, name: &str) -> Result<Vec<EventRow>, StoreError> {
    Ok(view.all(EVENTS, &format!("{name}/"))?.into_iter().map(|(_, row)| row).collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::Store;

    #[test]
    fn the_oldest_events_are_dropped_and_machines_do_not_mix() {
        let folder = tempfile::tempdir().unwrap();
        let store = Store::create(&folder.path().join("store.redb")).unwrap();
        store
            .write(|tx| {
                (0..KEPT as u64 + 20)
                    .try_for_each(|n| note(tx, n, "mini-pc-1", format!("event {n}"), None))?;
                note(tx, 5, "mini-pc-10", "other", None)
            })
            .unwrap();
        let view = store.view().unwrap();
        let kept = of(&view, "mini-pc-1").unwrap();
        assert_eq!((kept.len(), kept[0].at_unix_ms), (KEPT, 20));
        assert_eq!(of(&view, "mini-pc-10").unwrap().len(), 1);
    }
}
