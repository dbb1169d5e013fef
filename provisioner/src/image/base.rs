//! Reads the base parts of a boot image: the directory that `images/netboot/build.sh` makes, with its manifest.
//!
//! The digest of every file is checked. So an incomplete copy is refused here, and not only
//! by a machine's firmware.

use crate::api::recipe::Kernel;
use anyhow::{Context, ensure};
use muster_protocol::ids::{Arch, Digest};
use serde::Deserialize;
use std::collections::BTreeMap;
use std::path::Path;

/// Kernel, stub, loader and base initramfs of one architecture.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BaseParts {
    pub arch: Arch,
    /// As `uname -r` prints it. It must match the kernel modules of the node image.
    pub kernel_release: String,
    pub kernel: Kernel,
    /// The branch of `[image] spark`, if the kernel is Ubuntu's.
    pub spark: Option<String>,
    pub linux: Vec<u8>,
    /// An uncompressed archive. Empty for arm64.
    pub microcode: Vec<u8>,
    /// Compressed archive, without the agent.
    pub initrd: Vec<u8>,
    pub stub: Vec<u8>,
    /// systemd-boot, for the ESP.
    pub loader: Vec<u8>,
}

#[derive(Deserialize)]
struct Manifest {
    arch: Arch,
    kernel_release: String,
    #[serde(default)]
    kernel: Kernel,
    spark: Option<u32>,
    files: BTreeMap<String, Listed>,
}

#[derive(Deserialize)]
struct Listed {
    sha256: Digest,
}

/// Only for x86-64.
const MICROCODE: &str = "microcode.cpio";

pub fn read(folder: &Path) -> anyhow::Result<BaseParts> {
    let path = folder.join("manifest.json");
    let manifest: Manifest = serde_json::from_slice(&read_file(&path)?)
        .with_context(|| format!("`{}` is not a manifest of base parts", path.display()))?;
    let file = |name: &str| checked(folder, name, &manifest);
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
        spark: manifest.spark.map(|branch| branch.to_string()),
    })
}

fn checked(folder: &Path, name: &str, manifest: &Manifest) -> anyhow::Result<Vec<u8>> {
    let unlisted = || format!("the manifest in `{}` does not list `{name}`", folder.display());
    let want = manifest.files.get(name).with_context(unlisted)?.sha256;
    let path = folder.join(name);
    let content = read_file(&path)?;
    let have = Digest::of(&content);
    let hint = "hint: copy or build the directory again";
    ensure!(have == want, "`{}` has the digest {have}, its manifest says {want}\n{hint}", path.display());
    Ok(content)
}

fn read_file(path: &Path) -> anyhow::Result<Vec<u8>> {
    let hint = "hint: images/netboot/build.sh builds the base parts of a boot image";
    std::fs::read(path).with_context(|| format!("cannot read `{}`\n{hint}", path.display()))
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
        assert!(read(folder.path()).unwrap_err().to_string().starts_with("cannot read"), "listed, but lost");
    }

    #[test]
    fn a_changed_file_is_refused() {
        let folder = folder();
        std::fs::write(folder.path().join("linux"), "linu").unwrap();
        assert!(read(folder.path()).unwrap_err().to_string().contains("linux` has the digest"));
    }

    #[test]
    fn a_missing_manifest_says_how_to_make_one() {
        let refused = read(Path::new("/nonexistent")).unwrap_err();
        assert!(refused.to_string().contains("images/netboot/build.sh"), "{refused}");
    }
}
