//! Registers the files of a k3s directory, for each architecture.

use super::BuildArgs;
use super::inspect::{STAND_IN, elf_arch, stand_in};
use crate::api::artifacts::{ArtifactFile, ArtifactKind, ArtifactRow};
use crate::cli::clock::now_unix_ms;
use crate::image::k3s::{K3sFile, place, program};
use crate::store::artifacts::put_file;
use anyhow::{Context, ensure};
use muster_protocol::ids::Arch;
use std::io::Read as _;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

/// `source` has the released files of one or more architectures, or a directory for each.
pub(super) fn rows(
    build: &BuildArgs,
    source: &Path,
    version: &str,
    artifacts: &Path,
) -> anyhow::Result<Vec<ArtifactRow>> {
    let own = Arch::ALL.iter().map(|arch| (Some(*arch), source.join(arch.word())));
    let mut folders: Vec<(Option<Arch>, PathBuf)> = own.filter(|(_, path)| path.is_dir()).collect();
    if folders.is_empty() {
        folders.push((build.arch, source.into()));
    } else if let Some(asked) = build.arch {
        folders.retain(|(arch, _)| *arch == Some(asked));
        let source = source.display();
        ensure!(!folders.is_empty(), "`{source}` has no directory `{asked}` for the requested architecture");
    }
    let mut programs = Vec::new();
    for (arch, folder) in folders {
        programs
            .extend(programs_in(&folder, arch)?.into_iter().map(|(arch, name)| (arch, folder.clone(), name)));
    }
    let mut rows = Vec::new();
    for (arch, source, program) in programs {
        let stand_in = stand_in(build, Some(&source))?;
        let as_it_is = build.any_version || stand_in.is_some();
        let mut files = Vec::new();
        Folder { arch, source: &source, program, as_it_is, artifacts }.add(Path::new(""), &mut files)?;
        rows.push(ArtifactRow {
            stand_in,
            any_version: build.any_version,
            ..ArtifactRow::new(ArtifactKind::K3s, arch, version, files, now_unix_ms())
        });
    }
    Ok(rows)
}

/// The architectures whose k3s program is in this directory, each with the program's name.
fn programs_in(folder: &Path, asked: Option<Arch>) -> anyhow::Result<Vec<(Arch, &'static str)>> {
    let plain = folder.join("k3s");
    let mut found = Vec::new();
    if plain.is_file() {
        let mut head = Vec::new();
        let file =
            std::fs::File::open(&plain).with_context(|| format!("cannot open `{}`", plain.display()))?;
        file.take(64).read_to_end(&mut head)?;
        // A script runs on any architecture.
        let archs = elf_arch(&head).map_or_else(|| Arch::ALL.to_vec(), |arch| vec![arch]);
        found.extend(archs.into_iter().map(|arch| (arch, "k3s")));
    }
    for arch in Arch::ALL.iter().copied().filter(|arch| program(*arch) != "k3s") {
        if folder.join(program(arch)).is_file() {
            found.retain(|(of, _)| *of != arch);
            found.push((arch, program(arch)));
        }
    }
    ensure!(!found.is_empty(), "`{}` has no file `k3s`", folder.display());
    if let Some(asked) = asked {
        found.retain(|(arch, _)| *arch == asked);
        ensure!(!found.is_empty(), "`{}` is not a program for {asked}", plain.display());
    }
    Ok(found)
}

struct Folder<'a> {
    arch: Arch,
    source: &'a Path,
    program: &'a str,
    /// Also take files that k3s does not use.
    as_it_is: bool,
    artifacts: &'a Path,
}

impl Folder<'_> {
    /// Adds every file that these nodes need, with its path there.
    fn add(&self, below: &Path, files: &mut Vec<ArtifactFile>) -> anyhow::Result<()> {
        let here = self.source.join(below);
        let cannot_read = |path: &Path| format!("cannot read `{}`", path.display());
        let entries = std::fs::read_dir(&here).with_context(|| cannot_read(&here))?;
        let mut names: Vec<_> =
            entries.collect::<Result<Vec<_>, _>>()?.iter().map(|entry| entry.file_name()).collect();
        names.sort();
        for name in names {
            let below = below.join(&name);
            let path = self.source.join(&below);
            // Links are followed, because the directory may consist of links into a cache.
            let metadata = std::fs::metadata(&path).with_context(|| cannot_read(&path))?;
            if metadata.is_dir() {
                self.add(&below, files)?;
                continue;
            }
            if !metadata.is_file() || name == STAND_IN {
                continue;
            }
            let text = below.to_str();
            let text = text.with_context(|| format!("`{}` has a name that is not UTF-8", path.display()))?;
            let to = match place(text, self.program, self.arch) {
                K3sFile::At(to) => to,
                K3sFile::Nowhere => continue,
                K3sFile::Unknown if self.as_it_is => text.into(),
                K3sFile::Unknown => anyhow::bail!(
                    "k3s does not use the file `{}`\nhint: container image archives belong in `{}`; --any-version takes the directory as it is",
                    path.display(),
                    self.source.join("images").display()
                ),
            };
            // Downloads are not executable.
            let mode = if to == "k3s" { 0o755 } else { metadata.permissions().mode() & 0o777 };
            files.push(put_file(self.artifacts, &path, &to, mode)?);
        }
        Ok(())
    }
}
