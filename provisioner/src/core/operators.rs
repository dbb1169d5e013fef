//! Adds and removes operators. The API reads their rows for each request, and nodes get them with the roster.

use super::Core;
use super::operator::OperatorError;
use crate::api::operators::{AddOperator, OperatorList, parse_operator_name};
use crate::context::{Now, OperatorId};
use crate::machines::manifest::roster;
use crate::store::operators::{LAST_REMOVAL, LAST_REMOVAL_KEY, edit_operators, list_operators};
use crate::store::rows::MACHINES;
use crate::store::{Read, StoreError, events};
use muster_protocol::ids::NodeName;
use muster_protocol::keys::Fingerprint;
use muster_protocol::roster::{Access, Operator};

/// A node tries each key on every status query from its LAN.
const MAX_OPERATORS: usize = 64;

impl Core {
    pub fn list_operators(&self, now: Now) -> Result<OperatorList, StoreError> {
        let view = self.cx.store.view()?;
        let mut unaware_nodes = Vec::new();
        if let Some(removal) = view.get(LAST_REMOVAL, LAST_REMOVAL_KEY)? {
            // A roster that this store has not issued may still have the key.
            let issued = removal..=self.cx.moment(&view, now)?.newest;
            let is_frozen = self.alarms.frozen(&view, now)?.is_some();
            for (name, row) in view.all(MACHINES, "")? {
                let Some(key) = row.key().filter(|_| row.installed) else { continue };
                if is_frozen || !self.observed.rosters.get(&key).is_some_and(|seen| issued.contains(seen)) {
                    unaware_nodes.extend(name.parse::<NodeName>().ok());
                }
            }
        }
        Ok(OperatorList { operators: list_operators(&view)?, unaware_nodes })
    }

    pub fn add_operator(&mut self, now: Now, by: OperatorId, new: &AddOperator) -> Result<(), OperatorError> {
        self.not_frozen(now)?;
        let name = parse_operator_name(&new.name)?;
        let key = new.key.fingerprint();
        self.cx.store.write(|tx| {
            let known = list_operators(tx)?;
            if let Some(other) = known.iter().find(|it| it.name.eq_ignore_ascii_case(&name) || it.key == key)
            {
                return Err(OperatorError::OperatorExists(other.name.clone()));
            }
            if known.len() >= MAX_OPERATORS {
                return Err(OperatorError::TooManyOperators(MAX_OPERATORS));
            }
            let what = format!("{} {name} added with key {key}", new.access);
            events::note(tx, now.unix_ms, events::CLUSTER, what, Some(by.key))?;
            Ok(edit_operators(tx, new.access, |all| all.push(Operator { name, key: new.key }))?)
        })
    }

    /// Nothing delays a removal, not even a freeze.
    pub fn remove_operator(
        &mut self,
        now: Now,
        by: OperatorId,
        key: Fingerprint,
    ) -> Result<OperatorList, OperatorError> {
        self.cx.store.write(|tx| -> Result<(), OperatorError> {
            let known = list_operators(tx)?;
            let removed = known.iter().find(|it| it.key == key).ok_or(OperatorError::NoSuchOperator(key))?;
            if !known.iter().any(|it| it.access == Access::Administrator && it.key != key) {
                return Err(OperatorError::LastAdministrator(removed.name.clone()));
            }
            let what = format!("{} {} removed with key {key}", removed.access, removed.name);
            events::note(tx, now.unix_ms, events::CLUSTER, what, Some(by.key))?;
            for &access in Access::ALL {
                edit_operators(tx, access, |all| all.retain(|it| it.key.fingerprint() != key))?;
            }
            let first_without = roster(&self.cx, tx)?.number;
            Ok(tx.put(LAST_REMOVAL, LAST_REMOVAL_KEY, &first_without)?)
        })?;
        Ok(self.list_operators(now)?)
    }
}
