//! Undoes adopting, from the journal: k3s with its pods and network, every created file, and the block in `/etc/hosts`.
//!
//! Every step can be repeated. The agent goes last, so that after a power cut its service goes on. Between the removal
//! of its unit and the end there is nothing that takes long, and `muster-agent adopt` completes that, too.

use super::journal::{JOURNAL, Journal, is_replaced};
use super::system::{SystemdError, systemctl};
use super::{firewall, hosts};
use crate::adopt::changes::{AGENT, ENABLED, SERVICE, UNIT};
use crate::node::k3s::hold;
use crate::node::k3s::pods::{self, StillAlive};
use crate::node::k3s::unmount::{self, MountError};
use crate::remove::{Mounted, remove_tree};
use crate::state::{HOME, MANIFEST, Root, StateError};
use std::fs;
use std::io;
use std::path::PathBuf;

const K3S_UNITS: [&str; 2] = ["k3s.service", "k3s-agent.service"];
/// What the agent needs until the end.
const OWN: [&str; 4] = [ENABLED, UNIT, "/run/muster", HOME];
/// Gigabytes in the agent's folder that it does not need itself.
const LARGE: [&str; 2] = ["/var/lib/muster/k3s", "/var/lib/muster/kata"];

#[derive(Debug, thiserror::Error)]
pub enum LeaveError {
    #[error("this machine was not adopted, so there is nothing to undo")]
    NotAdopted,
    #[error(transparent)]
    State(#[from] StateError),
    #[error(transparent)]
    Pods(#[from] StillAlive),
    #[error(transparent)]
    Mounts(#[from] MountError),
    #[error(transparent)]
    Systemd(#[from] SystemdError),
    #[error("cannot remove {}", path.display())]
    Remove { path: PathBuf, source: io::Error },
}

/// From now on, leaving can only be completed, also after a restart.
pub fn begin(root: &Root) -> Result<Journal, LeaveError> {
    let journal = Journal::load(root)?.ok_or(LeaveError::NotAdopted)?;
    let journal = Journal { leaving: true, ..journal };
    journal.save(root)?;
    // The gate refuses to start k3s, also where systemd cannot be asked to stop it.
    hold::hold(root)?;
    Ok(journal)
}

/// Removes everything but the agent itself.
pub fn undo(root: &Root) -> Result<(), LeaveError> {
    let journal = begin(root)?;
    for unit in K3S_UNITS.iter().filter(|unit| root.exists(&format!("/etc/systemd/system/{unit}"))) {
        if let Err(error) = systemctl(root, &["stop", unit]) {
            tracing::info!(%error, "its processes are killed instead");
        }
    }
    pods::kill_all(root)?;
    unmount::unmount_all(root)?;
    if root.is_system() {
        firewall::remove(root);
    }
    let created = journal.created.iter().map(String::as_str).filter(|path| !OWN.contains(path));
    for path in created.chain(LARGE) {
        remove(root, path)?;
    }
    Ok(hosts::write(root, "")?)
}

/// Removes the agent's unit and folder. Nothing is left then but this process.
pub fn finish(root: &Root) -> Result<(), LeaveError> {
    let journal = Journal::load(root)?.unwrap_or_default();
    let is_needed = |path: &str| path == JOURNAL || AGENT.starts_with(path);
    for entry in fs::read_dir(root.path(HOME)).into_iter().flatten().flatten() {
        let path = format!("{HOME}/{}", entry.file_name().to_string_lossy());
        if !is_needed(&path) {
            remove(root, &path)?;
        }
    }
    for path in journal.created.iter().filter(|path| *path != HOME) {
        remove(root, path)?;
    }
    remove_if_empty(root, &journal.folders);
    // The journal is the last file.
    remove(root, AGENT)?;
    remove(root, HOME)?;
    nix::unistd::sync();
    systemctl(root, &["daemon-reload"])?;
    Ok(())
}

/// `muster-agent leave`: everything at once, while the service is stopped.
pub fn by_hand(root: &Root) -> Result<(), LeaveError> {
    if Journal::load(root)?.is_none() {
        // What a run that was killed at its very end has left.
        return if root.exists(HOME) && !root.exists(MANIFEST) {
            finish(root)
        } else {
            Err(LeaveError::NotAdopted)
        };
    }
    if root.exists(UNIT) {
        systemctl(root, &["stop", SERVICE])?;
    }
    undo(root)?;
    finish(root)
}

/// Inner folders were noted last.
fn remove_if_empty(root: &Root, folders: &[String]) {
    for folder in folders.iter().rev() {
        let _in_use = fs::remove_dir(root.path(folder));
    }
}

fn remove(root: &Root, path: &str) -> Result<(), LeaveError> {
    if is_replaced(root, path) {
        return Ok(());
    }
    let path = root.path(path);
    // Of a link, only the link itself is removed.
    let mounted = if path.is_symlink() { None } else { unmount::first_in(&path)? };
    let removed = match mounted {
        Some(inner) => Err(io::Error::other(Mounted::Here(inner))),
        None => remove_tree(&path),
    };
    removed.map_err(|source| LeaveError::Remove { path, source })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::adopt::apply::make_files;
    use crate::adopt::changes::plan;
    use crate::adopt::facts::{MachineFacts, Membership};
    use crate::testing::{Cluster, Scratch, has_own_mounts, mount_at, scratch};
    use std::collections::BTreeMap;
    use std::os::unix::fs::{PermissionsExt, symlink};
    use std::path::Path;

    /// Paths with mode, and contents or target.
    fn everything(folder: &Path, found: &mut BTreeMap<PathBuf, (u32, Vec<u8>)>) {
        for entry in fs::read_dir(folder).unwrap().flatten() {
            let (path, facts) = (entry.path(), entry.metadata().unwrap());
            let content = match facts.is_symlink() {
                true => fs::read_link(&path).unwrap().to_string_lossy().into_owned().into_bytes(),
                false => fs::read(&path).unwrap_or_default(),
            };
            found.insert(path.clone(), (facts.permissions().mode(), content));
            if facts.is_dir() {
                everything(&path, found);
            }
        }
    }

    fn all(root: &Root) -> BTreeMap<PathBuf, (u32, Vec<u8>)> {
        let mut found = BTreeMap::new();
        everything(root.as_path(), &mut found);
        found
    }

    /// A machine with a system of its own, and a `systemctl` that does nothing.
    fn machine() -> Scratch {
        let root = scratch();
        root.write("/etc/hosts", b"127.0.0.1 localhost", 0o644).unwrap();
        root.write("/usr/bin/ctr", b"docker's", 0o755).unwrap();
        root.write("/etc/rancher/other", b"", 0o600).unwrap();
        for folder in ["/bin", "/var/lib"] {
            crate::durable::make_folder(&root.path(folder)).unwrap();
        }
        symlink("/bin/true", root.path("/bin/systemctl")).unwrap();
        root
    }

    fn adopt(root: &Root) {
        let before = Journal::load(root).unwrap();
        let membership =
            before.map_or(Membership::None, |journal| Membership::Adopted { journal, cluster: None });
        let facts = MachineFacts { membership, ..MachineFacts::default() };
        let planned = plan(&facts, &Cluster::new().trust, None, |path| root.exists(path));
        make_files(root, &planned, Path::new("/proc/self/exe")).unwrap();
        hosts::write(root, "10.77.0.11 mini-pc-1\n").unwrap();
        // k3s ran.
        root.write("/var/lib/rancher/k3s/agent/x", b"", 0o600).unwrap();
        root.write("/etc/rancher/node/password", b"", 0o600).unwrap();
        root.write("/run/muster/status", b"", 0o600).unwrap();
        root.write("/var/lib/muster/k3s/v1/k3s", b"", 0o755).unwrap();
    }

    #[test]
    fn everything_is_as_it_was() {
        let root = machine();
        let before = all(&root);
        adopt(&root);
        by_hand(&root).unwrap();
        assert_eq!(all(&root), before);
        // Its owner has put something into a folder that was made for Muster.
        adopt(&root);
        let own = "/etc/systemd/system/multi-user.target.wants/backup.service";
        root.write(own, b"own", 0o644).unwrap();
        by_hand(&root).unwrap();
        assert_eq!(root.read(own).unwrap().unwrap(), b"own");
        assert!(!root.exists(ENABLED) && !root.exists("/opt"));
        assert!(matches!(by_hand(&root), Err(LeaveError::NotAdopted)));
    }

    #[test]
    fn what_the_owner_has_put_in_place_of_a_link_stays() {
        let root = machine();
        adopt(&root);
        let (kubectl, crictl) = (root.path("/usr/local/bin/kubectl"), root.path("/usr/local/bin/crictl"));
        fs::remove_file(&kubectl).unwrap();
        fs::remove_file(&crictl).unwrap();
        fs::write(&kubectl, "own").unwrap();
        symlink("/opt/cri/crictl", &crictl).unwrap();
        let is_untouched = || {
            fs::symlink_metadata(&kubectl).is_ok_and(|facts| facts.is_file())
                && fs::read_link(&crictl).is_ok_and(|to| to == Path::new("/opt/cri/crictl"))
        };
        adopt(&root);
        assert!(is_untouched());
        by_hand(&root).unwrap();
        assert!(is_untouched() && !root.exists("/usr/local/bin/k3s"));
    }

    #[test]
    fn until_the_end_the_agent_can_go_on() {
        let root = machine();
        let before = all(&root);
        adopt(&root);
        undo(&root).unwrap();
        assert!(root.exists(ENABLED) && root.exists(UNIT) && root.exists(AGENT));
        assert!(Journal::load(&root).unwrap().unwrap().leaving && !root.exists("/opt/kata"));
        assert!(!root.exists("/var/lib/muster/k3s"), "it takes long, so it goes before the unit");
        undo(&root).unwrap();
        finish(&root).unwrap();
        assert_eq!(all(&root), before);
    }

    const VOLUME: &str = "/var/lib/kubelet/pods/1/volumes/kubernetes.io~nfs/models";

    /// The owner's disk at `/data`. Parts of `/var` can be there.
    fn machine_with_a_disk(link: Option<&str>) -> Scratch {
        let root = machine();
        crate::durable::make_folder(&root.path("/data")).unwrap();
        mount_at(&root.path("/data"), "tmpfs");
        root.write("/data/share/model", b"years of work", 0o644).unwrap();
        if let Some(link) = link {
            let moved = format!("/data{link}");
            crate::durable::make_folder(&root.path(&moved)).unwrap();
            remove_tree(&root.path(link)).unwrap();
            symlink(root.path(&moved), root.path(link)).unwrap();
            crate::durable::make_folder(&root.path("/var/lib")).unwrap();
        }
        root
    }

    #[test]
    fn what_a_pod_has_mounted_is_unmounted_and_survives() {
        if !has_own_mounts(concat!(module_path!(), "::what_a_pod_has_mounted_is_unmounted_and_survives")) {
            return;
        }
        for link in [None, Some("/var"), Some("/var/lib")] {
            let root = machine_with_a_disk(link);
            let before = all(&root);
            adopt(&root);
            crate::durable::make_folder(&root.path(VOLUME)).unwrap();
            mount_at(&root.path(VOLUME), root.path("/data/share"));
            let left = by_hand(&root);
            assert!(root.exists("/data/share/model"), "{link:?}: {left:?}");
            assert!(left.is_ok(), "{link:?}: {left:?}");
            assert_eq!(all(&root), before, "{link:?}");
        }
    }

    /// The owner has moved the kubelet's folder to a disk.
    #[test]
    fn a_disk_of_the_owner_behind_a_link_stays_mounted() {
        if !has_own_mounts(concat!(module_path!(), "::a_disk_of_the_owner_behind_a_link_stays_mounted")) {
            return;
        }
        let root = machine_with_a_disk(None);
        adopt(&root);
        symlink(root.path("/data"), root.path("/var/lib/kubelet")).unwrap();
        crate::durable::make_folder(&root.path(VOLUME)).unwrap();
        mount_at(&root.path(VOLUME), root.path("/data/share"));
        by_hand(&root).unwrap();
        assert!(root.exists("/data/share/model") && !root.exists("/var/lib/kubelet"));
        let volume = VOLUME.replace("/var/lib/kubelet", "/data");
        assert!(root.exists(&volume) && !root.exists(&format!("{volume}/model")));
    }

    #[test]
    fn leaving_names_what_is_still_mounted_and_goes_on_later() {
        if !has_own_mounts(concat!(module_path!(), "::leaving_names_what_is_still_mounted_and_goes_on_later"))
        {
            return;
        }
        let root = machine_with_a_disk(Some("/var"));
        let before = all(&root);
        adopt(&root);
        let backup = root.path("/data/var/lib/muster/backup");
        crate::durable::make_folder(&backup).unwrap();
        mount_at(&backup, root.path("/data/share"));
        for _ in 0..2 {
            let error = format!("{:#}", anyhow::Error::new(by_hand(&root).unwrap_err()));
            assert!(error.contains(&format!("umount {}, then", backup.display())), "{error}");
            assert!(root.exists("/data/share/model") && root.exists(AGENT));
        }
        nix::mount::umount(&backup).unwrap();
        by_hand(&root).unwrap();
        assert_eq!(all(&root), before);
    }
}
