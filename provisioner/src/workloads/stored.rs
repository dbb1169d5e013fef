//! The files that were applied with `cluster.toml`. They are rows of the store, so every backup has them.

use super::documents::list_objects;
use super::packing::{SizeBudget, unpack_text};
use crate::api::apply::{Edit, When};
use crate::api::workloads::{ListedFile, Listings, PackedText, WorkloadUpload};
use crate::config::checked::{ApplyMode, WorkloadSource};
use crate::store::{Read, StoreError, Table, Tx};
use anyhow::Context;
use muster_protocol::ids::Digest;
use muster_protocol::workloads::{Ledger, Standing, WorkloadFile};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

// An older release refuses a backup with a new table, so both use an existing one.
const WORKLOADS: Table<StoredWorkloads> = Table::new("applied");
const WORKLOADS_KEY: &str = "workloads";
const CONTENTS: Table<PackedText> = Table::new("applied");
const CONTENTS_PREFIX: &str = "workload/";
const MAX_REPLACED: usize = 64;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct StoredWorkloads {
    pub listings: Listings,
    /// In the order in which they are applied. A file that two entries name belongs to the first.
    pub files: Vec<WorkloadFile>,
    /// The digests of earlier versions, the newest first.
    pub replaced: Vec<Digest>,
    /// The highest one that a file has had.
    pub revision: u64,
}

impl StoredWorkloads {
    pub fn read(view: &impl Read) -> Result<Self, StoreError> {
        Ok(view.get(WORKLOADS, WORKLOADS_KEY)?.unwrap_or_default())
    }

    /// The first entry whose files the provisioner never got, because it has started with this `cluster.toml`.
    pub fn find_unread<'a>(&self, sources: &'a [WorkloadSource]) -> Option<&'a WorkloadSource> {
        sources.iter().find(|source| !self.listings.contains_key(&source.path))
    }

    fn find_file(&self, name: &str) -> Option<&WorkloadFile> {
        self.files.iter().find(|file| file.name == name)
    }

    /// Revisions follow the clock, so that an edit after a restore is newer than those that the backup lacks.
    #[must_use]
    pub fn plan_next(
        &self,
        sources: &[WorkloadSource],
        sent: &Listings,
        ledger: &Ledger,
        unix_ms: u64,
    ) -> Self {
        let highest = ledger.0.values().map(|entry| entry.revision).fold(self.revision, u64::max);
        let new_revision = highest.saturating_add(1).max(unix_ms);
        let mut next = Self { revision: self.revision, ..Self::default() };
        for WorkloadSource { path, mode, namespace } in sources {
            let Some(listed) = sent.get(path).or(self.listings.get(path)) else { continue };
            next.listings.insert(path.clone(), listed.clone());
            for ListedFile { name, digest } in listed {
                if next.find_file(name).is_some() {
                    continue;
                }
                let old = self.find_file(name);
                next.replaced.extend(old.map(|old| old.digest).filter(|old| old != digest));
                let unchanged = old.filter(|old| old.digest == *digest && old.namespace == *namespace);
                let revision = unchanged.map_or(new_revision, |old| old.revision);
                next.revision = next.revision.max(revision);
                let is_once = *mode == ApplyMode::Once;
                next.files.push(WorkloadFile {
                    name: name.clone(),
                    digest: *digest,
                    namespace: namespace.clone(),
                    is_once,
                    revision,
                });
            }
        }
        next.replaced.extend(&self.replaced);
        next.replaced.truncate(MAX_REPLACED);
        next
    }

    /// What the operator should know before `next` replaces this.
    pub fn list_warnings(&self, next: &Self, ledger: &Ledger) -> Vec<String> {
        let mut warnings = Vec::new();
        let mut applies_any = false;
        for file in next.files.iter().filter(|file| !self.files.contains(file)) {
            let name = &file.name;
            let old = self.find_file(name).filter(|old| old.revision != file.revision);
            let is_due = ledger.standing_of(file) == Standing::Due;
            applies_any |= is_due;
            let differs = ledger.0.get(name).is_none_or(|entry| entry.digest != file.digest);
            if file.is_once && !is_due && old.is_some() {
                warnings.push(format!("`{name}` was applied once, so this cluster does not get the change (hint: apply it with kubectl)"));
            } else if differs && old.is_some_and(|old| ledger.standing_of(old) == Standing::Superseded) {
                warnings.push(format!(
                    "`{name}` overwrites a version in the cluster that this provisioner does not have"
                ));
            } else if old.is_some_and(|old| old.digest != file.digest) && self.replaced.contains(&file.digest)
            {
                warnings.push(format!("`{name}` goes back to an earlier version (hint: if this copy is outdated, delete it and run muster config pull)"));
            }
        }
        if applies_any {
            warnings.push("manifests have no trial and no rollback, and objects that you take out of a file stay in the cluster".into());
        }
        for WorkloadFile { name, .. } in self.files.iter().filter(|file| next.find_file(&file.name).is_none())
        {
            warnings.push(format!(
                "the objects of `{name}` stay in the cluster (hint: kubectl delete removes them)"
            ));
        }
        warnings
    }

    /// Returns the contents of all files. It checks those that are not `known` from the store.
    pub fn check_contents(
        &self,
        known: &BTreeMap<Digest, PackedText>,
        upload: &WorkloadUpload,
    ) -> anyhow::Result<BTreeMap<Digest, PackedText>> {
        let mut contents = BTreeMap::new();
        let mut budget = SizeBudget::default();
        for WorkloadFile { name, digest, .. } in &self.files {
            let packed = known.get(digest).or(upload.contents.get(digest));
            let packed = packed
                .with_context(|| format!("the contents of `{name}` were not sent\nhint: muster apply"))?;
            let text = unpack_text(packed, *digest).with_context(|| format!("cannot unpack `{name}`"))?;
            budget.add_file(name, &text, packed)?;
            if !known.contains_key(digest) {
                list_objects(name, &text)?;
            }
            contents.insert(*digest, packed.clone());
        }
        Ok(contents)
    }

    pub fn read_all_contents(&self, view: &impl Read) -> Result<BTreeMap<Digest, PackedText>, StoreError> {
        let mut contents = BTreeMap::new();
        for file in &self.files {
            contents.extend(read_contents(view, file.digest)?.map(|packed| (file.digest, packed)));
        }
        Ok(contents)
    }

    pub fn save(&self, tx: &mut Tx, contents: &BTreeMap<Digest, PackedText>) -> Result<(), StoreError> {
        tx.delete_all(CONTENTS, CONTENTS_PREFIX)?;
        for (digest, packed) in contents {
            tx.put(CONTENTS, &format!("{CONTENTS_PREFIX}{digest}"), packed)?;
        }
        tx.put(WORKLOADS, WORKLOADS_KEY, self)
    }
}

pub fn read_contents(view: &impl Read, digest: Digest) -> Result<Option<PackedText>, StoreError> {
    view.get(CONTENTS, &format!("{CONTENTS_PREFIX}{digest}"))
}

/// One edit for each file that is new, changed or gone, in the entries that were `sent`.
pub fn list_file_edits(stored: &Listings, sent: &Listings) -> Vec<Edit> {
    let describe = |file: &ListedFile| format!("{} ({:.8})", file.name, file.digest.to_string());
    let mut edits = Vec::new();
    let mut add =
        |from, to| edits.push(Edit { machine: None, key: Edit::MANIFESTS.into(), from, to, when: When::Now });
    for (path, new) in sent {
        if new.is_empty() && !stored.contains_key(path) {
            add(String::new(), format!("{path} (no files)"));
        }
        let old = stored.get(path).map_or(&[][..], Vec::as_slice);
        for file in new.iter().filter(|file| !old.contains(file)) {
            add(old.iter().find(|it| it.name == file.name).map(describe).unwrap_or_default(), describe(file));
        }
        for gone in old.iter().filter(|file| new.iter().all(|it| it.name != file.name)) {
            add(describe(gone), String::new());
        }
    }
    edits
}
