//! Reads the base parts of a boot image: the directory that `images/netboot/build.sh` makes, with its manifest.
//!
//! The digest of every file is checked. So an incomplete copy is refused here, and not only
//! by a machine's firmware.

use crate::api::recipe::Kernel;
use muster_protocol::ids::{Arch, Digest};
use serde::Deserialize;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

/// Kernel, stub, loader and base initramfs of one architecture.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BaseParts {
    pub arch: Arch,
    /// As `uname -r` prints it. It must match the kernel modules of the node image.
    pub kernel_release: String,
    pub kernel: Kernel,
    pub linux: Vec<u8>,
    /// An uncompressed archive. Empty for arm64.
    pub microcode: Vec<u8>,
    /// Compressed archive, without the agent.
    pub initrd: Vec<u8>,
    pub stub: Vec<u8>,
    /// systemd-boot, for the ESP.
    pub loader: Vec<u8>,
}

#[derive(Debug, thiserror::Error)]
pub enum BaseError {
    #[error("cannot read `{}`\nhint: images/netboot/build.sh builds the base parts of a boot image", path.display())]
    Read { path: PathBuf, source: std::io::Error },
    #[error("`{}` is not a manifest of base parts", path.display())]
    Manifest { path: PathBuf, source: serde_json::Error },
    #[error("the manifest in `{}` does not list `{name}`", folder.display())]
    Unlisted { folder: PathBuf, name: &'static str },
    #[error("`{}` has the digest {have}, its manifest says {want}\nhint: copy or build the directory again", path.display())]
    Digest { path: PathBuf, have: Digest, want: Digest },
}

#[derive(Deserialize)]
struct Manifest {
    arch: Arch,
    kernel_release: String,
    #[serde(default)]
    kernel: Kernel,
    files: BTreeMap<String, Listed>,
}

#[derive(Deserialize)]
struct Listed {
    sha256: Digest,
}

/// Only for x86-64.
const MICROCODE: &str = "microcode.cpio";

pub fn read(folder: &Path) -> Result<BaseParts, BaseError> {
    let path = folder.join("manifest.json");
    let text = std::fs::read(&path).map_err(|source| BaseError::Read { path: path.clone(), source })?;
    let manifest: Manifest =
        serde_json::from_slice(&text).map_err(|source| BaseError::Manifest { path, source })?;
    let file = |name: &'static str| checked(folder, name, &manifest);
    let microcode = manifest.files.contains_key(MICROCODE).then(|| file(MICROCODE));
    Ok(BaseParts {
        microcode: microcode.transpose()?.unwrap_or_default(),
        linux: file("linux")?,
        initrd: file("initrd.base.zst")?,
        stub: file("stub.efi")?,
        loader: file("systemd-boot.efi")?,
        arch: manifest.arch,
        kernel_release: manifest.kernel_release,
        kernel: manifest.kernel,
    })
}

fn checked(folder: &Path, name: &'static str, manifest: &Manifest) -> Result<Vec<u8>, BaseError> {
    let Some(listed) = manifest.files.get(name) else {
        return Err(BaseError::Unlisted { folder: folder.to_owned(), name });
    };
    let path = folder.join(name);
    let content = std::fs::read(&path).map_err(|source| BaseError::Read { path: path.clone(), source })?;
    match Digest::of(&content) {
        have if have == listed.sha256 => Ok(content),
        have => Err(BaseError::Digest { path, have, want: listed.sha256 }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tempfile::TempDir;

    fn folder() -> TempDir {
        folder_with(&["linux", "initrd.base.zst", "stub.efi", "systemd-boot.efi"])
    }

    fn folder_with(names: &[&str]) -> TempDir {
        let temporary = tempfile::tempdir().unwrap();
        let folder = temporary.path();
        let mut files = Vec::new();
        for name in names {
            std::fs::write(folder.join(name), name).unwrap();
            files.push(format!(r#""{name}": {{"size": 1, "sha256": "{}"}}"#, Digest::of(name.as_bytes())));
        }
        let manifest = format!(
            r#"{{"arch": "aarch64", "kernel_release": "6.12.1-arm64", "packages": {{}}, "files": {{{}}}}}"#,
            files.join(",")
        );
        std::fs::write(folder.join("manifest.json"), manifest).unwrap();
        temporary
    }

    #[test]
    fn a_whole_folder_is_read() {
        let folder = folder();
        let base = read(folder.path()).unwrap();
        assert_eq!((base.arch, base.kernel_release.as_str()), (Arch::Aarch64, "6.12.1-arm64"));
        assert_eq!(base.loader, b"systemd-boot.efi");
        assert!(base.microcode.is_empty());
    }

    #[test]
    fn microcode_is_read_where_there_is_some() {
        let folder =
            folder_with(&["linux", "initrd.base.zst", "stub.efi", "systemd-boot.efi", "microcode.cpio"]);
        assert_eq!(read(folder.path()).unwrap().microcode, b"microcode.cpio");
        std::fs::remove_file(folder.path().join("microcode.cpio")).unwrap();
        assert!(matches!(read(folder.path()), Err(BaseError::Read { .. })), "listed, but lost");
    }

    #[test]
    fn a_changed_file_is_refused() {
        let folder = folder();
        std::fs::write(folder.path().join("linux"), "linu").unwrap();
        assert!(
            matches!(read(folder.path()), Err(BaseError::Digest { path, .. }) if path.ends_with("linux"))
        );
    }

    #[test]
    fn a_missing_manifest_says_how_to_make_one() {
        let refused = read(Path::new("/nonexistent")).unwrap_err();
        assert!(refused.to_string().contains("images/netboot/build.sh"), "{refused}");
    }
}
