//! Combines the servers' reports into one view of etcd, or says why there is none.
//!
//! What a server says about itself counts if it is at most [`FRESH_MS`] old.

use super::permit::PermitTimers;
use super::reasons::{Refusal, Wait};
use crate::store::rows::Commands;
use muster_protocol::condition::Condition;
use muster_protocol::etcd::{ClusterIdentity, EtcdMember, GateRecord, OwnMember, ServerReport};
use muster_protocol::ids::{InstanceId, NodeName, Number};
use muster_protocol::keys::Fingerprint;
use muster_protocol::manifest::Versions;
use muster_protocol::quorum::{LOST_MS, QuorumWatch};
use muster_protocol::system::SystemsSeen;
use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::sync::Arc;

/// Older answers decide nothing.
pub const FRESH_MS: u64 = 5_000;
/// A machine counts as silent only after this long, because a few reports may be late. It is longer than [`FRESH_MS`], so
/// every fresh member list is newer than a silent machine's last report.
pub(super) const SILENT_MS: u64 = 15_000;
/// A change is made only between clocks this close; k3s itself refuses files 3 s from the future.
const CLOCK_LIMIT_MS: u64 = 1_000;

/// A declared server.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeclaredServer {
    pub name: NodeName,
    pub address: Ipv4Addr,
}

/// The last report of one server.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LastReport {
    /// On the provisioner's monotonic clock.
    pub at_ms: u64,
    pub key: Fingerprint,
    pub boot: InstanceId,
    pub report: ServerReport,
    /// Its gate refused for want of a grant.
    pub wants_grant: bool,
    /// A command stopped its k3s, and the gate refuses to start it.
    pub held: bool,
    /// The versions whose files are all on its disk. It may still run others.
    pub prepared: Option<Versions>,
    /// `None`: its agent cannot write a system.
    pub systems: Option<SystemsSeen>,
    /// The order under which its disk was installed; zero on a machine that keeps its own system.
    pub installation: Number,
    /// That install has a former name, role or address, and never joins.
    pub is_former: bool,
    /// The highest fence this node has accepted.
    pub seen_fence: Number,
    /// The blocking conditions in its status.
    pub faults: Vec<Condition>,
}

impl LastReport {
    /// Whether it has used a grant to join, or has one that it can use.
    pub fn is_joining(&self) -> bool {
        matches!(self.report.record, GateRecord::Joining { .. }) || self.report.granted.is_some()
    }

    /// Whether it asks to join, and has never begun to.
    pub fn awaits_first_grant(&self) -> bool {
        self.wants_grant && self.report.record == GateRecord::Fresh
    }

    /// Whether it is a healthy voter, and its API server is ready.
    pub fn is_serving_voter(&self) -> bool {
        self.report.own.as_ref().is_some_and(|own| own.healthy && own.serves() && !own.learner)
    }

    /// For a server. One probe without an answer is not enough: k3s must not be running either.
    pub fn is_etcd_down(&self) -> bool {
        self.report.own.is_none() && self.report.unit != "active"
    }
}

pub type Reports = BTreeMap<NodeName, Arc<LastReport>>;

/// All that a decision may look at.
#[derive(Debug, Clone, Copy)]
pub struct ClusterView<'a> {
    /// Monotonic; compares with [`LastReport::at_ms`].
    pub now_ms: u64,
    /// Unix seconds, for the age of snapshots.
    pub now_unix: u64,
    /// In the order of `cluster.toml`.
    pub declared: &'a [DeclaredServer],
    /// How many more the topology needs.
    pub missing_servers: usize,
    /// A worker that becomes a server with its reinstall.
    pub promoted: Option<&'a NodeName>,
    /// Since this process started.
    pub reports: &'a Reports,
    pub quorum: QuorumWatch,
    /// The newest number that this provisioner's store has handed out.
    pub newest: Number,
    /// Commands that were given and not answered yet.
    pub pending: &'a Commands,
    pub timers: &'a PermitTimers,
}

impl<'a> ClusterView<'a> {
    pub fn fresh(&self, name: &NodeName) -> Option<&'a LastReport> {
        let latest = self.reports.get(name).map(Arc::as_ref);
        latest.filter(|latest| self.now_ms.saturating_sub(latest.at_ms) <= FRESH_MS)
    }

    pub fn is_unheard(&self, name: &NodeName) -> bool {
        self.timers.standings.get(name).is_some_and(|it| it.is_unheard())
    }

    pub fn server(&self, name: &str) -> Option<&'a DeclaredServer> {
        self.declared.iter().find(|server| server.name.as_str() == name)
    }
}

/// A node that has seen a higher fence than the store has given: the store is an old copy, put back by hand.
pub fn old_store(view: &ClusterView<'_>) -> Option<Wait> {
    let (name, latest) = view.reports.iter().find(|(_, latest)| latest.seen_fence > view.newest)?;
    Some(Wait::OldStore(name.clone(), latest.seen_fence, view.newest))
}

/// Every listed member agrees with every other.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Agreed {
    pub members: Vec<EtcdMember>,
    /// Declared servers among them that vote, in the order of the list.
    pub voters: Vec<DeclaredServer>,
    pub leader: NodeName,
}

impl Agreed {
    pub fn lists(&self, server: &DeclaredServer) -> Option<&EtcdMember> {
        self.members.iter().find(|member| is_same(member, server))
    }
}

/// Whether this member is that server, by name or by address: either is enough to be in the way.
pub fn is_same(member: &EtcdMember, server: &DeclaredServer) -> bool {
    member.node() == Some(server.name.as_str()) || member.peer == Some(server.address)
}

/// Checks that all listed members are healthy voters that agree. `except` is the joiner that holds the lock: its
/// unfinished membership is ignored.
pub fn agreed(
    view: &ClusterView<'_>,
    identity: ClusterIdentity,
    except: Option<&DeclaredServer>,
) -> Result<Agreed, Wait> {
    other_cluster(view, identity)?;
    let members = lists(view, except)?;
    let mut leaders = Vec::new();
    let mut voters = Vec::new();
    for member in &members {
        if except.is_some_and(|joiner| is_same(member, joiner)) {
            continue;
        }
        let Some(node) = member.node() else {
            return Err(Wait::MemberNotStarted(member.id));
        };
        if member.learner {
            return Err(Wait::Learner(node.into()));
        }
        let Some(server) = view.server(node) else {
            return Err(Wait::MemberNotDeclared(node.into()));
        };
        let own = own_member(view, server)?;
        let name = || server.name.clone();
        if own.identity.ok_or_else(|| Wait::KnowsNoCluster(name()))? != identity {
            return Err(Wait::InOtherCluster(name()));
        }
        if own.learner || own.member_id != member.id {
            return Err(Wait::NotTheListedVoter(name()));
        }
        if view.is_unheard(&server.name) {
            return Err(Wait::Unheard(name()));
        }
        if own.is_full {
            return Err(Wait::EtcdFull);
        }
        if !own.healthy {
            return Err(Wait::EtcdUnhealthy(name()));
        }
        leaders.push(own.leader.ok_or_else(|| Wait::KnowsNoLeader(name()))?);
        voters.push(server.clone());
    }
    connected(view, &members, &voters)?;
    let leader = leaders.first().copied().filter(|first| leaders.iter().all(|other| other == first));
    let leader = leader.ok_or(Wait::LeadersDiffer)?;
    let leader = members
        .iter()
        .find(|member| member.id == leader)
        .and_then(|member| view.server(member.node()?))
        .ok_or(Wait::LeaderNotListed)?;
    Ok(Agreed { leader: leader.name.clone(), members, voters })
}

/// The cluster without one server, as the others see it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Others {
    pub members: Vec<EtcdMember>,
    /// Voters that are healthy, connected to each other, and serve.
    pub well: Vec<DeclaredServer>,
    /// Those, and the voters whose etcd is healthy although their API server is not ready.
    pub voting: Vec<DeclaredServer>,
    /// The leader, if all of those name the same.
    pub leader: Option<u64>,
}

impl Others {
    pub fn lists(&self, server: &DeclaredServer) -> Option<&EtcdMember> {
        self.members.iter().find(|member| is_same(member, server))
    }
}

/// Asks every server but this one. Others may be missing, too: whether enough are left is for the caller to decide.
pub fn others(
    view: &ClusterView<'_>,
    identity: ClusterIdentity,
    without: &DeclaredServer,
) -> Result<Others, Wait> {
    other_cluster(view, identity)?;
    let members = lists(view, Some(without))?;
    // The list of a server from before a restore says nothing about this cluster.
    let is_foreign = |own: &OwnMember| own.members.is_ok() && own.identity.is_some_and(|it| it != identity);
    if let Some(other) =
        view.declared.iter().find(|it| *it != without && own_member(view, it).is_ok_and(is_foreign))
    {
        return Err(Wait::InOtherCluster(other.name.clone()));
    }
    let mut found: Vec<(&DeclaredServer, Option<u64>)> = Vec::new();
    let mut voting = Vec::new();
    for server in view.declared.iter().filter(|server| server.name != without.name) {
        let Some(member) = members.iter().find(|member| is_same(member, server)) else { continue };
        let Ok(own) = own_member(view, server) else { continue };
        let is_voter = !member.learner && !own.learner && own.member_id == member.id;
        if is_voter && own.healthy && own.identity == Some(identity) && !view.is_unheard(&server.name) {
            voting.push(server.clone());
            found.extend(own.ready.then_some((server, own.leader)));
        }
    }
    let well: Vec<DeclaredServer> = found.iter().map(|(server, _)| (*server).clone()).collect();
    connected(view, &members, &well)?;
    if connected(view, &members, &voting).is_err() {
        voting.clone_from(&well);
    }
    let first = found.first().and_then(|(_, leader)| *leader);
    let leader = first.filter(|_| found.iter().all(|(_, leader)| *leader == first));
    Ok(Others { members, well, voting, leader })
}

/// Whether this server must join before it can work. etcd may still list the member of its earlier disk.
pub fn needs_join(view: &ClusterView<'_>, identity: ClusterIdentity, server: &DeclaredServer) -> bool {
    view.fresh(&server.name).is_some_and(LastReport::awaits_first_grant)
        || others(view, identity, server).is_ok_and(|others| others.lists(server).is_none())
}

/// The one list that every fresh server with an answer gives; none or two is an error.
fn lists(view: &ClusterView<'_>, except: Option<&DeclaredServer>) -> Result<Vec<EtcdMember>, Wait> {
    let mut found: Option<(&NodeName, Vec<EtcdMember>)> = None;
    for server in view.declared {
        if except.is_some_and(|joiner| joiner.name == server.name) {
            continue;
        }
        let Some(Ok(members)) =
            view.fresh(&server.name).and_then(|h| h.report.own.as_ref()).map(|own| &own.members)
        else {
            continue;
        };
        let mut members = members.clone();
        members.sort_by_key(|member| member.id);
        match &found {
            None => found = Some((&server.name, members)),
            Some((_, known)) if *known == members => {}
            Some((other, _)) => return Err(Wait::ListsDiffer(server.name.clone(), (*other).clone())),
        }
    }
    match found {
        Some((_, members)) if !members.is_empty() => Ok(members),
        Some(_) | None => Err(no_list(view)),
    }
}

/// Why no server gives a member list.
fn no_list(view: &ClusterView<'_>) -> Wait {
    if view.quorum.is_lost(view.now_ms) {
        return lost_quorum(view.reports, view.now_ms);
    }
    let mut fresh = view.declared.iter().filter_map(|server| view.fresh(&server.name)).peekable();
    if fresh.peek().is_none() {
        return Wait::NoReports;
    }
    if has_no_voter(view) {
        return Wait::NoData;
    }
    match fresh.any(|latest| latest.report.own.as_ref().is_some_and(|own| own.leader.is_some())) {
        true => Wait::NoMemberList,
        false => Wait::NoLeader,
    }
}

/// Whether no server has reported a voter's data for minutes.
pub(super) fn has_no_voter(view: &ClusterView<'_>) -> bool {
    let mut recent = view.reports.values().filter(|it| view.now_ms.saturating_sub(it.at_ms) < LOST_MS);
    // A learner cannot be recovered.
    let lacks_data = |it: &ServerReport| it.own.as_ref().map_or(it.data.is_empty(), |own| own.learner);
    view.now_ms >= LOST_MS && recent.all(|it| lacks_data(&it.report))
}

/// What to do about a lost quorum. A rollback loses no data, so it comes before a recovery.
pub fn lost_quorum(servers: &Reports, now_ms: u64) -> Wait {
    let broken = servers.iter().find(|(_, latest)| {
        let is_on_trial = latest.systems.as_ref().is_some_and(|has| has.on_trial);
        now_ms.saturating_sub(latest.at_ms) <= SILENT_MS && is_on_trial && latest.is_etcd_down()
    });
    broken.map_or(Wait::QuorumLost, |(name, _)| Wait::BrokenTrial(name.clone()))
}

fn own_member<'a>(view: &ClusterView<'a>, server: &DeclaredServer) -> Result<&'a OwnMember, Wait> {
    let latest = view.fresh(&server.name).ok_or_else(|| Wait::StaleReport(server.name.clone()))?;
    latest.report.own.as_ref().ok_or_else(|| Wait::EtcdSilent(server.name.clone()))
}

/// With more than one voter each must have been connected to all others for 5 s.
fn connected(view: &ClusterView<'_>, members: &[EtcdMember], voters: &[DeclaredServer]) -> Result<(), Wait> {
    for server in voters {
        let own = own_member(view, server)?;
        for other in voters.iter().filter(|other| other.name != server.name) {
            let id = members.iter().find(|member| is_same(member, other)).map(|member| member.id);
            if !id.is_some_and(|id| own.connected.contains(&id)) {
                return Err(Wait::NotConnected(server.name.clone(), other.name.clone()));
            }
        }
    }
    Ok(())
}

/// Any answer with another CA, from anywhere, stops everything: somebody made a second cluster. What a server said before it
/// fell silent does not count: the others can see that cluster, too.
fn other_cluster(view: &ClusterView<'_>, identity: ClusterIdentity) -> Result<(), Wait> {
    for name in view.reports.keys() {
        let Some(latest) = view.fresh(name) else { continue };
        let outside = latest.report.outside.iter().find(|seen| seen.ca.is_some_and(|ca| ca != identity.ca));
        if let Some(seen) = outside {
            return Err(Wait::SeesOtherCluster(name.clone(), seen.address));
        }
    }
    Ok(())
}

/// The clocks of `name` and all voters are known and within a second of the provisioner's.
pub fn clocks(view: &ClusterView<'_>, names: impl Iterator<Item = NodeName>) -> Result<(), Wait> {
    for name in names {
        let offset = view.fresh(&name).and_then(|latest| latest.report.clock_offset_ms);
        match offset {
            None => return Err(Wait::ClockUnknown(name)),
            Some(ms) if ms.unsigned_abs() > CLOCK_LIMIT_MS => return Err(Wait::ClockOff(name, ms)),
            Some(_) => {}
        }
    }
    Ok(())
}

pub(super) fn check_is_server(view: &ClusterView<'_>, name: &NodeName) -> Result<(), Refusal> {
    view.server(name.as_str()).map(drop).ok_or_else(|| Refusal::NotAServer(name.clone()))
}
