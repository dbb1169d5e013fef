//! Asks the other nodes over UDP for their snapshot, and whether the cluster was restored. Anybody can answer, so only
//! signatures count.

use crate::node::k3s::gate::restore;
use crate::node::k3s::snapshot_file::KeptSnapshot;
use crate::node::report::lan::SharedStatus;
use muster_protocol::ids::{ClusterId, Role};
use muster_protocol::keys::PublicKey;
use muster_protocol::lan::{MAX_PACKET, PORT, Packet};
use muster_protocol::roster::Roster;
use muster_protocol::snapshot::SignedSnapshot;
use muster_protocol::wire;
use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;
use tokio::net::UdpSocket;
use tokio::time::{Instant, timeout_at};

/// How long answers are waited for.
const WAIT: Duration = Duration::from_secs(1);

/// A snapshot that a server in the roster has signed, and the nodes that have it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Offer {
    pub copy: KeptSnapshot,
    pub from: Vec<Ipv4Addr>,
}

pub(super) fn is_server(roster: &Roster, key: &PublicKey) -> bool {
    roster.nodes.iter().any(|node| node.role == Role::Server && node.key == *key)
}

/// Saves the news of a restore, and returns the snapshots.
pub(super) async fn ask(shared: &SharedStatus, role: Role) -> Vec<Offer> {
    let mut offers = Vec::new();
    if let Some(roster) = shared.roster()
        && let Err(error) = listen(shared, &roster, role, &mut offers).await
    {
        tracing::debug!(%error, "cannot ask the other nodes for their snapshots");
    }
    offers
}

async fn listen(
    shared: &SharedStatus,
    roster: &Roster,
    role: Role,
    offers: &mut Vec<Offer>,
) -> io::Result<()> {
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).await?;
    socket.set_broadcast(true)?;
    // A server that comes back must hear of a restore from any node, also from one that its old roster does not list.
    let (me, everybody) = (shared.key.public(), role == Role::Server);
    let others =
        roster.nodes.iter().filter(|node| node.key != me && (everybody || node.role == Role::Server));
    let question = wire::encode(&Packet::ask_snapshot());
    for address in others.filter_map(|node| node.address).chain(everybody.then_some(Ipv4Addr::BROADCAST)) {
        if let Err(error) = socket.send_to(&question, (address, PORT)).await {
            tracing::debug!(%error, %address, "cannot send the query");
        }
    }
    let (end, mut buffer, mut heard) = (Instant::now() + WAIT, [0; MAX_PACKET], None);
    while Instant::now() < end
        && let Ok(received) = timeout_at(end, socket.recv_from(&mut buffer)).await
    {
        let (length, from) = received?;
        let Ok(Packet::HasSnapshot { snapshot, restored }) = wire::decode(&buffer[..length]) else {
            continue;
        };
        if let Some(signed) = restored.as_ref().filter(|_| restored != heard) {
            if restore::receive(&shared.root, &shared.trust, signed).map_err(io::Error::other)? {
                tracing::warn!(from = %from.ip(), "the cluster was restored from a snapshot");
                shared.read_restored();
            }
            heard = restored;
        }
        if let (Some(signed), IpAddr::V4(from)) = (snapshot, from.ip()) {
            note(offers, shared.cluster(), roster, signed, from);
        }
    }
    Ok(())
}

/// Only addresses in the roster count, so that strangers cannot keep this node busy with downloads. Each has one offer.
fn note(
    offers: &mut Vec<Offer>,
    cluster: ClusterId,
    roster: &Roster,
    signed: SignedSnapshot,
    from: Ipv4Addr,
) {
    let Some(node) = roster.nodes.iter().find(|node| node.address == Some(from)) else { return };
    if !is_server(roster, &signed.signer) || offers.iter().any(|offer| offer.from.contains(&from)) {
        return;
    }
    match offers.iter_mut().find(|offer| offer.copy.signed == signed) {
        // The server that took it is tried first.
        Some(offer) if node.key == signed.signer => offer.from.insert(0, from),
        Some(offer) => offer.from.push(from),
        None => {
            let Ok(snapshot) = signed.verify(cluster) else { return };
            offers.push(Offer { copy: KeptSnapshot { signed, snapshot }, from: vec![from] });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::k3s::snapshot_file::tests::sealed;
    use crate::testing::Cluster;
    use muster_protocol::ids::ClusterId;

    #[test]
    fn only_a_snapshot_that_a_server_has_signed_is_downloaded_and_only_from_nodes() {
        let cluster = Cluster::new();
        let (id, roster, (_root, good)) =
            (cluster.trust.cluster, cluster.roster(), sealed(&cluster, b"etcd"));
        let by = |id, n| SignedSnapshot::new(id, &cluster.node(n), &good.snapshot);
        let mut claims_to_be_a_server = by(id, 4);
        claims_to_be_a_server.signer = cluster.node(1).public();
        let mut offers = Vec::new();
        for forged in [by(id, 4), by(id, 9), by(ClusterId([0; 16]), 1), claims_to_be_a_server] {
            note(&mut offers, id, &roster, forged, Cluster::address(2));
        }
        note(&mut offers, id, &roster, good.signed.clone(), Cluster::address(99));
        assert_eq!(offers, []);
        for n in [4, 4, 1] {
            note(&mut offers, id, &roster, good.signed.clone(), Cluster::address(n));
        }
        assert_eq!(offers, [Offer { copy: good, from: [1, 4].map(Cluster::address).into() }]);
    }
}
