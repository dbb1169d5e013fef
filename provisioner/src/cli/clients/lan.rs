//! Asks the agents over the LAN, without the provisioner. One signed UDP question goes to all of them, and is
//! repeated for those that do not answer. Each answer is checked with the node's key in the roster.

/// Makes the cluster's status from the answers.
mod assemble;

use super::credential::Credential;
use super::new_runtime;
use crate::api::status::ClusterStatus;
use crate::cli::clock::now_unix_ms;
use crate::store::founding::random;
use anyhow::Context;
use assemble::assemble;
use muster_identity::http::{Client as Http, RequestError, Response};
use muster_identity::{Expect, Identity, client_config};
use muster_protocol::ids::{Cidr, Role};
use muster_protocol::lan::{BriefStatus, MAX_PACKET, PORT, Packet, Question, window};
use muster_protocol::roster::{Member, Roster};
use muster_protocol::signed::{Recipient, Signed, SignedBy};
use muster_protocol::status::Status;
use muster_protocol::wire;
use nix::ifaddrs::getifaddrs;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;
use tokio::net::UdpSocket;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout_at};

/// When the question is repeated. After the last one, no more answers are accepted.
pub(crate) const ROUNDS: &[Duration] =
    &[Duration::from_millis(250), Duration::from_millis(500), Duration::from_millis(1500)];
/// How long to wait for an answer over TLS. The agent has it ready.
pub(crate) const FULL: Duration = Duration::from_secs(3);
/// The same for a node that is probably off.
const SECOND_CHANCE: Duration = Duration::from_millis(500);

pub(crate) fn status(
    credential: &Credential,
    roster: &Roster,
    full: bool,
    rounds: &[Duration],
) -> anyhow::Result<ClusterStatus> {
    let runtime = new_runtime()?;
    let briefs = runtime.block_on(ask(credential, roster, rounds))?;
    let mut answers = FullAnswers::default();
    runtime.block_on(answers.ask(credential, roster, to_ask(roster, &briefs, full), FULL))?;
    // A node with a wrong clock ignores the question above, but TLS needs no clock.
    let silent = roster.nodes.iter().filter(|node| !briefs.contains_key(node.name.as_str()));
    let silent = silent.filter_map(|node| Some((node, (node.address?, PORT).into())));
    runtime.block_on(answers.ask(credential, roster, silent.collect(), SECOND_CHANCE))?;
    Ok(assemble(credential, roster, &briefs, &answers))
}

/// One node's answer to `path` over TLS, at any address on the LAN. `None` if it does not answer.
pub(crate) fn get(
    credential: &Credential,
    roster: &Roster,
    member: &Member,
    path: &str,
    limit: Duration,
) -> anyhow::Result<Option<Response>> {
    let runtime = new_runtime()?;
    let Some(from) = runtime.block_on(find(credential, roster, member))? else { return Ok(None) };
    let identity = Identity::operator(credential.trust.cluster, &credential.key)?;
    let response = runtime.block_on(http(&identity, credential, member, from)?.get(path, limit))?;
    Ok(Some(response))
}

/// The address from which this node answers on the LAN.
pub(crate) async fn find(
    credential: &Credential,
    roster: &Roster,
    member: &Member,
) -> anyhow::Result<Option<SocketAddr>> {
    let alone = Roster { nodes: vec![member.clone()], ..roster.clone() };
    Ok(ask(credential, &alone, ROUNDS).await?.get(member.name.as_str()).map(|(_, from)| *from))
}

type Briefs = BTreeMap<String, (BriefStatus, SocketAddr)>;
type Members<'a> = BTreeMap<&'a str, &'a Member>;

async fn ask(credential: &Credential, roster: &Roster, rounds: &[Duration]) -> anyhow::Result<Briefs> {
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).await?;
    socket.set_broadcast(true)?;
    let members = members(roster);
    let networks = networks();
    let mut nonces = Vec::new();
    let mut briefs = Briefs::new();
    let mut buffer = [0; 2048];
    for (round, wait) in rounds.iter().enumerate() {
        let missing: Vec<&Member> =
            roster.nodes.iter().filter(|node| !briefs.contains_key(node.name.as_str())).collect();
        if missing.is_empty() {
            break;
        }
        // Each question needs a new nonce: an agent accepts a nonce only once, and perhaps
        // only its answer was lost.
        let nonce = random()?;
        nonces.push(nonce);
        let fleet = u32::try_from(missing.len()).unwrap_or(u32::MAX);
        let question = question(credential, fleet, nonce);
        for address in recipients(&networks, &missing, round == 0) {
            if let Err(error) = socket.send_to(&question, (address, PORT)).await {
                tracing::debug!(%error, %address, "not asked");
            }
        }
        let end = Instant::now() + *wait + window(fleet);
        while briefs.len() < roster.nodes.len()
            && let Ok(received) = timeout_at(end, socket.recv_from(&mut buffer)).await
        {
            // The error may come from a closed port of one host. The others may still answer.
            let Ok((length, from)) = received else { continue };
            if let Some(brief) = verify_answer(credential, &members, &nonces, &buffer[..length]) {
                briefs.insert(brief.node.to_string(), (brief, from));
            }
        }
    }
    Ok(briefs)
}

fn members(roster: &Roster) -> Members<'_> {
    roster.nodes.iter().map(|member| (member.name.as_str(), member)).collect()
}

/// Padded to the length of the longest answer, because an agent never sends more than it has received.
fn question(credential: &Credential, fleet: u32, nonce: [u8; 16]) -> Vec<u8> {
    let packet = |padding: usize| {
        let question = Question {
            nonce,
            operator: credential.key.public().fingerprint(),
            asked_at_ms: now_unix_ms(),
            fleet,
            padding: vec![0; padding],
        };
        wire::encode(&Packet::Ask(Signed::by_key(credential.trust.cluster, &credential.key, &question)))
    };
    // The length fields of padding and body grow by at most two bytes each.
    let bare = packet(0).len();
    packet(MAX_PACKET.saturating_sub(bare + 4))
}

pub(crate) fn networks() -> Vec<Cidr> {
    let entries = getifaddrs().into_iter().flatten();
    let network = |entry: nix::ifaddrs::InterfaceAddress| {
        let ip = |storage: Option<nix::sys::socket::SockaddrStorage>| Some(storage?.as_sockaddr_in()?.ip());
        Some(Cidr::from_mask(ip(entry.address)?, ip(entry.netmask)?))
    };
    // A link between two hosts has no broadcast address (RFC 3021).
    let many = |network: &Cidr| network.prefix < 31 && !network.address.is_loopback();
    entries.filter_map(network).filter(many).collect()
}

/// Where to send the question. First to every network as a broadcast, and directly to nodes outside of them.
/// Then directly to each node that has not answered, because a network may drop broadcasts. No node is asked
/// twice at the same time, because each answer costs a signature.
///
/// The broadcast address is computed from the prefix, because an address that was set by hand often has none.
fn recipients(networks: &[Cidr], missing: &[&Member], first: bool) -> BTreeSet<Ipv4Addr> {
    let known = missing.iter().filter_map(|node| node.address);
    if !first {
        return known.collect();
    }
    let far = known.filter(|address| !networks.iter().any(|network| network.contains(*address)));
    far.chain(networks.iter().map(Cidr::broadcast)).chain([Ipv4Addr::BROADCAST]).collect()
}

/// Returns the answer if it is for this question, and if the node that it names has signed it.
fn verify_answer(
    credential: &Credential,
    members: &Members,
    nonces: &[[u8; 16]],
    bytes: &[u8],
) -> Option<BriefStatus> {
    let Packet::Answer { node, brief } = wire::decode(bytes).ok()? else { return None };
    let member = members.get(node.as_str())?;
    let by = SignedBy::Key(credential.trust.cluster, &member.key);
    let brief = brief.verify(by, &Recipient::default()).ok()?.into_inner();
    (nonces.contains(&brief.nonce) && brief.node == node).then_some(brief)
}

/// The nodes whose whole status is needed, with their addresses: all with `full`. Otherwise only the servers, and only if
/// none of them knows a leader of etcd. For how long, a short answer does not say.
fn to_ask<'a>(roster: &'a Roster, briefs: &Briefs, full: bool) -> Vec<(&'a Member, SocketAddr)> {
    let knows_leader = |brief: &BriefStatus| brief.etcd.as_ref().is_some_and(|etcd| etcd.leader.is_some());
    let has_leader = briefs.values().any(|(brief, _)| knows_leader(brief));
    let is_needed = |member: &&Member| full || (member.role == Role::Server && !has_leader);
    let needed = roster.nodes.iter().filter(is_needed);
    needed.filter_map(|member| Some((member, briefs.get(member.name.as_str())?.1))).collect()
}

/// What nodes have answered over TLS, by their names.
#[derive(Default)]
struct FullAnswers {
    statuses: BTreeMap<String, Status>,
    /// An agent answers at their address, but not with the key in the roster.
    other_keys: BTreeSet<String>,
}

impl FullAnswers {
    /// Asks these nodes for their whole status.
    async fn ask(
        &mut self,
        credential: &Credential,
        roster: &Roster,
        nodes: Vec<(&Member, SocketAddr)>,
        limit: Duration,
    ) -> anyhow::Result<()> {
        if nodes.is_empty() {
            return Ok(());
        }
        let members = members(roster);
        for (name, answer) in ask_each(credential, nodes.into_iter(), "/status", limit)?.join_all().await {
            match (answer, members.get(name.as_str())) {
                (Ok(response), Some(member)) => {
                    self.statuses.extend(verify_status(credential, member, &response).map(|it| (name, it)));
                }
                (Err(RequestError::NotThePeer { .. }), _) => drop(self.other_keys.insert(name)),
                (Ok(_) | Err(_), _) => {}
            }
        }
        Ok(())
    }
}

/// The status in a node's answer to `GET /status`, if that node has signed it.
pub(crate) fn verify_status(credential: &Credential, node: &Member, response: &Response) -> Option<Status> {
    let signed: Signed<Status> = wire::decode(&response.body).ok().filter(|_| response.status == 200)?;
    let by = SignedBy::Key(credential.trust.cluster, &node.key);
    Some(signed.verify(by, &Recipient::default()).ok()?.into_inner())
}

type AgentResponse = Result<Response, RequestError>;

/// Asks the agents of these nodes at the same time.
fn ask_each<'a>(
    credential: &Credential,
    nodes: impl Iterator<Item = (&'a Member, SocketAddr)>,
    path: &'static str,
    limit: Duration,
) -> anyhow::Result<JoinSet<(String, AgentResponse)>> {
    let identity = Identity::operator(credential.trust.cluster, &credential.key)?;
    let mut asked = JoinSet::new();
    for (member, at) in nodes {
        let mut http = http(&identity, credential, member, at)?;
        let name = member.name.to_string();
        asked.spawn(async move { (name, http.get(path, limit).await) });
    }
    Ok(asked)
}

/// The first good answer of these nodes' agents, or all other answers. They are asked at their addresses in
/// the roster, so they need not be on this LAN.
pub(crate) fn get_first(
    credential: &Credential,
    members: &[&Member],
    path: &'static str,
) -> anyhow::Result<Result<Response, Vec<(String, AgentResponse)>>> {
    new_runtime()?.block_on(async {
        let nodes = members.iter().filter_map(|member| Some((*member, (member.address?, PORT).into())));
        let mut asked = ask_each(credential, nodes, path, FULL)?;
        let mut others = Vec::new();
        while let Some(answered) = asked.join_next().await {
            match answered? {
                (_, Ok(response)) if response.status == 200 => return Ok(Ok(response)),
                other => others.push(other),
            }
        }
        Ok(Err(others))
    })
}

/// Connects to a node's agent at its address in the roster.
pub(crate) fn connect(credential: &Credential, member: Option<&Member>) -> anyhow::Result<Http> {
    let member = member.context("its key is not admitted")?;
    let address = member.address.context("its address is not known")?;
    let identity = Identity::operator(credential.trust.cluster, &credential.key)?;
    http(&identity, credential, member, (address, PORT).into())
}

/// Connects to the agent at this address, and refuses it if it is not `member`.
pub(crate) fn http(
    identity: &Identity,
    credential: &Credential,
    member: &Member,
    from: SocketAddr,
) -> anyhow::Result<Http> {
    let config = client_config(identity, &credential.trust, Expect::Node(member.key))?;
    Ok(Http::new(SocketAddr::new(from.ip(), PORT), config))
}

/// These nodes, and everybody on this host's networks.
pub(crate) fn with_broadcasts(nodes: &[Ipv4Addr]) -> Vec<Ipv4Addr> {
    let broadcasts = networks().into_iter().map(|network| network.broadcast());
    broadcasts.chain([Ipv4Addr::BROADCAST]).chain(nodes.iter().copied()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use muster_protocol::ids::{ClusterId, InstanceId, NodeName, Number};
    use muster_protocol::keys::SecretKey;
    use muster_protocol::lan::EtcdBrief;
    use muster_protocol::signed::Trust;
    use muster_protocol::status::State;

    pub(crate) const NONCE: [u8; 16] = [4; 16];

    pub(crate) fn key(seed: u8) -> SecretKey {
        SecretKey::from_seed([seed; 32])
    }

    pub(crate) fn world() -> (Credential, Roster) {
        let cluster = ClusterId([1; 16]);
        let trust = Trust {
            cluster,
            cluster_name: "lab".into(),
            root: key(9).public().verify,
            recovery: key(8).public(),
            build_epoch: 0,
        };
        let nodes = [("one", 1), ("two", 2)];
        let member = |(name, seed): (&str, u8)| Member {
            name: name.parse().unwrap(),
            key: key(seed).public(),
            role: Role::Worker,
            address: None,
        };
        let roster = Roster {
            version: Number::default(),
            vip: None,
            operators: Vec::new(),
            readers: Vec::new(),
            nodes: nodes.into_iter().map(member).collect(),
        };
        (Credential::for_tests(key(7), trust), roster)
    }

    pub(crate) fn answer(name: &str, signer: &SecretKey, nonce: [u8; 16]) -> Vec<u8> {
        let node: NodeName = name.parse().unwrap();
        let brief = BriefStatus {
            nonce,
            node: node.clone(),
            boot: InstanceId([0; 8]),
            sequence: 1,
            uptime_ms: 1,
            state: State::Ready.into(),
            step: None,
            reason: None,
            address: None,
            k3s_version: None,
            stand_ins: vec!["kata: stand-in".into()],
            etcd: None,
            kata: None,
            taints: Vec::new(),
        };
        wire::encode(&Packet::Answer { node, brief: Signed::by_key(ClusterId([1; 16]), signer, &brief) })
    }

    #[test]
    fn only_the_nodes_own_key_and_this_questions_nonce_are_believed() {
        let (credential, roster) = world();
        let believed =
            |bytes: &[u8]| verify_answer(&credential, &members(&roster), &[[3; 16], NONCE], bytes).is_some();
        assert!(believed(&answer("one", &key(1), NONCE)));
        assert!(!believed(&answer("one", &key(2), NONCE)), "another node's key");
        assert!(!believed(&answer("one", &key(1), [5; 16])), "an old answer");
        assert!(!believed(&answer("three", &key(1), NONCE)), "not in the roster");
        assert!(!believed(b"\xff"));
    }

    #[test]
    fn servers_are_asked_for_more_while_none_knows_a_leader() {
        let (credential, mut roster) = world();
        roster.nodes[0].role = Role::Server;
        let from = SocketAddr::from(([10, 77, 0, 11], PORT));
        let brief = |(name, seed): (&str, u8)| {
            let bytes = answer(name, &key(seed), NONCE);
            (
                name.to_string(),
                (verify_answer(&credential, &members(&roster), &[NONCE], &bytes).unwrap(), from),
            )
        };
        let mut briefs: Briefs = [("one", 1), ("two", 2)].map(brief).into();
        let asked = |briefs: &Briefs, full| -> Vec<String> {
            to_ask(&roster, briefs, full).iter().map(|(member, _)| member.name.to_string()).collect()
        };
        assert_eq!(asked(&briefs, true), ["one", "two"]);
        assert_eq!(asked(&briefs, false), ["one"]);
        let etcd = EtcdBrief { voter: true, leader: Some(1), member_id: 1, cluster_id: None, members: 3 };
        briefs.get_mut("one").unwrap().0.etcd = Some(etcd);
        assert!(asked(&briefs, false).is_empty());
    }

    #[test]
    fn the_question_is_nearly_as_long_as_a_packet_may_be_and_no_longer() {
        let (credential, roster) = world();
        let fleet = u32::try_from(roster.nodes.len()).unwrap();
        let length = question(&credential, fleet, NONCE).len();
        assert!((MAX_PACKET - 8..=MAX_PACKET).contains(&length), "{length}");
    }

    #[test]
    fn nodes_on_the_lan_are_asked_by_unicast_only_if_their_answer_is_missing() {
        let (_, mut roster) = world();
        let (near, far) = (Ipv4Addr::new(10, 77, 0, 11), Ipv4Addr::new(10, 78, 0, 12));
        (roster.nodes[0].address, roster.nodes[1].address) = (Some(near), Some(far));
        let broadcast = Ipv4Addr::new(10, 77, 0, 255);
        let network = Cidr { address: Ipv4Addr::new(10, 77, 0, 1), prefix: 24 };
        let missing: Vec<&Member> = roster.nodes.iter().collect();
        let first = recipients(&[network], &missing, true);
        assert_eq!(first, BTreeSet::from([broadcast, far, Ipv4Addr::BROADCAST]));
        assert_eq!(recipients(&[], &missing, false), BTreeSet::from([near, far]));
    }
}
