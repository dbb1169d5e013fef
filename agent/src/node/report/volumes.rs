//! What pods have stored on this node, and how much it is. Local volumes are lost with the disk, and `emptyDir` volumes as
//! soon as their pods are moved away.

use crate::state::Root;
use crate::tasks::Task;
use muster_protocol::status::LocalVolume;
use std::fs::Metadata;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError};

/// Where k3s's local-path provisioner keeps them, one folder for each claim.
const STORAGE: &str = "/var/lib/rancher/k3s/storage";
const PODS: &str = "/var/lib/kubelet/pods";
/// The kubelet makes a folder `<namespace>_<pod>_<uid>` for each pod there.
const LOGS: &str = "/var/log/pods";
/// The maximum number of volumes that are reported.
const MAX: usize = 64;
/// Files are counted up to this number, so that a volume with millions of them does not keep the disk busy.
const MAX_FILES: usize = 200_000;

/// Counts again after this time.
const AGAIN_MS: u64 = 600_000;

#[derive(Debug, Clone, Default)]
pub(crate) struct DiskUse {
    pub(crate) volumes: Vec<LocalVolume>,
    pub(crate) empty_dirs: Vec<LocalVolume>,
}

/// The volumes as they were counted last.
#[derive(Debug, Default)]
pub(crate) struct Volumes {
    found: Arc<Mutex<DiskUse>>,
    counting: Task<()>,
}

impl Volumes {
    /// Returns what was counted last, and counts anew in the background when it is time.
    pub(crate) fn look(&mut self, root: &Root, now_ms: u64) -> DiskUse {
        self.counting.repeat(now_ms, AGAIN_MS, || {
            let (found, root) = (self.found.clone(), root.clone());
            Task::start_blocking(move || {
                let new = DiskUse { volumes: find(&root), empty_dirs: empty_dirs(&root) };
                *found.lock().unwrap_or_else(PoisonError::into_inner) = new;
            })
        });
        self.found.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

/// Counts what is in each volume. This reads many folders, so do not call it often.
fn find(root: &Root) -> Vec<LocalVolume> {
    let Ok(entries) = std::fs::read_dir(root.path(STORAGE)) else { return Vec::new() };
    let mut left = MAX_FILES;
    let mut found: Vec<LocalVolume> = entries
        .flatten()
        .filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir()))
        .take(MAX)
        .map(|entry| LocalVolume {
            claim: claim(&entry.file_name().to_string_lossy()),
            bytes: size(&entry.path(), &mut left),
        })
        .collect();
    found.sort_by(|a, b| a.claim.cmp(&b.claim));
    found
}

/// Pods with something in `emptyDir` volumes. k3s's own keep nothing there that anybody misses.
fn empty_dirs(root: &Root) -> Vec<LocalVolume> {
    let Ok(entries) = std::fs::read_dir(root.path(LOGS)) else { return Vec::new() };
    let mut left = MAX_FILES;
    let mut found = Vec::new();
    for entry in entries.flatten() {
        let name = entry.file_name().to_string_lossy().into_owned();
        let mut parts = name.split('_');
        let (Some(namespace), Some(pod), Some(uid)) = (parts.next(), parts.next(), parts.next()) else {
            continue;
        };
        let volumes = root.path(PODS).join(uid).join("volumes/kubernetes.io~empty-dir");
        if namespace == "kube-system" || !volumes.is_dir() {
            continue;
        }
        let (all, bytes) = (left, size(&volumes, &mut left));
        let folders = std::fs::read_dir(&volumes).map_or(0, Iterator::count);
        if all - left > folders {
            found.push(LocalVolume { claim: format!("{namespace}/{pod}"), bytes });
        }
    }
    found.sort_by(|a, b| a.claim.cmp(&b.claim));
    found.truncate(MAX);
    found
}

/// Folders are named `pvc-<uid>_<namespace>_<claim>`.
fn claim(folder: &str) -> String {
    let mut parts = folder.splitn(3, '_');
    match (parts.next(), parts.next(), parts.next()) {
        (Some(volume), Some(namespace), Some(claim)) if volume.starts_with("pvc-") => {
            format!("{namespace}/{claim}")
        }
        _ => folder.to_owned(),
    }
}

/// The blocks that are used below a folder. Links are not followed.
fn size(folder: &Path, left: &mut usize) -> u64 {
    let on_disk = |facts: &Metadata| facts.blocks() * 512;
    let mut total = 0;
    let mut folders = vec![folder.to_owned()];
    while let Some(folder) = folders.pop() {
        for entry in std::fs::read_dir(folder).into_iter().flatten().flatten() {
            if *left == 0 {
                return total;
            }
            *left -= 1;
            let Ok(facts) = entry.metadata() else { continue };
            total += on_disk(&facts);
            if facts.is_dir() {
                folders.push(entry.path());
            }
        }
    }
    total
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::scratch;

    #[test]
    fn pods_with_something_in_an_empty_dir_are_named() {
        let root = scratch();
        assert!(empty_dirs(&root).is_empty());
        for (pod, uid, file) in [
            ("shop_queue-0", "1", "jobs/one"),
            ("shop_web-5d4f", "2", ""),
            ("kube-system_metrics-server-1", "3", "tmp-dir/cert"),
        ] {
            std::fs::create_dir_all(root.path(LOGS).join(format!("{pod}_{uid}"))).unwrap();
            let volume = format!("{PODS}/{uid}/volumes/kubernetes.io~empty-dir/data");
            std::fs::create_dir_all(root.path(&volume)).unwrap();
            if !file.is_empty() {
                root.write(&format!("{volume}/{file}"), &[7; 100_000], 0o600).unwrap();
            }
        }
        let found = empty_dirs(&root);
        assert_eq!(found.len(), 1, "{found:?}");
        assert!(found[0].claim == "shop/queue-0" && found[0].bytes >= 100_000, "{found:?}");
    }

    #[test]
    fn volumes_are_named_by_their_claim_and_have_the_size_of_their_files() {
        let root = scratch();
        assert!(find(&root).is_empty());
        let path = format!("{STORAGE}/pvc-5f4d_shop_data-db-0/tables/one");
        root.write(&path, &vec![7; 100_000], 0o600).unwrap();
        std::fs::create_dir_all(root.path(STORAGE).join("by-hand")).unwrap();
        std::os::unix::fs::symlink("/", root.path(STORAGE).join("by-hand/link")).unwrap();
        let found = find(&root);
        let claims: Vec<&str> = found.iter().map(|volume| volume.claim.as_str()).collect();
        assert_eq!(claims, ["by-hand", "shop/data-db-0"]);
        assert!(found[0].bytes < 10_000 && (100_000..200_000).contains(&found[1].bytes), "{found:?}");
    }
}
