//! Compares this host's files of `[[manifests]]` with the provisioner's. A host need not have those that were applied.

use crate::api::apply::Edit;
use crate::api::routes;
use crate::api::workloads::{ListedFile, Listings};
use crate::cli::clients::provisioner::Client;
use crate::cli::terminal::exit::{Code, Failure};
use crate::cli::terminal::print;
use crate::config::checked::Config;
use crate::durable;
use crate::workloads::files::{CheckedFiles, LocalFiles, find_base_directory, has_manifest_extension};
use crate::workloads::packing::unpack_text;
use crate::workloads::stored::list_file_edits;
use anyhow::Context;
use std::path::Path;

/// Reads and checks the files. Also returns a note for each entry that only the provisioner has.
pub(crate) fn check_workload_files(
    config_file: &Path,
    config: &Config,
    fetch_stored: impl FnOnce() -> Result<Listings, Failure>,
) -> Result<(CheckedFiles, Vec<String>), Failure> {
    let base = find_base_directory(config_file);
    let files = LocalFiles::read(&base, &config.workloads)?.check()?;
    let paths = config.workloads.iter().map(|source| &source.path);
    let absent: Vec<&String> = paths.filter(|path| !files.upload.listings.contains_key(*path)).collect();
    let stored = if absent.is_empty() { Listings::new() } else { fetch_stored()? };
    if let Some(path) = absent.iter().find(|path| !stored.contains_key(**path)) {
        return Err(Code::Failed.because(format!(
            "`{}` does not exist\nhint: correct its `path` in [[manifests]], which begins at the directory of cluster.toml",
            base.join(path).display()
        )));
    }
    let note = |path| {
        format!(
            "`{path}` is not on this host, so it stays as it was applied (hint: muster config pull writes it)"
        )
    };
    Ok((files, absent.into_iter().map(note).collect()))
}

pub(crate) fn fetch_listings(client: &mut Client) -> Result<Listings, Failure> {
    Ok(client.get(routes::MANIFESTS)?.listings)
}

/// It parses no file, so it is fast enough for `muster status`.
pub(crate) fn list_unapplied_files(
    config_file: &Path,
    config: &Config,
    client: &mut Client,
) -> Result<Vec<Edit>, Failure> {
    let local = LocalFiles::read(&find_base_directory(config_file), &config.workloads)?.listings;
    Ok(if local.is_empty() { Vec::new() } else { list_file_edits(&fetch_listings(client)?, &local) })
}

/// Writes the applied files that this host lacks. It overwrites none.
pub(crate) fn pull_missing_files(
    config_file: &Path,
    config: &Config,
    client: &mut Client,
) -> Result<(), Failure> {
    if config.workloads.is_empty() {
        return Ok(());
    }
    let base = find_base_directory(config_file);
    for ListedFile { name, digest } in fetch_listings(client)?.into_values().flatten() {
        if base.join(&name).symlink_metadata().is_ok() {
            continue;
        }
        let path = base.join(choose_safe_name(&name));
        if path.symlink_metadata().is_err() {
            let packed = client.get(routes::MANIFEST_CONTENTS.at(digest))?;
            let text = unpack_text(
                &packed.context("the manifests have just changed\nhint: muster config pull")?,
                digest,
            )?;
            std::fs::create_dir_all(path.parent().unwrap_or(&base))
                .and_then(|()| durable::replace(&path, text.as_bytes(), durable::ORDINARY))
                .with_context(|| format!("cannot write `{}`", path.display()))?;
            print::note(&print::clean(&format!("wrote `{name}` to {}", path.display())));
        }
    }
    if !list_unapplied_files(config_file, config, client)?.is_empty() {
        print::note(
            "note: manifests that differ from the applied ones were kept (hint: muster apply --plan names them)",
        );
    }
    Ok(())
}

/// The provisioner must not choose a place outside the directory, a hidden file, or anything but a manifest.
fn choose_safe_name(name: &str) -> String {
    let is_plain = name.split('/').all(|part| !part.is_empty() && !part.starts_with('.'));
    if is_plain && has_manifest_extension(name.as_ref()) {
        name.into()
    } else {
        format!("manifest_{}.pulled", name.replace('/', "_"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pulled_file_stays_in_the_directory() {
        assert_eq!(choose_safe_name("apps/a.yaml"), "apps/a.yaml");
        for name in ["/etc/a.yaml", "a/../../a.yaml", ".config/a.yaml", "bin/a"] {
            assert!(!choose_safe_name(name).contains('/'), "{name}");
        }
    }
}
