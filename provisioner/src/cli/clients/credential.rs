//! Keeps the operator's credential on this host: a directory for each cluster below
//! `$XDG_STATE_HOME/muster`. It has the operator's key, the trust file, the last roster, the provisioner's
//! address, and the last status.

use super::sudo::inherit_owner;
use crate::api::status::ClusterStatus;
use crate::cli::options::Common;
use crate::cli::terminal::exit::{Code, Failure};
use crate::config;
use crate::store::founding::random;
use crate::store::keys::{KeyError, key_text, read_key, read_trust, replace_private};
use crate::store::regular::remove;
use anyhow::Context;
use muster_protocol::ids::Number;
use muster_protocol::keys::SecretKey;
use muster_protocol::roster::Roster;
use muster_protocol::signed::{Recipient, Signed, SignedBy, Trust};
use muster_protocol::status::Evidence;
use muster_protocol::wire;
use std::path::{Path, PathBuf};

const NO_KEY: &str = "hint: run this as root on the provisioner (with sudo), or get your own key with `muster operator add NAME` there";
const LOST_KEY: &str = "if no copy of the key is left, stop the provisioner, move its state directory's contents away and run `muster restore --recovery-key FILE`";
/// The last status that `muster status` or `muster inventory` received.
const LAST: &str = "status.json";

pub(crate) struct Credential {
    folder: PathBuf,
    pub(crate) key: SecretKey,
    pub(crate) trust: Trust,
}

fn home() -> anyhow::Result<PathBuf> {
    let set = |name: &str| std::env::var_os(name).filter(|value| !value.is_empty()).map(PathBuf::from);
    match (set("XDG_STATE_HOME"), set("HOME")) {
        (Some(state), _) => Ok(state.join("muster")),
        (None, Some(home)) => Ok(home.join(".local/state/muster")),
        (None, None) => {
            anyhow::bail!("neither XDG_STATE_HOME nor HOME is set, so credentials cannot be stored")
        }
    }
}

/// The directory of this cluster's credential, whether it exists or not.
pub(crate) fn folder(cluster: &str) -> anyhow::Result<PathBuf> {
    Ok(home()?.join(cluster))
}

/// The operator's key in this directory; a new one if there is none. The trust file is added later.
pub(crate) fn key_or_new(folder: &Path) -> anyhow::Result<SecretKey> {
    make_folder(folder)?;
    let path = folder.join("operator.key");
    if !path.exists() {
        save_private(&path, key_text(&SecretKey::from_seed(random()?)).as_bytes())?;
    }
    read_operator_key(&path)
}

fn read_operator_key(path: &Path) -> anyhow::Result<SecretKey> {
    read_key(path).map_err(|error| {
        explain_loss(error, &format!("move it away, and put a copy in its place; {LOST_KEY}"))
    })
}

/// Gives the error this hint if its file is missing or damaged.
fn explain_loss(error: KeyError, hint: &str) -> anyhow::Error {
    if let Some(path) = error.lost_file() {
        return anyhow::anyhow!("`{}` is missing or damaged\nhint: {hint}", path.display());
    }
    error.into()
}

pub(crate) fn make_folder(folder: &Path) -> anyhow::Result<()> {
    let missing: Vec<&Path> =
        folder.ancestors().take_while(|path| *path != Path::new("") && !path.exists()).collect();
    let made = crate::store::founding::make_folder(folder)
        .and_then(|()| missing.into_iter().rev().try_for_each(inherit_owner));
    made.with_context(|| format!("cannot create `{}`", folder.display()))
}

fn save_private(path: &Path, bytes: &[u8]) -> anyhow::Result<()> {
    replace_private(path, bytes)?;
    inherit_owner(path).with_context(|| format!("cannot set the owner of `{}`", path.display()))
}

/// Writes the trust file last, because with it the credential is complete.
pub(crate) fn add_trust(folder: &Path, trust: &Trust, server: &str) -> anyhow::Result<()> {
    save_private(&folder.join("server"), format!("{server}\n").as_bytes())?;
    save_private(&folder.join("trust"), &wire::encode(trust))
}

/// The credential for a restored provisioner: the one on this host, or a new one.
pub(crate) fn for_restored(trust: &Trust, server: &str) -> anyhow::Result<(PathBuf, SecretKey)> {
    let folder = folder(&trust.cluster_name)?;
    if read_trust(&folder.join("trust")).is_ok_and(|known| known.cluster != trust.cluster) {
        anyhow::bail!(
            "this host has an operator credential for another cluster `{}`\nhint: if that cluster no longer exists, move `{}` away",
            trust.cluster_name,
            folder.display()
        );
    }
    let key = key_or_new(&folder)?;
    add_trust(&folder, trust, server)?;
    Ok((folder, key))
}

/// Deletes the credential of a destroyed cluster. The trust file goes last, because it shows whose files these are.
pub(crate) fn delete(cluster: &str) -> anyhow::Result<()> {
    let folder = folder(cluster)?;
    for name in
        ["roster", LAST, "server", "ui.html", "serve.log", "upgrade-unfinished", "operator.key", "trust"]
    {
        remove(&folder.join(name)).with_context(|| format!("cannot clear `{}`", folder.display()))?;
    }
    let _has_other_files = std::fs::remove_dir(folder);
    Ok(())
}

/// The name of the person who runs this command.
pub(crate) fn person() -> String {
    std::env::var("SUDO_USER").or_else(|_| std::env::var("USER")).unwrap_or_else(|_| "operator".into())
}

/// Chooses the cluster: by option, by the configuration that is found, or the only one with a credential
/// here.
fn cluster_name(common: &Common) -> Result<String, Failure> {
    if let Some(name) = &common.cluster {
        return Ok(name.clone());
    }
    if let Ok(path) = config::find(common.config.as_deref())
        && let Ok(config) = config::load(&path)
    {
        return Ok(config.name.to_string());
    }
    let home = home()?;
    let mut names: Vec<String> = std::fs::read_dir(&home)
        .into_iter()
        .flatten()
        .flatten()
        .filter_map(|entry| entry.file_name().into_string().ok())
        .collect();
    names.sort();
    match names.as_slice() {
        [one] => Ok(one.clone()),
        [] => {
            Err(Code::Denied.because(format!("there is no operator key in `{}`\n{NO_KEY}", home.display())))
        }
        several => Err(Code::Usage.because(format!(
            "there are credentials for several clusters ({})\nhint: choose one with --cluster NAME",
            several.join(", ")
        ))),
    }
}

impl Credential {
    /// Saves a key from another host. It never replaces one, which could be the last administrator's.
    pub(crate) fn install(key: SecretKey, trust: Trust, server: &str) -> anyhow::Result<Self> {
        let folder = folder(&trust.cluster_name)?;
        let path = folder.join("operator.key");
        let has_other_key =
            path.exists() && !read_key(&path).is_ok_and(|known| known.public() == key.public());
        if has_other_key || read_trust(&folder.join("trust")).is_ok_and(|known| known != trust) {
            anyhow::bail!(
                "you already have another key for a cluster `{}`\nhint: if that key was removed, or its cluster destroyed, move `{}` away",
                trust.cluster_name,
                folder.display()
            );
        }
        make_folder(&folder)?;
        save_private(&path, key_text(&key).as_bytes())?;
        add_trust(&folder, &trust, server)?;
        Ok(Self { folder, key, trust })
    }

    pub(crate) fn load(common: &Common) -> Result<Self, Failure> {
        let name = cluster_name(common)?;
        let folder = folder(&name)?;
        let path = folder.join("operator.key");
        if !path.exists() {
            // Without the directory, the operator is probably another user.
            let if_lost = if folder.exists() { format!("; {LOST_KEY}") } else { String::new() };
            return Err(Code::Denied.because(format!(
                "there is no operator key for the cluster `{name}`: `{}` is missing\n{NO_KEY}{if_lost}",
                path.display()
            )));
        }
        let key = read_operator_key(&path).map_err(|error| Failure::new(Code::Denied, error))?;
        let trust = read_trust(&folder.join("trust")).map_err(|error| {
            Failure::new(
                Code::Denied,
                explain_loss(error, "copy `trust` from the provisioner's state directory"),
            )
        })?;
        Ok(Self { folder, key, trust })
    }

    #[cfg(test)]
    pub(crate) fn for_tests(key: SecretKey, trust: Trust) -> Self {
        Self { folder: PathBuf::new(), key, trust }
    }

    pub(crate) fn server(&self) -> Option<String> {
        let text = std::fs::read_to_string(self.folder.join("server")).ok()?;
        Some(text.trim().to_string()).filter(|text| !text.is_empty())
    }

    pub(crate) fn remember_server(&self, server: &str) {
        if self.server().as_deref() != Some(server) {
            replace(&self.folder.join("server"), format!("{server}\n").as_bytes());
        }
    }

    /// Keeps the roster for the case that no provisioner answers, if it is valid and not
    /// older than the last one.
    pub(crate) fn remember_roster(&self, bytes: &[u8]) {
        let known = self.roster().map(|roster| roster.version).unwrap_or_default();
        if let Some(roster) = self.verify_roster(bytes)
            && roster.version > known
        {
            replace(&self.folder.join("roster"), bytes);
        }
    }

    pub(crate) fn roster(&self) -> Option<Roster> {
        self.verify_roster(&std::fs::read(self.folder.join("roster")).ok()?)
    }

    /// Keeps the status for the case that nobody answers, without its history and evidence.
    pub(crate) fn remember_status(&self, status: &ClusterStatus) {
        let mut status = status.clone();
        for machine in &mut status.machines {
            machine.stages.clear();
            machine.evidence = Evidence::default();
            machine.usage = Default::default();
        }
        if let Ok(json) = serde_json::to_vec(&status) {
            replace(&self.folder.join(LAST), &json);
        }
    }

    pub(crate) fn last_status(&self) -> Option<ClusterStatus> {
        serde_json::from_slice(&std::fs::read(self.folder.join(LAST)).ok()?).ok()
    }

    /// The roster, or an error with a hint. Without it, answers from the LAN cannot be checked.
    pub(crate) fn known_roster(&self) -> anyhow::Result<Roster> {
        self.roster().context(
            "this host does not know the nodes yet\nhint: run `muster status` once while `muster serve` is running; after that, the nodes can be queried without it",
        )
    }

    pub(crate) fn verify_roster(&self, bytes: &[u8]) -> Option<Roster> {
        let signed: Signed<Roster> = wire::decode(bytes).ok()?;
        let verified = signed.verify(SignedBy::Online(&self.trust), &Recipient::default()).ok()?;
        let roster = verified.into_inner();
        (roster.version > Number::default()).then_some(roster)
    }
}

/// Replaces the whole file or nothing. The command does not fail if this does.
fn replace(path: &Path, bytes: &[u8]) {
    if let Err(error) = save_private(path, bytes) {
        tracing::debug!(%error, path = %path.display(), "not kept");
    }
}
