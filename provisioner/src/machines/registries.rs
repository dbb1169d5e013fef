//! Registries of container images: which login of each is in force, and the encrypted logins for the nodes.
//!
//! An operator's command encrypts a password for all admitted nodes. For a node that is admitted later, a server does it.

use super::error::MachineError;
use crate::api::registry::{RegistryPart, SetLogin};
use crate::config::checked::{Config, RegistryConfig};
use crate::context::{Context, Now, Requester};
use crate::store::rows::{KEYS, LOGINS, LoginRow, SEALED_LOGINS};
use crate::store::{Read, StoreError, Tx, events};
use muster_protocol::keys::Fingerprint;
use muster_protocol::registry::{LoginId, Registry, SealedLogin};
use muster_protocol::sealed::Secret;

/// The login that was entered for the user in `cluster.toml`.
fn login(view: &impl Read, registry: &RegistryConfig) -> Result<Option<LoginRow>, StoreError> {
    let row = view.get(LOGINS, &registry.host)?;
    Ok(row.filter(|row| registry.username.as_ref() == Some(&row.username)))
}

/// For the manifest.
pub fn registries(view: &impl Read, config: &Config) -> Result<Vec<Registry>, StoreError> {
    let registry = |registry: &RegistryConfig| {
        Ok(Registry {
            host: registry.host.clone(),
            mirrors: registry.mirrors.clone(),
            login: login(view, registry)?.map(|row| row.id),
        })
    };
    config.registries.iter().map(registry).collect()
}

/// The encrypted logins for one node.
pub fn logins_for(
    view: &impl Read,
    config: &Config,
    key: Fingerprint,
) -> Result<Vec<SealedLogin>, StoreError> {
    let ids = registries(view, config)?.into_iter().filter_map(|registry| registry.login);
    ids.filter_map(|id| view.get(SEALED_LOGINS, &sealed_key(id, key)).transpose()).collect()
}

fn sealed_key(id: LoginId, to: Fingerprint) -> String {
    format!("{id}/{to}")
}

/// Deletes passwords that `cluster.toml` has no use for any more.
pub fn forget_old(tx: &mut Tx, config: &Config) -> Result<(), StoreError> {
    let wanted = registries(tx, config)?;
    for (host, row) in tx.all(LOGINS, "")? {
        if !wanted.iter().any(|registry| registry.login == Some(row.id)) {
            tx.delete(LOGINS, &host)?;
            tx.delete_all(SEALED_LOGINS, &format!("{}/", row.id))?;
        }
    }
    Ok(())
}

pub fn registry_logins(cx: &Context, view: &impl Read) -> Result<Vec<RegistryPart>, StoreError> {
    let part = |(registry, username): (&RegistryConfig, &String)| {
        Ok(RegistryPart {
            host: registry.host.clone(),
            username: username.clone(),
            login_unix_ms: login(view, registry)?.map(|row| row.at_unix_ms),
        })
    };
    let with_user = cx.config.registries.iter().filter_map(|one| Some((one, one.username.as_ref()?)));
    with_user.map(part).collect()
}

pub fn set_login(cx: &Context, now: Now, requester: &Requester, ask: &SetLogin) -> Result<(), MachineError> {
    let by = requester.fingerprint();
    let declared = cx.config.registries.iter().find(|registry| registry.host == ask.host);
    if declared.is_none_or(|registry| registry.username.as_ref() != Some(&ask.username)) {
        return Err(MachineError::NoSuchRegistry { host: ask.host.clone(), username: ask.username.clone() });
    }
    cx.store.write(|tx| {
        if let Some(old) = tx.get(LOGINS, &ask.host)? {
            tx.delete_all(SEALED_LOGINS, &format!("{}/", old.id))?;
        }
        let row = LoginRow { id: ask.id, username: ask.username.clone(), at_unix_ms: now.unix_ms, by };
        tx.put(LOGINS, &ask.host, &row)?;
        for login in ask.logins.iter().filter(|login| login.id == ask.id) {
            keep_login(cx, tx, requester, login)?;
        }
        let what = format!("a new password for `{}` at {}", ask.username, ask.host);
        events::note(tx, now.unix_ms, events::CLUSTER, what, Some(by))?;
        Ok(())
    })
}

/// Keeps an encrypted login for an admitted node, if it is in force and this requester made it.
pub fn keep_login(
    cx: &Context,
    tx: &mut Tx,
    requester: &Requester,
    login: &SealedLogin,
) -> Result<(), StoreError> {
    let Some(sealed) = login.by(cx.trust.cluster, &requester.key) else { return Ok(()) };
    let is_known = tx.all(LOGINS, "")?.iter().any(|(_, row)| row.id == login.id);
    let is_admitted = tx.get(KEYS, &sealed.to.to_string())?.is_some();
    if is_known && is_admitted && sealed.secret == Secret::RegistryLogin {
        tx.put(SEALED_LOGINS, &sealed_key(login.id, sealed.to), login)?;
    }
    Ok(())
}
