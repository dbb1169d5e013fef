//! Finds the programs of this workspace, and what the scripts have built or downloaded into their cache.

use anyhow::{Context, Result, ensure};
use muster_protocol::ids::Arch;
use netns::must;
use std::cmp::Reverse;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use tempfile::TempDir;

/// Boots a system with its own systemd.
pub const NSPAWN: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/nspawn.sh");
/// In the full mode, the stand-in runs the Kubernetes of its own version. `scripts/kubernetes.sh` downloads this one.
pub const KUBERNETES: &str = "v1.34.3+k3s1";

/// The directory with the programs of this workspace, such as target/debug.
fn build() -> PathBuf {
    let own = std::env::current_exe().unwrap();
    // A test is in its directory `deps`.
    own.ancestors().skip(1).find(|folder| !folder.ends_with("deps")).unwrap().to_owned()
}

/// A directory beside the build, because /tmp may be in memory. What a killed test has left there is removed.
pub fn temporary_dir() -> TempDir {
    let parent = build().parent().unwrap().join("tmp");
    fs::create_dir_all(&parent).unwrap();
    netns::remove_folders(&parent);
    let prefix = format!("{}-", netns::unique().unwrap());
    tempfile::Builder::new().prefix(&prefix).tempdir_in(parent).unwrap()
}

/// A program of this workspace. Cargo has put it there.
pub fn built(name: &str) -> PathBuf {
    let program = build().join(name);
    let hint = "hint: cargo build --workspace --bins --examples";
    assert!(program.exists(), "there is no `{}`\n{hint}", program.display());
    program
}

/// The agent of installed containers: `MUSTER_TEST_AGENT`, or else the one that cargo has built.
pub(crate) fn node_agent() -> PathBuf {
    named("MUSTER_TEST_AGENT").unwrap_or_else(|| built("muster-agent"))
}

/// Copies a program of this workspace without its debug information, which would only be copied again and again.
pub fn strip(name: &str, to: &Path) {
    strip_file(&built(name), to);
}

pub(crate) fn strip_file(program: &Path, to: &Path) {
    must(Command::new("strip").arg("-o").arg(to).arg(program));
}

/// The directory with the programs, images and `cluster.toml` of this commit.
pub fn old_release(commit: &str) -> Result<PathBuf> {
    let dir = cache().join(format!("release-{commit}"));
    ensure!(dir.is_dir(), "{} is missing\nhint: images/lab/old-release.sh {commit}", dir.display());
    Ok(dir)
}

pub fn etcd() -> Result<PathBuf> {
    named("K3S_STANDIN_ETCD")
        .or_else(installed_etcd)
        .context("found no etcd\nhint: set K3S_STANDIN_ETCD to its path")
}

/// The directory of `scripts/kubernetes.sh`, if `scripts/pods.sh` has found that pods can run on this host.
pub fn kubernetes() -> Option<PathBuf> {
    named("MUSTER_KUBERNETES").filter(|path| !path.as_os_str().is_empty())
}

/// The same for what cannot run without pods.
pub fn required_kubernetes() -> Result<PathBuf> {
    kubernetes().context("MUSTER_KUBERNETES is not set\nhint: scripts/pods.sh prints its value")
}

/// The stand-in for Kata's shim that runs pods. Only `scripts/k3s-versions.sh` provides it.
pub fn kata_shim() -> Option<PathBuf> {
    Some(kubernetes()?.join("bin/containerd-shim-kata-v2")).filter(|path| path.exists())
}

/// The node image of this architecture, as `images/node/build.sh` makes it.
pub fn node_image() -> Result<PathBuf> {
    let newest_in = |kind| Some(builds(kind, arch(), "root.erofs").first()?.join("root.erofs"));
    let built = || newest_in("node-containers").or_else(|| newest_in("node"));
    named("MUSTER_NODE_IMAGE")
        .or_else(built)
        .context("found no node image\nhint: scripts/machine-parts.sh builds one")
}

/// The directory with `containerd` and `docker-registry`.
pub fn containerd() -> Result<PathBuf> {
    let found = named("MUSTER_CONTAINERD").or_else(|| cached("containerd", "usr/bin").pop());
    found.context("found no containerd and docker-registry\nhint: set MUSTER_CONTAINERD to their directory")
}

/// The system of a machine that is to be adopted, as `tests/system/machine.sh` made it.
pub fn debian_machine() -> Result<PathBuf> {
    let built = || builds("machine", arch(), "etc/hostname").into_iter().next();
    named("MUSTER_MACHINE")
        .or_else(built)
        .context("found no Debian 13 system\nhint: tests/system/machine.sh builds one")
}

fn named(variable: &str) -> Option<PathBuf> {
    std::env::var_os(variable).map(PathBuf::from)
}

/// The kernel of the newest boot image.
pub fn kernel(arch: Arch) -> Result<PathBuf> {
    Ok(newest("netboot", arch, "manifest.json")?.join("linux"))
}

/// The directory with the ROMs of QEMU's Intel and Realtek NICs.
pub(crate) fn nic_roms() -> Result<PathBuf> {
    let dir = cache().join("nic-roms");
    ensure!(dir.is_dir(), "{} is missing\nhint: images/lab/nic-roms.sh builds it", dir.display());
    Ok(dir)
}

/// The host's architecture.
pub fn arch() -> Arch {
    std::env::consts::ARCH.parse().unwrap()
}

pub fn cache() -> PathBuf {
    named("MUSTER_CACHE").unwrap_or_else(|| named("HOME").unwrap_or_default().join(".cache/muster"))
}

/// The first of [`builds`].
pub fn newest(kind: &str, arch: Arch, proof: &str) -> Result<PathBuf> {
    let found = builds(kind, arch, proof).into_iter().next();
    found.with_context(|| {
        format!("no {arch} build in {}\nhint: scripts/parts.sh", cache().join(kind).display())
    })
}

/// The directories `KIND/ARCH-KEY` of the cache, the newest first. A build is finished when it has the file `proof`.
pub fn builds(kind: &str, arch: Arch, proof: &str) -> Vec<PathBuf> {
    let prefix = format!("{arch}-");
    let mut found: Vec<PathBuf> = (fs::read_dir(cache().join(kind)).into_iter().flatten().flatten())
        .filter(|entry| entry.file_name().to_string_lossy().starts_with(&prefix))
        .map(|entry| entry.path())
        .filter(|path| path.join(proof).is_file())
        .collect();
    found.sort_by_key(|path| Reverse(path.metadata().and_then(|facts| facts.modified()).ok()));
    found
}

/// This path in each directory below `kind` in the cache.
fn cached(kind: &str, path: &str) -> Vec<PathBuf> {
    let entries = fs::read_dir(cache().join(kind)).into_iter().flatten().flatten();
    entries.map(|entry| entry.path().join(path)).filter(|path| path.exists()).collect()
}

fn installed_etcd() -> Option<PathBuf> {
    let cached = cached("etcd", "usr/bin/etcd")
        .into_iter()
        .chain(cached("k3s", &format!("{}/etcd", std::env::consts::ARCH)));
    cached.chain(["/usr/bin/etcd", "/usr/local/bin/etcd"].map(PathBuf::from)).find(|path| path.exists())
}
