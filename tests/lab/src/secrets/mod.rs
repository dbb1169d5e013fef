//! Searches everything that a run has left for its keys, tokens and passwords.
//!
//! Each secret may only be in certain places: a key in its own file, the tokens on the servers' data partitions. A hit
//! anywhere else is a finding. Old copies of deleted files are allowed in two cases:
//!
//! - A server has written its token file again. The old block may stay if it has exactly that file, and no other file
//!   uses it.
//! - A disk was installed a second time. Its free blocks may have the secrets of its own machine.
//!
//! It searches all files of the run's directory: disks with their free blocks and journals, firmware variables, consoles,
//! capture, logs, the provisioner's state, and answers of `muster`. It does not find a secret that was compressed or
//! split between two packets.

mod disk;

use anyhow::{Context, Result};
use disk::Data;
use rig::config::Declared;
use rig::needles::Needles;
use serde::Serialize;
use std::collections::BTreeMap;
use std::ops::Range;
use std::path::{Path, PathBuf};

/// On the data partition, which is mounted at `/var`.
const NODE_KEY: &str = "/lib/muster/node.key";
const NODE_PASSWORD: &str = "/lib/muster/etc-rancher/node/password";
const SERVER_TOKEN: &str = "/lib/rancher/k3s/server/token";
const AGENT_TOKEN: &str = "/lib/rancher/k3s/server/agent-token";
/// Where a real k3s server keeps its tokens as well.
const PASSWD: &str = "/lib/rancher/k3s/server/cred/passwd";
/// More findings than this are only counted.
const SHOWN: usize = 50;

/// What goes into the report.
#[derive(Debug, Default, Serialize)]
pub(crate) struct Canary {
    pub(crate) secrets: usize,
    /// Files that were searched.
    pub(crate) places: usize,
    pub(crate) bytes: u64,
    /// Hits where the secret may be.
    pub(crate) allowed: usize,
    pub(crate) found: Vec<String>,
}

impl Canary {
    pub(crate) fn line(&self) -> String {
        format!(
            "searched for {} secrets in {} files ({} MB): {} expected matches, {} leaks",
            self.secrets,
            self.places,
            self.bytes / 1_000_000,
            self.allowed,
            self.found.len()
        )
    }
}

#[derive(Debug)]
struct Secret {
    name: String,
    values: Vec<Vec<u8>>,
    /// Files of the run's directory where it may be.
    files: Vec<PathBuf>,
    /// Places on disks where it may be, by the disk's file.
    blocks: BTreeMap<PathBuf, Vec<Range<u64>>>,
    /// The content of the token file on each disk, by the disk's file.
    texts: BTreeMap<PathBuf, Vec<u8>>,
}

impl Secret {
    fn new(name: String, values: Vec<Vec<u8>>) -> Self {
        Self { name, values, files: Vec::new(), blocks: BTreeMap::new(), texts: BTreeMap::new() }
    }

    fn may_be_in(&self, file: &Path, at: u64) -> bool {
        let on_disk = || self.blocks.get(file).is_some_and(|known| known.iter().any(|r| r.contains(&at)));
        self.files.iter().any(|known| known == file) || on_disk()
    }
}

/// All machines must be off. `ready` machines must have the secrets of their role, or the search proves nothing. Disks
/// of `reinstalled` machines still have blocks of their old files.
pub(crate) fn search(
    folder: &Path,
    machines: &[Declared],
    ready: &dyn Fn(&str) -> bool,
    reinstalled: &[String],
) -> Result<Canary> {
    let mut canary = Canary::default();
    let mut disks = BTreeMap::new();
    for machine in machines {
        let file = folder.join(format!("{}.disk0", machine.name));
        if let Some(data) = Data::find(&file)? {
            disks.insert(file, (machine, data));
        }
    }
    let mut secrets = provisioners(folder)?;
    secrets.extend(nodes(folder, &disks)?);
    secrets.extend(tokens(folder, &disks)?);
    for machine in machines.iter().filter(|machine| ready(&machine.name)) {
        let disk = folder.join(format!("{}.disk0", machine.name));
        let has = |what: &str| {
            secrets.iter().any(|known| known.name.starts_with(what) && known.blocks.contains_key(&disk))
        };
        let wanted: &[&str] = match &*machine.role {
            "server" => &["node key", "server token", "agent token"],
            _ => &["node key"],
        };
        let missing = wanted.iter().filter(|what| !has(what));
        canary.found.extend(missing.map(|what| {
            format!("the {what} of {} could not be read, so its search proves nothing", machine.name)
        }));
    }
    if secrets.is_empty() {
        return Ok(canary);
    }
    canary.secrets = secrets.len();
    let mut needles = Needles::default();
    for (n, secret) in secrets.iter().enumerate() {
        needles.add(n, &secret.values).with_context(|| format!("the {}", secret.name))?;
    }
    let mut files = Vec::new();
    walk(folder, &mut files)?;
    for file in files {
        let (hits, bytes) = needles.search(&file).with_context(|| format!("searching {}", file.display()))?;
        canary.bytes += bytes;
        canary.places += 1;
        for hit in hits {
            let secret = &secrets[hit.secret];
            let disk = disks.get(&file).map(|(_, data)| data);
            let is_reinstalled = disks.get(&file).is_some_and(|(m, _)| reinstalled.contains(&m.name));
            let is_old_copy = || match (disk, secret.texts.get(&file)) {
                (Some(data), _) if is_reinstalled && secret.blocks.contains_key(&file) => {
                    Ok(data.is_free(hit.at))
                }
                (Some(data), Some(text)) => data.was(hit.at, text),
                _ => Ok(false),
            };
            if secret.may_be_in(&file, hit.at) || is_old_copy()? {
                canary.allowed += 1;
            } else {
                let whose = disk.map(|data| format!(" ({})", data.whose(hit.at)));
                let name = file.strip_prefix(folder).unwrap_or(&file).display();
                canary.found.push(format!(
                    "{} found ({}) in {name} at byte {}{}",
                    secret.name,
                    hit.written,
                    hit.at,
                    whose.unwrap_or_default()
                ));
            }
        }
    }
    let more = canary.found.len().saturating_sub(SHOWN);
    canary.found.truncate(SHOWN);
    if more > 0 {
        canary.found.push(format!("and {more} more"));
    }
    Ok(canary)
}

/// The keys of the provisioner and the operator. Their files have 64 hexadecimal digits.
fn provisioners(folder: &Path) -> Result<Vec<Secret>> {
    let mut out = Vec::new();
    let mut files = Vec::new();
    for place in ["provisioner/state/keys", "provisioner/xdg"] {
        let place = folder.join(place);
        if place.is_dir() {
            walk(&place, &mut files)?;
        }
    }
    for file in files.into_iter().filter(|file| file.extension().is_some_and(|end| end == "key")) {
        let text = std::fs::read(&file).with_context(|| file.display().to_string())?;
        let seed = unhex(text.trim_ascii())
            .with_context(|| format!("{} is not a hexadecimal key", file.display()))?;
        let name = file.file_stem().unwrap_or_default().display();
        let mut secret = Secret::new(format!("{name} key"), vec![seed]);
        secret.files.push(file);
        out.push(secret);
    }
    Ok(out)
}

type Disks<'a> = BTreeMap<PathBuf, (&'a Declared, Data)>;

/// The secrets that each machine has for itself.
fn nodes(folder: &Path, disks: &Disks<'_>) -> Result<Vec<Secret>> {
    let mut out = Vec::new();
    for (file, (machine, data)) in disks {
        for (what, path) in [("node key", NODE_KEY), ("node password", NODE_PASSWORD)] {
            let raw = data.read(path)?;
            // A key is raw bytes, and may begin or end with one that looks like white space.
            let value = if path == NODE_KEY { raw } else { raw.trim_ascii().to_vec() };
            if value.is_empty() {
                continue;
            }
            let mut secret = Secret::new(format!("{what} of {}", machine.name), both(value));
            secret.blocks.insert(file.clone(), data.places(path)?);
            if path == NODE_KEY {
                // The agent keeps a second copy in a firmware variable, in case the disk is lost.
                secret.files.push(folder.join(format!("{}.vars", machine.name)));
            }
            out.push(secret);
        }
    }
    Ok(out)
}

/// The cluster's two tokens. They may be on every server and nowhere else.
fn tokens(folder: &Path, disks: &Disks<'_>) -> Result<Vec<Secret>> {
    let mut out = Vec::new();
    for (what, path) in [("server token", SERVER_TOKEN), ("agent token", AGENT_TOKEN)] {
        let mut secret = Secret::new(what.into(), Vec::new());
        for (file, (machine, data)) in disks.iter().filter(|(_, (machine, _))| machine.role == "server") {
            let mut text = data.read(path)?;
            if text.is_empty() {
                text = data.read_replayed(path, &folder.join(format!("{}.replayed", machine.name)))?;
            }
            // `K10<hash of the CA>::<user>:<password>`; the password is the secret
            let Some(password) =
                text.trim_ascii().rsplit(|c| *c == b':').next().filter(|word| !word.is_empty())
            else {
                continue;
            };
            for value in both(password.to_vec()) {
                if !secret.values.contains(&value) {
                    secret.values.push(value);
                }
            }
            let places = [path, PASSWD].iter().map(|path| data.places(path)).collect::<Result<Vec<_>>>()?;
            secret.blocks.insert(file.clone(), places.concat());
            secret.texts.insert(file.clone(), text);
        }
        if !secret.values.is_empty() {
            out.push(secret);
        }
    }
    Ok(out)
}

/// The value, and if it is hexadecimal text also the bytes that it stands for.
fn both(value: Vec<u8>) -> Vec<Vec<u8>> {
    let meant = unhex(&value);
    std::iter::once(value).chain(meant).collect()
}

fn unhex(text: &[u8]) -> Option<Vec<u8>> {
    let digit = |c: u8| char::from(c).to_digit(16);
    if text.is_empty() || !text.len().is_multiple_of(2) {
        return None;
    }
    text.chunks_exact(2).map(|pair| u8::try_from(digit(pair[0])? * 16 + digit(pair[1])?).ok()).collect()
}

/// All files, in the order of their names; links are not followed.
fn walk(folder: &Path, out: &mut Vec<PathBuf>) -> Result<()> {
    let what = || format!("directory {}", folder.display());
    let mut entries = std::fs::read_dir(folder).with_context(what)?.collect::<Result<Vec<_>, _>>()?;
    entries.sort_by_key(std::fs::DirEntry::file_name);
    for entry in entries {
        let kind = entry.file_type()?;
        if kind.is_dir() {
            walk(&entry.path(), out)?;
        } else if kind.is_file() {
            out.push(entry.path());
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests;
