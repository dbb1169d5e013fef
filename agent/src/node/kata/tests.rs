use super::testing::{release, tar, zst};
use super::*;
use crate::node::artifacts::download::tests::MemoryArtifacts;
use crate::testing::{files_below, scratch};
use muster_protocol::ids::Digest;
use muster_protocol::manifest::KataRequire;
use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;

const K3S: &str = "v1.36.3+k3s1";

fn archive(version: &str) -> (Kata, Vec<u8>) {
    described(version, release(version))
}

fn described(version: &str, bytes: Vec<u8>) -> (Kata, Vec<u8>) {
    let kata = Kata {
        version: version.into(),
        archive: Digest::of(&bytes),
        archive_bytes: bytes.len() as u64,
        require: KataRequire::Files,
        stand_in: None,
        settings: vec![],
    };
    (kata, bytes)
}

fn run(
    root: &Root,
    kata: &Kata,
    artifacts: &mut MemoryArtifacts,
    may_replace: bool,
) -> Result<Installed, KataError> {
    let mut source = Fetcher { source: artifacts, progress: &mut |_, _| {} };
    install(root, kata, K3S, Some(&mut source), may_replace)
}

/// All paths with inode and time of change.
fn all(root: &Root) -> BTreeMap<PathBuf, (u64, i64, i64)> {
    files_below(root.as_path(), &|_, facts| (facts.ino(), facts.ctime(), facts.ctime_nsec()))
}

#[test]
fn a_second_run_changes_no_inode_and_asks_for_nothing() {
    let root = scratch();
    let (kata, bytes) = archive("4.1.0");
    let mut artifacts = MemoryArtifacts::new(vec![bytes]);
    assert_eq!(run(&root, &kata, &mut artifacts, false).unwrap(), Installed { changed: true, current: true });
    let before = all(&root);
    let asked = artifacts.asked;
    assert_eq!(
        run(&root, &kata, &mut artifacts, false).unwrap(),
        Installed { changed: false, current: true }
    );
    assert!(!install(&root, &kata, K3S, None, false).unwrap().changed);
    assert_eq!(all(&root), before);
    assert_eq!(artifacts.asked, asked);
    let seen = state(&root, K3S).unwrap();
    assert_eq!((seen.version.as_str(), files_are_intact(&root), seen.handler), ("4.1.0", true, true));
    let shim = root.path("/var/lib/muster/kata/current/runtime-rs/bin/containerd-shim-kata-v2");
    assert_eq!(fs::read(shim).unwrap(), b"shim 4.1.0");
    assert!(!root.path(&format!("{BASE}/4.1.0.archive")).exists());
}

#[test]
fn every_state_a_crash_can_leave_is_healed() {
    let (kata, bytes) = archive("4.1.0");
    let artifacts = || MemoryArtifacts::new(vec![bytes.clone()]);
    let base = |root: &Root| root.path(BASE);
    type Crash<'a> = &'a dyn Fn(&Root);
    let crashes: &[Crash<'_>] = &[
        &|root| drop(fs::write(base(root).join("4.1.0.archive"), &bytes[..10])),
        &|root| {
            drop(fs::write(base(root).join("4.1.0.archive"), b"other bytes, and too many of them".repeat(50)))
        },
        &|root| {
            make_folder(&base(root).join("4.1.0.partial/runtime-rs")).unwrap();
            fs::write(base(root).join("4.1.0.partial/runtime-rs/bin"), "half").unwrap();
        },
        &|root| {
            run(root, &kata, &mut artifacts(), false).unwrap();
            fs::remove_file(base(root).join("current")).unwrap();
        },
        &|root| {
            run(root, &kata, &mut artifacts(), false).unwrap();
            fs::remove_file(base(root).join("4.1.0/VERSION")).unwrap();
        },
        &|root| {
            run(root, &kata, &mut artifacts(), false).unwrap();
            fs::rename(base(root).join("4.1.0"), base(root).join("4.1.0.damaged")).unwrap();
        },
        &|root| {
            run(root, &kata, &mut artifacts(), false).unwrap();
            fs::remove_file(root.path(&format!("{CONTAINERD}/config-v3.toml.d/50-kata.toml"))).unwrap();
        },
    ];
    for (at, crash) in crashes.iter().enumerate() {
        let root = scratch();
        make_folder(&base(&root)).unwrap();
        crash(&root);
        assert!(run(&root, &kata, &mut artifacts(), false).unwrap().changed, "{at}");
        assert!(files_are_intact(&root), "{at}");
        assert!(state(&root, K3S).unwrap().handler, "{at}");
        assert!(!run(&root, &kata, &mut artifacts(), false).unwrap().changed, "{at}");
    }
}

#[test]
fn an_archive_from_before_a_crash_is_verified_also_without_a_provisioner() {
    let root = scratch();
    let (kata, bytes) = archive("4.1.0");
    root.write(&format!("{BASE}/4.1.0.archive"), &bytes, 0o600).unwrap();
    // The file has the expected size, but other contents.
    let other = Kata { archive: Digest([1; 32]), ..kata.clone() };
    assert!(matches!(install(&root, &other, K3S, None, false), Err(KataError::NoSource)));
    assert!(install(&root, &kata, K3S, None, false).unwrap().changed);
}

#[test]
fn a_running_node_keeps_its_version_until_an_upgrade() {
    let root = scratch();
    let (old, old_bytes) = archive("4.1.0");
    let (new, new_bytes) = archive("4.2.0");
    let mut artifacts = MemoryArtifacts::new(vec![old_bytes, new_bytes]);
    run(&root, &old, &mut artifacts, false).unwrap();
    assert!(!run(&root, &new, &mut artifacts, false).unwrap().current);
    assert_eq!(state(&root, K3S).unwrap().version, "4.1.0");
    assert!(run(&root, &new, &mut artifacts, true).unwrap().current);
}

#[test]
fn a_rendered_config_without_the_import_is_noticed() {
    let root = scratch();
    let (kata, bytes) = archive("4.1.0");
    run(&root, &kata, &mut MemoryArtifacts::new(vec![bytes]), false).unwrap();
    let rendered = format!("{CONTAINERD}/config.toml");
    let recorded = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/fixtures/k3s/containerd-config-rendered.toml");
    root.write(&rendered, &fs::read(recorded).unwrap(), 0o644).unwrap();
    assert!(state(&root, K3S).unwrap().handler);
    root.write(&rendered, b"version = 3\n", 0o644).unwrap();
    assert!(!state(&root, K3S).unwrap().handler);
}

#[test]
fn an_archive_without_the_shim_is_refused_unless_it_was_accepted_before() {
    let go_only = zst(&tar(&[("opt/kata/bin/containerd-shim-kata-v2", '0', "go")]));
    let try_with = |root: &Root, version| {
        let (kata, bytes) = described(version, go_only.clone());
        run(root, &kata, &mut MemoryArtifacts::new(vec![bytes]), false)
    };
    let root = scratch();
    assert!(matches!(try_with(&root, "4.1.0"), Err(KataError::Incomplete { .. })));
    assert!(current(&root).is_none() && !root.exists(&format!("{BASE}/4.1.0.partial")));
    assert!(try_with(&scratch(), "3.25.0").unwrap().current);

    // As an earlier release has left it.
    let (root, (kata, _)) = (scratch(), described("4.1.0", go_only.clone()));
    let tree = root.path(BASE).join("4.1.0");
    make_folder(&tree).unwrap();
    unpack(kata.archive, go_only.as_slice(), &tree).unwrap();
    assert!(install(&root, &kata, K3S, None, false).unwrap().current, "without a download");
    assert!(root.exists(&format!("{CURRENT}/{}", settings::DROP_IN)));
}

#[test]
fn nothing_is_downloaded_to_a_disk_without_room() {
    let (root, (kata, bytes)) = (scratch(), archive("4.1.0"));
    let mut artifacts = MemoryArtifacts::new(vec![bytes]);
    let refused = run(&root, &Kata { archive_bytes: 1 << 60, ..kata }, &mut artifacts, false);
    assert!(matches!(refused, Err(KataError::NoRoom { .. })) && artifacts.asked == 0, "{refused:?}");
    for (free, downloaded, fits) in
        [(Some(29), 0, false), (Some(30), 0, true), (Some(20), 10, true), (None, 0, true)]
    {
        assert_eq!(check_room(free, 10, downloaded).is_ok(), fits, "{free:?} {downloaded}");
    }
}

#[test]
fn settings_survive_a_repair_and_an_upgrade() {
    let root = scratch();
    let mut artifacts = MemoryArtifacts::new(vec![release("4.1.0"), release("4.2.0")]);
    for version in ["4.1.0", "4.1.0", "4.2.0"] {
        let settings = vec![("hypervisor.qemu.default_memory".into(), "4096".into())];
        run(&root, &Kata { settings, ..archive(version).0 }, &mut artifacts, true).unwrap();
        let text = fs::read_to_string(root.path(CURRENT).join(settings::DROP_IN)).unwrap();
        assert!(text.contains("default_memory = 4096\n") && files_are_intact(&root), "{text}");
        fs::write(root.path(CURRENT).join(layout::CONFIG), "edited").unwrap();
    }
}

#[tokio::test]
async fn changed_files_are_noticed_until_they_are_repaired() {
    let (root, (kata, bytes)) = (scratch(), archive("4.1.0"));
    let repair = || run(&root, &kata, &mut MemoryArtifacts::new(vec![bytes.clone()]), false).unwrap();
    repair();
    let mut watch = watch::FileWatch::default();
    watch.look(&root).await;
    let mut wait_for = async |is_damaged| {
        let found = async {
            while watch.is_damaged != is_damaged {
                watch.look(&root).await;
                tokio::task::yield_now().await;
            }
        };
        tokio::time::timeout(std::time::Duration::from_secs(60), found).await.unwrap();
        assert_eq!(watch.needs_repair, is_damaged);
    };
    let tree = root.path(BASE).join("4.1.0");
    let damages: [&dyn Fn(); 3] = [
        &|| fs::write(tree.join(layout::SHIM), "another version").unwrap(),
        &|| fs::remove_file(tree.join(layout::CONFIG)).unwrap(),
        &|| crate::remove::remove_tree(&tree).unwrap(),
    ];
    for damage in damages {
        damage();
        wait_for(true).await;
        repair();
        wait_for(false).await;
    }
}

#[test]
fn pods_can_only_size_their_guest_and_set_what_the_owner_lists() {
    for (listed, more) in [
        (None, vec![]),
        (Some("[]"), vec![]),
        (
            Some(r#"["kernel_params", "^enable_iommu$", "default_memory"]"#),
            vec!["enable_iommu", "kernel_params"],
        ),
        (Some(r#"["enable_(iommu|hugepages)"]"#), vec!["*"]),
        (Some(r#"['", "io.katacontainers.*']"#), vec!["*"]),
    ] {
        let root = scratch();
        let (mut kata, bytes) = archive("4.1.0");
        kata.settings
            .extend(listed.map(|list| ("hypervisor.qemu.enable_annotations".to_owned(), list.to_owned())));
        run(&root, &kata, &mut MemoryArtifacts::new(vec![bytes]), false).unwrap();
        let text = fs::read_to_string(root.path(CONTAINERD).join("config-v3.toml.d/50-kata.toml")).unwrap();
        let parsed: toml::Table = text.parse().unwrap();
        let runtimes = &parsed["plugins"]["io.containerd.cri.v1.runtime"]["containerd"]["runtimes"];
        let names = ["default_memory", "default_vcpus"].into_iter().chain(more);
        let mut expected: Vec<String> =
            names.map(|name| format!("io.katacontainers.config.hypervisor.{name}")).collect();
        expected.sort();
        assert_eq!(runtimes["kata-qemu-runtime-rs"]["pod_annotations"], toml::Value::from(expected));
        assert!(state(&root, K3S).unwrap().handler);
    }
}
