//! Registers what the nodes download: the stand-in with etcd as k3s, an archive with Kata's layout, and three files
//! instead of images, which nobody boots here.

use crate::programs::built;
use crate::provisioner::Provisioner;
use muster::store::rows::{ArtifactKind, ArtifactRow};
use muster::store::{Store, artifacts};
use muster_protocol::ids::Arch;
use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::Command;

/// Registers the stand-in as this version of k3s. `cluster.toml` must name the same one.
pub fn register_k3s(provisioner: &Provisioner, etcd: &Path, folder: &Path, version: &str) {
    build(provisioner, "--k3s", k3s(etcd, folder, version), "k3s: stand-in");
}

/// The same for machines that have the programs of Kubernetes.
pub fn register_full_k3s(provisioner: &Provisioner, etcd: &Path, folder: &Path, version: &str) {
    build(provisioner, "--k3s", k3s(etcd, folder, version), "k3s: stand-in with upstream Kubernetes");
}

fn k3s<'a>(etcd: &Path, folder: &'a Path, version: &str) -> &'a Path {
    if !folder.exists() {
        fs::create_dir_all(folder).unwrap();
        symlink(built("k3s-standin"), folder.join("k3s")).unwrap();
        symlink(etcd, folder.join("etcd")).unwrap();
        fs::write(folder.join("standin-version"), version).unwrap();
    }
    folder
}

fn build(provisioner: &Provisioner, kind: &str, source: &Path, stand_in: &str) {
    provisioner.must(&["image", "build", kind, source.to_str().unwrap(), "--stand-in", stand_in]);
}

/// Registers k3s and Kata. `folder` keeps the source files for the next call.
pub fn register_both(provisioner: &Provisioner, etcd: &Path, folder: &Path) {
    register_k3s(provisioner, etcd, &folder.join("k3s"), "v1.36.3+k3s1");
    register_kata(provisioner, folder);
}

pub fn register_kata(provisioner: &Provisioner, folder: &Path) {
    let kata = folder.join("kata.tar.zst");
    if !kata.exists() {
        fs::write(&kata, pack_kata(folder)).unwrap();
    }
    build(provisioner, "--kata", &kata, "kata: stand-in");
}

/// Registers k3s, Kata, and images that nobody boots.
pub fn register(provisioner: &Provisioner, etcd: &Path, folder: &Path) {
    register_both(provisioner, etcd, folder);
    let state = provisioner.state();
    let store = Store::open(&state.store()).unwrap();
    for (kind, file) in [
        (ArtifactKind::Uki, "boot.efi"),
        (ArtifactKind::Loader, "loader.efi"),
        (ArtifactKind::NodeImage, "index"),
    ] {
        let file = artifacts::put_bytes(&state.artifacts(), file.as_bytes(), file, 0o644).unwrap();
        let row = ArtifactRow {
            kernel_release: Some("none".into()),
            ..ArtifactRow::new(kind, Arch::X86_64, "1", vec![file], 1)
        };
        store.write(|tx| artifacts::register(tx, &state.artifacts(), &row)).unwrap();
    }
}

/// An archive with Kata's real layout. Its files say that they are stand-ins.
fn pack_kata(folder: &Path) -> Vec<u8> {
    let folder = folder.join("kata");
    for (path, text) in [
        ("opt/kata/runtime-rs/bin/containerd-shim-kata-v2", "#!/bin/sh\necho stand-in\n"),
        (
            "opt/kata/share/defaults/kata-containers/runtime-rs/configuration-qemu-runtime-rs.toml",
            "# stand-in\n",
        ),
    ] {
        let path = folder.join(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }
    let tar = Command::new("tar").arg("-C").arg(&folder).args(["-c", "opt"]).output().unwrap();
    assert!(tar.status.success());
    ruzstd::encoding::compress_to_vec(tar.stdout.as_slice(), ruzstd::encoding::CompressionLevel::Fastest)
}
