//! Answers short status questions over UDP on port 7481.

use crate::clock::unix_ms;
use crate::node::report::lan::answer::{
    Nonces, QuestionIgnored, ReceivedPacket, answer, answer_backup, check_question, delay,
};
use crate::node::report::lan::peers::own_subnets;
use crate::node::report::lan::{SharedStatus, snapshot};
use muster_identity::clock::is_synchronised;
use muster_protocol::lan::MAX_PACKET;
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use tokio::net::UdpSocket;
use tokio::task::JoinSet;

/// The maximum number of answers that wait to be sent. Further questions are ignored.
const MAX_WAITING: usize = 64;

/// Answers questions until the socket fails.
pub(crate) async fn run(socket: UdpSocket, shared: Arc<SharedStatus>) -> io::Error {
    let socket = Arc::new(socket);
    let mut nonces = Nonces::default();
    let mut waiting = JoinSet::new();
    let mut buffer = [0; MAX_PACKET + 1];
    loop {
        let (length, from) = match socket.recv_from(&mut buffer).await {
            Ok(received) => received,
            // This is an ICMP error for an earlier answer (RFC 1122 §4.1.3.3). The socket still works.
            Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => continue,
            Err(error) => return error,
        };
        while waiting.try_join_next().is_some() {}
        if waiting.len() >= MAX_WAITING {
            continue;
        }
        let bytes = &buffer[..length];
        if let Some(answer) =
            answer_backup(bytes, shared.backup_numbers()).or_else(|| snapshot::answer(&shared, bytes))
        {
            if shared.is_in_cluster_lan(from.ip())
                && let Err(error) = socket.send_to(&answer, from).await
            {
                tracing::debug!(%from, %error, "cannot answer");
            }
            continue;
        }
        let question = match receive_question(&shared, bytes, from, &mut nonces) {
            Ok(question) => question,
            Err(why) => {
                tracing::debug!(%from, %why, "ignoring a packet on 7481");
                continue;
            }
        };
        let Some(status) = shared.status() else { continue };
        let mut random = [0; 4];
        if getrandom::fill(&mut random).is_err() {
            continue;
        }
        let wait = delay(question.fleet, u32::from_le_bytes(random));
        let (shared, socket) = (shared.clone(), socket.clone());
        waiting.spawn(async move {
            tokio::time::sleep(wait).await;
            if let Some(bytes) = answer(&status, question.nonce, &shared.key, shared.cluster(), length)
                && let Err(error) = socket.send_to(&bytes, from).await
            {
                tracing::debug!(%from, %error, "cannot answer");
            }
        });
    }
}

fn receive_question(
    shared: &SharedStatus,
    bytes: &[u8],
    from: SocketAddr,
    nonces: &mut Nonces,
) -> Result<muster_protocol::lan::Question, QuestionIgnored> {
    let IpAddr::V4(from) = from.ip() else {
        return Err(QuestionIgnored::OffLink { from: Ipv4Addr::UNSPECIFIED });
    };
    // Without a roster nobody is an operator.
    let roster = shared.roster().ok_or(QuestionIgnored::NotAnOperator)?;
    let now_ms = trusted_time(unix_ms(), shared.trust.build_epoch, is_synchronised());
    let received = ReceivedPacket { bytes, from, on_link: is_on_link(from), now_ms };
    check_question(received, shared.cluster(), &roster, nonces)
}

/// The time for checking a question's age, or `None` if the clock is not synchronised. Then the age is not
/// checked, because questions must also be answered after a power failure that reset the clock.
fn trusted_time(now_ms: u64, build_epoch: u64, synchronised: bool) -> Option<u64> {
    (synchronised && now_ms / 1000 >= build_epoch).then_some(now_ms)
}

/// Whether an address is in one of our own subnets.
fn is_on_link(from: Ipv4Addr) -> bool {
    own_subnets().iter().any(|subnet| subnet.contains(from))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_clock_that_nobody_keeps_does_not_judge() {
        assert_eq!(trusted_time(2_000_000, 1000, true), Some(2_000_000));
        assert_eq!(trusted_time(2_000_000, 1000, false), None);
        assert_eq!(trusted_time(999_999, 1000, true), None);
    }

    #[test]
    fn loopback_is_on_link_and_the_world_is_not() {
        assert!(is_on_link(Ipv4Addr::new(127, 0, 0, 9)));
        assert!(!is_on_link(Ipv4Addr::new(203, 0, 113, 7)));
    }
}
