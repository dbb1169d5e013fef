//! Makes a backup after changes and offers it to all nodes.

use super::backup_report::{BackupFacts, BackupPart, MADE, in_one_line, warning};
use crate::core::operator::OperatorError;
use crate::core::power_on::boot_table::ServedFile;
use crate::core::{Core, CoreError, Now};
use crate::recovery::backup::Content;
use crate::store::rows::{COUNTERS, MachineRow};
use crate::store::saved::SavedRow;
use crate::store::{Read, StoreError, artifacts, generation};
use muster_protocol::backup::BackupOffer;
use muster_protocol::ids::{Digest, NodeName, Number};
use muster_protocol::signed::{Signed, Trust};
use muster_protocol::wire::{Form, Growing};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

/// The shortest time between two backups that are made without being asked for.
const EVERY_MS: u64 = 60_000;

#[derive(Default)]
pub(in crate::core) struct Backups {
    /// The trust file, signed with the recovery key. Without it, there are no backups.
    trust: Option<Signed<Trust>>,
    next_ms: u64,
    /// Of the rows in the newest backup.
    rows: Option<Digest>,
    /// The newest one last. A node may still download the one before.
    served: Vec<(BackupOffer, ServedFile)>,
    /// The newest one whose file can be downloaded already.
    pub(in crate::core) offered: Option<BackupOffer>,
    /// Why the last attempt failed.
    failure: Option<String>,
    /// The backup that each node says it has. Number 0: none.
    copies: BTreeMap<NodeName, Number>,
    /// Since when none of these nodes has the newest one, on the monotonic clock.
    uncopied_since_ms: Option<u64>,
}

impl Core {
    /// Makes backups from now on.
    pub fn make_backups(&mut self, signed_trust: Signed<Trust>) {
        self.backups.trust = Some(signed_trust);
    }

    /// Called once a second. A backup that fails stops nothing else.
    pub(in crate::core) fn back_up(&mut self, now: Now) {
        // What was made before the last call is published by now.
        self.backups.offered = self.backups.served.last().map(|(offer, _)| *offer);
        self.backups.copies.retain(|name, _| self.config.machine(name).is_some());
        self.backups.note_time(now.mono_ms);
        if self.backups.trust.is_none() || now.mono_ms < self.backups.next_ms {
            return;
        }
        self.backups.next_ms = now.mono_ms + EVERY_MS;
        self.backups.failure = self.back_up_changes(now).err().map(|error| in_one_line(&error));
        if let Some(why) = &self.backups.failure {
            tracing::warn!("no backup of this provisioner was made: {why}");
        }
    }

    /// What `muster status` says about the backups.
    pub(in crate::core) fn backup_part(&self, now: Now) -> Result<BackupPart, StoreError> {
        let made_unix_ms = self.store.view()?.get(COUNTERS, MADE)?;
        let facts = BackupFacts {
            made_unix_ms,
            lacks_trust: self.backups.trust.is_none(),
            failure: self.backups.failure.as_deref(),
            uncopied_ms: self.backups.uncopied_since_ms.map(|since| now.mono_ms.saturating_sub(since)),
        };
        let copies = (!self.backups.copies.is_empty()).then(|| self.backups.copies());
        Ok(BackupPart { made_unix_ms, copies, warning: warning(now.unix_ms, &facts) })
    }

    /// Remembers which backup a node has. An older agent does not say it.
    pub(in crate::core) fn note_copy(&mut self, name: &NodeName, has: Option<Number>) {
        if let Some(number) = has {
            self.backups.copies.insert(name.clone(), number);
        }
    }

    fn back_up_changes(&mut self, now: Now) -> Result<(), CoreError> {
        // An old copy must not replace the backup of the newest store.
        if self.frozen(now)?.is_some() {
            return Ok(());
        }
        let content = self.content(now)?;
        if self.backups.rows != Some(digest(&content.rows)) {
            self.make_backup(&content)?;
        }
        Ok(())
    }

    /// A backup of this moment, for `muster backup`. The nodes get it, too.
    pub fn backup(&mut self, now: Now) -> Result<Vec<u8>, OperatorError> {
        self.not_frozen(now)?;
        let content = self.content(now)?;
        let made = self.make_backup(&content).map_err(|error| OperatorError::Refused(in_one_line(&error)))?;
        self.backups.failure = None;
        made.ok_or(OperatorError::NoBackups)
    }

    pub(in crate::core) fn served_backups(&self) -> impl Iterator<Item = &ServedFile> {
        self.backups.served.iter().map(|(_, file)| file)
    }

    fn content(&self, now: Now) -> Result<Content, StoreError> {
        Content::new(&self.store.view()?, &self.online, &self.config.text, now.unix_ms)
    }

    fn make_backup(&mut self, content: &Content) -> Result<Option<Vec<u8>>, CoreError> {
        let Some(signed_trust) = &self.backups.trust else { return Ok(None) };
        let delegation = self.online.number;
        // A series of its own: a number of the common one could hide that this store is an old copy.
        let number = self.store.write(|tx| -> Result<Number, StoreError> {
            let n = tx.get(COUNTERS, "backup")?.unwrap_or(0) + 1;
            tx.put(COUNTERS, "backup", &n)?;
            Ok(Number { delegation, generation: generation(tx)?, n })
        })?;
        let bytes = content.seal(&self.trust, signed_trust, &self.online, number)?;
        let folder = self.artifacts.join("backups");
        let file = artifacts::put_bytes(&folder, &bytes, "backup", 0o600)?;
        self.store.write(|tx| tx.put(COUNTERS, MADE, &content.made_unix_ms))?;
        let offer = BackupOffer { number, digest: file.digest };
        let path = artifacts::path(&folder, &file.digest);
        let served =
            ServedFile { name: file.digest.to_string(), path, bytes: file.bytes, digest: file.digest };
        self.backups.served.push((offer, served));
        let old = self.backups.served.len().saturating_sub(2);
        self.backups.served.drain(..old);
        self.backups.rows = Some(digest(&content.rows));
        let kept: Vec<PathBuf> = self.served_backups().map(|file| file.path.clone()).collect();
        remove_others(&folder, &kept);
        Ok(Some(bytes))
    }
}

impl Backups {
    /// How many nodes have the newest backup, or any if this process has made none.
    fn copies(&self) -> usize {
        let newest = self.served.last().map_or(Number::default(), |(offer, _)| offer.number);
        self.copies.values().filter(|copy| **copy > Number::default() && **copy >= newest).count()
    }

    fn note_time(&mut self, mono_ms: u64) {
        let is_uncopied = !self.copies.is_empty() && self.copies() == 0;
        self.uncopied_since_ms = is_uncopied.then(|| self.uncopied_since_ms.unwrap_or(mono_ms));
    }
}

/// Changes if a row changed that a backup is made for: not if time passed or a machine was heard.
fn digest(rows: &[SavedRow]) -> Digest {
    let mut all = Vec::new();
    for row in rows.iter().filter(|row| row.table != "counters") {
        let body = row.value.get(1..).filter(|_| row.table == "machines");
        let value = match body.and_then(|body| Growing::read::<MachineRow>(body).ok()) {
            Some(machine) => Growing::write(1, &MachineRow { last_seen_unix_ms: 0, ..machine }),
            None => row.value.clone(),
        };
        for part in [row.table.as_bytes(), row.key.as_bytes(), &value] {
            all.extend_from_slice(&(part.len() as u64).to_le_bytes());
            all.extend_from_slice(part);
        }
    }
    Digest::of(&all)
}

/// Old backups, also those of earlier processes.
fn remove_others(folder: &Path, kept: &[PathBuf]) {
    let entries = std::fs::read_dir(folder).into_iter().flatten().flatten();
    for path in entries.map(|entry| entry.path()).filter(|path| !kept.contains(path)) {
        if let Err(error) = std::fs::remove_file(&path) {
            tracing::debug!(%error, path = %path.display(), "an old backup stays");
        }
    }
}
