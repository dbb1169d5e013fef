//! Sends the signed beacon every two seconds, and looks for a second provisioner of this cluster.
//!
//! Anybody can repeat our beacon, and we may hear it ourselves on a second network card. So only a sender
//! that signs a fresh nonce counts as a second provisioner. An answer is never longer than the question.

use super::bindings::Traffic;
use super::lan_watch::LanWatch;
use super::server_port::ServerPort;
use super::shared::Shared;
use super::sockets::open_broadcast_udp;
use crate::store::rows::COUNTERS;
use crate::store::{Read, Store, StoreError};
use muster_protocol::beacon::{Beacon, BeaconMessage, BeaconProof, PORT};
use muster_protocol::ids::InstanceId;
use muster_protocol::signed::{OnlineKey, Recipient, Signed, SignedBy, Trust};
use muster_protocol::wire;
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddrV4};
use std::time::Duration;
use tokio::net::UdpSocket;
use tokio::time::{Instant, MissedTickBehavior, interval, timeout_at};

pub const EVERY: Duration = Duration::from_secs(2);
/// How long a starting provisioner listens for another one.
const LISTEN: Duration = Duration::from_millis(900);
/// Sequence numbers are reserved in blocks, so that the store is written only once in half an hour.
pub const BLOCK: u64 = 1000;
/// So many proofs are signed in a second, however many challenges arrive.
const PROOFS_PER_S: u32 = 20;
/// So many challenges can wait for an answer.
const OPEN: usize = 16;

/// What to do after a packet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Reaction {
    Nothing,
    Reply(Vec<u8>),
    /// Another provisioner of this cluster is alive there.
    Second(IpAddr),
}

/// What this provisioner needs for its beacons and proofs.
pub struct BeaconState {
    trust: Trust,
    online: OnlineKey,
    instance: InstanceId,
    api_port: u16,
    http_port: u16,
    sequence: u64,
    reserved: u64,
    open: Vec<[u8; 16]>,
    proofs: (u64, u32),
}

impl BeaconState {
    pub fn new(trust: Trust, online: OnlineKey, instance: InstanceId, api_port: u16, http_port: u16) -> Self {
        Self {
            trust,
            online,
            instance,
            api_port,
            http_port,
            sequence: 0,
            reserved: 0,
            open: Vec::new(),
            proofs: (0, 0),
        }
    }

    /// The next beacon. `None` if a new block of numbers must be reserved first.
    fn next_beacon(&mut self) -> Option<Vec<u8>> {
        if self.sequence >= self.reserved {
            return None;
        }
        self.sequence += 1;
        let beacon = Beacon {
            instance: self.instance,
            sequence: self.sequence,
            api_port: self.api_port,
            http_port: self.http_port,
        };
        let signed = Signed::by_online(self.trust.cluster, &self.online, &beacon);
        Some(wire::encode(&BeaconMessage::Beacon(signed)))
    }

    /// Asks a provisioner to prove that it runs now. Padded, because the proof may not be longer.
    pub fn challenge(&mut self, nonce: [u8; 16]) -> Vec<u8> {
        if self.open.len() >= OPEN {
            self.open.remove(0);
        }
        self.open.push(nonce);
        let want = self.proof(nonce).len();
        let bare = wire::encode(&BeaconMessage::Challenge { nonce, padding: Vec::new() }).len();
        // The length of the padding takes up to two bytes of its own.
        let padding = vec![0; want.saturating_sub(bare) + 2];
        wire::encode(&BeaconMessage::Challenge { nonce, padding })
    }

    fn proof(&self, nonce: [u8; 16]) -> Vec<u8> {
        let proof = BeaconProof { instance: self.instance, nonce };
        wire::encode(&BeaconMessage::Proof(Signed::by_online(self.trust.cluster, &self.online, &proof)))
    }

    pub fn handle(&mut self, now_ms: u64, from: IpAddr, bytes: &[u8], nonce: [u8; 16]) -> Reaction {
        let Ok(call) = wire::decode::<BeaconMessage>(bytes) else { return Reaction::Nothing };
        match call {
            BeaconMessage::Beacon(signed) => {
                match signed.verify(SignedBy::Online(&self.trust), &self.recipient()) {
                    Ok(beacon) if beacon.get().instance != self.instance => {
                        Reaction::Reply(self.challenge(nonce))
                    }
                    Ok(_) | Err(_) => Reaction::Nothing,
                }
            }
            BeaconMessage::Challenge { nonce, .. } => {
                if self.open.contains(&nonce) || !self.may_prove(now_ms) {
                    return Reaction::Nothing;
                }
                let proof = self.proof(nonce);
                if proof.len() > bytes.len() { Reaction::Nothing } else { Reaction::Reply(proof) }
            }
            BeaconMessage::Proof(signed) => {
                let Ok(proof) = signed.verify(SignedBy::Online(&self.trust), &self.recipient()) else {
                    return Reaction::Nothing;
                };
                let BeaconProof { instance, nonce } = proof.into_inner();
                match self.open.iter().position(|open| *open == nonce) {
                    Some(at) if instance != self.instance => {
                        self.open.remove(at);
                        Reaction::Second(from)
                    }
                    Some(_) | None => Reaction::Nothing,
                }
            }
        }
    }

    /// A provisioner with an online key that was replaced does not count: the key may be stolen.
    fn recipient(&self) -> Recipient<'static> {
        Recipient { delegation: self.online.number, ..Recipient::default() }
    }

    fn may_prove(&mut self, now_ms: u64) -> bool {
        let second = now_ms / 1000;
        if self.proofs.0 != second {
            self.proofs = (second, 0);
        }
        self.proofs.1 += 1;
        self.proofs.1 <= PROOFS_PER_S
    }

    /// Reserves the next block of numbers. None of them is used before.
    pub fn reserve(&mut self, store: &Store) -> Result<(), StoreError> {
        let first = store.write(|tx| {
            let first = tx.get(COUNTERS, "beacon")?.unwrap_or(0);
            tx.put(COUNTERS, "beacon", &(first + BLOCK))?;
            Ok::<u64, StoreError>(first)
        })?;
        (self.sequence, self.reserved) = (first, first + BLOCK);
        Ok(())
    }
}

#[derive(Debug, thiserror::Error)]
pub enum BeaconError {
    #[error(
        "another provisioner of this cluster is running at {0}\nhint: stop it first; two would issue conflicting orders"
    )]
    Second(IpAddr),
    #[error("the beacon's socket")]
    Io(#[from] io::Error),
    #[error("cannot get random bytes from the OS")]
    Random,
    #[error("the store")]
    Store(#[from] StoreError),
    #[error("the core panicked")]
    Core,
}

pub type BeaconPort = ServerPort<UdpSocket>;

/// Opens 7480/udp; must run inside a tokio runtime.
pub fn open(watch: &LanWatch) -> io::Result<BeaconPort> {
    ServerPort::open(watch, Traffic::Beacon, PORT, open_broadcast_udp)
}

fn nonce() -> Result<[u8; 16], BeaconError> {
    let mut nonce = [0; 16];
    getrandom::fill(&mut nonce).map_err(|_| BeaconError::Random)?;
    Ok(nonce)
}

const EVERYBODY: SocketAddrV4 = SocketAddrV4::new(Ipv4Addr::BROADCAST, PORT);

/// Asks the LAN for other provisioners of this cluster. Returns an error if one answers.
pub async fn check_alone(socket: &BeaconPort, state: &mut BeaconState) -> Result<(), BeaconError> {
    let end = Instant::now() + LISTEN;
    let question = state.challenge(nonce()?);
    socket.send(&question, EVERYBODY).await?;
    let mut buffer = [0; 2048];
    while let Ok(received) = timeout_at(end, socket.receive(&mut buffer)).await {
        let (length, from) = received?;
        match state.handle(0, (*from.ip()).into(), &buffer[..length], nonce()?) {
            Reaction::Nothing => {}
            Reaction::Reply(reply) => {
                socket.send(&reply, from).await?;
            }
            Reaction::Second(at) => return Err(BeaconError::Second(at)),
        }
    }
    Ok(())
}

/// Sends beacons and answers packets for ever.
pub async fn run(mut socket: BeaconPort, mut state: BeaconState, shared: Shared) -> Result<(), BeaconError> {
    let mut ticks = interval(EVERY);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut buffer = [0; 2048];
    loop {
        tokio::select! {
            _ = ticks.tick() => state = send_beacon(&mut socket, state, &shared).await?,
            received = socket.receive(&mut buffer) => match received {
                Ok((length, from)) => receive(&socket, &mut state, &shared, from, &buffer[..length]).await?,
                Err(error) => {
                    tracing::debug!(%error, "receiving failed");
                    ticks.tick().await;
                }
            },
        }
    }
}

async fn send_beacon(
    socket: &mut BeaconPort,
    mut state: BeaconState,
    shared: &Shared,
) -> Result<BeaconState, BeaconError> {
    if state.sequence >= state.reserved {
        let reserved = shared.ask(move |core, _| state.reserve(&core.context().store).map(|()| state)).await;
        state = reserved.map_err(|_| BeaconError::Core)??;
    }
    socket.refresh();
    let Some(bytes) = state.next_beacon() else { return Ok(state) };
    if let Err(error) = socket.send(&bytes, EVERYBODY).await {
        tracing::debug!(%error, "beacon not sent");
    }
    Ok(state)
}

async fn receive(
    socket: &BeaconPort,
    state: &mut BeaconState,
    shared: &Shared,
    from: SocketAddrV4,
    bytes: &[u8],
) -> Result<(), BeaconError> {
    let now_ms = shared.now().mono_ms;
    match state.handle(now_ms, (*from.ip()).into(), bytes, nonce()?) {
        Reaction::Nothing => {}
        Reaction::Reply(reply) => {
            if let Err(error) = socket.send(&reply, from).await {
                tracing::debug!(%error, %from, "answer not sent");
            }
        }
        Reaction::Second(at) => {
            shared
                .ask(move |core, now| core.second_provisioner(now, at))
                .await
                .map_err(|_| BeaconError::Core)?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use muster_protocol::ids::ClusterId;
    use muster_protocol::keys::SecretKey;
    use muster_protocol::signed::Delegation;

    const AT: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 77, 0, 9));

    fn state(instance: u8, root: u8) -> BeaconState {
        let cluster = ClusterId([1; 16]);
        let (root, secret) = (SecretKey::from_seed([root; 32]), SecretKey::from_seed([9; 32]));
        let delegation = Delegation { number: 1, online: secret.public().verify };
        let delegation = Signed::by_key(cluster, &root, &delegation);
        let trust = Trust {
            cluster,
            cluster_name: "t".into(),
            root: root.public().verify,
            recovery: root.public(),
            build_epoch: 0,
        };
        let mut state = BeaconState::new(
            trust,
            OnlineKey { secret, delegation, number: 1 },
            InstanceId([instance; 8]),
            7480,
            80,
        );
        state.reserved = 10;
        state
    }

    fn hear(state: &mut BeaconState, bytes: &[u8]) -> Reaction {
        state.handle(0, AT, bytes, [3; 16])
    }

    #[test]
    fn another_instance_is_challenged_and_its_proof_is_believed_once() {
        let (mut ours, mut other) = (state(1, 1), state(2, 1));
        let Reaction::Reply(challenge) = hear(&mut ours, &other.next_beacon().unwrap()) else { panic!() };
        let Reaction::Reply(proof) = hear(&mut other, &challenge) else { panic!() };
        assert!(proof.len() <= challenge.len(), "{} for {}", proof.len(), challenge.len());
        assert_eq!(hear(&mut ours, &proof), Reaction::Second(AT));
        assert_eq!(hear(&mut ours, &proof), Reaction::Nothing, "a replay proves nothing");
    }

    #[test]
    fn our_own_beacon_and_challenge_are_not_another_provisioner() {
        let mut ours = state(1, 1);
        let call = ours.next_beacon().unwrap();
        assert_eq!(hear(&mut ours, &call), Reaction::Nothing);
        let challenge = ours.challenge([5; 16]);
        assert_eq!(hear(&mut ours, &challenge), Reaction::Nothing);
    }

    #[test]
    fn a_provisioner_of_another_cluster_is_ignored() {
        let (mut ours, mut other) = (state(1, 1), state(2, 2));
        assert_eq!(hear(&mut ours, &other.next_beacon().unwrap()), Reaction::Nothing);
    }

    #[test]
    fn a_short_challenge_gets_no_longer_answer() {
        let bare = wire::encode(&BeaconMessage::Challenge { nonce: [7; 16], padding: Vec::new() });
        assert_eq!(hear(&mut state(1, 1), &bare), Reaction::Nothing);
        assert_eq!(hear(&mut state(1, 1), b"\xff\xff"), Reaction::Nothing);
    }

    #[test]
    fn proofs_are_given_a_few_times_a_second() {
        let (mut ours, mut other) = (state(1, 1), state(2, 1));
        let replies = (0..40).filter(|n| {
            let challenge = other.challenge([*n; 16]);
            matches!(hear(&mut ours, &challenge), Reaction::Reply(_))
        });
        assert_eq!(replies.count(), PROOFS_PER_S as usize);
    }
}
