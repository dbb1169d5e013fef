//! Finds the public SSH keys that may log in to the nodes.

use super::settings::Settings;
use crate::cli::clients::sudo::find_sudo_user;
use crate::cli::terminal::print;
use crate::config::text;
use anyhow::Context;
use std::path::{Path, PathBuf};

/// The operator's own public keys, and those that may log in to this host.
pub(super) fn find_keys() -> Vec<String> {
    let mut keys = Vec::new();
    for file in home_directories().iter().flat_map(|home| list_key_files(&home.join(".ssh"))) {
        if let Err(error) = add_keys_of_file(&mut keys, &file) {
            print::note(&format!("warning: {error:#}"));
        }
    }
    keys
}

/// No shell expands the `~` of an answer, so this function does.
pub(super) fn read_keys(file: &Path) -> anyhow::Result<Vec<String>> {
    let file = match (file.strip_prefix("~"), home_directories().first()) {
        (Ok(rest), Some(home)) => home.join(rest),
        _ => file.to_owned(),
    };
    let mut keys = Vec::new();
    add_keys_of_file(&mut keys, &file)?;
    anyhow::ensure!(!keys.is_empty(), "`{}` has no public SSH key\nhint: name a .pub file", file.display());
    Ok(keys)
}

/// Under `sudo`, the calling user's comes first.
fn home_directories() -> Vec<PathBuf> {
    let mut homes: Vec<PathBuf> = find_sudo_user().map(|user| user.dir).into_iter().collect();
    homes.extend(std::env::var_os("HOME").map(PathBuf::from));
    homes.dedup();
    homes
}

fn list_key_files(directory: &Path) -> Vec<PathBuf> {
    let is_identity =
        |name: &str| name.starts_with("id_") && name.ends_with(".pub") && !name.ends_with("-cert.pub");
    let entries = directory.read_dir().into_iter().flatten().flatten();
    let identities = entries.filter(|entry| is_identity(&entry.file_name().to_string_lossy()));
    let mut files: Vec<PathBuf> = identities.map(|entry| entry.path()).collect();
    files.sort();
    files.extend(Some(directory.join("authorized_keys")).filter(|file| file.exists()));
    files
}

fn add_keys_of_file(keys: &mut Vec<String>, file: &Path) -> anyhow::Result<()> {
    let bytes = std::fs::read(file).with_context(|| format!("cannot read `{}`", file.display()))?;
    let skipped: Vec<String> = add_keys(keys, &bytes).iter().map(ToString::to_string).collect();
    if !skipped.is_empty() {
        print::note(&format!(
            "note: skipped line {} of {}: nodes accept only complete public keys without options such as from=",
            skipped.join(", "),
            file.display()
        ));
    }
    Ok(())
}

/// Returns the numbers of the skipped lines. A key with options is meant for less than a root shell.
fn add_keys(keys: &mut Vec<String>, bytes: &[u8]) -> Vec<usize> {
    // A key's comment may have any encoding.
    let text = text::decode(bytes).unwrap_or_else(|_| String::from_utf8_lossy(bytes).into_owned());
    let mut skipped = Vec::new();
    for (number, line) in (1..).zip(text.lines().map(str::trim)) {
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        let settings = Settings { ssh_keys: vec![line.into()], ..Settings::default() };
        if settings.checked().is_err() {
            skipped.push(number);
        } else if keys.iter().all(|known| known.split_whitespace().nth(1) != line.split_whitespace().nth(1)) {
            keys.push(line.into());
        }
    }
    skipped
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_complete_public_keys_without_options_are_taken_and_each_once() {
        let key = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIAEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEB";
        let text = format!(
            "command=\"backup\" {key} robot\n{key} alice\n{key} again\n{key:.40}\n-----BEGIN OPENSSH PRIVATE KEY-----\n\n"
        );
        let mut keys = Vec::new();
        assert_eq!(add_keys(&mut keys, &[text.as_bytes(), b"# J\xfcrgen\n"].concat()), [1, 4, 5]);
        assert_eq!(keys, [format!("{key} alice")]);
    }

    #[test]
    fn the_public_key_of_every_identity_is_found() {
        let directory = tempfile::tempdir().unwrap();
        for name in ["id_ed25519_sk", "id_ed25519_sk.pub", "id_rsa-cert.pub", "known_hosts"] {
            std::fs::write(directory.path().join(name), "").unwrap();
        }
        assert_eq!(list_key_files(directory.path()), [directory.path().join("id_ed25519_sk.pub")]);
    }
}
