//! Finds the provisioner. It broadcasts a beacon on 7480/udp every two seconds, signed for this cluster.
//!
//! An attacker can record a beacon and send it again from other addresses. So the agent connects to every
//! sender over TLS, which only the real provisioner passes. It does so in parallel, so that a false address
//! delays nothing.

use crate::talk::{Provisioner, TalkError};
use muster_protocol::beacon::{BeaconMessage, PORT};
use muster_protocol::ids::InstanceId;
use muster_protocol::keys::SecretKey;
use muster_protocol::signed::{Recipient, SignedBy, Trust, VerifyError};
use muster_protocol::wire::{self, Undecodable};
use socket2::{Domain, Protocol, Socket, Type};
use std::collections::BTreeSet;
use std::io;
use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4};
use std::time::Duration;
use tokio::net::UdpSocket;
use tokio::task::JoinSet;

/// How many addresses are tried at the same time.
const MAX_ATTEMPTS: usize = 256;
/// How long to wait before a failed address is tried again.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Where a valid beacon came from, and what it said.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Found {
    pub api: SocketAddr,
    pub http: SocketAddr,
    pub instance: InstanceId,
    pub sequence: u64,
    pub delegation: u32,
}

/// Why a packet on port 7480 is ignored.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BeaconIgnored {
    #[error("cannot be decoded: {0}")]
    Undecodable(#[from] Undecodable),
    #[error("not a beacon, but a message between provisioners")]
    NotABeacon,
    #[error("its beacon is not valid: {0}")]
    Refused(#[from] VerifyError),
    #[error("it did not come over IPv4")]
    NotIpv4,
}

/// Verifies a beacon. `delegation` is the newest one that this machine has accepted.
pub fn verify_beacon(
    bytes: &[u8],
    from: SocketAddr,
    trust: &Trust,
    delegation: u32,
) -> Result<Found, BeaconIgnored> {
    let signed = match wire::decode::<BeaconMessage>(bytes)? {
        BeaconMessage::Beacon(signed) => signed,
        BeaconMessage::Challenge { .. } | BeaconMessage::Proof(_) => return Err(BeaconIgnored::NotABeacon),
    };
    let recipient = Recipient { delegation, ..Recipient::default() };
    let beacon = signed.verify(SignedBy::Online(trust), &recipient)?;
    let SocketAddr::V4(from) = from else { return Err(BeaconIgnored::NotIpv4) };
    let at = |port| SocketAddr::V4(SocketAddrV4::new(*from.ip(), port));
    let contents = beacon.get();
    Ok(Found {
        api: at(contents.api_port),
        http: at(contents.http_port),
        instance: contents.instance,
        sequence: contents.sequence,
        delegation: beacon.delegation(),
    })
}

/// Receives beacons on all ports of the machine.
pub struct Beacons {
    socket: UdpSocket,
}

impl Beacons {
    /// `at` is 0.0.0.0 except in tests. The port is shared, so that several programs can listen.
    pub fn listen(at: Ipv4Addr) -> io::Result<Self> {
        let socket = Socket::new(Domain::IPV4, Type::DGRAM, Some(Protocol::UDP))?;
        socket.set_reuse_address(true)?;
        socket.set_broadcast(true)?;
        socket.set_nonblocking(true)?;
        socket.bind(&SocketAddr::from((at, PORT)).into())?;
        Ok(Self { socket: UdpSocket::from_std(socket.into())? })
    }

    /// Waits for the next valid beacon.
    pub async fn next(&self, trust: &Trust, delegation: u32) -> io::Result<Found> {
        let mut buffer = [0; 2048];
        loop {
            let (length, from) = self.socket.recv_from(&mut buffer).await?;
            match verify_beacon(buffer.get(..length).unwrap_or_default(), from, trust, delegation) {
                Ok(found) => return Ok(found),
                Err(why) => tracing::debug!(%from, %why, "ignoring a packet on 7480"),
            }
        }
    }
}

/// Connects to the senders of beacons, all at the same time.
#[derive(Default)]
pub struct ConnectionAttempts {
    under_way: BTreeSet<SocketAddr>,
    tasks: JoinSet<(Found, Result<Provisioner, TalkError>)>,
}

impl ConnectionAttempts {
    /// Starts connecting to this address, unless that is already under way.
    pub fn begin(&mut self, found: Found, trust: &Trust, delegation: u32, key: &SecretKey) {
        if self.under_way.contains(&found.api) {
            return;
        }
        if self.under_way.len() >= MAX_ATTEMPTS {
            // An attacker can forge many senders. Dropping all attempts rarely affects the provisioner, which
            // answers within milliseconds.
            *self = Self::default();
        }
        self.under_way.insert(found.api);
        let provisioner = Provisioner::new(found.api, trust, delegation, key);
        self.tasks.spawn(async move {
            let tried = open(provisioner).await;
            if tried.is_err() {
                tokio::time::sleep(RETRY_DELAY).await;
            }
            (found, tried)
        });
    }

    /// Waits for the next result. Waits for ever if no attempt is under way.
    pub async fn next(&mut self) -> (Found, Result<Provisioner, TalkError>) {
        loop {
            match self.tasks.join_next().await {
                None => std::future::pending().await,
                Some(Ok((found, tried))) => {
                    self.under_way.remove(&found.api);
                    return (found, tried);
                }
                Some(Err(error)) => {
                    tracing::error!(%error, "bug: connecting to an address panicked")
                }
            }
        }
    }
}

async fn open(provisioner: Result<Provisioner, TalkError>) -> Result<Provisioner, TalkError> {
    let mut provisioner = provisioner?;
    provisioner.open().await?;
    Ok(provisioner)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{Cluster, ROOT, online_key};
    use muster_protocol::beacon::Beacon;
    use muster_protocol::ids::ClusterId;
    use muster_protocol::signed::Signed;

    const CLUSTER: ClusterId = ClusterId([9; 16]);
    const FROM: SocketAddr = SocketAddr::new(std::net::IpAddr::V4(Ipv4Addr::new(10, 77, 0, 1)), 7480);

    fn trust() -> Trust {
        Cluster::new().trust
    }

    fn call(cluster: ClusterId, root: u8, number: u32) -> Vec<u8> {
        let key = online_key(cluster, root, number);
        let beacon = Beacon { instance: InstanceId([3; 8]), sequence: 4, api_port: 7480, http_port: 80 };
        wire::encode(&BeaconMessage::Beacon(Signed::by_online(cluster, &key, &beacon)))
    }

    #[test]
    fn a_signed_call_tells_where_the_provisioner_is() {
        let found = verify_beacon(&call(CLUSTER, ROOT, 5), FROM, &trust(), 5).unwrap();
        assert_eq!(
            (found.api.to_string(), found.http.to_string()),
            ("10.77.0.1:7480".into(), "10.77.0.1:80".into())
        );
        assert_eq!(found.delegation, 5);
    }

    #[test]
    fn another_clusters_call_is_ignored() {
        for call in [call(ClusterId([8; 16]), ROOT, 5), call(CLUSTER, 7, 5)] {
            assert!(matches!(verify_beacon(&call, FROM, &trust(), 0), Err(BeaconIgnored::Refused(_))));
        }
    }

    #[test]
    fn a_call_under_an_older_delegation_is_ignored() {
        let why = verify_beacon(&call(CLUSTER, ROOT, 5), FROM, &trust(), 6).unwrap_err();
        assert_eq!(why, BeaconIgnored::Refused(VerifyError::OldDelegation { have: 5, known: 6 }));
    }

    #[test]
    fn noise_is_ignored() {
        for bytes in [&b""[..], b"\x01", b"\xff\xff\xff", &[0; 1500]] {
            assert!(verify_beacon(bytes, FROM, &trust(), 0).is_err());
        }
    }

    #[tokio::test]
    async fn senders_that_are_forged_without_end_do_not_keep_the_provisioner_away() {
        let cluster = Cluster::new();
        let mut attempts = ConnectionAttempts::default();
        let mut try_at = |api| {
            let found = Found { api, http: api, instance: InstanceId([3; 8]), sequence: 4, delegation: 1 };
            attempts.begin(found, &cluster.trust, 1, &cluster.node(1));
        };
        for port in (1..).take(MAX_ATTEMPTS) {
            try_at((Ipv4Addr::LOCALHOST, port).into());
        }
        let real = cluster.provisioner((Ipv4Addr::LOCALHOST, 0).into()).await;
        try_at(real);
        let (found, tried) = attempts.next().await;
        assert!(tried.is_ok() && found.api == real, "{found:?}");
    }
}
