//! Decides from a node's own observations whether it may stop k3s or reboot. Pure.
//!
//! The rule is that etcd keeps its quorum without this node. [`Clearance`] names every exception. This is no lock: the
//! provisioner's permit, or the turns for certificates, keep two servers from stopping at the same moment.

use super::sees_quorum;
use crate::etcd::{EtcdMember, OtherMember, OwnMember};
use crate::ids::Role;
use alloc::vec::Vec;

/// How long probes must fail before a running k3s counts as broken. An election or a slow disk is over sooner.
pub const BROKEN_AFTER_MS: u64 = 30_000;
/// How often a server without a quorum waits for an election. A peer in a crash loop must not hold up its repair for ever.
const MAX_RETURNS: u8 = 4;

/// Why a node wants to stop.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StopPurpose {
    /// Upkeep that can wait for weeks. It causes no downtime, and waits until all members are healthy.
    Routine,
    /// An upgrade, an OS update or a trial of settings; the revert of one; or a repair.
    Change,
    /// k3s's certificates end within days.
    ExpiringCertificates,
    /// The cluster has removed this member, or was restored without it.
    Rejoin,
    /// `muster cluster stop`.
    ClusterStop,
    /// A reboot, reinstall or removal that the operator has ordered.
    OperatorOrder,
}

/// Why a node may stop.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Clearance {
    /// The other voters are a quorum.
    QuorumRemains,
    Worker,
    /// etcd has no other voter to wait for.
    SingleServer,
    ClusterStop,
    /// `muster cluster destroy`. An agent sees it as an order of the operator.
    Teardown,
    /// Only the provisioner knows what the operator has overridden, so it checks the quorum for such an order.
    OperatorOverride,
    /// A short pause of the API is better than expired certificates.
    CertificateLastDays,
    /// This server is part of no quorum now, and the stop may repair it.
    LostAnyway,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum StopRefusal {
    #[error("etcd would have no quorum without this server")]
    Needed,
    #[error("etcd's members are unknown")]
    UnknownMembers,
    #[error("not all of etcd's members are healthy")]
    Degraded,
}

/// What one node sees of etcd.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct QuorumView {
    pub role: Role,
    pub own: Option<OwnMember>,
    pub outside: Vec<OtherMember>,
    pub vote: VoteWatch,
}

pub fn may_stop(view: &QuorumView, purpose: StopPurpose) -> Result<Clearance, StopRefusal> {
    match purpose {
        _ if view.role == Role::Worker => Ok(Clearance::Worker),
        StopPurpose::ClusterStop => Ok(Clearance::ClusterStop),
        StopPurpose::OperatorOrder => Ok(Clearance::OperatorOverride),
        StopPurpose::ExpiringCertificates => view.count_voters().or(Ok(Clearance::CertificateLastDays)),
        StopPurpose::Rejoin => Ok(Clearance::LostAnyway),
        StopPurpose::Change if view.vote.is_lost => Ok(Clearance::LostAnyway),
        StopPurpose::Change if view.is_only_voter() => Ok(Clearance::SingleServer),
        StopPurpose::Routine if !view.are_all_healthy() => Err(StopRefusal::Degraded),
        StopPurpose::Change | StopPurpose::Routine => view.count_voters(),
    }
}

impl QuorumView {
    /// The view of a node that has not probed anything yet.
    pub fn unknown(role: Role) -> Self {
        Self { role, own: None, outside: Vec::new(), vote: VoteWatch::default() }
    }

    fn count_voters(&self) -> Result<Clearance, StopRefusal> {
        let voters = self.members().ok_or(StopRefusal::UnknownMembers)?.iter().filter(|it| !it.learner);
        let others = voters.clone().filter(|voter| !self.is_own(voter) && self.is_up(voter));
        (others.count() > voters.count() / 2).then_some(Clearance::QuorumRemains).ok_or(StopRefusal::Needed)
    }

    fn is_only_voter(&self) -> bool {
        match self.members() {
            Some(members) => members.iter().all(|member| member.learner || self.is_own(member)),
            // The list comes through k3s, which can be broken while etcd works.
            None => {
                let leads_nobody =
                    |own: &OwnMember| own.leader == Some(own.member_id) && own.connected.is_empty();
                self.outside.is_empty() && self.own.as_ref().is_some_and(leads_nobody)
            }
        }
    }

    fn are_all_healthy(&self) -> bool {
        let is_healthy = |member: &EtcdMember| !member.learner && (self.is_own(member) || self.is_up(member));
        self.own.as_ref().is_some_and(|own| own.ready)
            && self.members().is_some_and(|all| all.iter().all(is_healthy))
    }

    /// A list that a quorum has confirmed.
    fn members(&self) -> Option<&[EtcdMember]> {
        let own = self.own.iter().map(|own| &own.members);
        own.chain(self.outside.iter().map(|other| &other.members)).find_map(|list| list.as_deref().ok())
    }

    fn is_own(&self, member: &EtcdMember) -> bool {
        self.own.as_ref().is_some_and(|own| own.member_id == member.id)
    }

    /// etcd's list of connections can be seconds old, so this round's probe of the member overrules it.
    fn is_up(&self, member: &EtcdMember) -> bool {
        let is_connected = self.own.as_ref().is_some_and(|own| own.connected.contains(&member.id));
        match self.outside.iter().find(|other| Some(other.address) == member.peer) {
            Some(probed) => probed.members.is_ok() || probed.peer_port && is_connected,
            None => is_connected,
        }
    }
}

/// What systemd says about k3s, whose process contains etcd.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum K3sProcess {
    Stopped,
    Starting,
    /// Also if its state is unknown.
    Running,
}

/// Follows whether this server's etcd takes part in a quorum.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct VoteWatch {
    missing_since_ms: Option<u64>,
    /// How many peers answered in the last round.
    peers: usize,
    /// How often a returning peer has renewed the wait.
    returns: u8,
    is_lost: bool,
}

impl VoteWatch {
    /// Notes the probes of one round.
    #[must_use]
    pub fn after(
        self,
        now_ms: u64,
        k3s: K3sProcess,
        own: Option<&OwnMember>,
        outside: &[OtherMember],
    ) -> Self {
        // While probes of this member fail, a quorum that the others have may still rest on its vote.
        let may_vote = match own {
            Some(own) => {
                own.healthy || own.members.is_ok() || own.leader.is_some() && sees_quorum(None, outside)
            }
            None => k3s == K3sProcess::Running && sees_quorum(None, outside),
        };
        if may_vote {
            return Self::default();
        }
        // A peer that returns may complete a quorum, which needs time for its election.
        let peers = outside.iter().filter(|other| other.peer_port).count();
        let has_returned =
            self.missing_since_ms.is_some() && peers > self.peers && self.returns < MAX_RETURNS;
        let since_ms = self.missing_since_ms.filter(|_| !has_returned).unwrap_or(now_ms);
        let has_ended = own.is_none() && k3s == K3sProcess::Stopped;
        Self {
            missing_since_ms: Some(since_ms),
            peers,
            returns: self.returns + u8::from(has_returned),
            is_lost: has_ended || now_ms.saturating_sub(since_ms) >= BROKEN_AFTER_MS,
        }
    }
}

#[cfg(test)]
mod tests;
