//! Adopts a machine in a directory, and gives it back.

use super::*;
use crate::adopt::apply::make_files;
use crate::adopt::changes::plan;
use crate::adopt::facts::{MachineFacts, Membership};
use crate::durable::make_folder;
use crate::node::adopted::hosts;
use crate::node::adopted::journal::{AGENT, ENABLED, UNIT, UNITS};
use crate::node::adopted::leave::{by_hand, finish, undo};
use crate::remove::remove_tree;
use crate::testing::{Cluster, Scratch, files_below, has_own_mounts, mount_at, scratch};
use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::Path;

/// Paths with mode, contents, and the target of a link.
fn all(root: &Root) -> BTreeMap<PathBuf, (u32, Vec<u8>, Option<PathBuf>)> {
    files_below(root.as_path(), &|path, facts| {
        let contents = if facts.is_file() { fs::read(path).unwrap() } else { Vec::new() };
        (facts.permissions().mode(), contents, fs::read_link(path).ok())
    })
}

/// A machine with a system of its own, and a `systemctl` that does nothing.
fn machine() -> Scratch {
    let root = scratch();
    root.write("/etc/hosts", b"127.0.0.1 localhost", 0o644).unwrap();
    root.write("/usr/bin/ctr", b"docker's", 0o755).unwrap();
    root.write("/etc/rancher/other", b"", 0o600).unwrap();
    for folder in ["/bin", "/var/lib"] {
        make_folder(&root.path(folder)).unwrap();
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
    make_files(root, &planned, Path::new("/bin/true")).unwrap();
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
    // Its owner has put something into a directory that was made for Muster.
    adopt(&root);
    let own = "/etc/systemd/system/multi-user.target.wants/backup.service";
    root.write(own, b"own", 0o644).unwrap();
    by_hand(&root).unwrap();
    assert_eq!(root.read(own).unwrap().unwrap(), b"own");
    assert!(!root.exists(ENABLED) && !root.exists("/opt"));
    assert!(by_hand(&root).unwrap_err().to_string().contains("was not adopted"));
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
fn a_unit_that_the_owner_has_changed_is_neither_overwritten_nor_deleted() {
    let changes: [fn(&Path); 3] = [
        |unit| fs::write(unit, "[Service]\nExecStart=/opt/own\n").unwrap(),
        |unit| fs::write(unit, fs::read_to_string(unit).unwrap() + "Nice=5\n").unwrap(),
        // Masked.
        |unit| fs::remove_file(unit).and_then(|()| symlink("/dev/null", unit)).unwrap(),
    ];
    for (unit, change) in UNITS.into_iter().zip(changes) {
        let (root, trust) = (machine(), Cluster::new().trust);
        adopt(&root);
        change(&root.path(unit));
        let own = root.read(unit).unwrap();
        adopt(&root);
        assert!(root.read(unit).unwrap() == own, "{unit} was overwritten");
        let is_refused = || {
            look(&root, &trust, None)
                .is_err_and(|why| why.to_string().contains(&format!("{unit} has been modified")))
        };
        assert!(!is_refused(), "its agent can still be updated");
        by_hand(&root).unwrap();
        assert!(root.read(unit).unwrap() == own, "{unit} was deleted");
        assert!(is_refused(), "{unit} is in the way of a new adoption");
        assert_eq!(UNITS.iter().filter(|unit| root.exists(unit)).count(), 1);
    }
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
    make_folder(&root.path("/data")).unwrap();
    mount_at(&root.path("/data"), "tmpfs");
    root.write("/data/share/model", b"years of work", 0o644).unwrap();
    if let Some(link) = link {
        let moved = format!("/data{link}");
        make_folder(&root.path(&moved)).unwrap();
        remove_tree(&root.path(link)).unwrap();
        symlink(root.path(&moved), root.path(link)).unwrap();
        make_folder(&root.path("/var/lib")).unwrap();
    }
    root
}

#[test]
#[ignore = "needs namespaces"]
fn what_a_pod_has_mounted_is_unmounted_and_survives() {
    if !has_own_mounts() {
        return;
    }
    for link in [None, Some("/var"), Some("/var/lib")] {
        let root = machine_with_a_disk(link);
        let before = all(&root);
        adopt(&root);
        make_folder(&root.path(VOLUME)).unwrap();
        mount_at(&root.path(VOLUME), root.path("/data/share"));
        let left = by_hand(&root);
        assert!(root.exists("/data/share/model"), "{link:?}: {left:?}");
        assert!(left.is_ok(), "{link:?}: {left:?}");
        assert_eq!(all(&root), before, "{link:?}");
    }
}

/// The owner has moved the kubelet's directory to a disk.
#[test]
#[ignore = "needs namespaces"]
fn a_disk_of_the_owner_behind_a_link_stays_mounted() {
    if !has_own_mounts() {
        return;
    }
    let root = machine_with_a_disk(None);
    adopt(&root);
    symlink(root.path("/data"), root.path("/var/lib/kubelet")).unwrap();
    make_folder(&root.path(VOLUME)).unwrap();
    mount_at(&root.path(VOLUME), root.path("/data/share"));
    by_hand(&root).unwrap();
    assert!(root.exists("/data/share/model") && !root.exists("/var/lib/kubelet"));
    let volume = VOLUME.replace("/var/lib/kubelet", "/data");
    assert!(root.exists(&volume) && !root.exists(&format!("{volume}/model")));
}

#[test]
#[ignore = "needs namespaces"]
fn leaving_names_what_is_still_mounted_and_goes_on_later() {
    if !has_own_mounts() {
        return;
    }
    let root = machine_with_a_disk(Some("/var"));
    let before = all(&root);
    adopt(&root);
    let backup = root.path("/data/var/lib/muster/backup");
    make_folder(&backup).unwrap();
    mount_at(&backup, root.path("/data/share"));
    for _ in 0..2 {
        let error = format!("{:#}", by_hand(&root).unwrap_err());
        assert!(error.contains(&format!("umount {}, then", backup.display())), "{error}");
        assert!(root.exists("/data/share/model") && root.exists(AGENT));
    }
    nix::mount::umount(&backup).unwrap();
    by_hand(&root).unwrap();
    assert_eq!(all(&root), before);
}

#[test]
fn a_server_goes_only_with_the_name_of_its_cluster() {
    assert!(confirm_server("lab", &b"lab\n"[..]).is_ok());
    for other in ["", "\n", "y\n", "yes\n", "lab2\n"] {
        assert!(confirm_server("lab", other.as_bytes()).is_err(), "{other}");
    }
}
