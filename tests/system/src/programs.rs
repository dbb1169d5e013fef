//! Finds the programs that these tests run.

use netns::must;
use std::fs;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::Command;

/// The folder with the programs of this workspace, such as target/debug.
pub fn build() -> PathBuf {
    let own = std::env::current_exe().unwrap();
    // A test is in its folder `deps`.
    own.ancestors().skip(1).find(|folder| !folder.ends_with("deps")).unwrap().to_owned()
}

/// A program of this workspace. Cargo has put it there.
pub fn built(name: &str) -> PathBuf {
    let program = build().join(name);
    let hint = "hint: cargo build --workspace --bins --examples";
    assert!(program.exists(), "there is no `{}`\n{hint}", program.display());
    program
}

/// Copies a program without its debug information, which would only be copied again and again.
pub fn strip(name: &str, to: &Path) {
    must(Command::new("strip").arg("-o").arg(to).arg(built(name)));
}

/// `None` skips the test.
pub fn etcd() -> Option<PathBuf> {
    or_skip(named("K3S_STANDIN_ETCD").or_else(installed_etcd), "etcd; set K3S_STANDIN_ETCD to its path")
}

/// Boots a system with its own systemd.
pub const NSPAWN: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/nspawn.sh");

/// Tells `nspawn.sh` the directory of `scripts/kubernetes.sh`. The machine then runs pods.
pub const FOR_PODS: &str = "NSPAWN_KUBERNETES";

/// The directory of `scripts/kubernetes.sh`, if `scripts/pods.sh` has found that pods can run on this host.
pub fn kubernetes() -> Option<PathBuf> {
    named("MUSTER_KUBERNETES").filter(|path| !path.as_os_str().is_empty())
}

/// The node image of this architecture, as `images/node/build.sh` makes it. `None` skips the test.
pub fn node_image() -> Option<PathBuf> {
    let is_ours = |path: &PathBuf| path.to_string_lossy().contains(&format!("/{}-", std::env::consts::ARCH));
    let built = || newest(cached("node", "root.erofs").into_iter().filter(is_ours));
    or_skip(named("MUSTER_NODE_IMAGE").or_else(built), "a node image; images/node/build.sh makes one")
}

/// The folder with `containerd` and `docker-registry`. `None` skips the test.
pub fn containerd() -> Option<PathBuf> {
    let found = named("MUSTER_CONTAINERD").or_else(|| cached("containerd", "usr/bin").pop());
    or_skip(found, "containerd and docker-registry; set MUSTER_CONTAINERD to their folder")
}

/// The system of a machine that is to be adopted, as `tests/system/machine.sh` made it. `None` skips the test.
pub fn debian_machine() -> Option<PathBuf> {
    let whole = cached("machine", "etc/hostname").into_iter();
    let built = || newest(whole.filter_map(|path| path.ancestors().nth(2).map(Path::to_owned)));
    or_skip(named("MUSTER_MACHINE").or_else(built), "a Debian 13 system; tests/system/machine.sh makes one")
}

fn named(variable: &str) -> Option<PathBuf> {
    std::env::var_os(variable).map(PathBuf::from)
}

fn newest(paths: impl Iterator<Item = PathBuf>) -> Option<PathBuf> {
    paths.max_by_key(|path| fs::metadata(path).and_then(|facts| facts.modified()).ok())
}

/// Prints what is missing.
pub fn or_skip(found: Option<PathBuf>, needs: &str) -> Option<PathBuf> {
    if found.is_none() {
        // `println!` would be hidden, because the test passes.
        let _unprinted = writeln!(std::io::stderr(), "SKIP: needs {needs}");
    }
    found
}

/// This path in each folder that the scripts keep below `folder` in their cache.
fn cached(folder: &str, path: &str) -> Vec<PathBuf> {
    let home = PathBuf::from(std::env::var_os("HOME").unwrap_or_default());
    let cache = std::env::var_os("MUSTER_CACHE").map_or_else(|| home.join(".cache/muster"), PathBuf::from);
    let entries = fs::read_dir(cache.join(folder)).into_iter().flatten().flatten();
    entries.map(|entry| entry.path().join(path)).filter(|path| path.exists()).collect()
}

fn installed_etcd() -> Option<PathBuf> {
    let cached = cached("etcd", "usr/bin/etcd")
        .into_iter()
        .chain(cached("k3s", &format!("{}/etcd", std::env::consts::ARCH)));
    cached.chain(["/usr/bin/etcd", "/usr/local/bin/etcd"].map(PathBuf::from)).find(|path| path.exists())
}
