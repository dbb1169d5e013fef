use super::*;
use crate::testing::{Cluster, has_own_mounts, mount_at, scratch};
use muster_protocol::pod_data::Fate;
use std::fs;
use std::os::unix::fs::symlink;

const LIMIT: Duration = Duration::from_secs(60);
const BYTES: u64 = 300_000;

fn fill(root: &Root, file: &str) {
    root.write(file, &vec![7; BYTES as usize], 0o600).unwrap();
}

fn storage(path: &str) -> Storage {
    let mut k3s = Cluster::new().manifest(1).k3s;
    k3s.shared = vec![("default-local-storage-path".into(), vec![path.into()])];
    Storage::new(&k3s, false)
}

fn names(volumes: &[LocalVolume]) -> Vec<&str> {
    volumes.iter().map(|volume| volume.claim.as_str()).collect()
}

#[test]
fn the_status_has_the_data_of_pods_wherever_it_is() {
    // The configured storage path, a file, and its name in the status.
    let replica = "/var/lib/longhorn/replicas/pvc-0a-1f2e3d4c";
    for (path, file, name) in [
        ("/none", "/var/lib/rancher/k3s/storage/pvc-0b_photos_library/originals", "photos/library"),
        ("/none", "/var/lib/rancher/k3s/storage/by-hand/file", "/var/lib/rancher/k3s/storage/by-hand"),
        ("/var/data", "/var/data/pvc-0b_photos_library/originals", "photos/library"),
        ("/var/lib/volumes/", "/var/lib/volumes/pvc-0d_git_repositories/pack", "git/repositories"),
        ("/var/a/b/c", "/var/a/b/c/pvc-0d_git_repositories/pack", "git/repositories"),
        ("/var/lib", "/var/lib/pvc-0d_git_repositories/pack", "git/repositories"),
        ("/var/new", "/var/old/pvc-0d_git_repositories/pack", "git/repositories"),
        ("/none", "/var/lib/longhorn/replicas/pvc-0a-1f2e3d4c/volume-head-000.img", replica),
        ("/none", "/var/openebs/local/pvc-0e/table", "/var/openebs"),
        ("/none", "/var/lib/rook/mon-a/data/store.db", "/var/lib/rook"),
        ("/none", "/var/log/shop/orders", "/var/log/shop"),
        ("/none", "/var/shop.db", "/var/shop.db"),
    ] {
        let root = scratch();
        for own in [
            "lib/longhorn/longhorn-disk.cfg",
            "lib/muster/k3s/k3s",
            "lib/rancher/k3s/agent/x",
            "log/journal/x",
        ] {
            fill(&root, &format!("/var/{own}"));
        }
        fs::create_dir_all(root.path("/var/spool/empty")).unwrap();
        symlink("/", root.path("/var/run")).unwrap();
        assert_eq!(measure(&root, &storage(path), &[], LIMIT), PodData::default());
        fill(&root, file);
        symlink("/usr", root.path(file).with_file_name("link")).unwrap();
        let volumes = summarize(measure(&root, &storage(path), &[], LIMIT)).volumes;
        assert_eq!(names(&volumes), [name]);
        assert!((BYTES..2 * BYTES).contains(&volumes[0].bytes) && !volumes[0].is_partial, "{volumes:?}");
    }
}

#[test]
fn pods_with_something_in_an_empty_dir_are_named() {
    let root = scratch();
    for (uid, pod, is_filled) in [
        (1, "shop_queue-0", true),
        (2, "shop_web-5d4f", false),
        (3, "kube-system_metrics-server-1", true),
        (4, "kube-system_mine", true),
    ] {
        fs::create_dir_all(root.path(&format!("/var/log/pods/{pod}_{uid}"))).unwrap();
        let volume = format!("/var/lib/kubelet/pods/{uid}/volumes/kubernetes.io~empty-dir/data");
        fs::create_dir_all(root.path(&volume)).unwrap();
        if is_filled {
            fill(&root, &format!("{volume}/file"));
        }
    }
    let found = summarize(measure(&root, &Storage::default(), &[], LIMIT));
    assert_eq!(
        (names(&found.empty_dirs), names(&found.volumes)),
        (vec!["shop/queue-0", "kube-system/mine"], vec![])
    );
}

#[test]
fn a_requested_path_is_listed_once_and_an_adopted_machine_s_own_files_are_not() {
    let root = scratch();
    ["/var/srv/db/table", "/var/srv/other/file"].iter().for_each(|file| fill(&root, file));
    symlink("var/srv", root.path("/srv")).unwrap();
    for (is_adopted, expected) in [(false, vec!["/srv/db/", "/var/srv/other"]), (true, vec!["/srv/db/"])] {
        let storage = Storage { is_adopted, ..Storage::default() };
        let data = measure(&root, &storage, &["/srv/db/".into(), "/missing".into()], LIMIT);
        assert_eq!(Vec::from_iter(data.places.iter().map(|place| place.path.as_str())), expected);
        assert!(!data.is_partial);
    }
}

#[test]
fn a_measurement_that_is_cut_short_says_so() {
    let root = scratch();
    fill(&root, "/var/db/table");
    let data = measure(&root, &Storage::default(), &["/var/db".into()], Duration::ZERO);
    assert!(data.is_partial && data.places[0].is_partial, "{data:?}");
    for n in 0..100 {
        fs::create_dir(root.path(&format!("/var/pvc-{n}_shop_data-{n}"))).unwrap();
    }
    let data = measure(&root, &Storage::default(), &[], LIMIT);
    let total: u64 = data.places.iter().map(|place| place.bytes).sum();
    let volumes = summarize(data).volumes;
    assert_eq!((volumes.len(), volumes.iter().map(|it| it.bytes).sum::<u64>()), (MAX_REPORTED, total));
}

#[test]
#[ignore = "needs namespaces"]
fn only_data_on_a_working_data_disk_survives() {
    if !has_own_mounts() {
        return;
    }
    let root = scratch();
    fill(&root, "/var/mnt/unmounted/file");
    // The scratch directory is in memory here, so a directory of the system serves as the other disk.
    for (at, what) in [("/var/mnt/disk", "/usr/sbin"), ("/var/mnt/memory", "tmpfs")] {
        fs::create_dir(root.path(at)).unwrap();
        mount_at(&root.path(at), what);
    }
    fill(&root, "/var/mnt/memory/file");
    let undeclared = measure(&root, &Storage::default(), &[], LIMIT);
    assert!(undeclared.places.iter().all(|place| !place.is_on_other_disk), "{undeclared:?}");
    let storage =
        Storage { data_disks: vec!["/mnt/disk".into(), "/mnt/unmounted".into()], ..Storage::default() };
    symlink("var/mnt", root.path("/mnt")).unwrap();
    symlink("mnt/disk", root.path("/var/link")).unwrap();
    for (path, is_kept) in [("/mnt/disk", true), ("/mnt/unmounted", false), ("/var/link", false)] {
        let data = measure(&root, &storage, &[path.into()], LIMIT);
        let place = data.places.iter().find(|place| place.path == path).unwrap();
        assert_eq!(place.after_reinstall == Some(Fate::Kept), is_kept, "{path}");
    }
    let data = measure(&root, &storage, &[], LIMIT);
    ["/var/mnt/disk", "/var/mnt/memory"].iter().for_each(|at| nix::mount::umount(&root.path(at)).unwrap());
    let kept = data.places.iter().filter(|place| place.is_on_other_disk);
    assert_eq!(Vec::from_iter(kept.map(|place| place.path.as_str())), ["/var/mnt/disk"]);
    let lost = summarize(data).volumes;
    assert_eq!(names(&lost), ["/var/mnt", "/var/mnt/memory"]);
    assert!(lost[0].bytes < 2 * BYTES, "{lost:?}");
}

/// A dead file server would block that thread for ever, and the runtime waits for it when the agent exits.
#[test]
fn the_periodic_measurement_takes_no_thread_of_the_runtime() {
    let root = scratch();
    fill(&root, "/var/db/table");
    let runtime =
        tokio::runtime::Builder::new_current_thread().enable_all().max_blocking_threads(1).build().unwrap();
    let (_release, released) = std::sync::mpsc::channel::<()>();
    let _occupied = runtime.spawn_blocking(move || released.recv());
    let mut volumes = Volumes::default();
    let measured = async {
        while volumes.look(&root, &Storage::default(), 0).volumes.is_empty() {
            tokio::task::yield_now().await;
        }
    };
    runtime.block_on(async { tokio::time::timeout(LIMIT / 3, measured).await }).unwrap();
}

#[test]
fn what_leaving_deletes_is_lost_under_any_name() {
    let root = scratch();
    let volume = "/big/rancher/k3s/storage/pvc-0b_photos_library";
    fill(&root, &format!("{volume}/originals"));
    fill(&root, "/var/lib/rook/store.db");
    symlink("../../big/rancher", root.path("/var/lib/rancher")).unwrap();
    let deleted_on_leaving = Some(vec!["/var/lib/rancher/k3s".into()]);
    let storage = Storage { is_adopted: true, deleted_on_leaving, ..Storage::default() };
    let data = measure(&root, &storage, &["/big".into()], LIMIT);
    for (path, fate) in [(volume, Fate::Lost), ("/big", Fate::Unknown), ("/var/lib/rook", Fate::Kept)] {
        let place = data.places.iter().find(|place| place.path == path).unwrap();
        assert_eq!(place.after_leaving, Some(fate), "{path}");
    }
}
