//! Relays k3s's tokens from servers to other nodes. They are sealed for their recipient: the provisioner cannot read them.

use super::known::operators;
use crate::context::{Context, Now, Requester};
use crate::store::rows::{KEYS, SEALED_SECRETS, SealedSecretRow};
use crate::store::{Read, StoreError, Tx, events};
use muster_protocol::ids::{NodeName, Role};
use muster_protocol::keys::Fingerprint;
use muster_protocol::sealed::{SealedBox, Secret};
use muster_protocol::signed::{Recipient, Signed, SignedBy, VerifyError};
use muster_protocol::wire;

#[derive(Debug, thiserror::Error)]
enum NotRelayed {
    #[error(transparent)]
    Signature(#[from] VerifyError),
    #[error("it names another sender")]
    OtherSender,
    #[error("its recipient is not admitted")]
    NotAdmitted,
    #[error("`{0}` is no longer declared")]
    NotDeclared(NodeName),
    #[error("`{0}` is a worker: it gets no server token")]
    Worker(NodeName),
    #[error("servers cannot send a {0} to nodes this way")]
    NoToken(Secret),
    #[error(transparent)]
    Store(#[from] StoreError),
}

/// Keeps a sealed secret from the server `name`, if its recipient may have what it is said to contain.
pub fn keep(
    cx: &Context,
    tx: &mut Tx,
    now: Now,
    requester: &Requester,
    name: &NodeName,
    sealed: &Signed<SealedBox>,
) -> Result<(), StoreError> {
    let verified = match check(cx, tx, requester, sealed) {
        Ok(verified) => verified,
        Err(NotRelayed::Store(error)) => return Err(error),
        Err(why) => {
            let text = format!("a sealed secret was not relayed: {why}");
            return events::note(tx, now.unix_ms, name.as_str(), text, None);
        }
    };
    let key = format!("{}/{}", verified.to, verified.secret);
    let bytes = wire::encode(sealed);
    if tx.signed(&format!("box/{key}"))?.is_some_and(|known| known == bytes) {
        return Ok(());
    }
    tx.put_signed(&format!("box/{key}"), &bytes)?;
    tx.put(SEALED_SECRETS, &key, &SealedSecretRow { from: verified.from, at_unix_ms: now.unix_ms })
}

fn check(
    cx: &Context,
    tx: &Tx,
    from: &Requester,
    sealed: &Signed<SealedBox>,
) -> Result<SealedBox, NotRelayed> {
    let by = SignedBy::Key(cx.trust.cluster, &from.key);
    let sealed = sealed.verify(by, &Recipient::default())?.into_inner();
    if sealed.from != from.fingerprint() {
        return Err(NotRelayed::OtherSender);
    }
    let to_operator = operators(tx)?.iter().any(|operator| operator.key.fingerprint() == sealed.to);
    if to_operator || sealed.to == cx.trust.recovery.fingerprint() {
        return Ok(sealed);
    }
    let recipient = tx.get(KEYS, &sealed.to.to_string())?.ok_or(NotRelayed::NotAdmitted)?.name;
    match (sealed.secret, cx.config.machine(&recipient).map(|machine| machine.role)) {
        (Secret::AgentToken, Some(_)) | (Secret::ServerToken, Some(Role::Server)) => Ok(sealed),
        (Secret::ServerToken, Some(Role::Worker)) => Err(NotRelayed::Worker(recipient)),
        (Secret::AgentToken | Secret::ServerToken, None) => Err(NotRelayed::NotDeclared(recipient)),
        (
            Secret::Kubeconfig
            | Secret::Backup
            | Secret::RegistryLogin
            | Secret::SnapshotKeys
            | Secret::Snapshot,
            _,
        ) => Err(NotRelayed::NoToken(sealed.secret)),
    }
}

/// The secrets for this key. It gets the server token only once it counts as a server.
pub fn for_node(
    view: &impl Read,
    key: Fingerprint,
    is_server: bool,
) -> Result<Vec<Signed<SealedBox>>, StoreError> {
    let server_token = format!("{key}/{}", Secret::ServerToken);
    let mut rows = view.all(SEALED_SECRETS, &format!("{key}/"))?;
    rows.retain(|(row_key, _)| is_server || *row_key != server_token);
    rows.iter().filter_map(|(row_key, _)| view.decoded(&format!("box/{row_key}")).transpose()).collect()
}
