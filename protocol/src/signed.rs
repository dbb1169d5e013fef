//! Signed statements. [`Signed::verify`] is the only way to their content.
//!
//! A statement is signed by the cluster's online key (which the root key in every UKI delegates), by a node key or by
//! an operator key. [`Signed::verify`] checks kind, cluster, signer, audience, class, number and expiry, and returns a
//! [`Verified`]. It saves nothing: the caller makes its own checks, saves [`Verified::accepted`], and only then acts.

use crate::class::Class;
use crate::hex::{self, ArrayBytes};
use crate::ids::{ClusterId, Digest, NodeName, Number};
use crate::keys::{Fingerprint, PublicKey, SecretKey, VerifyKey};
use crate::wire::{self, Frozen, Growing, Undecodable, Wire};
use alloc::{string::String, vec::Vec};
use core::marker::PhantomData;
use ed25519_dalek::{Signature, VerifyingKey};
use serde::{Deserialize, Deserializer, Serialize, Serializer, de::Error};

/// What a signature is for. It is part of the signed bytes, so no statement can pass as another kind. Append only.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub enum Kind {
    Delegation = 1,
    Manifest = 2,
    Order = 3,
    Beacon = 4,
    Roster = 5,
    Grant = 6,
    Command = 7,
    Clock = 8,
    TlsIdentity = 9,
    LanQuestion = 10,
    LanAnswer = 11,
    Status = 12,
    Box = 13,
    BeaconProof = 14,
    Trust = 15,
    Backup = 16,
    Snapshot = 17,
    Restored = 18,
    RemovalNotice = 19,
    EraseOrder = 20,
    WorkloadJob = 21,
}

/// A type that can be signed.
pub trait Statement: Wire {
    const KIND: Kind;

    /// The node and key that this is for; `None` means everybody in the cluster.
    fn audience(&self) -> Option<(&NodeName, Fingerprint)> {
        None
    }
    /// The hardware class that this is for.
    fn class(&self) -> Option<Class> {
        None
    }
    /// Its number in a series. Once a number is accepted, lower ones are refused.
    fn number(&self) -> Option<Number> {
        None
    }
    /// Unix seconds until which it may be accepted. Once accepted, it stays valid.
    fn expires_at(&self) -> Option<u64> {
        None
    }
}

/// The root key's permission for one online key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Delegation {
    pub number: u32,
    pub online: VerifyKey,
}

impl Wire for Delegation {
    type Form = Frozen;
}

impl Statement for Delegation {
    const KIND: Kind = Kind::Delegation;
}

/// The trust file, part of every UKI: the cluster's identity, its root key and its recovery key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Trust {
    pub cluster: ClusterId,
    pub cluster_name: String,
    pub root: VerifyKey,
    /// Can decrypt k3s's tokens when every server is lost. Fixed here, so that a stolen online key cannot name another.
    pub recovery: PublicKey,
    /// Unix seconds when `muster init` ran; an earlier time on any clock is wrong.
    pub build_epoch: u64,
}

impl Wire for Trust {
    type Form = Frozen;
}

/// A statement's bytes and their signature; for the online key also the root key's delegation.
#[derive(Clone, PartialEq, Eq)]
pub struct Signed<T> {
    envelope: Envelope,
    kind: PhantomData<fn() -> T>,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Envelope {
    body: Vec<u8>,
    signature: ArrayBytes<64>,
    delegation: Option<(Vec<u8>, ArrayBytes<64>)>,
}

impl Wire for Envelope {
    type Form = Frozen;
}

/// In JSON, the same bytes as in a file, as hexadecimal: so each statement has only one encoding.
impl<T> Serialize for Signed<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if serializer.is_human_readable() {
            serializer.serialize_str(&hex::write(&wire::encode(&self.envelope)))
        } else {
            self.envelope.serialize(serializer)
        }
    }
}

impl<'de, T> Deserialize<'de> for Signed<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let envelope = if deserializer.is_human_readable() {
            let bytes = hex::read(&String::deserialize(deserializer)?);
            wire::decode(&bytes.unwrap_or_default()).map_err(D::Error::custom)?
        } else {
            Envelope::deserialize(deserializer)?
        };
        Ok(Self { envelope, kind: PhantomData })
    }
}

impl<T> core::fmt::Debug for Signed<T> {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        write!(f, "Signed({} bytes)", self.envelope.body.len())
    }
}

impl<T: Statement> Wire for Signed<T> {
    type Form = Frozen;
}

/// The online key, and the root key's delegation for it.
#[derive(Clone)]
pub struct OnlineKey {
    pub secret: SecretKey,
    pub delegation: Signed<Delegation>,
    pub number: u32,
}

/// Who must have signed a statement.
#[derive(Debug, Clone, Copy)]
pub enum SignedBy<'a> {
    /// The online key that this root key delegated.
    Online(&'a Trust),
    /// The root key itself.
    Root(&'a Trust),
    /// This node or operator.
    Key(ClusterId, &'a PublicKey),
}

impl SignedBy<'_> {
    fn cluster(&self) -> ClusterId {
        match self {
            Self::Online(trust) | Self::Root(trust) => trust.cluster,
            Self::Key(cluster, _) => *cluster,
        }
    }
}

/// Who verifies a statement, and what it knows already.
#[derive(Debug, Clone, Default)]
pub struct Recipient<'a> {
    /// Our own name and key; a statement for another node is refused.
    pub me: Option<(&'a NodeName, Fingerprint)>,
    /// Our own class, declared or detected; a statement for another is refused.
    pub class: Option<Class>,
    /// The newest statement of this kind that was accepted.
    pub accepted: Option<Accepted>,
    /// The newest delegation that was accepted.
    pub delegation: u32,
    /// Unix seconds, not below the trust file's `build_epoch`; `None` if the clock cannot be right.
    pub now: Option<u64>,
}

/// What to save about an accepted statement.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Accepted {
    pub number: Number,
    pub digest: Digest,
}

/// Why a statement is refused.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum VerifyError {
    #[error("cannot be read: {0}")]
    Undecodable(#[from] Undecodable),
    #[error("has no delegation by the cluster's root key")]
    NoDelegation,
    #[error("its delegation is not signed by the cluster's root key")]
    BadDelegation,
    #[error("its delegation {have} is older than {known}")]
    OldDelegation { have: u32, known: u32 },
    #[error("its signature is invalid: wrong key, cluster or purpose, or modified content")]
    BadSignature,
    #[error("it is for another node (`{intended}`)")]
    OtherNode { intended: NodeName },
    #[error("it is for another key ({intended})")]
    OtherKey { intended: Fingerprint },
    #[error("it is for class `{intended}`")]
    OtherClass { intended: Class },
    #[error("its number {have} is older than {known}")]
    Older { have: Number, known: Number },
    #[error("its number {number} was already used with different content")]
    SameNumber { number: Number },
    #[error("its number belongs to delegation {have}, but its key to delegation {key}")]
    ForeignNumber { have: u32, key: u32 },
    #[error("it expired at {at}, and the time is now {now} (Unix time)")]
    Expired { at: u64, now: u64 },
}

/// A statement that passed every check. Only [`Signed::verify`] makes one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Verified<T> {
    value: T,
    accepted: Option<Accepted>,
    delegation: u32,
}

impl<T> Verified<T> {
    pub fn get(&self) -> &T {
        &self.value
    }

    pub(crate) fn get_mut(&mut self) -> &mut T {
        &mut self.value
    }

    pub fn into_inner(self) -> T {
        self.value
    }

    /// What to save before acting; `None` for a statement without a number.
    pub fn accepted(&self) -> Option<Accepted> {
        self.accepted
    }

    /// The delegation under which it was signed; 0 for node and operator keys.
    pub fn delegation(&self) -> u32 {
        self.delegation
    }
}

impl<T: Statement> Signed<T> {
    /// Signed by the cluster's online key.
    pub fn by_online(cluster: ClusterId, key: &OnlineKey, value: &T) -> Self {
        let body = wire::encode(value);
        let signature = key.secret.sign(&message::<T>(cluster, &body));
        let root = &key.delegation.envelope;
        let delegation = Some((root.body.clone(), root.signature));
        let envelope = Envelope { body, signature: ArrayBytes(signature), delegation };
        Self { envelope, kind: PhantomData }
    }

    /// Signed by a node, an operator, or (for delegations) the root key.
    pub fn by_key(cluster: ClusterId, key: &SecretKey, value: &T) -> Self {
        let body = wire::encode(value);
        let signature = key.sign(&message::<T>(cluster, &body));
        let envelope = Envelope { body, signature: ArrayBytes(signature), delegation: None };
        Self { envelope, kind: PhantomData }
    }

    /// Checks the statement. There is no other way to its content.
    pub fn verify(&self, by: SignedBy<'_>, to: &Recipient<'_>) -> Result<Verified<T>, VerifyError> {
        let cluster = by.cluster();
        let body = &self.envelope.body;
        let (key, delegation) = match by {
            SignedBy::Online(trust) => {
                let delegation = self.delegated(trust)?;
                if delegation.number < to.delegation {
                    return Err(VerifyError::OldDelegation { have: delegation.number, known: to.delegation });
                }
                (delegation.online, delegation.number)
            }
            SignedBy::Root(trust) => (trust.root, 0),
            SignedBy::Key(_, key) => (key.verify, 0),
        };
        check(&key, &message::<T>(cluster, body), &self.envelope.signature)?;

        let value: T = wire::decode(body)?;
        if let (Some((node, key)), Some((my_name, my_key))) = (value.audience(), to.me) {
            if node != my_name {
                return Err(VerifyError::OtherNode { intended: node.clone() });
            }
            if key != my_key {
                return Err(VerifyError::OtherKey { intended: key });
            }
        }
        if let (Some(intended), Some(mine)) = (value.class(), to.class)
            && intended != mine
        {
            return Err(VerifyError::OtherClass { intended });
        }
        let accepted = value.number().map(|number| Accepted { number, digest: Digest::of(body) });
        if let Some(new) = accepted {
            if matches!(by, SignedBy::Online(_)) && new.number.delegation != delegation {
                return Err(VerifyError::ForeignNumber { have: new.number.delegation, key: delegation });
            }
            if let Some(known) = to.accepted {
                if new.number < known.number {
                    return Err(VerifyError::Older { have: new.number, known: known.number });
                }
                if new.number == known.number && new.digest != known.digest {
                    return Err(VerifyError::SameNumber { number: new.number });
                }
            }
        }
        if let (Some(at), Some(now)) = (value.expires_at(), to.now)
            && now > at
        {
            return Err(VerifyError::Expired { at, now });
        }
        Ok(Verified { value, accepted, delegation })
    }

    fn delegated(&self, trust: &Trust) -> Result<Delegation, VerifyError> {
        let (body, signature) = self.envelope.delegation.as_ref().ok_or(VerifyError::NoDelegation)?;
        check(&trust.root, &message::<Delegation>(trust.cluster, body), signature)
            .map_err(|_| VerifyError::BadDelegation)?;
        wire::decode(body).map_err(VerifyError::from)
    }
}

impl Signed<Trust> {
    /// The name of the cluster, unverified. Anybody can claim any name.
    pub(crate) fn claimed_cluster_name(&self) -> Option<String> {
        Some(wire::decode::<Trust>(&self.envelope.body).ok()?.cluster_name)
    }
}

/// The bytes to sign. Kind and cluster come first, so that a signature is valid for one kind in one cluster.
fn message<T: Statement>(cluster: ClusterId, body: &[u8]) -> Vec<u8> {
    let mut message = Vec::with_capacity(32 + body.len());
    message.extend_from_slice(b"muster signed 1\0");
    message.push(T::KIND as u8);
    message.extend_from_slice(&cluster.0);
    message.extend_from_slice(body);
    message
}

/// `verify_strict` also refuses small-order keys and malleable signatures.
fn check(key: &VerifyKey, message: &[u8], signature: &ArrayBytes<64>) -> Result<(), VerifyError> {
    let key = VerifyingKey::from_bytes(&key.0).map_err(|_| VerifyError::BadSignature)?;
    key.verify_strict(message, &Signature::from_bytes(&signature.0)).map_err(|_| VerifyError::BadSignature)
}

/// The provisioner's time, for machines whose own clock is wrong.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Clock {
    pub unix_ms: u64,
    /// The agent's nonce, so that an old answer cannot be replayed.
    #[serde(with = "crate::text")]
    pub nonce: [u8; 16],
}

impl Wire for Clock {
    type Form = Growing;
}

impl Statement for Clock {
    const KIND: Kind = Kind::Clock;
}
