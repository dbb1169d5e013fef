//! A DHCP client (RFC 2131 §4.4): a pure state machine, and the loop that connects it to a socket.
//!
//! It ignores the routes in option 121 and the host name. Renewals are broadcast, too, because the packet
//! socket cannot resolve the server's MAC address. Servers answer broadcasts just as well.

use super::packet::PacketSocket;
use muster_protocol::dhcp::Packet;
use muster_protocol::dhcp::client::{self, Answer, ClientHeader, Lease};
use muster_protocol::ids::Mac;
use std::collections::VecDeque;
use std::net::Ipv4Addr;
use tokio::sync::mpsc;
use tokio::time::{Duration, Instant};

/// The first wait for an answer. It doubles up to [`LONGEST_MS`]. Servers answer within milliseconds, but
/// spanning tree can block a port for 30 s.
const FIRST_MS: u64 = 1000;
const LONGEST_MS: u64 = 16_000;
/// How often an offered address is requested before the client starts again.
const REQUESTS: u32 = 4;
/// The minimum time between two renewals (RFC 2131 §4.4.5).
const RENEW_MS: u64 = 60_000;

/// What the state machine asks its caller to do.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Output {
    /// Broadcast a packet from this address.
    Send { from: Ipv4Addr, packet: Box<Packet> },
    /// The address may be used.
    Bound(Lease),
    /// The address must no longer be used.
    Lost,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum State {
    Selecting,
    Requesting {
        offer: Lease,
        left: u32,
    },
    /// Times are in milliseconds, like `now_ms`.
    Bound {
        lease: Lease,
        renew_at: u64,
        rebind_at: u64,
        ends_at: u64,
    },
}

/// The state machine of a client on one port. `random` is a random number for transaction ID and jitter.
pub struct DhcpClient {
    mac: Mac,
    xid: u32,
    random: u32,
    began_ms: u64,
    state: State,
    wait_ms: u64,
    deadline_ms: u64,
    out: VecDeque<Output>,
}

impl DhcpClient {
    pub fn new(mac: Mac, random: u32, now_ms: u64) -> Self {
        let mut client = Self {
            mac,
            xid: random,
            random: random | 1,
            began_ms: now_ms,
            state: State::Selecting,
            wait_ms: FIRST_MS,
            deadline_ms: now_ms,
            out: VecDeque::new(),
        };
        client.select(now_ms);
        client
    }

    pub fn poll_output(&mut self) -> Option<Output> {
        self.out.pop_front()
    }

    pub fn next_deadline(&self) -> u64 {
        self.deadline_ms
    }

    /// Handles a packet. Packets for other clients are ignored.
    pub fn handle(&mut self, now_ms: u64, packet: &Packet) {
        let Some(answer) = client::answer(&self.header(now_ms), packet) else { return };
        match (&self.state, answer) {
            (State::Selecting, Answer::Offer(offer)) => {
                self.wait_ms = FIRST_MS;
                self.state = State::Requesting { offer, left: REQUESTS };
                self.expire(now_ms.max(self.deadline_ms));
            }
            (State::Requesting { offer, .. }, Answer::Ack(lease)) if offer.address == lease.address => {
                self.bind(now_ms, lease);
            }
            (State::Bound { lease: held, renew_at, .. }, Answer::Ack(lease)) if now_ms >= *renew_at => {
                if held.address != lease.address {
                    self.out.push_back(Output::Lost);
                }
                self.bind(now_ms, lease);
            }
            (State::Requesting { .. }, Answer::Nak) => self.select(now_ms),
            (State::Bound { renew_at, .. }, Answer::Nak) if now_ms >= *renew_at => {
                self.out.push_back(Output::Lost);
                self.select(now_ms);
            }
            (
                State::Selecting | State::Requesting { .. } | State::Bound { .. },
                Answer::Offer(_) | Answer::Ack(_) | Answer::Nak,
            ) => {}
        }
    }

    /// Call this when the deadline has passed.
    pub fn expire(&mut self, now_ms: u64) {
        if now_ms < self.deadline_ms {
            return;
        }
        match self.state.clone() {
            State::Selecting => {
                let packet = client::discover(&self.header(now_ms));
                self.send(now_ms, Ipv4Addr::UNSPECIFIED, packet);
            }
            State::Requesting { left: 0, .. } => self.select(now_ms),
            State::Requesting { offer, left } => {
                let packet = client::request(&self.header(now_ms), &offer);
                self.state = State::Requesting { offer, left: left - 1 };
                self.send(now_ms, Ipv4Addr::UNSPECIFIED, packet);
            }
            State::Bound { ends_at, .. } if now_ms >= ends_at => {
                self.out.push_back(Output::Lost);
                self.select(now_ms);
            }
            State::Bound { lease, rebind_at, ends_at, .. } => {
                let packet = client::renew(&self.header(now_ms), lease.address);
                self.out.push_back(Output::Send { from: lease.address, packet: Box::new(packet) });
                // Half of what is left until the next threshold (RFC 2131 §4.4.5), at least a minute.
                let until = if now_ms < rebind_at { rebind_at } else { ends_at };
                let half = (until.saturating_sub(now_ms) / 2).max(RENEW_MS);
                self.deadline_ms = (now_ms + half).min(ends_at.max(now_ms + 1));
            }
        }
    }

    fn select(&mut self, now_ms: u64) {
        self.state = State::Selecting;
        self.xid = self.random();
        self.wait_ms = FIRST_MS;
        self.deadline_ms = now_ms;
        self.expire(now_ms);
    }

    fn bind(&mut self, now_ms: u64, lease: Lease) {
        let at = |secs: u32| now_ms + u64::from(secs) * 1000;
        let (renew_at, rebind_at, ends_at) =
            (at(lease.renew_secs), at(lease.rebind_secs), at(lease.lease_secs));
        self.deadline_ms = renew_at;
        self.state = State::Bound { lease: lease.clone(), renew_at, rebind_at, ends_at };
        self.out.push_back(Output::Bound(lease));
    }

    fn send(&mut self, now_ms: u64, from: Ipv4Addr, packet: Packet) {
        self.out.push_back(Output::Send { from, packet: Box::new(packet) });
        // ±25 %, so that machines that were switched on together do not all ask at the same time.
        let jitter = self.wait_ms * u64::from(self.random() % 501) / 1000;
        self.deadline_ms = now_ms + self.wait_ms * 3 / 4 + jitter;
        self.wait_ms = (self.wait_ms * 2).min(LONGEST_MS);
    }

    fn header(&self, now_ms: u64) -> ClientHeader<'static> {
        let secs = u16::try_from(now_ms.saturating_sub(self.began_ms) / 1000).unwrap_or(u16::MAX);
        ClientHeader { mac: self.mac, xid: self.xid, secs, hostname: None }
    }

    /// xorshift32. Good enough for transaction IDs and jitter, which are no secrets.
    fn random(&mut self) -> u32 {
        self.random ^= self.random << 13;
        self.random ^= self.random >> 17;
        self.random ^= self.random << 5;
        self.random
    }
}

/// A change of a port's lease.
#[derive(Debug)]
pub enum LeaseEvent {
    Bound(Lease),
    Lost,
}

/// Runs a client on one interface until its socket fails or nobody receives its events.
pub async fn run(
    interface: u32,
    mac: Mac,
    random: u32,
    tell: mpsc::Sender<(u32, LeaseEvent)>,
) -> std::io::Result<()> {
    let socket = PacketSocket::open(interface)?;
    let epoch = Instant::now();
    let now = || u64::try_from(epoch.elapsed().as_millis()).unwrap_or(u64::MAX);
    let mut client = DhcpClient::new(mac, random, 0);
    loop {
        while let Some(output) = client.poll_output() {
            let event = match output {
                Output::Send { from, packet } => {
                    socket.send(from, &packet.encode()).await?;
                    continue;
                }
                Output::Bound(lease) => LeaseEvent::Bound(lease),
                Output::Lost => LeaseEvent::Lost,
            };
            if tell.send((interface, event)).await.is_err() {
                return Ok(());
            }
        }
        let deadline = epoch + Duration::from_millis(client.next_deadline());
        tokio::select! {
            bytes = socket.receive() => match Packet::decode(&bytes?) {
                Ok(packet) => client.handle(now(), &packet),
                Err(why) => tracing::debug!(%why, "not a DHCP packet"),
            },
            () = tokio::time::sleep_until(deadline) => client.expire(now()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use muster_protocol::dhcp::{MessageType, Op, code};
    use proptest::prelude::*;

    const MAC: Mac = Mac([0x52, 0x54, 0, 0, 0, 0x11]);
    const SERVER: Ipv4Addr = Ipv4Addr::new(10, 77, 0, 2);
    const ADDRESS: Ipv4Addr = Ipv4Addr::new(10, 77, 0, 100);

    fn sent(client: &mut DhcpClient) -> Packet {
        match client.poll_output() {
            Some(Output::Send { packet, .. }) => *packet,
            other => panic!("{other:?}"),
        }
    }

    fn reply(to: &Packet, message: MessageType, address: Ipv4Addr) -> Packet {
        let mut packet = Packet::new(Op::Reply, to.xid, to.mac);
        packet.yiaddr = address;
        packet
            .options
            .set_message(message)
            .set_address(code::SERVER_ID, SERVER)
            .set(code::LEASE_TIME, &600_u32.to_be_bytes());
        packet
    }

    fn bound(client: &mut DhcpClient) -> Lease {
        let discover = sent(client);
        client.handle(10, &reply(&discover, MessageType::Offer, ADDRESS));
        let request = sent(client);
        assert_eq!(request.options.address(code::REQUESTED_ADDRESS), Some(ADDRESS));
        client.handle(20, &reply(&request, MessageType::Ack, ADDRESS));
        match client.poll_output() {
            Some(Output::Bound(lease)) => lease,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn an_offer_is_asked_for_at_once_and_its_ack_binds() {
        let mut client = DhcpClient::new(MAC, 7, 0);
        let lease = bound(&mut client);
        assert_eq!((lease.address, lease.server), (ADDRESS, SERVER));
        assert_eq!(client.next_deadline(), 20 + 300_000);
        assert_eq!(client.poll_output(), None);
    }

    #[test]
    fn silence_is_asked_again_and_slower() {
        let mut client = DhcpClient::new(MAC, 7, 0);
        let mut waits = Vec::new();
        let mut now = 0;
        for _ in 0..8 {
            sent(&mut client);
            waits.push(client.next_deadline() - now);
            now = client.next_deadline();
            client.expire(now);
        }
        assert!((750..=1250).contains(&waits[0]), "{waits:?}");
        assert!(waits[7] >= 12_000 && waits[7] <= 20_000, "{waits:?}");
    }

    #[test]
    fn a_refused_request_starts_over_with_another_id() {
        let mut client = DhcpClient::new(MAC, 7, 0);
        let discover = sent(&mut client);
        client.handle(10, &reply(&discover, MessageType::Offer, ADDRESS));
        let request = sent(&mut client);
        client.handle(20, &reply(&request, MessageType::Nak, ADDRESS));
        let again = sent(&mut client);
        assert_eq!(again.options.message(), Some(MessageType::Discover));
        assert_ne!(again.xid, discover.xid);
    }

    #[test]
    fn a_lease_is_renewed_and_given_up_when_nobody_answers() {
        let mut client = DhcpClient::new(MAC, 7, 0);
        bound(&mut client);
        let mut renewals = 0;
        loop {
            let now = client.next_deadline();
            client.expire(now);
            match client.poll_output() {
                Some(Output::Send { from, packet }) => {
                    assert_eq!((from, packet.ciaddr), (ADDRESS, ADDRESS));
                    renewals += 1;
                }
                Some(Output::Lost) => {
                    assert!(now >= 20 + 600_000, "{now}");
                    break;
                }
                other => panic!("{other:?}"),
            }
        }
        assert!((2..=6).contains(&renewals), "{renewals}");
        assert_eq!(sent(&mut client).options.message(), Some(MessageType::Discover));
    }

    #[test]
    fn a_renewed_lease_moves_its_end() {
        let mut client = DhcpClient::new(MAC, 7, 0);
        bound(&mut client);
        let now = client.next_deadline();
        client.expire(now);
        let renew = sent(&mut client);
        client.handle(now + 5, &reply(&renew, MessageType::Ack, ADDRESS));
        assert!(matches!(client.poll_output(), Some(Output::Bound(_))));
        assert_eq!(client.next_deadline(), now + 5 + 300_000);
    }

    proptest! {
        /// After any sequence of packets, there is a later deadline,
        /// and a lease is lost only after it was bound.
        #[test]
        fn any_exchange_keeps_the_client_going(steps in prop::collection::vec((0_u8..5, 0_u64..200_000, any::<u8>()), 1..60), random in any::<u32>()) {
            let mut client = DhcpClient::new(MAC, random, 0);
            let mut last = Packet::new(Op::Request, 0, MAC);
            let (mut now, mut held) = (0, false);
            for (kind, pause, host) in steps {
                now += pause;
                let address = Ipv4Addr::new(10, 77, 0, host);
                match kind {
                    0 => client.handle(now, &reply(&last, MessageType::Offer, address)),
                    1 => client.handle(now, &reply(&last, MessageType::Ack, address)),
                    2 => client.handle(now, &reply(&last, MessageType::Nak, address)),
                    _ => client.expire(now),
                }
                while let Some(output) = client.poll_output() {
                    match output {
                        Output::Send { packet, .. } => last = *packet,
                        Output::Bound(_) => held = true,
                        Output::Lost => { prop_assert!(held); held = false; }
                    }
                }
                client.expire(now);
                prop_assert!(client.next_deadline() > now);
            }
        }
    }
}
