//! The provisioner's keys on disk: 32-byte seeds in hexadecimal, mode 0600, made once by `muster init`.
//!
//! The root key is needed only to allow a new online key, and the recovery key only to open backups. Both
//! should be kept offline, so nothing here fails when their files are gone.

use super::error::{RESTORE_HINT, denied};
use super::state_dir::{StateDir, has_held_cluster};
use crate::config::text;
use crate::durable;
use muster_protocol::keys::SecretKey;
use muster_protocol::signed::{Delegation, OnlineKey, Recipient, Signed, SignedBy, Trust, VerifyError};
use muster_protocol::wire::{self, Undecodable, Wire};
use std::io::Write;
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use zeroize::Zeroizing;

#[derive(Debug, thiserror::Error)]
pub enum KeyError {
    #[error("cannot read `{}`{}", path.display(), hint(source, ASK_INIT))]
    Unreadable { path: PathBuf, source: std::io::Error },
    #[error("cannot read `{}`{}", path.display(), hint(source, ASK_OPERATOR))]
    UnreadableOffline { path: PathBuf, source: std::io::Error },
    #[error("cannot write `{}`", path.display())]
    Unwritable { path: PathBuf, source: std::io::Error },
    #[error("`{}` is not 64 hexadecimal digits", path.display())]
    NotAKey { path: PathBuf },
    #[error("`{}` is readable by others (mode {mode:04o})\nhint: chmod 600 {}", path.display(), path.display())]
    Open { path: PathBuf, mode: u32 },
    #[error("`{}` cannot be decoded: {source}", path.display())]
    Undecodable { path: PathBuf, source: Undecodable },
    #[error("the delegation in `{}` does not belong to this cluster: {source}", path.display())]
    Delegation { path: PathBuf, source: VerifyError },
    #[error("`{}` delegates a different online key than `{}`\nhint: if `muster key rotate` was interrupted, run it again", delegation.display(), key.display())]
    OtherOnline { delegation: PathBuf, key: PathBuf },
    #[error("`{}` is not this cluster's root key", path.display())]
    OtherRoot { path: PathBuf },
    #[error("`{}` is missing or damaged\n{}", path.display(), RESTORE_HINT)]
    Lost { path: PathBuf },
}

impl KeyError {
    /// The file, if it is missing or damaged.
    pub fn lost_file(&self) -> Option<&Path> {
        match self {
            Self::Unreadable { path, source } | Self::UnreadableOffline { path, source } => {
                denied(source).is_empty().then_some(path.as_path())
            }
            Self::Undecodable { source: Undecodable::TooNew { .. }, .. }
            | Self::Unwritable { .. }
            | Self::Open { .. }
            | Self::Delegation { .. }
            | Self::OtherOnline { .. }
            | Self::OtherRoot { .. } => None,
            Self::NotAKey { path } | Self::Undecodable { path, .. } | Self::Lost { path } => {
                Some(path.as_path())
            }
        }
    }
}

const ASK_INIT: &str =
    "\nhint: `muster init` generates the keys; --state DIR or MUSTER_STATE selects another directory";
/// For offline keys: `muster init` would only make those of another cluster.
const ASK_OPERATOR: &str = "\nhint: specify the file that holds this key";

fn hint(error: &std::io::Error, otherwise: &'static str) -> &'static str {
    match denied(error) {
        "" => otherwise,
        hint => hint,
    }
}

/// Writes a new file that only its owner can read. An existing file is left alone.
pub fn write_private(path: &Path, bytes: &[u8]) -> Result<(), KeyError> {
    let unwritable = |source| KeyError::Unwritable { path: path.to_path_buf(), source };
    let mut file = std::fs::OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(path)
        .map_err(unwritable)?;
    file.write_all(bytes).and_then(|()| file.sync_all()).map_err(unwritable)
}

/// Replaces such a file. After an interruption, the older one is still there.
pub fn replace_private(path: &Path, bytes: &[u8]) -> Result<(), KeyError> {
    let unwritable = |source| KeyError::Unwritable { path: path.to_path_buf(), source };
    durable::replace(path, bytes, durable::PRIVATE).map_err(unwritable)
}

pub fn write_key(path: &Path, key: &SecretKey) -> Result<(), KeyError> {
    write_private(path, key_text(key).as_bytes())
}

/// What a key's file contains.
pub fn key_text(key: &SecretKey) -> Zeroizing<String> {
    let mut text = Zeroizing::new(String::with_capacity(65));
    for byte in key.seed() {
        text.push_str(&format!("{byte:02x}"));
    }
    text.push('\n');
    text
}

pub fn read_key(path: &Path) -> Result<SecretKey, KeyError> {
    let unreadable = |source| KeyError::Unreadable { path: path.to_path_buf(), source };
    let mode = std::fs::metadata(path).map_err(unreadable)?.permissions().mode() & 0o7777;
    if mode & 0o077 != 0 {
        return Err(KeyError::Open { path: path.to_path_buf(), mode });
    }
    read_offline_key(path)
}

/// Reads a root or recovery key from the place where an operator keeps it. Its mode is not checked: a USB stick
/// may have no permissions.
pub fn read_offline_key(path: &Path) -> Result<SecretKey, KeyError> {
    let unreadable = |source| KeyError::UnreadableOffline { path: path.to_path_buf(), source };
    let text = Zeroizing::new(text::read(path).map_err(unreadable)?);
    let text = text.trim().as_bytes();
    let mut seed = Zeroizing::new([0; 32]);
    let digit = |c: u8| char::from(c).to_digit(16);
    let parsed = text.len() == 64
        && seed.iter_mut().zip(text.chunks_exact(2)).all(|(byte, pair)| {
            match (digit(pair[0]), digit(pair[1])) {
                (Some(high), Some(low)) => u8::try_from(high * 16 + low).map(|value| *byte = value).is_ok(),
                (None, _) | (_, None) => false,
            }
        });
    if !parsed {
        return Err(KeyError::NotAKey { path: path.to_path_buf() });
    }
    Ok(SecretKey::from_seed(*seed))
}

pub fn read_trust(path: &Path) -> Result<Trust, KeyError> {
    read_encoded(path)
}

fn read_encoded<T: Wire>(path: &Path) -> Result<T, KeyError> {
    let bytes =
        std::fs::read(path).map_err(|source| KeyError::Unreadable { path: path.to_path_buf(), source })?;
    wire::decode(&bytes).map_err(|source| KeyError::Undecodable { path: path.to_path_buf(), source })
}

/// The trust file, signed with the recovery key. Only `muster init` signs it. Later, somebody who broke into the service
/// could have changed the trust file.
pub fn signed_trust(state: &StateDir) -> Result<Option<Signed<Trust>>, KeyError> {
    match read_encoded(&state.signed_trust()) {
        Err(KeyError::Unreadable { source, .. }) if source.kind() == std::io::ErrorKind::NotFound => Ok(None),
        read => read.map(Some),
    }
}

pub(super) fn sign_trust(state: &StateDir, trust: &Trust, recovery: &SecretKey) -> Result<(), KeyError> {
    let signed = Signed::by_key(trust.cluster, recovery, trust);
    replace_private(&state.signed_trust(), &wire::encode(&signed))
}

/// The online key with its delegation, checked against the trust file.
pub fn read_online(state: &StateDir, trust: &Trust) -> Result<OnlineKey, KeyError> {
    let secret = read_key(&state.key("online"))?;
    let path = state.delegation();
    let delegation: Signed<Delegation> = read_encoded(&path)?;
    let verified = delegation
        .verify(SignedBy::Root(trust), &Recipient::default())
        .map_err(|source| KeyError::Delegation { path: path.clone(), source })?
        .into_inner();
    if verified.online != secret.public().verify {
        return Err(KeyError::OtherOnline { delegation: path, key: state.key("online") });
    }
    Ok(OnlineKey { secret, delegation, number: verified.number })
}

/// What a provisioner needs besides its store.
pub struct ProvisionerKeys {
    pub trust: Trust,
    pub online: OnlineKey,
    pub signed_trust: Option<Signed<Trust>>,
}

/// If the directory has held a cluster, the hint for an unusable file is the restore instead of `muster init`.
pub fn read_provisioner_keys(state: &StateDir) -> Result<ProvisionerKeys, KeyError> {
    let keys = read_trust(&state.trust()).and_then(|trust| {
        let online = read_online(state, &trust)?;
        Ok(ProvisionerKeys { trust, online, signed_trust: signed_trust(state)? })
    });
    keys.map_err(|error| match error.lost_file().map(Path::to_path_buf) {
        Some(path) if has_held_cluster(state) => KeyError::Lost { path },
        Some(_) | None => error,
    })
}
