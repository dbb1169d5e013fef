//! Installs Kata Containers before k3s first starts, so that k3s need not restart for it.
//!
//! The archive is verified and unpacked into a new directory, the symlink `current` is switched, and a drop-in
//! file configures containerd. This can run again at any time: it changes nothing that is right, and repairs
//! what a crash has left.

/// containerd's configuration for Kata.
pub(crate) mod containerd;
/// The files that the shim needs.
pub mod layout;
/// The drop-in file with Kata's settings.
mod settings;
/// The size of `/dev/shm`.
pub(crate) mod shm;
/// Unpacks the archive into a directory.
pub mod unpack;
/// Notices changed files, and kata-deploy.
pub(crate) mod watch;

use crate::durable::make_folder;
use crate::node::artifacts::download::{DownloadError, Fetcher, digest_of};
use crate::node::artifacts::versions::{Version, VersionError};
use crate::state::{Root, StateError};
use containerd::CONTAINERD;
use muster_protocol::manifest::{KVM, Kata, VSOCK};
use muster_protocol::status::KataSeen;
use std::fs::{self, File};
use std::io::BufReader;
use std::path::Path;
use unpack::{Contents, UnpackError, unpack};

pub const BASE: &str = "/var/lib/muster/kata";
const CURRENT: &str = "/var/lib/muster/kata/current";
const MODULES: &str = "/run/modules-load.d/50-muster-kata.conf";
/// The host's kernel modules that Kata needs.
pub(crate) const MODULE_NAMES: &[&str] = &["vhost_vsock", "vhost_net", "kvm_intel", "kvm_amd"];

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
    #[error(
        "the Kata archive has no {path}\nhint: on the provisioner, run muster fetch, or register Kata's kata-static archive with muster image build --kata FILE"
    )]
    Incomplete { path: String },
    #[error(
        "/var has {} MiB free, but Kata needs {} MiB\nhint: on the node, delete unused container images with k3s crictl rmi --prune",
        free >> 20,
        needed >> 20
    )]
    NoRoom { free: u64, needed: u64 },
    #[error(transparent)]
    State(#[from] StateError),
    #[error("cannot open the Kata archive")]
    Open(#[source] std::io::Error),
    #[error(
        "a containerd template already exists at {path}\nhint: add the kata-qemu-runtime-rs tables to it manually, or remove it"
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
        version.clear_partial()?;
        let archive = root.path(&archive_path);
        check_room(root.free_bytes(), kata.archive_bytes, archive.metadata().map_or(0, |found| found.len()))?;
        match source {
            Some(source) => source.fetch(kata.archive, kata.archive_bytes, &archive)?,
            // It was downloaded already, but perhaps a power cut came before its digest was verified.
            None if digest_of(&archive).is_ok_and(|found| found == kata.archive) => {}
            None => return Err(KataError::NoSource),
        }
        if let Err(error) = unpack_checked(kata, &archive, &version.open_partial()?) {
            // It may have filled the disk.
            version.clear_partial()?;
            return Err(error);
        }
        if version.path().exists() {
            tracing::warn!(
                "restoring modified Kata files from the archive; put settings in cluster.toml instead"
            );
        }
        version.complete()?;
    }
    let tuned = settings::write(root, &format!("{BASE}/{}", kata.version), &kata.settings)?;
    // Also removes an archive that is left from before a crash.
    root.remove(&archive_path)?;
    version.clear_damaged()?;
    let activated = activate(root, kata, k3s_version, may_replace)?;
    Ok(Installed { changed: !complete || tuned || activated.changed, ..activated })
}

/// The last step of [`install`], for files that are verified.
pub(crate) fn activate(
    root: &Root,
    kata: &Kata,
    k3s_version: &str,
    may_replace: bool,
) -> Result<Installed, KataError> {
    let version = Version::new(root.path(BASE), &kata.version)?;
    let was_current = version.is_current();
    let current = version.switch(may_replace)?;
    let configured = containerd::configure(root, k3s_version, &kata.settings, may_replace)?;
    let modules: String = MODULE_NAMES.iter().map(|name| format!("{name}\n")).collect();
    root.write_if_other(MODULES, modules.as_bytes(), 0o644)?;
    Ok(Installed { changed: configured || (current && !was_current), current })
}

/// There must be room for the archive three times: for itself, for the files that are unpacked from it, and as a reserve
/// for etcd and the kubelet. Unknown free space stops nothing: writing then reports what is wrong.
fn check_room(free: Option<u64>, archive_bytes: u64, downloaded: u64) -> Result<(), KataError> {
    let needed = archive_bytes.saturating_mul(3).saturating_sub(downloaded);
    free.filter(|free| *free < needed).map_or(Ok(()), |free| Err(KataError::NoRoom { free, needed }))
}

fn unpack_checked(kata: &Kata, archive: &Path, into: &Path) -> Result<(), KataError> {
    let file = File::open(archive).map_err(KataError::Open)?;
    unpack(kata.archive, BufReader::with_capacity(256 << 10, file), into)?;
    // An older version was applied before it was refused. It must not keep k3s from starting after a reinstall.
    let missing = layout::missing(into).filter(|_| Kata::is_supported(&kata.version));
    missing.map_or(Ok(()), |path| Err(KataError::Incomplete { path }))
}

/// Gives the settings to the version in use, which may be older than the manifest's.
pub(crate) fn write_settings(root: &Root, kata: &Kata) -> Result<bool, StateError> {
    containerd::update_annotations(root, &kata.settings)?;
    Ok(root.path(CURRENT).join(layout::CONFIG).exists() && settings::write(root, CURRENT, &kata.settings)?)
}

/// The version that this node uses.
pub fn current(root: &Root) -> Option<String> {
    Version::current(&root.path(BASE))
}

/// The state of Kata for the node's status. The service fills in `files` and `in_place_ms`.
pub fn state(root: &Root, k3s_version: &str) -> Option<KataSeen> {
    let version = current(root)?;
    let written = containerd::is_written(root, k3s_version);
    // After k3s has run, the configuration that it generated must include our file.
    let rendered = root.read(&format!("{CONTAINERD}/config.toml")).ok().flatten();
    let read = rendered.is_none_or(|rendered| {
        let rendered = String::from_utf8_lossy(&rendered);
        rendered.contains("config-v3.toml.d") || rendered.contains("kata-qemu-runtime-rs")
    });
    let (kvm, vsock) = (root.can_open(KVM), Some(root.can_open(VSOCK)));
    Some(KataSeen { version, files: false, kvm, vsock, in_place_ms: 0, handler: written && read })
}

/// Verifies all files of the current version.
pub fn files_are_intact(root: &Root) -> bool {
    let Ok(folder) = fs::canonicalize(root.path(CURRENT)) else { return false };
    Contents::read(&folder).is_some_and(|contents| contents.is_intact(&folder))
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

    /// The smallest archive that is accepted.
    pub(crate) fn release(version: &str) -> Vec<u8> {
        let [shim, config] =
            [super::layout::SHIM, super::layout::CONFIG].map(|path| format!("opt/kata/{path}"));
        zst(&tar(&[
            (&shim, '0', &format!("shim {version}")),
            (&config, '0', ""),
            ("opt/kata/VERSION", '0', version),
        ]))
    }
}

#[cfg(test)]
mod tests;
