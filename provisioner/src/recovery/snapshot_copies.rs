//! The snapshots in the provisioner's `artifacts/`: the saved one, which a restore serves, and others beside it.
//!
//! A download gets a name of its own. It becomes the saved one only after the restore was ordered, and a newer one is never
//! deleted for an older one.

use super::snapshot::{FoundSnapshot, Place, path};
use crate::store::partial::Partial;
use crate::store::regular::Folder;
use muster_protocol::ids::ClusterId;
use muster_protocol::snapshot::Snapshot;
use std::cmp::Reverse;
use std::fs;
use std::io;
use std::path::PathBuf;

const PREFIX: &str = "etcd-snapshot-";
/// So many hosts are tried for one snapshot. Known nodes come first.
const TRIES: usize = 16;

pub struct Copies {
    pub artifacts: PathBuf,
    pub cluster: ClusterId,
    pub now_unix: u64,
}

/// A complete and verified snapshot in `artifacts/`.
pub struct Fetched {
    pub found: FoundSnapshot,
    pub path: PathBuf,
    /// The newest snapshot, if that is another one and no copy of it could be read.
    pub missed: Option<Snapshot>,
}

impl Copies {
    pub fn saved(&self) -> Option<FoundSnapshot> {
        FoundSnapshot::in_file(&path(&self.artifacts), self.cluster).ok()
    }

    /// Those beside the saved one. Their signers must be checked, because no operator has confirmed them.
    pub fn others(&self) -> Vec<FoundSnapshot> {
        let entries = fs::read_dir(&self.artifacts).into_iter().flatten().flatten();
        let named = entries.filter(|entry| entry.file_name().to_string_lossy().starts_with(PREFIX));
        named.filter_map(|entry| FoundSnapshot::in_file(&entry.path(), self.cluster).ok()).collect()
    }

    /// Fetches the newest of these that is complete. `unusable` gets the reason for each one that was tried in vain.
    pub fn fetch_newest(
        &self,
        mut found: Vec<FoundSnapshot>,
        mut unusable: impl FnMut(&FoundSnapshot, anyhow::Error),
    ) -> Option<Fetched> {
        found.sort_by_key(|found| Reverse((found.snapshot.rank(self.now_unix), found.snapshot.digest)));
        let newest = &found.first()?.snapshot;
        let places = found.chunk_by(|one, other| one.snapshot == other.snapshot);
        places.flat_map(|same| same.iter().take(TRIES)).find_map(|found| {
            let path = self.fetch(found).map_err(|why| unusable(found, why)).ok()?;
            Some(Fetched {
                found: found.clone(),
                path,
                missed: (found.snapshot != *newest).then(|| newest.clone()),
            })
        })
    }

    fn fetch(&self, found: &FoundSnapshot) -> anyhow::Result<PathBuf> {
        let to = self.name(&found.snapshot);
        match &found.place {
            Place::File(here) if *here == to || *here == path(&self.artifacts) => {
                found.copy(&mut io::sink())?;
                Ok(here.clone())
            }
            Place::File(_) | Place::Node(_) => {
                let mut partial = Partial::create(&self.artifacts)?;
                found.copy(&mut partial)?;
                partial.persist(&to)?;
                Ok(to)
            }
        }
    }

    /// Makes this one the saved one, and deletes the older snapshots of its cluster. All others stay.
    pub fn save(&self, fetched: &Fetched) -> io::Result<()> {
        let (folder, saved) = (Folder::open(&self.artifacts)?, path(&self.artifacts));
        if fetched.path != saved {
            if let Some(before) = self.saved().filter(|before| before.snapshot != fetched.found.snapshot) {
                fs::rename(folder.pin(&saved), folder.pin(&self.name(&before.snapshot)))?;
            }
            fs::rename(folder.pin(&fetched.path), folder.pin(&saved))?;
            fs::File::open(folder.pinned())?.sync_all()?;
        }
        let new = &fetched.found.snapshot;
        for FoundSnapshot { snapshot: old, .. } in self.others() {
            if old == *new
                || old.restored == new.restored
                    && old.taken_at < new.taken_at
                    && !new.is_from_the_future(self.now_unix)
            {
                // It only takes room.
                let _removed = fs::remove_file(folder.pin(&self.name(&old)));
            }
        }
        Ok(())
    }

    fn name(&self, snapshot: &Snapshot) -> PathBuf {
        let [a, b, c, d, ..] = snapshot.digest.0;
        self.artifacts.join(format!("{PREFIX}{}-{:08x}", snapshot.taken_at, u32::from_be_bytes([a, b, c, d])))
    }
}

#[cfg(test)]
mod tests {
    use super::super::snapshot::tests::{CLUSTER, NOW, write};
    use super::*;
    use muster_protocol::snapshot::CHUNK;
    use std::os::unix::fs::FileExt;

    fn copies(folder: &std::path::Path) -> Copies {
        Copies { artifacts: folder.into(), cluster: CLUSTER, now_unix: NOW }
    }

    /// The age of the saved one, and those of the others.
    fn ages(copies: &Copies) -> (Option<u64>, Vec<u64>) {
        let age = |found: FoundSnapshot| NOW - found.snapshot.taken_at;
        let mut others: Vec<u64> = copies.others().into_iter().map(age).collect();
        others.sort_unstable();
        (copies.saved().map(age), others)
    }

    #[test]
    fn of_copies_of_different_age_the_newest_complete_one_of_the_newest_cluster_is_taken() {
        let folder = tempfile::tempdir().unwrap();
        let folder = folder.path();
        let found = [(NOW - 90, 5), (NOW, 0), (NOW - 30, 5), (NOW - 60, 5)];
        let found = found.map(|(taken_at, restored)| write(folder, taken_at, restored));
        let damaged = fs::OpenOptions::new().write(true).open(folder.join((NOW - 30).to_string())).unwrap();
        damaged.write_all_at(b"x", CHUNK as u64).unwrap();
        let mut told = Vec::new();
        let tell =
            |found: &FoundSnapshot, why: anyhow::Error| told.push((found.snapshot.taken_at, why.to_string()));
        let fetched = copies(folder).fetch_newest(found.into(), tell).unwrap();
        assert_eq!((fetched.found.snapshot.taken_at, fetched.missed.unwrap().taken_at), (NOW - 60, NOW - 30));
        assert_eq!(told, [(NOW - 30, "it is damaged".into())]);
    }

    #[test]
    fn the_saved_snapshot_is_replaced_only_after_the_order_and_a_newer_one_stays() {
        let folder = tempfile::tempdir().unwrap();
        let copies = copies(folder.path());
        let fetch = |found| copies.fetch_newest(vec![found], |_, why| panic!("{why}")).unwrap();
        let new = |age, restored| fetch(write(folder.path(), NOW - age, restored));
        copies.save(&new(60, 0)).unwrap();
        let old = new(900, 0);
        assert_eq!((ages(&copies), &old.missed), ((Some(60), vec![900]), &None), "not confirmed yet");
        copies.save(&old).unwrap();
        assert_eq!(ages(&copies), (Some(900), vec![60]));
        copies.save(&fetch(copies.saved().unwrap())).unwrap();
        assert_eq!(ages(&copies), (Some(900), vec![60]), "the order is repeated");
        copies.save(&fetch(copies.others().remove(0))).unwrap();
        assert_eq!(ages(&copies), (Some(60), vec![]), "a second try with the newer one");
        copies.save(&new(10, 5)).unwrap();
        assert_eq!(ages(&copies), (Some(10), vec![60]), "the restored cluster may lack what the old one had");
    }
}
