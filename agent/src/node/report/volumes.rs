//! Lists what pods have stored on this node, with sizes: periodically for the status, and on request for an operator.
//! It only reads the disk, so it also works while Kubernetes is unavailable.

/// Decides whether a place survives a reinstall, or leaving the cluster.
mod fate;
/// Finds the places that hold data.
mod find;
/// Measures one place.
mod size;
#[cfg(test)]
mod tests;

use crate::state::Root;
use crate::tasks::Task;
use muster_protocol::k3s::plain;
use muster_protocol::manifest::K3s;
use muster_protocol::pod_data::{DataKind, DataPlace, MAX_PLACES, PodData};
use muster_protocol::status::LocalVolume;
use size::Size;
use std::cmp::Reverse;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};
use tokio::sync::{Semaphore, oneshot};

/// The maximum length of each list in the status.
const MAX_REPORTED: usize = 64;
/// The time limit for the status, so that a volume with millions of files does not keep the disk busy.
const PERIODIC_LIMIT: Duration = Duration::from_secs(5);
/// Measures again after this time.
const AGAIN_MS: u64 = 600_000;
/// A dead disk or file server blocks its thread for ever, so their number is limited. The status takes at most one.
static THREADS: Semaphore = Semaphore::const_new(3);

/// Where to look on this node.
#[derive(Debug, Clone, Default)]
pub(crate) struct Storage {
    /// k3s's `default-local-storage-path`.
    paths: Vec<String>,
    /// The rest of `/var` belongs to the machine's own system.
    is_adopted: bool,
    /// The mount points of the declared data disks that are mounted and working.
    pub(crate) data_disks: Vec<String>,
    /// What an adopted machine deletes when it leaves the cluster.
    pub(crate) deleted_on_leaving: Option<Vec<String>>,
}

impl Storage {
    pub(crate) fn new(k3s: &K3s, is_adopted: bool) -> Self {
        let settings = k3s.shared.iter().filter(|(key, _)| plain(key) == "default-local-storage-path");
        Self {
            paths: settings.flat_map(|(_, values)| values.clone()).collect(),
            is_adopted,
            ..Self::default()
        }
    }
}

/// The lists of the status.
#[derive(Debug, Clone, Default)]
pub(crate) struct DiskUse {
    pub(crate) volumes: Vec<LocalVolume>,
    pub(crate) empty_dirs: Vec<LocalVolume>,
    /// The uptime at which the measurement began. A dead mount can keep the next one from ever ending.
    pub(crate) measured_ms: Option<u64>,
}

/// The result of the last periodic measurement.
#[derive(Debug, Default)]
pub(crate) struct Volumes {
    found: Arc<Mutex<DiskUse>>,
    counting: Task<()>,
}

impl Volumes {
    /// Returns the last result, and measures again in the background when it is time.
    pub(crate) fn look(&mut self, root: &Root, storage: &Storage, now_ms: u64) -> DiskUse {
        self.counting.repeat(now_ms, AGAIN_MS, || {
            let (found, root, storage) = (self.found.clone(), root.clone(), storage.clone());
            Task::start(async move {
                if let Some(data) = measure_on_thread(root, storage, Vec::new(), PERIODIC_LIMIT).await {
                    *found.lock().unwrap_or_else(PoisonError::into_inner) =
                        DiskUse { measured_ms: Some(now_ms), ..summarize(data) };
                }
            })
        });
        self.found.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

/// Does not use the runtime's few threads, which the service needs and waits for when it ends.
pub(super) async fn measure_on_thread(
    root: Root,
    storage: Storage,
    requested: Vec<String>,
    limit: Duration,
) -> Option<PodData> {
    let permit = THREADS.acquire().await.ok()?;
    let (send, result) = oneshot::channel();
    let work = move || {
        let _gone = send.send(measure(&root, &storage, &requested, limit));
        drop(permit);
    };
    std::thread::Builder::new().spawn(work).ok()?;
    result.await.ok()
}

/// Finds and measures all pod data, and the `requested` paths. It blocks for up to `limit`.
pub(crate) fn measure(root: &Root, storage: &Storage, requested: &[String], limit: Duration) -> PodData {
    let end = Instant::now() + limit;
    let mut found = find::places(root, storage, requested, end);
    // Each place gets an equal share of the time. The second pass gives the large ones what the small ones have left.
    for _pass in 0..2 {
        let mut left = found.places.iter().filter(|it| it.place.is_partial).count();
        let mut mounts = Vec::new();
        for it in found.places.iter_mut().filter(|it| it.place.is_partial) {
            let share = end.saturating_duration_since(Instant::now()) / u32::try_from(left).unwrap_or(1);
            left -= 1;
            let size = Size::of(&it.roots, Instant::now() + share);
            (it.place.bytes, it.place.is_partial) = (size.bytes.max(it.place.bytes), size.is_partial);
            it.is_empty = !size.has_content && !size.is_partial;
            mounts.extend(size.mounts);
        }
        mounts.iter().for_each(|mount| found.add_mount(mount));
    }
    // An empty volume still has a claim.
    let is_listed = |it: &FoundPlace| !it.is_empty || it.place.kind == DataKind::Volume;
    let mut places = fate::judge_places(root, storage, found.places.into_iter().filter(is_listed));
    places.sort_by(|a, b| (Reverse(a.bytes), &a.path).cmp(&(Reverse(b.bytes), &b.path)));
    let is_partial = found.is_partial || places.len() > MAX_PLACES;
    places.truncate(MAX_PLACES);
    PodData { places, is_partial }
}

/// A place, and what is needed to measure it.
struct FoundPlace {
    place: DataPlace,
    /// Without symbolic links.
    roots: Vec<PathBuf>,
    is_empty: bool,
}

impl FoundPlace {
    fn is_at(&self, path: &Path) -> bool {
        self.roots.iter().any(|root| root == path)
    }
}

/// What is not on a data disk, largest first. The last entry of a full list sums up the rest.
fn summarize(data: PodData) -> DiskUse {
    let mut summary = DiskUse::default();
    for place in data.places.into_iter().filter(|place| !place.is_on_other_disk) {
        let DataPlace { kind, path, owner, bytes, is_partial, .. } = place;
        let list = if kind == DataKind::EmptyDir { &mut summary.empty_dirs } else { &mut summary.volumes };
        match list.get_mut(MAX_REPORTED - 1) {
            None => list.push(LocalVolume { claim: owner.unwrap_or(path), bytes, is_partial }),
            Some(rest) => {
                rest.claim = "all others".into();
                rest.bytes = rest.bytes.saturating_add(bytes);
                rest.is_partial |= is_partial || data.is_partial;
            }
        }
    }
    summary
}
