//! Verifies each part of the provisioner's reply and saves it before it is used.
//!
//! If one part is invalid, the others are still accepted, and the old version of that part stays in use.

use crate::clock::{unix_ms, uptime_ms};
use crate::node::k3s::gate::local::LocalState;
use crate::node::k3s::gate::registries::{Registries, RegistryError};
use crate::node::k3s::gate::{GRANT, restore};
use crate::node::k3s::token_store::TokenError;
use crate::node::run::host_files;
use crate::node::run::node_state::NodeState;
use crate::node::run::problems::Topic;
use crate::state::{MANIFEST, Numbers, ROSTER, Root, SEEN, StateError};
use muster_protocol::class::{Class, WrongClass, fits};
use muster_protocol::grant::Grant;
use muster_protocol::ids::Role;
use muster_protocol::keys::Fingerprint;
use muster_protocol::manifest::Manifest;
use muster_protocol::registry::LoginError;
use muster_protocol::roster::Roster;
use muster_protocol::signed::{Clock, Recipient, Signed, SignedBy, Trust, Verified, VerifyError};
use muster_protocol::sync::{SyncReply, SyncRequest};
use muster_protocol::wire::{self, Undecodable};

#[derive(Debug, thiserror::Error)]
pub(crate) enum NotAccepted {
    #[error("the new {what} needs a newer agent; keeping the current one")]
    NeedsNewerAgent { what: &'static str },
    #[error("received an invalid {what}")]
    Refused { what: &'static str, source: VerifyError },
    #[error("the new manifest is for another class of machine")]
    Class(#[from] WrongClass),
    #[error(
        "the new manifest would change the role from {from} to {to}\nhint: to change the role, run muster node reinstall"
    )]
    Role { from: Role, to: Role },
    #[error("rejected a token")]
    Token(#[from] TokenError),
    #[error(transparent)]
    State(#[from] StateError),
}

impl NotAccepted {
    pub(super) fn refused(what: &'static str, source: VerifyError) -> Self {
        match source {
            VerifyError::Undecodable(Undecodable::TooNew { .. }) => Self::NeedsNewerAgent { what },
            source => Self::Refused { what, source },
        }
    }
}

/// Accepts everything that a reply contains. `now` is the result of [`read_reply_time`].
/// Returns whether anything is new.
pub(super) fn reply(node: &mut NodeState, reply: &SyncReply, now: Option<u64>) -> bool {
    let NodeState { root, machine, local, memory, shared, .. } = node;
    let problems = &mut memory.problems;
    let new_manifest = reply.manifest.as_ref().and_then(|signed| {
        problems.check(Topic::Manifest, manifest(root, local, machine.boot.detected, now, signed))
    });
    let new_roster = reply.roster.as_ref();
    let new_roster =
        new_roster.and_then(|signed| problems.check(Topic::Roster, roster(root, &local.trust, signed)));
    let mut changed = new_manifest.is_some() || new_roster.is_some();
    new_roster.into_iter().for_each(|roster| shared.set_roster(roster));
    if changed && let Some(new) = problems.check(Topic::State, LocalState::read(root)) {
        let old = std::mem::replace(local, new);
        problems.check(Topic::Hosts, host_files::write(root, local.manifest.get(), &machine.boot));
        if local.manifest.get() != old.manifest.get() {
            tracing::info!(number = %local.manifest.get().number, "using a new manifest");
            memory.install_again();
        }
    }
    for signed in &reply.boxes {
        let received = local.tokens(root).receive(local.manifest.get().role, signed);
        changed |= match received.map_err(NotAccepted::Token) {
            // This token was sealed for an earlier key, or by a server that left. A good one will follow.
            Err(NotAccepted::Token(TokenError::UnknownSender | TokenError::Seal(_))) => false,
            taken => memory.problems.check(Topic::SealedToken, taken) == Some(true),
        };
    }
    if let Some(roster) = shared.roster().filter(|_| !reply.logins.is_empty()) {
        let registries = Registries::new(root, local);
        let taken =
            reply.logins.iter().try_fold(false, |new, login| match registries.receive(&roster, login) {
                // As with tokens: a good one will follow.
                Err(RegistryError::Login(LoginError::UnknownSender | LoginError::Seal(_))) => Ok(new),
                taken => taken.map(|taken| taken || new),
            });
        changed |= memory.problems.check(Topic::Login, taken) == Some(true);
    }
    if let Some(signed) = &reply.restored
        && memory.problems.check(Topic::State, restore::receive(root, &local.trust, signed)) == Some(true)
    {
        shared.read_restored();
        changed = true;
    }
    if let Some(signed) = &reply.grant {
        let taken = grant(root, local, memory.is_removed, signed);
        changed |= memory.problems.check(Topic::Grant, taken) == Some(true);
    }
    changed
}

/// Verifies and saves a manifest. The file is written before its number: after a power cut in between, a
/// newer file with an older number is still accepted.
/// The other way round, the node would refuse its own manifest.
pub(crate) fn manifest(
    root: &Root,
    local: &LocalState,
    detected: Class,
    now: Option<u64>,
    signed: &Signed<Manifest>,
) -> Result<(), NotAccepted> {
    let numbers = root.numbers()?;
    let old = local.manifest.get();
    let recipient = Recipient {
        me: Some((&old.node, local.key.public().fingerprint())),
        accepted: numbers.manifest,
        delegation: numbers.delegation,
        now,
        ..Recipient::default()
    };
    let verified = signed
        .verify(SignedBy::Online(&local.trust), &recipient)
        .map_err(|source| NotAccepted::refused("manifest", source))?;
    let new = verified.get();
    fits(new.class, new.detected.unwrap_or(detected))?;
    if new.role != old.role {
        return Err(NotAccepted::Role { from: old.role, to: new.role });
    }
    keep_manifest(root, numbers, signed, &verified)
}

/// Verifies and saves the first manifest of an adopted machine, which does not know its name yet.
pub(crate) fn first_manifest(
    root: &Root,
    trust: &Trust,
    me: Fingerprint,
    detected: Class,
    now: Option<u64>,
    signed: &Signed<Manifest>,
) -> Result<(), NotAccepted> {
    let numbers = root.numbers()?;
    let recipient =
        Recipient { accepted: numbers.manifest, delegation: numbers.delegation, now, ..Recipient::default() };
    let refused = |source| NotAccepted::refused("manifest", source);
    let verified = signed.verify(SignedBy::Online(trust), &recipient).map_err(refused)?;
    let new = verified.get();
    if new.key != me {
        return Err(refused(VerifyError::OtherKey { intended: new.key }));
    }
    fits(new.class, new.detected.unwrap_or(detected))?;
    keep_manifest(root, numbers, signed, &verified)
}

fn keep_manifest(
    root: &Root,
    mut numbers: Numbers,
    signed: &Signed<Manifest>,
    verified: &Verified<Manifest>,
) -> Result<(), NotAccepted> {
    root.write_or_remember(MANIFEST, &wire::encode(signed))?;
    numbers.note_manifest(verified);
    Ok(root.write_or_remember(SEEN, &wire::encode(&numbers))?)
}

pub(crate) fn roster(root: &Root, trust: &Trust, signed: &Signed<Roster>) -> Result<Roster, NotAccepted> {
    let numbers = root.numbers()?;
    let recipient =
        Recipient { accepted: numbers.roster, delegation: numbers.delegation, ..Recipient::default() };
    let verified = signed
        .verify(SignedBy::Online(trust), &recipient)
        .map_err(|source| NotAccepted::refused("roster", source))?;
    root.write_or_remember(ROSTER, &wire::encode(signed))?;
    let delegation = numbers.delegation.max(verified.delegation());
    root.write_or_remember(
        SEEN,
        &wire::encode(&Numbers { roster: verified.accepted(), delegation, ..numbers }),
    )?;
    Ok(verified.into_inner())
}

/// Verifies a grant and saves it for the gate. Returns whether it was saved. A node that needs no grant
/// ignores it, so that a later restart of k3s does not use it. A member that was removed from the cluster
/// needs one, although its data would let k3s start.
pub(crate) fn grant(
    root: &Root,
    local: &LocalState,
    is_removed: bool,
    signed: &Signed<Grant>,
) -> Result<bool, NotAccepted> {
    if !is_removed && !wants_grant(root, local) {
        return Ok(false);
    }
    let numbers = root.numbers()?;
    let recipient = Recipient {
        me: Some((&local.manifest.get().node, local.key.public().fingerprint())),
        accepted: numbers.grant,
        delegation: numbers.delegation,
        ..Recipient::default()
    };
    let verified = signed
        .verify(SignedBy::Online(&local.trust), &recipient)
        .map_err(|source| NotAccepted::refused("grant", source))?;
    let delegation = numbers.delegation.max(verified.delegation());
    root.save(SEEN, &Numbers { grant: verified.accepted(), delegation, ..numbers })?;
    root.save(GRANT, signed)?;
    Ok(true)
}

/// Whether k3s could start with a grant.
pub(crate) fn wants_grant(root: &Root, local: &LocalState) -> bool {
    local.manifest.get().role == Role::Server && local.preview(root).is_err_and(|error| error.wants_grant())
}

/// The provisioner's time,
/// if it answers our own request and is not earlier than the build time of this image.
pub(crate) fn clock(trust: &Trust, delegation: u32, nonce: [u8; 16], signed: &Signed<Clock>) -> Option<u64> {
    verify_time(trust, delegation, nonce, signed).filter(|unix_ms| unix_ms / 1000 >= trust.build_epoch)
}

/// The Unix time by which a reply's statements expire: that of the provisioner, which has also set their expiry. The
/// node's own clock counts only if the reply has no time, and only if that clock can be right.
pub(super) fn read_reply_time(trust: &Trust, request: &SyncRequest, reply: &SyncReply) -> Option<u64> {
    let signed = request.clock_nonce.zip(reply.clock.as_ref().or(reply.unconfirmed_clock.as_ref()));
    match signed.and_then(|(nonce, clock)| verify_time(trust, request.seen.delegation, nonce, clock)) {
        Some(signed_ms) => {
            let delay_ms = uptime_ms().saturating_sub(request.status.uptime_ms);
            Some(signed_ms.saturating_add(delay_ms) / 1000)
        }
        None => Some(unix_ms() / 1000).filter(|now| *now >= trust.build_epoch),
    }
}

fn verify_time(trust: &Trust, delegation: u32, nonce: [u8; 16], signed: &Signed<Clock>) -> Option<u64> {
    let recipient = Recipient { delegation, ..Recipient::default() };
    let said = signed.verify(SignedBy::Online(trust), &recipient).ok()?.into_inner();
    (said.nonce == nonce).then_some(said.unix_ms)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::{BOOT, BootRecord};
    use crate::testing::{Cluster, a_boot, node};
    use muster_protocol::grant::Start;
    use muster_protocol::ids::Number;

    fn take(root: &Root, cluster: &Cluster, new: &Manifest) -> Result<(), NotAccepted> {
        let local = LocalState::read(root).unwrap();
        manifest(root, &local, Class::Generic, Some(1_800_000_000), &cluster.sign(new))
    }

    #[test]
    fn a_newer_manifest_comes_into_force_and_an_older_one_never_again() {
        let cluster = Cluster::new();
        let root = node(&cluster, 4);
        let newer = Manifest { number: Cluster::number(11), labels: vec![], ..cluster.manifest(4) };
        take(&root, &cluster, &newer).unwrap();
        take(&root, &cluster, &newer).unwrap();
        assert_eq!(LocalState::read(&root).unwrap().manifest.get(), &newer);
        let older = take(&root, &cluster, &cluster.manifest(4));
        assert!(
            matches!(older, Err(NotAccepted::Refused { source: VerifyError::Older { .. }, .. })),
            "{older:?}"
        );
        let other = Manifest { taints: vec!["x:NoSchedule".into()], ..newer.clone() };
        let same = take(&root, &cluster, &other);
        assert!(
            matches!(same, Err(NotAccepted::Refused { source: VerifyError::SameNumber { .. }, .. })),
            "{same:?}"
        );
        assert_eq!(LocalState::read(&root).unwrap().manifest.get(), &newer);
    }

    #[test]
    fn a_moved_disk_stays_accepted_until_a_manifest_names_another_machine() {
        let cluster = Cluster::new();
        let root = node(&cluster, 4);
        let [here, elsewhere] = [8, 9].map(|n| Some(cluster.node(n).public().fingerprint()));
        let boot = BootRecord { firmware_key: here, ..a_boot() };
        root.write(BOOT, &serde_json::to_vec(&boot).unwrap(), 0o600).unwrap();
        let may_start =
            [(11, None), (12, here), (13, None), (14, elsewhere), (15, None)].map(|(n, moved_to)| {
                take(
                    &root,
                    &cluster,
                    &Manifest { number: Cluster::number(n), moved_to, ..cluster.manifest(4) },
                )
                .unwrap();
                LocalState::read(&root).unwrap().is_in_its_machine().is_ok()
            });
        assert_eq!(may_start, [false, true, true, false, false]);
    }

    #[test]
    fn a_manifest_for_another_node_class_role_or_time_changes_nothing() {
        let cluster = Cluster::new();
        let root = node(&cluster, 4);
        let number = Cluster::number(11);
        let local = || LocalState::read(&root).unwrap();
        let before = (root.read(MANIFEST).unwrap(), root.read(SEEN).unwrap());
        let other_node = Manifest { number, node: Cluster::name(5), ..cluster.manifest(4) };
        assert!(take(&root, &cluster, &other_node).is_err());
        let other_role = Manifest { number, role: Role::Server, ..cluster.manifest(4) };
        assert!(matches!(take(&root, &cluster, &other_role), Err(NotAccepted::Role { .. })));
        let expired = Manifest { number, expires_at: 5, ..cluster.manifest(4) };
        assert!(take(&root, &cluster, &expired).is_err());
        let good = Manifest { number, ..cluster.manifest(4) };
        let wrong = manifest(&root, &local(), Class::DgxSpark, None, &cluster.sign(&good));
        assert!(matches!(wrong, Err(NotAccepted::Class(_))));
        let by_node = Signed::by_key(cluster.trust.cluster, &cluster.node(1), &good);
        assert!(manifest(&root, &local(), Class::Generic, None, &by_node).is_err());
        assert_eq!((root.read(MANIFEST).unwrap(), root.read(SEEN).unwrap()), before);
        // A rule of the operator says more than the machine's own look at its hardware.
        let ruled = Manifest { detected: Some(good.class), ..good };
        manifest(&root, &local(), Class::DgxSpark, None, &cluster.sign(&ruled)).unwrap();
    }

    #[test]
    fn an_adopted_machine_gets_its_name_from_the_first_manifest_for_its_key() {
        let cluster = Cluster::new();
        let root = crate::testing::scratch();
        let signed = cluster.sign(&cluster.manifest(4));
        let take = |n, class| {
            let me = cluster.node(n).public().fingerprint();
            first_manifest(&root, &cluster.trust, me, class, Some(1_800_000_000), &signed)
        };
        let other = take(5, Class::Generic);
        assert!(matches!(other, Err(NotAccepted::Refused { source: VerifyError::OtherKey { .. }, .. })));
        assert!(matches!(take(4, Class::DgxSpark), Err(NotAccepted::Class(_))));
        assert!(!root.exists(MANIFEST));
        take(4, Class::Generic).unwrap();
        assert_eq!(
            root.manifest(&cluster.trust, &cluster.node(4).public()).unwrap().unwrap().get().node,
            Cluster::name(4)
        );
    }

    #[test]
    fn a_cut_between_file_and_number_leaves_a_node_that_reads() {
        let cluster = Cluster::new();
        let root = node(&cluster, 4);
        let newer = Manifest { number: Cluster::number(11), ..cluster.manifest(4) };
        let numbers = root.read(SEEN).unwrap();
        take(&root, &cluster, &newer).unwrap();
        // As after a power cut between writing the file and the number.
        match numbers {
            Some(bytes) => root.write(SEEN, &bytes, 0o600).unwrap(),
            None => root.remove(SEEN).unwrap(),
        }
        assert_eq!(LocalState::read(&root).unwrap().manifest.get(), &newer);
    }

    #[test]
    fn a_grant_is_laid_ready_only_where_one_is_wanted() {
        let cluster = Cluster::new();
        let root = node(&cluster, 1);
        let local = || LocalState::read(&root).unwrap();
        let init = Start::Init { nonce: [3; 16], installation: Number::default() };
        let signed = |fence| cluster.sign(&cluster.grant(1, fence, init.clone()));
        assert!(wants_grant(&root, &local()));
        assert!(grant(&root, &local(), false, &signed(30)).unwrap());
        assert!(!wants_grant(&root, &local()), "the gate would pass now");
        assert!(!grant(&root, &local(), false, &signed(31)).unwrap());
        root.remove(GRANT).unwrap();
        assert!(grant(&root, &local(), false, &signed(30)).unwrap(), "the same one again");
        root.remove(GRANT).unwrap();
        assert!(grant(&root, &local(), false, &signed(29)).is_err(), "never an older one");
        let worker = node(&cluster, 4);
        assert!(!wants_grant(&worker, &LocalState::read(&worker).unwrap()));
    }

    #[test]
    fn a_time_is_taken_as_the_answer_to_our_own_question_only() {
        let cluster = Cluster::new();
        let now_ms = cluster.trust.build_epoch * 1000;
        let signed = cluster.sign(&Clock { unix_ms: now_ms, nonce: [1; 16] });
        let early = cluster.sign(&Clock { unix_ms: now_ms - 1, nonce: [1; 16] });
        assert_eq!(clock(&cluster.trust, 1, [1; 16], &signed), Some(now_ms));
        assert_eq!(clock(&cluster.trust, 1, [2; 16], &signed), None, "an answer to another question");
        assert_eq!(clock(&cluster.trust, 1, [1; 16], &early), None, "before the image was made");
        assert_eq!(clock(&cluster.trust, 2, [1; 16], &signed), None, "by an online key that was replaced");
    }
}
