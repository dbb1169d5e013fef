//! Installs k3s's files in `/var/lib/muster/k3s/<version>/`.

use crate::durable::{make_folder, remove_if_there, sync_folder};
use crate::node::artifacts::download::{DownloadError, Fetcher, digest_of};
use crate::node::artifacts::versions::{Version, VersionError};
use crate::node::k3s::program::{ProgramError, check_version};
use crate::state::Root;
use muster_protocol::manifest::{K3s, PlacedFile};
use std::fs;
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Component, Path, PathBuf};

pub(crate) const BASE: &str = "/var/lib/muster/k3s";
/// The `k3s` that this node uses.
pub(crate) const K3S: &str = "/var/lib/muster/k3s/current/k3s";
/// k3s imports image archives from this directory. Files in `images/` are linked here.
const IMAGES: &str = "/var/lib/rancher/k3s/agent/images";

#[derive(Debug, thiserror::Error)]
pub(crate) enum PlaceError {
    #[error(transparent)]
    Version(#[from] VersionError),
    #[error("`{path}` in the manifest is not a safe relative path")]
    Path { path: String },
    #[error("cannot fetch {path}")]
    Fetch { path: String, source: DownloadError },
    #[error("{path} is missing, and no provisioner was found to download it from")]
    NoSource { path: String },
    #[error(transparent)]
    Program(#[from] ProgramError),
    #[error("cannot install {}", path.display())]
    Io { path: PathBuf, source: io::Error },
}

/// Installs k3s. `may_replace` allows switching from another version. On a running node, only an upgrade may do that.
/// Returns whether the next start of k3s uses the wanted version.
pub(crate) fn place(
    root: &Root,
    wanted: &K3s,
    source: Option<&mut Fetcher<'_>>,
    may_replace: bool,
) -> Result<bool, PlaceError> {
    let version = Version::new(root.path(BASE), &wanted.version)?;
    for file in &wanted.files {
        check_path(&file.path)?;
    }
    if !wanted.files.iter().all(|file| is_intact(&version.path(), file)) {
        fill(&version, wanted, source)?;
    }
    activate(root, wanted, may_replace)
}

/// The last step of [`place`], for files that are verified.
pub(crate) fn activate(root: &Root, wanted: &K3s, may_replace: bool) -> Result<bool, PlaceError> {
    let version = Version::new(root.path(BASE), &wanted.version)?;
    let current = version.switch(may_replace)?;
    if current {
        link_images(root, &version.path(), wanted)?;
    }
    Ok(current)
}

fn fill(version: &Version, wanted: &K3s, mut source: Option<&mut Fetcher<'_>>) -> Result<(), PlaceError> {
    let partial = version.open_partial()?;
    version.make_room()?;
    for file in &wanted.files {
        let to = partial.join(&file.path);
        let io = |source| PlaceError::Io { path: to.clone(), source };
        if let Some(folder) = to.parent() {
            make_folder(folder).map_err(io)?;
        }
        if is_intact(&partial, file) {
            continue;
        }
        let kept = version.path().join(&file.path);
        if is_intact(&version.path(), file) && fs::hard_link(&kept, &to).is_ok() {
            continue;
        }
        let Some(source) = source.as_deref_mut() else {
            return Err(PlaceError::NoSource { path: file.path.clone() });
        };
        source
            .fetch(file.digest, file.bytes, &to)
            .map_err(|source| PlaceError::Fetch { path: file.path.clone(), source })?;
        fs::set_permissions(&to, fs::Permissions::from_mode(file.mode & 0o777)).map_err(io)?;
    }
    // A complete directory is never checked again.
    check_version(&partial.join("k3s"), wanted)?;
    Ok(version.complete()?)
}

/// Whether the file exists with the right mode and contents.
fn is_intact(folder: &Path, file: &PlacedFile) -> bool {
    let path = folder.join(&file.path);
    let fits = path.symlink_metadata().is_ok_and(|found| {
        found.is_file()
            && found.len() == file.bytes
            && found.permissions().mode() & 0o7777 == file.mode & 0o777
    });
    fits && digest_of(&path).is_ok_and(|digest| digest == file.digest)
}

fn link_images(root: &Root, from: &Path, wanted: &K3s) -> Result<(), PlaceError> {
    for file in &wanted.files {
        let Some(name) = file.path.strip_prefix("images/") else { continue };
        let folder = root.path(IMAGES);
        let (kept, to) = (from.join(&file.path), folder.join(name));
        let done = (|| {
            make_folder(to.parent().unwrap_or(&folder))?;
            use std::os::unix::fs::MetadataExt;
            if let (Ok(a), Ok(b)) = (fs::metadata(&kept), fs::metadata(&to))
                && (a.dev(), a.ino()) == (b.dev(), b.ino())
            {
                return Ok(());
            }
            remove_if_there(&to)?;
            // In tests, these directories may be on different file systems. Then copy the file.
            fs::hard_link(&kept, &to).or_else(|_| fs::copy(&kept, &to).map(drop))?;
            sync_folder(&folder)
        })();
        done.map_err(|source| PlaceError::Io { path: to, source })?;
    }
    Ok(())
}

fn check_path(path: &str) -> Result<(), PlaceError> {
    let plain = |part: Component<'_>| matches!(part, Component::Normal(_));
    if path.is_empty() || path.ends_with('/') || !Path::new(path).components().all(plain) {
        return Err(PlaceError::Path { path: path.into() });
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::artifacts::download::tests::MemoryArtifacts;
    use crate::testing::{Cluster, scratch};
    use muster_protocol::ids::Digest;
    use std::os::unix::fs::MetadataExt;

    const BINARY: &[u8] = b"k3s binary";
    const IMAGE: &[u8] = b"pause image";

    fn wanted() -> K3s {
        let mut k3s = Cluster::new().manifest(1).k3s;
        k3s.files.push(PlacedFile {
            path: "images/airgap.tar".into(),
            mode: 0o644,
            digest: Digest::of(IMAGE),
            bytes: IMAGE.len() as u64,
        });
        k3s
    }

    fn run(
        root: &Root,
        wanted: &K3s,
        artifacts: &mut MemoryArtifacts,
        may_replace: bool,
    ) -> Result<bool, PlaceError> {
        let mut source = Fetcher { source: artifacts, progress: &mut |_, _| {} };
        place(root, wanted, Some(&mut source), may_replace)
    }

    fn artifacts() -> MemoryArtifacts {
        MemoryArtifacts::new(vec![BINARY.to_vec(), IMAGE.to_vec()])
    }

    #[test]
    fn files_are_placed_once_and_then_left_alone() {
        let (root, mut artifacts) = (scratch(), artifacts());
        assert!(run(&root, &wanted(), &mut artifacts, false).unwrap());
        let binary = root.path("/var/lib/muster/k3s/current/k3s");
        assert_eq!(fs::read(&binary).unwrap(), BINARY);
        assert_eq!(fs::metadata(&binary).unwrap().permissions().mode() & 0o777, 0o755);
        assert_eq!(fs::read(root.path(IMAGES).join("airgap.tar")).unwrap(), IMAGE);
        let inode = fs::metadata(&binary).unwrap().ino();
        let asked = artifacts.asked;
        assert!(run(&root, &wanted(), &mut artifacts, false).unwrap());
        assert!(place(&root, &wanted(), None, false).unwrap());
        assert_eq!(fs::metadata(&binary).unwrap().ino(), inode);
        assert_eq!(artifacts.asked, asked);
    }

    #[test]
    fn one_damaged_file_is_fetched_again_and_the_others_are_kept() {
        let (root, mut artifacts) = (scratch(), artifacts());
        run(&root, &wanted(), &mut artifacts, false).unwrap();
        let image = fs::metadata(root.path(IMAGES).join("airgap.tar")).unwrap().ino();
        fs::write(root.path("/var/lib/muster/k3s/current/k3s"), b"k3s bXnary").unwrap();
        let asked = artifacts.asked;
        run(&root, &wanted(), &mut artifacts, false).unwrap();
        assert_eq!(artifacts.asked, asked + 1);
        assert_eq!(fs::read(root.path("/var/lib/muster/k3s/current/k3s")).unwrap(), BINARY);
        assert_eq!(fs::metadata(root.path(IMAGES).join("airgap.tar")).unwrap().ino(), image);
    }

    #[test]
    fn another_version_is_placed_beside_and_not_switched_to() {
        let (root, mut artifacts) = (scratch(), artifacts());
        run(&root, &wanted(), &mut artifacts, false).unwrap();
        let newer = K3s { version: "v1.37.0+k3s1".into(), ..wanted() };
        assert!(!run(&root, &newer, &mut artifacts, false).unwrap());
        assert_eq!(Version::current(&root.path(BASE)).as_deref(), Some("v1.36.3+k3s1"));
        assert!(run(&root, &newer, &mut artifacts, true).unwrap());
    }

    #[test]
    fn a_k3s_of_another_version_is_not_installed_unless_that_is_allowed() {
        let root = scratch();
        let script = b"#!/bin/sh\necho 'k3s version v1.30.0+k3s1 (abc)'\n";
        let mut artifacts = MemoryArtifacts::new(vec![script.to_vec(), IMAGE.to_vec()]);
        let mut other = K3s { any_version: false, ..wanted() };
        other.files[0].digest = Digest::of(script);
        other.files[0].bytes = script.len() as u64;
        for _ in 0..2 {
            let refused = run(&root, &other, &mut artifacts, true);
            assert!(matches!(refused, Err(PlaceError::Program(_))), "{refused:?}");
            assert!(!root.exists("/var/lib/muster/k3s/current"));
        }
        let allowed = K3s { any_version: true, ..other };
        assert!(run(&root, &allowed, &mut artifacts, true).unwrap());
    }

    #[test]
    fn without_a_provisioner_what_is_missing_is_said() {
        let root = scratch();
        let missing = place(&root, &wanted(), None, true);
        assert!(matches!(missing, Err(PlaceError::NoSource { .. })));
        assert!(!root.exists("/var/lib/muster/k3s/current"));
    }

    #[test]
    fn no_file_leaves_its_directory() {
        let (root, mut artifacts) = (scratch(), artifacts());
        for bad in ["", "/etc/passwd", "../x", "a/../../x", "a/"] {
            let mut k3s = wanted();
            k3s.files[0].path = bad.into();
            assert!(matches!(run(&root, &k3s, &mut artifacts, true), Err(PlaceError::Path { .. })), "{bad}");
        }
    }
}
