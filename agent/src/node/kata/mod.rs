//! Installs Kata Containers before k3s first starts, so that k3s need not restart for it.
//!
//! The archive is verified and unpacked into a new folder, the symlink `current` is switched, and a drop-in
//! file configures containerd. This can run again at any time: it changes nothing that is right, and repairs
//! what a crash has left.

/// containerd's configuration for Kata.
mod containerd;
/// Unpacks the archive into a folder.
pub mod unpack;

use crate::durable::make_folder;
use crate::node::artifacts::download::{DownloadError, Fetcher, digest_of};
use crate::node::artifacts::versions::{Version, VersionError};
use crate::state::{Root, StateError};
use containerd::CONTAINERD;
use muster_protocol::manifest::Kata;
use muster_protocol::status::KataSeen;
use std::fs::{self, File, OpenOptions};
use std::io::BufReader;
use unpack::{Contents, UnpackError, unpack};

pub const BASE: &str = "/var/lib/muster/kata";
const MODULES: &str = "/run/modules-load.d/50-muster-kata.conf";
/// The host's kernel modules that Kata needs.
const MODULE_NAMES: &[&str] = &["vhost_vsock", "vhost_net", "kvm_intel", "kvm_amd"];

#[derive(Debug, thiserror::Error)]
pub enum KataError {
    #[error(transparent)]
    Version(#[from] VersionError),
    #[error("cannot fetch the Kata archive")]
    Fetch(#[from] DownloadError),
    #[error("Kata is not installed, and no provisioner was found to download it from")]
    NoSource,
    #[error("cannot unpack the Kata archive")]
    Unpack(#[from] UnpackError),
    #[error(transparent)]
    State(#[from] StateError),
    #[error("cannot open the Kata archive")]
    Open(#[source] std::io::Error),
    #[error(
        "there is already a containerd template at {path}\nhint: add the kata-qemu-runtime-rs tables to it by hand, or remove it"
    )]
    ForeignTemplate { path: String },
}

/// The result of [`install`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Installed {
    pub changed: bool,
    pub current: bool,
}

/// Installs Kata. `may_replace` allows switching from another version.
/// On a running node, only an upgrade may do that.
pub fn install(
    root: &Root,
    kata: &Kata,
    k3s_version: &str,
    source: Option<&mut Fetcher<'_>>,
    may_replace: bool,
) -> Result<Installed, KataError> {
    let version = Version::new(root.path(BASE), &kata.version)?;
    let complete = Contents::read(&version.path())
        .is_some_and(|contents| contents.archive == kata.archive && contents.is_intact(&version.path()));
    let archive_path = format!("{BASE}/{}.archive", kata.version);
    if !complete {
        make_folder(&root.path(BASE))
            .map_err(|source| StateError::Write { path: root.path(BASE), source })?;
        version.make_room()?;
        let archive = root.path(&archive_path);
        match source {
            Some(source) => source.fetch(kata.archive, kata.archive_bytes, &archive)?,
            // It was downloaded already, but perhaps a power cut came before its digest was verified.
            None if digest_of(&archive).is_ok_and(|found| found == kata.archive) => {}
            None => return Err(KataError::NoSource),
        }
        version.clear_partial()?;
        let partial = version.open_partial()?;
        let file = File::open(&archive).map_err(KataError::Open)?;
        unpack(kata.archive, BufReader::with_capacity(256 << 10, file), &partial)?;
        version.complete()?;
    }
    // Also removes an archive that is left from before a crash.
    root.remove(&archive_path)?;
    version.clear_damaged()?;
    let was_current = version.is_current();
    let current = version.switch(may_replace)?;
    let configured = containerd::configure(root, k3s_version, may_replace)?;
    let modules: String = MODULE_NAMES.iter().map(|name| format!("{name}\n")).collect();
    root.write_if_other(MODULES, modules.as_bytes(), 0o644)?;
    Ok(Installed { changed: !complete || configured || (current && !was_current), current })
}

/// The version that this node uses.
pub fn current(root: &Root) -> Option<String> {
    Version::current(&root.path(BASE))
}

/// The state of Kata for the node's status. The service fills in `files` and `in_place_ms`.
pub fn state(root: &Root, k3s_version: &str) -> Option<KataSeen> {
    let version = current(root)?;
    let (path, text) = containerd::file(k3s_version);
    let written = root.read(&path).ok().flatten().is_some_and(|found| found == text.as_bytes());
    // After k3s has run, the configuration that it generated must include our file.
    let rendered = root.read(&format!("{CONTAINERD}/config.toml")).ok().flatten();
    let read = rendered.is_none_or(|rendered| {
        let rendered = String::from_utf8_lossy(&rendered);
        rendered.contains("config-v3.toml.d") || rendered.contains("kata-qemu-runtime-rs")
    });
    let kvm = OpenOptions::new().read(true).write(true).open(root.path("/dev/kvm")).is_ok();
    Some(KataSeen { version, files: false, kvm, in_place_ms: 0, handler: written && read })
}

/// Verifies all files of the current version.
pub fn files_are_intact(root: &Root) -> bool {
    let current = root.path(BASE).join("current");
    let Ok(folder) = fs::canonicalize(current) else { return false };
    Contents::read(&folder).is_some_and(|contents| contents.is_intact(&folder))
}

/// Loads the kernel modules. Errors are ignored: a module may be built in or be for another CPU.
pub async fn load_modules(root: &Root) {
    if !root.is_system() {
        return;
    }
    for name in MODULE_NAMES {
        let loaded = tokio::process::Command::new("modprobe").args(["-q", name]).status().await;
        if !loaded.is_ok_and(|status| status.success()) {
            tracing::debug!(module = name, "not loaded");
        }
    }
}

#[cfg(test)]
pub(crate) mod testing {
    /// A ustar header.
    pub(crate) fn header(path: &str, kind: char, size: usize, link: &str) -> Vec<u8> {
        let mut header = vec![0; 512];
        header[..path.len()].copy_from_slice(path.as_bytes());
        header[100..108].copy_from_slice(b"0000755\0");
        header[124..136].copy_from_slice(format!("{size:011o}\0").as_bytes());
        header[156] = kind as u8;
        header[157..157 + link.len()].copy_from_slice(link.as_bytes());
        header[257..265].copy_from_slice(b"ustar\x0000");
        header[148..156].fill(b' ');
        let sum: u32 = header.iter().map(|byte| u32::from(*byte)).sum();
        header[148..156].copy_from_slice(format!("{sum:06o}\0 ").as_bytes());
        header
    }

    /// Path, kind, and text or link target.
    pub(crate) fn tar(entries: &[(&str, char, &str)]) -> Vec<u8> {
        let mut bytes = Vec::new();
        for (path, kind, text) in entries {
            let is_link = matches!(kind, '1' | '2');
            let (body, link) = if is_link { ("", *text) } else { (*text, "") };
            bytes.extend(header(path, *kind, body.len(), link));
            bytes.extend(body.as_bytes());
            bytes.resize(bytes.len().next_multiple_of(512), 0);
        }
        bytes.resize(bytes.len() + 1024, 0);
        bytes
    }

    pub(crate) fn zst(bytes: &[u8]) -> Vec<u8> {
        zstd::bulk::compress(bytes, 1).unwrap()
    }
}

#[cfg(test)]
mod tests {
    use super::testing::{tar, zst};
    use super::*;
    use crate::node::artifacts::download::tests::MemoryArtifacts;
    use crate::testing::{files_below, scratch};
    use muster_protocol::ids::Digest;
    use muster_protocol::manifest::KataRequire;
    use std::collections::BTreeMap;
    use std::os::unix::fs::MetadataExt;
    use std::path::PathBuf;

    const K3S: &str = "v1.36.3+k3s1";
    const SHIM: &str = "opt/kata/runtime-rs/bin/containerd-shim-kata-v2";

    fn archive(version: &str) -> (Kata, Vec<u8>) {
        let bytes = zst(&tar(&[(SHIM, '0', &format!("shim {version}")), ("opt/kata/VERSION", '0', version)]));
        let kata = Kata {
            version: version.into(),
            archive: Digest::of(&bytes),
            archive_bytes: bytes.len() as u64,
            require: KataRequire::Files,
            stand_in: None,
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
        assert_eq!(
            run(&root, &kata, &mut artifacts, false).unwrap(),
            Installed { changed: true, current: true }
        );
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
                drop(fs::write(
                    base(root).join("4.1.0.archive"),
                    b"other bytes, and too many of them".repeat(50),
                ))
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
        let recorded =
            concat!(env!("CARGO_MANIFEST_DIR"), "/tests/fixtures/k3s/containerd-config-rendered.toml");
        root.write(&rendered, &fs::read(recorded).unwrap(), 0o644).unwrap();
        assert!(state(&root, K3S).unwrap().handler);
        root.write(&rendered, b"version = 3\n", 0o644).unwrap();
        assert!(!state(&root, K3S).unwrap().handler);
    }
}
