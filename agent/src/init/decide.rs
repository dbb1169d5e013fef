//! Decides what a machine does after the provisioner's answer, or without one. Pure.
//!
//! An installed machine boots from its disk whatever the answer is, and without one. The only exceptions are signed
//! for this machine's key: an install order with a higher number than the one in the marker, and an erase order or a
//! removal notice for exactly that number. If a reinstall was announced, the machine asks again for some minutes when it
//! is told to wait.

use crate::clock::date;
use crate::update::slots::find_armed_trial;
use muster_protocol::class::{Class, fits};
use muster_protocol::hello::{Answer, wait};
use muster_protocol::ids::{Digest, Number};
use muster_protocol::keys::Fingerprint;
use muster_protocol::marker::{Marker, MarkerState};
use muster_protocol::order::Order;
use muster_protocol::removal::{EraseOrder, RemovalNotice};
use muster_protocol::signed::{Recipient, Signed, SignedBy, Statement, Trust, Verified, VerifyError};
use muster_protocol::slot::SlotId;

/// What this machine knows about itself.
#[derive(Debug, Clone, Copy)]
pub struct BootFacts<'a> {
    pub trust: &'a Trust,
    pub key: Fingerprint,
    pub detected: Class,
    /// The marker of this cluster, if a disk has one.
    pub marker: Option<&'a Marker>,
    /// Why the disk cannot boot although its marker says "installed", such as a damaged data partition.
    pub unbootable: Option<&'a str>,
    /// The release of the running kernel. It can only boot slots that have its modules.
    pub kernel: &'a str,
    /// Of this boot image.
    pub build_id: Option<Digest>,
    /// The order that this boot no longer tries, because installing failed.
    pub given_up: Option<Number>,
    /// The newest delegation that this machine has accepted.
    pub delegation: u32,
    /// Unix seconds, never below the image's own time.
    pub now: u64,
}

/// What to do.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Next {
    /// Switch into the first of these slots that can be mounted.
    Boot {
        slots: Vec<SlotId>,
    },
    Install(Box<Verified<Order>>),
    Erase(Box<Verified<EraseOrder>>),
    /// This install was removed from the cluster. Ask again as a machine with data.
    SetAside(Number),
    /// Keep asking. The code is one of `hello::wait`, or 0 if the reason comes from this machine.
    Wait {
        code: u16,
        reason: String,
    },
}

/// Why an install order is refused.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(super) enum NoOrder {
    #[error("the install order is not valid: {0}")]
    Refused(#[from] VerifyError),
    #[error(
        "the install order expired on {order}, and this machine's clock says {clock} (hint: if that is \
         wrong, set the clock in the firmware setup)"
    )]
    Expired { order: String, clock: String },
    #[error("install order {order} is too old: the disk was installed by order {marker}")]
    Spent { order: Number, marker: Number },
    #[error("install order {order} failed and will not be retried until the next boot")]
    GivenUp { order: Number },
    #[error("the install order is for another class: {0}")]
    WrongClass(#[from] muster_protocol::class::WrongClass),
}

/// `answer` is `None` if nobody answered in time.
pub fn next(facts: &BootFacts<'_>, answer: Option<&Answer>) -> Next {
    let refused = match answer {
        Some(Answer::Install(signed)) => match accept(facts, signed) {
            Ok(order) => return Next::Install(Box::new(order)),
            Err(why) => Some(why.to_string()),
        },
        Some(Answer::Erase(signed)) => match accept_erase(facts, signed) {
            Ok(order) => return Next::Erase(Box::new(order)),
            Err(why) => Some(format!("the erase order is not valid: {why}")),
        },
        Some(Answer::Removed(signed)) => match accept_removal(facts, signed) {
            Ok(install) => return Next::SetAside(install),
            Err(why) => Some(format!("the removal notice is not valid: {why}")),
        },
        Some(Answer::Boot | Answer::Wait(_)) | None => None,
    };
    let here = |reason: String| Next::Wait { code: 0, reason };
    let installed = facts.marker.filter(|marker| marker.state == MarkerState::Installed);
    if let (Some(marker), Some(Answer::Wait(waiting))) = (installed, answer)
        && marker.reinstall_pending
    {
        return Next::Wait { code: waiting.code, reason: waiting.reason.clone() };
    }
    if let Some(marker) = installed {
        let slots = slots(marker, facts.kernel, facts.build_id);
        return match facts.unbootable {
            Some(why) => here(format!("the disk is installed but cannot be booted: {why}")),
            None if slots.is_empty() => here(no_slot(marker, facts.kernel)),
            None => Next::Boot { slots },
        };
    }
    match answer {
        None => here("no response from this cluster's provisioner".into()),
        Some(Answer::Boot) => {
            here("the provisioner told this machine to boot, but it has no installed disk".into())
        }
        Some(Answer::Wait(waiting)) => Next::Wait { code: waiting.code, reason: waiting.reason.clone() },
        Some(Answer::Install(_) | Answer::Erase(_) | Answer::Removed(_)) => here(refused.unwrap_or_default()),
    }
}

/// Whether the answer shows that the provisioner has admitted this machine's key.
pub(super) fn is_admitted(answer: &Answer) -> bool {
    match answer {
        Answer::Boot | Answer::Install(_) => true,
        Answer::Erase(_) | Answer::Removed(_) => false,
        Answer::Wait(waiting) => !matches!(
            waiting.code,
            wait::NOT_DECLARED | wait::DISMISSED | wait::NOT_ADMITTED | wait::OTHER_KEY | wait::TWO_MACHINES
        ),
    }
}

/// The slots that this kernel may try to boot, newest first. If none has tries left, it is the newest one all the
/// same: power cuts use up tries, too, and an installed machine always boots.
///
/// A slot that was written together with this boot image comes first. A trial that is armed for it is the only one.
pub fn slots(marker: &Marker, kernel: &str, build_id: Option<Digest>) -> Vec<SlotId> {
    if let Some(trial) = find_armed_trial(marker, kernel, build_id) {
        return vec![trial.slot_id];
    }
    let mut left = marker.clone();
    let mut slots = Vec::new();
    while let Some(id) = left.slot_to_boot(kernel) {
        left.slots[id] = None;
        slots.push(id);
    }
    if slots.is_empty() {
        left.slots.iter_mut().flatten().for_each(|slot| slot.good = true);
        slots.extend(left.slot_to_boot(kernel));
    }
    // A slot without a build ID may be this image's: an older agent drops the field.
    slots.sort_by_key(|id| marker.slot(*id).map(|slot| (slot.build_id != build_id, slot.build_id.is_some())));
    slots
}

fn no_slot(marker: &Marker, kernel: &str) -> String {
    let releases: Vec<&str> =
        marker.slots.iter().flatten().map(|slot| slot.kernel_release.as_str()).collect();
    // The provisioner has now seen the marker, and sends the image that the marker names at the next network boot.
    let releases = releases.join(" and ");
    format!(
        "no slot has modules for the running kernel {kernel}, only for {releases} (hint: reboot this machine)"
    )
}

fn verify<T: Statement>(facts: &BootFacts<'_>, signed: &Signed<T>) -> Result<Verified<T>, VerifyError> {
    let recipient = Recipient { delegation: facts.delegation, now: Some(facts.now), ..Recipient::default() };
    signed.verify(SignedBy::Online(facts.trust), &recipient)
}

/// A machine without a marker accepts it too, because an interrupted erase may have left only the firmware to clean.
fn accept_erase(facts: &BootFacts<'_>, signed: &Signed<EraseOrder>) -> anyhow::Result<Verified<EraseOrder>> {
    let order = verify(facts, signed)?;
    let EraseOrder { key, install, .. } = *order.get();
    let is_own = key == facts.key && facts.marker.is_none_or(|marker| marker.order == install);
    anyhow::ensure!(is_own, "it is for install {install} of key {key}");
    Ok(order)
}

fn accept_removal(facts: &BootFacts<'_>, signed: &Signed<RemovalNotice>) -> anyhow::Result<Number> {
    let RemovalNotice { key, install, .. } = verify(facts, signed)?.into_inner();
    let is_own = key == facts.key && facts.marker.is_some_and(|marker| marker.order == install);
    anyhow::ensure!(is_own, "it is for install {install} of key {key}");
    Ok(install)
}

fn accept(facts: &BootFacts<'_>, signed: &Signed<Order>) -> Result<Verified<Order>, NoOrder> {
    // The key identifies the machine.
    // The name is not checked, because a new machine learns it from this order.
    let verified = verify(facts, signed).map_err(|error| match error {
        VerifyError::Expired { at, now } => NoOrder::Expired { order: date(at), clock: date(now) },
        other => NoOrder::Refused(other),
    })?;
    let order = verified.get();
    if order.key != facts.key {
        return Err(VerifyError::OtherKey { intended: order.key }.into());
    }
    fits(order.class, order.detected.unwrap_or(facts.detected))?;
    if let Some(marker) = facts.marker {
        let spent = match marker.state {
            MarkerState::Installed => order.number <= marker.order,
            // An interrupted install may continue under the same order.
            MarkerState::Installing => order.number < marker.order,
        };
        // An installed machine boots instead. One with a half installed disk can only try again.
        if marker.state == MarkerState::Installed && facts.given_up == Some(order.number) {
            return Err(NoOrder::GivenUp { order: order.number });
        }
        if spent {
            return Err(NoOrder::Spent { order: order.number, marker: marker.order });
        }
    }
    Ok(verified)
}

#[cfg(test)]
mod tests;
