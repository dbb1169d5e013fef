//! `claim`: reserves the order for this machine and disk, and gets the node's manifest.
//!
//! Claiming the same order again returns the same answer until the install is complete.

use super::choose::DiskRefusal;
use muster_protocol::keys::SecretKey;
use muster_protocol::manifest::Manifest;
use muster_protocol::order::Order;
use muster_protocol::signed::{Recipient, SignedBy, Trust, Verified, VerifyError};
use muster_protocol::sync::{Claim, ClaimAnswer};
use muster_protocol::wire;

/// The answer to a claim: the node's manifest, and the signed bytes of manifest and roster, both verified.
#[derive(Debug, Clone)]
pub struct ClaimedOrder {
    pub manifest: Verified<Manifest>,
    pub signed_manifest: Vec<u8>,
    pub signed_roster: Vec<u8>,
}

#[derive(Debug, thiserror::Error)]
pub enum ClaimError {
    #[error("the provisioner refused the claim: {reason}")]
    NotHeld { reason: String },
    #[error("the manifest that came with the order is not valid")]
    Manifest(#[source] VerifyError),
    #[error("the roster that came with the order is not valid")]
    Roster(#[source] VerifyError),
}

pub fn claim(order: &Order) -> Claim {
    Claim { order: order.number, disk: order.disk.clone() }
}

/// Checks that the order is for this machine's key.
pub fn check_key(order: &Order, key: &SecretKey) -> Result<(), DiskRefusal> {
    let mine = key.public().fingerprint();
    if order.key == mine {
        Ok(())
    } else {
        Err(DiskRefusal::OtherKey { order: order.key.to_string(), mine: mine.to_string() })
    }
}

/// Verifies the answer to a claim. `now` is `None` on a machine without a clock.
pub fn verify_answer(
    answer: ClaimAnswer,
    order: &Verified<Order>,
    trust: &Trust,
    now: Option<u64>,
) -> Result<ClaimedOrder, ClaimError> {
    let (manifest, roster) = match answer {
        ClaimAnswer::Held { manifest, roster } => (manifest, roster),
        ClaimAnswer::Refused { reason } => return Err(ClaimError::NotHeld { reason }),
    };
    let recipient = Recipient {
        me: Some((&order.get().node, order.get().key)),
        class: Some(order.get().class),
        delegation: order.delegation(),
        now,
        ..Recipient::default()
    };
    let verified = manifest.verify(SignedBy::Online(trust), &recipient).map_err(ClaimError::Manifest)?;
    roster.verify(SignedBy::Online(trust), &recipient).map_err(ClaimError::Roster)?;
    let (signed_manifest, signed_roster) = (wire::encode(&manifest), wire::encode(&roster));
    Ok(ClaimedOrder { manifest: verified, signed_manifest, signed_roster })
}
