//! Recognises an old copy of the store by a node's first report.
//!
//! The store's counter alone does not show it. While that node was off, the copy may have given the same numbers again.

use super::Core;
use crate::context::{Now, Requester};
use crate::machines::keys::is_server;
use crate::machines::known::name_of;
use crate::machines::manifest::renumber_statements;
use crate::recovery::freeze::skip_used_numbers;
use crate::store::StoreError;
use muster_protocol::hello::HighestSeen;

impl Core {
    /// Call this before a report is answered.
    pub(super) fn check_first_report(
        &mut self,
        now: Now,
        from: &Requester,
        seen: &HighestSeen,
    ) -> Result<(), StoreError> {
        let Self { cx, alarms, .. } = self;
        let key = from.fingerprint();
        if let Some(heard) = alarms.find_foreign_number(key, seen)
            && let Some(name) = name_of(&cx.store.view()?, &from.key)?
        {
            cx.store.write(|tx| {
                if is_server(&cx.config, tx, &name)? {
                    return alarms.freeze_for_foreign_number(tx, now, &name, heard);
                }
                skip_used_numbers(cx, tx, heard)?;
                renumber_statements(tx, &name)
            })?;
        }
        alarms.note_answer(key);
        Ok(())
    }
}
