//! Reads the files of `[[manifests]]` on the operator's host.

use super::documents::list_objects;
use super::packing::{MAX_FILES, SizeBudget, pack_text};
use crate::api::workloads::{ListedFile, Listings, WorkloadUpload};
use crate::config::checked::WorkloadSource;
use crate::config::text::decode;
use anyhow::{Context, ensure};
use muster_protocol::ids::Digest;
use muster_protocol::workloads::MAX_FILE_BYTES;
use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

/// The files as they were read, not yet checked.
#[derive(Debug, Default)]
pub struct LocalFiles {
    /// It lacks the entries whose path does not exist on this host.
    pub listings: Listings,
    texts: BTreeMap<String, String>,
}

#[derive(Debug, Default)]
pub struct CheckedFiles {
    pub upload: WorkloadUpload,
    /// `KIND/NAME` of each object, by file.
    pub objects: BTreeMap<String, Vec<String>>,
}

/// Where relative paths begin. A link to `cluster.toml` is followed, and a pipe means the current directory.
pub fn find_base_directory(config_file: &Path) -> PathBuf {
    let real = fs::canonicalize(config_file).ok().filter(|path| path.is_file());
    real.and_then(|path| path.parent().map(Into::into)).unwrap_or_else(|| ".".into())
}

pub fn has_manifest_extension(path: &Path) -> bool {
    path.extension()
        .is_some_and(|found| ["yaml", "yml", "json"].iter().any(|it| found.eq_ignore_ascii_case(it)))
}

impl LocalFiles {
    pub fn read(base: &Path, sources: &[WorkloadSource]) -> anyhow::Result<Self> {
        let mut files = Self::default();
        for WorkloadSource { path, .. } in sources {
            if base.join(path).try_exists().with_context(|| format!("cannot read `{path}`"))? {
                let mut listed = Vec::new();
                files.read_path(base, path, &mut listed)?;
                files.listings.insert(path.clone(), listed);
            }
        }
        Ok(files)
    }

    fn read_path(&mut self, base: &Path, name: &str, listed: &mut Vec<ListedFile>) -> anyhow::Result<()> {
        let path = base.join(name);
        let unreadable = || format!("cannot read `{}`", path.display());
        if !path.is_dir() {
            ensure!(
                listed.len() < MAX_FILES,
                "{name}: the manifests exceed {MAX_FILES} files\nhint: list a smaller directory"
            );
            let text = read_text(&path).with_context(unreadable)?;
            listed.push(ListedFile { name: name.into(), digest: Digest::of(text.as_bytes()) });
            self.texts.insert(name.into(), text);
            return Ok(());
        }
        let mut entries: Vec<fs::DirEntry> =
            fs::read_dir(&path).and_then(Iterator::collect).with_context(unreadable)?;
        entries.sort_by_key(fs::DirEntry::file_name);
        for entry in entries.iter().filter(|entry| !entry.file_name().as_encoded_bytes().starts_with(b".")) {
            let inner = format!("{name}/{}", entry.file_name().display());
            let is_directory = entry.path().is_dir();
            // It could lead in a circle.
            ensure!(
                !(is_directory && entry.path().is_symlink()),
                "`{inner}` is a link to a directory\nhint: remove it, and give that directory its own entry in [[manifests]]"
            );
            if is_directory || has_manifest_extension(&entry.path()) {
                self.read_path(base, inner.trim_start_matches("./"), listed)?;
            }
        }
        Ok(())
    }

    pub fn check(self) -> anyhow::Result<CheckedFiles> {
        let mut checked = CheckedFiles::default();
        let mut budget = SizeBudget::default();
        for (name, text) in &self.texts {
            let packed = pack_text(text)?;
            budget.add_file(name, text, &packed)?;
            checked.objects.insert(name.clone(), list_objects(name, text)?);
            checked.upload.contents.insert(Digest::of(text.as_bytes()), packed);
        }
        checked.upload.listings = self.listings;
        Ok(checked)
    }
}

/// A checkout on Windows gives the same text, and so the same digest.
fn read_text(path: &Path) -> anyhow::Result<String> {
    let metadata = fs::metadata(path)?;
    ensure!(metadata.is_file(), "it is not a regular file");
    ensure!(
        metadata.len() <= MAX_FILE_BYTES as u64,
        "it is larger than {} MiB\nhint: split it at a line with `---`",
        MAX_FILE_BYTES >> 20
    );
    Ok(decode(&fs::read(path)?)?.replace("\r\n", "\n").replace('\r', "\n"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::checked::ApplyMode;

    const MAP: &str = "apiVersion: v1\nkind: ConfigMap\nmetadata: {name: a}\n";

    fn read_all(base: &Path) -> anyhow::Result<CheckedFiles> {
        let source =
            |path: &str| WorkloadSource { path: path.into(), mode: ApplyMode::OnChange, namespace: None };
        LocalFiles::read(base, &[".", "absent"].map(source))?.check()
    }

    #[test]
    fn a_directory_is_read_in_the_order_of_names_whatever_the_encoding() {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir(dir.path().join("b")).unwrap();
        let windows = format!("\u{feff}{}", MAP.replace('\n', "\r\n"));
        let utf16: Vec<u8> = windows.encode_utf16().flat_map(u16::to_le_bytes).collect();
        for (name, bytes) in [
            ("c.YML", windows.as_bytes()),
            ("a.yaml", MAP.as_bytes()),
            ("b/z.yaml", &utf16),
            ("._a.yaml", b"\0"),
            ("a.yaml~", b"\0"),
        ] {
            fs::write(dir.path().join(name), bytes).unwrap();
        }
        let listed = |name: &str| ListedFile { name: name.into(), digest: Digest::of(MAP.as_bytes()) };
        let expected = Listings::from([(".".into(), ["a.yaml", "b/z.yaml", "c.YML"].map(listed).into())]);
        assert_eq!(read_all(dir.path()).unwrap().upload.listings, expected);
    }

    #[test]
    fn a_file_above_a_limit_is_named() {
        let dir = tempfile::tempdir().unwrap();
        let noise: String =
            (0..24_000_u32).map(|n| format!("# {}\n", Digest::of(&n.to_le_bytes()))).collect();
        for (text, limit) in [("#".repeat(MAX_FILE_BYTES + 1), "8 MiB"), (noise, "640 KiB")] {
            fs::write(dir.path().join("large.yaml"), text).unwrap();
            let said = format!("{:#}", read_all(dir.path()).unwrap_err());
            assert!(said.contains("large.yaml") && said.contains(limit), "{said}");
        }
    }
}
