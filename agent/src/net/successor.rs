//! Asks whether the machine that uses this node's address is a newer node, and so probably its successor.
//!
//! A replaced node does not know its successor's key, so the answer is unsigned. It counts only while it is repeated.

use muster_protocol::hello::HighestSeen;
use muster_protocol::lan::{BACKUP_PADDING, MAX_PACKET, PORT, Packet};
use muster_protocol::wire;
use std::net::Ipv4Addr;
use std::time::Duration;
use tokio::net::UdpSocket;

const QUESTIONS: usize = 3;
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);

/// Whether an agent at `address` has accepted a newer statement of a provisioner than this node.
pub(crate) async fn is_newer_node_at(address: Ipv4Addr, own: HighestSeen) -> bool {
    let Ok(socket) = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).await else { return false };
    // Agents of all releases answer this question, and it needs no key.
    let question = wire::encode(&Packet::AskBackup { padding: vec![0; BACKUP_PADDING] });
    let mut buffer = [0; MAX_PACKET];
    for _ in 0..QUESTIONS {
        if socket.send_to(&question, std::net::SocketAddr::from((address, PORT))).await.is_ok()
            && let Ok(Ok((length, _))) =
                tokio::time::timeout(ANSWER_TIMEOUT, socket.recv_from(&mut buffer)).await
            && let Ok(Packet::HasBackup { seen, .. }) = wire::decode(&buffer[..length])
        {
            return seen > own.newest();
        }
    }
    false
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{Cluster, loopback};

    #[tokio::test]
    async fn only_an_agent_with_a_higher_number_counts_as_a_successor() {
        let holder = UdpSocket::bind((loopback(247), PORT)).await.unwrap();
        let own = HighestSeen { roster: Cluster::number(20), ..HighestSeen::default() };
        let agent =
            |n| wire::encode(&Packet::HasBackup { backup: Cluster::number(99), seen: Cluster::number(n) });
        for (answer, expected) in [(agent(21), true), (agent(20), false), (b"a printer".to_vec(), false)] {
            let reply = async {
                let (_, from) = holder.recv_from(&mut [0; MAX_PACKET]).await.unwrap();
                holder.send_to(&answer, from).await.unwrap();
            };
            assert_eq!(tokio::join!(is_newer_node_at(loopback(247), own), reply).0, expected);
        }
    }
}
