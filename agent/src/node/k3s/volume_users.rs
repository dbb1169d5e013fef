//! Finds the containers that use persistent volumes. They must end first, because other pods may serve those volumes.
//!
//! It reads the kubelet's directories and not the API, which is unavailable while the cluster stops.

use super::pods;
use super::pods::kata::KataContainer;
use crate::state::Root;
use nix::unistd::Pid;
use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

/// Has `UID/volumes/PLUGIN/NAME` for each mounted volume, and `UID/volumeDevices/PLUGIN/NAME` for each raw one.
const PODS: &str = "/var/lib/kubelet/pods";
/// Volumes of these plugins end with their pod. A `hostPath` has no directory at all.
const EPHEMERAL: [&str; 6] = ["configmap", "downward-api", "empty-dir", "git-repo", "projected", "secret"];
const LOCAL: &str = "local-volume";

/// The directories of the persistent volumes, by the UID of their pod.
#[derive(Debug, Clone)]
pub(crate) struct VolumeUsers(BTreeMap<String, Vec<PathBuf>>);

impl VolumeUsers {
    /// Local volumes count only with `local`: a pod that has one may be the NFS server of others.
    pub(crate) fn find(root: &Root, local: bool) -> Self {
        let counts = |plugin: &PathBuf| {
            let is = |name: &str| plugin.ends_with(format!("kubernetes.io~{name}"));
            !EPHEMERAL.into_iter().any(is) && (local || !is(LOCAL))
        };
        let user = |pod: PathBuf| {
            let plugins = ["volumes", "volumeDevices"].into_iter().flat_map(|kind| entries(&pod.join(kind)));
            let volumes: Vec<PathBuf> = plugins.filter(counts).flat_map(|plugin| entries(&plugin)).collect();
            let uid = pod.file_name()?.to_str()?.to_owned();
            (!volumes.is_empty()).then_some((uid, volumes))
        };
        Self(entries(&root.path(PODS)).into_iter().filter_map(user).collect())
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn containers(&self, root: &Root) -> Vec<Pid> {
        let is_user = |pid: &Pid| {
            let mounts = fs::read(root.path(&format!("/proc/{pid}/mountinfo"))).unwrap_or_default();
            pod_of(&String::from_utf8_lossy(&mounts)).is_some_and(|uid| self.0.contains_key(uid))
        };
        pods::containers(root).into_iter().filter(is_user).collect()
    }

    pub(crate) fn kata_containers(&self, root: &Root) -> Vec<KataContainer> {
        KataContainer::find_all(root).into_iter().filter(|it| self.0.contains_key(&it.pod_uid)).collect()
    }

    /// Where the volumes are mounted. This does not touch them, because one without a server would block.
    pub(crate) fn mounts(&self) -> Vec<PathBuf> {
        let mount = |volume: &PathBuf| match volume.parent()? {
            plugin if plugin.parent()?.ends_with("volumeDevices") => None,
            plugin if plugin.ends_with("kubernetes.io~csi") => Some(volume.join("mount")),
            _ => Some(volume.clone()),
        };
        self.0.values().flatten().filter_map(mount).collect()
    }
}

fn entries(directory: &Path) -> Vec<PathBuf> {
    fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path()).collect()
}

/// The UID of a container's pod, from the source of its termination log: `UID/containers/NAME/ID`. Its other mounts do not
/// tell, because a CSI driver sees the volumes of all pods.
fn pod_of(mountinfo: &str) -> Option<&str> {
    mountinfo.lines().find_map(|line| match line.split(' ').nth(3)?.rsplit('/').collect::<Vec<_>>()[..] {
        [_, _, "containers", uid, ..] if uid.len() >= 32 => Some(uid),
        _ => None,
    })
}
