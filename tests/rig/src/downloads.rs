//! Registers what the nodes download: the stand-in with etcd as k3s, and an archive with Kata's layout.

use crate::child::Child;
use crate::lan::listens;
use crate::or_panic;
use crate::programs::{built, etcd, kata_shim};
use crate::provisioner::Provisioner;
use muster_protocol::ids::Digest;
use netns::{Netns, must};
use serde_json::json;
use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;

/// For `MUSTER_RELEASES`.
pub const MIRROR: &str = "http://127.0.0.1:8000";

const KATA_SHIM: &str = "runtime-rs/bin/containerd-shim-kata-v2";
const KATA_CONFIG: &str = "# stand-in\n[hypervisor.qemu]\npath = \"/opt/kata/bin/qemu-system\"\n";

/// Registers the stand-in as this version of k3s, from `dir`. `remark` ends its label in `muster status`.
pub(crate) fn register_k3s(provisioner: &Provisioner, dir: &Path, version: &str, remark: &str) {
    if !dir.exists() {
        link_stand_in(dir, version);
    }
    build(provisioner, "--k3s", dir, &format!("k3s: stand-in{remark}"));
}

fn link_stand_in(dir: &Path, version: &str) {
    let etcd = etcd().unwrap();
    fs::create_dir_all(dir).unwrap();
    fs::write(dir.join("standin-version"), version).unwrap();
    // etcdutl restores snapshots.
    let programs =
        [("k3s", built("k3s-standin")), ("etcdutl", etcd.with_file_name("etcdutl")), ("etcd", etcd)];
    for (name, program) in programs.iter().filter(|(_, program)| program.exists()) {
        symlink(program, dir.join(name)).unwrap();
    }
}

/// Serves the stand-in as this release of k3s at [`MIRROR`] on this host, with GitHub's paths. Both architectures get the
/// same files.
pub fn serve_k3s_release(host: &Netns, dir: &Path, version: &str) -> Child {
    let (files, assets) = (dir.join("files"), dir.join("k3s-io/k3s/releases/download").join(version));
    link_stand_in(&files, version);
    fs::create_dir_all(&assets).unwrap();
    let script = r#"{ printf %s "$1"; tar -chC "$0" .; } >k3s
        tar -cC "$0" standin-version | zstd -q >k3s-airgap-images-amd64.tar.zst
        sha256sum k3s k3s-*-amd64.* >sha256sum-amd64.txt
        ln -f k3s k3s-arm64
        ln -f k3s-airgap-images-amd64.tar.zst k3s-airgap-images-arm64.tar.zst
        sed 's/k3s$/k3s-arm64/; s/amd64/arm64/' sha256sum-amd64.txt >sha256sum-arm64.txt"#;
    let head = include_str!("../../../images/lab/k3s-head.sh");
    must(Command::new("sh").current_dir(assets).args(["-ec", script]).arg(files).arg(head));
    let mut server = host.command("python3");
    server.args(["-m", "http.server", "--bind", "127.0.0.1", "8000", "--directory"]).arg(dir);
    or_panic(Child::start_server("the mirror", server, &dir.join("log"), || listens(host, 8000)))
}

/// For machines that are installed, but never run k3s.
pub(crate) fn register_empty_k3s(provisioner: &Provisioner, dir: &Path) {
    fs::create_dir_all(dir).unwrap();
    fs::write(dir.join("k3s"), "#!/bin/sh\n").unwrap();
    build(provisioner, "--k3s", dir, "k3s: empty");
}

pub(crate) fn register_kata(provisioner: &Provisioner, dir: &Path) {
    build(provisioner, "--kata", &pack_kata(dir), "kata: stand-in");
}

/// Adds a stand-in for this release of Kata to the directory of [`serve_k3s_release`].
pub fn add_kata_release(dir: &Path, version: &str) {
    let archive = fs::read(pack_kata(dir)).unwrap();
    let names = ["amd64", "arm64"].map(|arch| format!("kata-static-{version}-{arch}.tar.zst"));
    let digest = format!("sha256:{}", Digest::of(&archive));
    let release = json!({"assets": names.each_ref().map(|name| json!({"name": name, "digest": digest}))});
    let releases = "kata-containers/kata-containers/releases";
    let archives = names.map(|name| (format!("{releases}/download/{version}/{name}"), archive.clone()));
    let description = (format!("repos/{releases}/tags/{version}"), release.to_string().into());
    for (path, bytes) in archives.into_iter().chain([description]) {
        fs::create_dir_all(dir.join(&path).parent().unwrap()).unwrap();
        fs::write(dir.join(path), bytes).unwrap();
    }
}

/// The archive has Kata's real layout. Its files say that they are stand-ins.
fn pack_kata(dir: &Path) -> PathBuf {
    let (tar, archive) = (dir.join("kata.tar"), dir.join("kata.tar.zst"));
    if !archive.exists() {
        for (path, text) in [
            (KATA_SHIM, "#!/bin/sh\necho stand-in\n"),
            ("share/defaults/kata-containers/runtime-rs/configuration-qemu-runtime-rs.toml", KATA_CONFIG),
            ("bin/qemu-system", "stand-in\n"),
            ("bin/cloud-hypervisor", "stand-in for a file that nodes skip\n"),
        ] {
            let path = dir.join("opt/kata").join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }
        if let Some(shim) = kata_shim() {
            fs::copy(shim, dir.join("opt/kata").join(KATA_SHIM)).unwrap();
        }
        must(Command::new("tar").arg("-cf").arg(&tar).arg("opt").current_dir(dir));
        fs::write(&archive, zstd::bulk::compress(&fs::read(tar).unwrap(), 1).unwrap()).unwrap();
    }
    archive
}

fn build(provisioner: &Provisioner, option: &str, source: &Path, stand_in: &str) {
    provisioner.must(&["image", "build", option, source.to_str().unwrap(), "--stand-in", stand_in]);
}
