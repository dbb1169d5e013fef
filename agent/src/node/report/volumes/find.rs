//! Finds the places that hold data of pods. Storage systems and `hostPath` volumes can use any directory, so everything in
//! `/var` counts that does not belong to the system.

use super::{FoundPlace, Storage};
use crate::state::Root;
use muster_protocol::pod_data::{DataKind, DataPlace, MAX_PLACES};
use std::collections::BTreeMap;
use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::time::Instant;

/// The default of k3s's local-path provisioner, with one directory for each claim.
const STORAGE: &str = "/var/lib/rancher/k3s/storage";
const LONGHORN: &str = "/var/lib/longhorn/replicas";
/// The defaults of other storage systems, for machines whose `/var` is not searched.
const OTHER_STORAGE: [&str; 2] = ["/var/openebs", "/var/lib/rook"];
const PODS: &str = "/var/lib/kubelet/pods";
/// The kubelet creates a directory `<namespace>_<pod>_<uid>` for each pod there.
const LOGS: &str = "/var/log/pods";
/// k3s's own pods, which keep only temporary files.
const BUNDLED: [&str; 3] =
    ["kube-system/helm-install-", "kube-system/metrics-server-", "kube-system/traefik-"];
/// Parent directories, and what in them belongs to the node image, Muster, k3s or Longhorn itself.
const SYSTEM: [(&str, &str); 5] = [
    ("/var/cache", "ldconfig"),
    ("/var/lib", "chrony cni dbus iscsi kubelet libuuid muster nfs pam systemd wtmpdb"),
    ("/var/lib/longhorn", "engine-binaries logs longhorn-disk.cfg"),
    ("/var/lib/rancher/k3s", "agent data server"),
    ("/var/log", "btmp chrony containers journal lastlog pods wtmp wtmp.db"),
];
/// Ends the search. Most places that are found turn out to be empty.
const MAX_FOUND: usize = 4 * MAX_PLACES;

pub(super) struct Found {
    pub(super) places: Vec<FoundPlace>,
    pub(super) is_partial: bool,
    root: PathBuf,
    end: Instant,
}

pub(super) fn places(root: &Root, storage: &Storage, requested: &[String], end: Instant) -> Found {
    let real_root = root.as_path().canonicalize().unwrap_or_else(|_| root.as_path().into());
    let mut found = Found { places: Vec::new(), is_partial: false, root: real_root, end };
    for path in requested {
        if let Some(real) = found.resolve(path) {
            found.push(DataKind::Volume, path.clone(), claim(&real), vec![real]);
        }
    }
    let directories = storage.paths.iter().map(|path| (path.as_str(), DataKind::Volume));
    for (path, kind) in
        directories.chain([(STORAGE, DataKind::Volume), (LONGHORN, DataKind::LonghornReplica)])
    {
        for entry in found.list(path) {
            // The directory may be shared, or be the top of a file system.
            if kind != DataKind::Volume || path == STORAGE || is_volume(&entry) {
                found.add(kind, &entry);
            }
        }
    }
    found.add_empty_dirs();
    let system =
        SYSTEM.iter().flat_map(|(parent, names)| names.split(' ').map(move |it| format!("{parent}/{it}")));
    let system: Vec<PathBuf> = system.map(|path| found.root.join(&path[1..])).collect();
    for path in if storage.is_adopted { &OTHER_STORAGE[..] } else { &["/var"] } {
        if let Some(real) = found.resolve(path) {
            found.add_rest(&real, &system);
        }
    }
    found
}

impl Found {
    /// Adds a file system that is mounted inside a place, unless parts of it are listed already.
    pub(super) fn add_mount(&mut self, mount: &Path) {
        if !self.has_places_in(mount) {
            self.add(DataKind::Other, mount);
        }
    }

    /// Adds everything at or below `path` that is neither in `system` nor listed yet, in as few places as possible.
    fn add_rest(&mut self, path: &Path, system: &[PathBuf]) {
        if path.is_symlink()
            || system.iter().any(|it| it == path)
            || self.places.iter().any(|it| it.is_at(path))
        {
            return;
        }
        if is_volume(path) {
            return self.add(DataKind::Volume, path);
        }
        let is_split = system.iter().any(|it| it.starts_with(path)) || self.has_places_in(path);
        // Such as an earlier `default-local-storage-path`.
        let has_volumes =
            || fs::read_dir(path).is_ok_and(|it| it.take(64).flatten().any(|it| is_volume(&it.path())));
        if is_split || has_volumes() {
            self.entries(path).iter().for_each(|entry| self.add_rest(entry, system));
        } else {
            self.add(DataKind::Other, path);
        }
    }

    fn add_empty_dirs(&mut self) {
        let pod = |logs: &PathBuf| match file_name(logs).split('_').collect::<Vec<_>>()[..] {
            [namespace, pod, uid] => Some((uid.to_owned(), format!("{namespace}/{pod}"))),
            _ => None,
        };
        let names: BTreeMap<String, String> = self.list(LOGS).iter().filter_map(pod).collect();
        for directory in self.list(PODS) {
            let name = names.get(&file_name(&directory)).cloned();
            let directory = directory.join("volumes/kubernetes.io~empty-dir");
            // One root for each volume, because those with `medium: Memory` are file systems of their own.
            let roots = self.entries(&directory);
            let is_bundled = name.as_ref().is_some_and(|name| BUNDLED.iter().any(|it| name.starts_with(it)));
            if !roots.is_empty() && !is_bundled {
                self.push(DataKind::EmptyDir, self.shown(&directory), name, roots);
            }
        }
    }

    fn add(&mut self, kind: DataKind, path: &Path) {
        if !self.places.iter().any(|it| it.is_at(path)) {
            self.push(kind, self.shown(path), claim(path), vec![path.into()]);
        }
    }

    fn push(&mut self, kind: DataKind, path: String, owner: Option<String>, roots: Vec<PathBuf>) {
        if self.places.len() == MAX_FOUND {
            self.is_partial = true;
            return;
        }
        let place = DataPlace { kind, path, owner, is_partial: true, ..DataPlace::default() };
        self.places.push(FoundPlace { place, roots, is_empty: false });
    }

    fn has_places_in(&self, directory: &Path) -> bool {
        self.places.iter().flat_map(|it| &it.roots).any(|root| root.starts_with(directory))
    }

    /// The path as pods and operators know it.
    fn shown(&self, path: &Path) -> String {
        Path::new("/").join(path.strip_prefix(&self.root).unwrap_or(path)).to_string_lossy().into_owned()
    }

    fn resolve(&mut self, absolute: &str) -> Option<PathBuf> {
        self.check(self.root.join(absolute.trim_start_matches('/')).canonicalize())
    }

    fn list(&mut self, absolute: &str) -> Vec<PathBuf> {
        self.resolve(absolute).map_or_else(Vec::new, |real| self.entries(&real))
    }

    fn entries(&mut self, directory: &Path) -> Vec<PathBuf> {
        let mut paths = Vec::new();
        for entry in self.check(fs::read_dir(directory)).into_iter().flatten() {
            if paths.len() == MAX_FOUND || Instant::now() >= self.end {
                self.is_partial = true;
                break;
            }
            paths.extend(self.check(entry).map(|entry| entry.path()));
        }
        paths
    }

    /// What does not exist holds no data. After any other error, the list may lack something.
    fn check<T>(&mut self, result: io::Result<T>) -> Option<T> {
        let is_absent =
            |error: &io::Error| matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory);
        result.inspect_err(|error| self.is_partial |= !is_absent(error)).ok()
    }
}

fn file_name(path: &Path) -> String {
    path.file_name().unwrap_or_default().to_string_lossy().into_owned()
}

/// Provisioners name a volume's directory after its PersistentVolume.
fn is_volume(path: &Path) -> bool {
    file_name(path).starts_with("pvc-")
}

/// Those of the local-path provisioner are named `pvc-<uid>_<namespace>_<claim>`.
fn claim(path: &Path) -> Option<String> {
    match file_name(path).splitn(3, '_').collect::<Vec<_>>()[..] {
        [_, namespace, claim] if is_volume(path) => Some(format!("{namespace}/{claim}")),
        _ => None,
    }
}
