//! Keeps the list of an OS image's packages, and asks Debian for newer ones.

use super::parts::{self, Parts};
use crate::api::artifacts::{ArtifactFile, ArtifactRow};
use crate::api::recipe::Kernel;
use crate::store::artifacts::{self, put_bytes};
use anyhow::{Context, ensure};
use muster_protocol::ids::Arch;
use serde::Serialize;
use serde_json::Value;
use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;

/// A file of the node image's artifact, with lines of `NAME=VERSION`.
const LIST: &str = "packages";
const SCRIPT: &str = "recipes/scripts/debian13.sh";

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub(crate) struct PackageUpdate {
    pub(crate) name: String,
    pub(crate) from: String,
    pub(crate) to: String,
}

/// The boot image's part has the kernel, firmware and microcode. `None` if the parts name no packages.
pub(super) fn save_package_list(parts: &Parts, folder: &Path) -> anyhow::Result<Option<ArtifactFile>> {
    let mut lines = BTreeSet::new();
    for path in [parts.node_image.with_file_name("manifest.json"), parts.netboot.join("manifest.json")] {
        let manifest: Value = serde_json::from_slice(&std::fs::read(path)?)?;
        let Some(packages) = manifest["packages"].as_object() else { return Ok(None) };
        lines.extend(
            packages.iter().filter_map(|(name, version)| Some(format!("{name}={}\n", version.as_str()?))),
        );
    }
    let text = String::from_iter(lines);
    Ok((!text.is_empty()).then(|| put_bytes(folder, text.as_bytes(), LIST, 0o644)).transpose()?)
}

/// `None` if the image has no list. Debian is asked even then, because a build would need it.
pub(crate) fn find_package_updates(
    folder: &Path,
    image: Option<&ArtifactRow>,
    arch: Arch,
    kernel: Kernel,
) -> anyhow::Result<Option<Vec<PackageUpdate>>> {
    let script = parts::folders(None).into_iter().map(|it| it.join(SCRIPT)).find(|script| script.is_file());
    let script =
        script.with_context(|| format!("this host lacks `{SCRIPT}` of the Debian package `muster`"))?;
    std::fs::read_dir(folder).context("only root on the provisioner's host can read the image's packages")?;
    let file = image.and_then(|row| row.file(LIST));
    let list = file.and_then(|file| std::fs::read_to_string(artifacts::path(folder, &file.digest)).ok());
    let output = Command::new("bash")
        .arg(script)
        .args(["outdated", arch.word()])
        .args(list.iter().flat_map(|text| text.lines()))
        .env("MUSTER_IMAGE_KERNEL", kernel.word())
        .output()
        .context("cannot run `bash`")?;
    let log = String::from_utf8_lossy(&output.stderr);
    ensure!(
        output.status.success(),
        "{}",
        log.lines().rfind(|line| !line.starts_with("hint:")).unwrap_or("apt has failed")
    );
    let parse = |line: &str| match line.split(' ').collect::<Vec<_>>()[..] {
        [name, from, to] => Ok(PackageUpdate { name: name.into(), from: from.into(), to: to.into() }),
        _ => Err(anyhow::anyhow!("`{SCRIPT}` has printed `{line}`")),
    };
    list.map(|_| String::from_utf8_lossy(&output.stdout).lines().map(parse).collect()).transpose()
}
