//! The row that says which nodes may know more than this store.

use super::rows::KEYS;
use super::{Read, StoreError, Table, Tx};
use muster_protocol::ids::{NodeName, Number};
use muster_protocol::keys::Fingerprint;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

const RESYNC: Table<Resync> = Table::new("applied");
const KEY: &str = "resync";

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Resync {
    /// The store's generation when this row began. A release without this row may have raised it since.
    pub generation: u32,
    /// The backup's changes have yet to be ended.
    pub has_old_changes: bool,
    /// What the operator may want to repeat, one line each.
    pub dropped: Vec<String>,
    /// For nodes that the backup does not know.
    pub backup: Option<Baseline>,
    /// A node that is not listed is like any other.
    pub nodes: BTreeMap<Fingerprint, Standing>,
}

/// How far the store knows a node's manifests.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Baseline {
    pub number: Number,
    /// `muster apply` has said that the store's `cluster.toml` replaces newer ones, too.
    pub is_released: bool,
}

/// Why a node gets no manifest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "kebab-case")]
pub enum Standing {
    /// No report of it has agreed with the store yet.
    Unheard(Baseline),
    /// Its manifest is newer than the store. An older agent cannot show what that says.
    KeepsManifest { is_shown: bool },
    /// Its settings are unknown, so the next manifest needs a trial.
    AwaitsTrial,
}

impl Standing {
    pub fn is_unheard(self) -> bool {
        matches!(self, Self::Unheard(_))
    }

    /// The standing after `muster apply`.
    pub fn released(self) -> Option<Self> {
        match self {
            Self::Unheard(baseline) => Some(Self::Unheard(Baseline { is_released: true, ..baseline })),
            Self::KeepsManifest { is_shown: true } => None,
            Self::KeepsManifest { is_shown: false } | Self::AwaitsTrial => Some(Self::AwaitsTrial),
        }
    }
}

impl Resync {
    pub fn read(view: &impl Read) -> Result<Self, StoreError> {
        Ok(view.get(RESYNC, KEY)?.unwrap_or_default())
    }

    /// Writes only if the row changes.
    pub fn edit(tx: &mut Tx, edit: impl FnOnce(&mut Self)) -> Result<(), StoreError> {
        let saved = Self::read(tx)?;
        let mut row = saved.clone();
        edit(&mut row);
        if row == saved { Ok(()) } else { tx.put(RESYNC, KEY, &row) }
    }
}

pub fn set_standing(tx: &mut Tx, key: Fingerprint, standing: Option<Standing>) -> Result<(), StoreError> {
    Resync::edit(tx, |row| {
        row.nodes.remove(&key);
        row.nodes.extend(standing.map(|standing| (key, standing)));
    })
}

/// Leaves out the keys that were replaced or removed.
pub fn list_standings(view: &impl Read) -> Result<BTreeMap<NodeName, Standing>, StoreError> {
    let mut standings = BTreeMap::new();
    for (key, standing) in Resync::read(view)?.nodes {
        standings.extend(view.get(KEYS, &key.to_string())?.map(|row| (row.name, standing)));
    }
    Ok(standings)
}
