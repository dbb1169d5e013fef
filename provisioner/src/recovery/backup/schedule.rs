//! Makes a backup after changes and offers it to all nodes.

use super::report::{BackupFacts, MADE, failure_text, warning};
use super::{BackupError, Content};
use crate::api::recovery::BackupPart;
use crate::context::{Context, Now};
use crate::recovery::freeze::Alarms;
use crate::store::artifacts::{self, ServedFile};
use crate::store::rows::{COUNTERS, MachineRow};
use crate::store::saved::{self, SavedRow};
use crate::store::{Read, StoreError, generation};
use muster_protocol::backup::BackupOffer;
use muster_protocol::ids::{Digest, NodeName, Number};
use muster_protocol::signed::{Signed, Trust};
use muster_protocol::wire::{Form, Growing};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

/// The shortest time between two backups that are made without being asked for.
const EVERY_MS: u64 = 60_000;

#[derive(Default)]
pub struct Backups {
    /// The trust file, signed with the recovery key. Without it, there are no backups.
    trust: Option<Signed<Trust>>,
    next_ms: u64,
    /// Of the rows in the newest backup.
    rows: Option<Digest>,
    /// The newest one last. A node may still download the one before.
    served: Vec<(BackupOffer, ServedFile)>,
    /// The newest one whose file can be downloaded already.
    offered: Option<BackupOffer>,
    /// Why the last attempt failed.
    failure: Option<String>,
    /// The backup that each node says it has. Number 0: none.
    copies: BTreeMap<NodeName, Number>,
    /// Since when none of these nodes has the newest one, on the monotonic clock.
    uncopied_since_ms: Option<u64>,
}

impl Backups {
    /// Makes backups from now on.
    pub fn enable(&mut self, signed_trust: Signed<Trust>) {
        self.trust = Some(signed_trust);
    }

    /// Called once a second. A backup that fails stops nothing else.
    pub fn tick(&mut self, cx: &Context, now: Now, alarms: &Alarms) {
        // What was made before the last call is published by now.
        self.offered = self.served.last().map(|(offer, _)| *offer);
        self.copies.retain(|name, _| cx.config.machine(name).is_some());
        self.note_time(now.mono_ms);
        if self.trust.is_none() || now.mono_ms < self.next_ms {
            return;
        }
        self.next_ms = now.mono_ms + EVERY_MS;
        self.failure = self.make_if_changed(cx, now, alarms).err().map(|error| failure_text(&error));
        if let Some(why) = &self.failure {
            tracing::warn!("cannot back up this provisioner: {why}");
        }
    }

    /// What `muster status` says about the backups.
    pub fn report(&self, view: &impl Read, now: Now) -> Result<BackupPart, StoreError> {
        let made_unix_ms = view.get(COUNTERS, MADE)?;
        let facts = BackupFacts {
            made_unix_ms,
            lacks_trust: self.trust.is_none(),
            failure: self.failure.as_deref(),
            uncopied_ms: self.uncopied_since_ms.map(|since| now.mono_ms.saturating_sub(since)),
        };
        let copies = (!self.copies.is_empty()).then(|| self.copies());
        Ok(BackupPart { made_unix_ms, copies, warning: warning(now.unix_ms, &facts) })
    }

    /// Remembers which backup a node has. An older agent does not say it.
    pub fn note_copy(&mut self, name: &NodeName, has: Option<Number>) {
        if let Some(number) = has {
            self.copies.insert(name.clone(), number);
        }
    }

    fn make_if_changed(&mut self, cx: &Context, now: Now, alarms: &Alarms) -> Result<(), BackupError> {
        let view = cx.store.view()?;
        // An old copy must not replace the backup of the newest store.
        if alarms.frozen(&view, now)?.is_none() && self.rows != Some(digest(&saved::rows(&view)?)) {
            self.make(cx, now)?;
        }
        Ok(())
    }

    pub fn offered(&self) -> Option<BackupOffer> {
        self.offered
    }

    pub fn served(&self) -> impl Iterator<Item = &ServedFile> {
        self.served.iter().map(|(_, file)| file)
    }

    /// Makes a backup now. The nodes get it, too.
    pub fn make(&mut self, cx: &Context, now: Now) -> Result<Vec<u8>, BackupError> {
        let signed_trust = self.trust.as_ref().ok_or(BackupError::NoTrust)?;
        let content = Content::new(&cx.store.view()?, &cx.online, &cx.config.text, now.unix_ms)?;
        let delegation = cx.online.number;
        // Backups have their own counter. Raising the common one could hide that this store is an old copy.
        let number = cx.store.write(|tx| -> Result<Number, StoreError> {
            let n = tx.get(COUNTERS, "backup")?.unwrap_or(0) + 1;
            tx.put(COUNTERS, "backup", &n)?;
            Ok(Number { delegation, generation: generation(tx)?, n })
        })?;
        let bytes = content.seal(&cx.trust, signed_trust, &cx.online, number)?;
        let folder = cx.artifacts.join("backups");
        let file = artifacts::put_bytes(&folder, &bytes, "backup", 0o600)?;
        cx.store.write(|tx| tx.put(COUNTERS, MADE, &content.made_unix_ms))?;
        let offer = BackupOffer { number, digest: file.digest };
        let path = artifacts::path(&folder, &file.digest);
        let served =
            ServedFile { name: file.digest.to_string(), path, bytes: file.bytes, digest: file.digest };
        self.served.push((offer, served));
        let old = self.served.len().saturating_sub(2);
        self.served.drain(..old);
        self.rows = Some(digest(&content.rows));
        let kept: Vec<PathBuf> = self.served().map(|file| file.path.clone()).collect();
        remove_others(&folder, &kept);
        self.failure = None;
        Ok(bytes)
    }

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

/// Changes if a row changed that a backup is made for: not if time passed, a machine was heard, or a server
/// encrypted the same token or login again, which each does every ten minutes.
fn digest(rows: &[SavedRow]) -> Digest {
    let mut all = Vec::new();
    // Without the last number, a manifest would count as newer than the backup.
    for row in rows.iter().filter(|row| row.table != "counters" || row.key == "n") {
        let body = row.value.get(1..).filter(|_| row.table == "machines");
        let value = match body.and_then(|body| Growing::read::<MachineRow>(body).ok()) {
            Some(machine) => Growing::write(1, &MachineRow { last_seen_unix_ms: 0, ..machine }),
            None if is_sealed(row) => Vec::new(),
            None => row.value.clone(),
        };
        for part in [row.table.as_bytes(), row.key.as_bytes(), &value] {
            all.extend_from_slice(&(part.len() as u64).to_le_bytes());
            all.extend_from_slice(part);
        }
    }
    Digest::of(&all)
}

fn is_sealed(row: &SavedRow) -> bool {
    match row.table.as_str() {
        "boxes" | "sealed-logins" => true,
        "signed" => row.key.starts_with("box/"),
        _ => false,
    }
}

/// Old backups, also those of earlier processes.
fn remove_others(folder: &Path, kept: &[PathBuf]) {
    let entries = std::fs::read_dir(folder).into_iter().flatten().flatten();
    for path in entries.map(|entry| entry.path()).filter(|path| !kept.contains(path)) {
        if let Err(error) = std::fs::remove_file(&path) {
            tracing::debug!(%error, path = %path.display(), "cannot delete an old backup");
        }
    }
}
