//! Asks every node on the LAN for its copy of the backup, and takes the newest one that the recovery key opens.
//!
//! Anybody can answer. So answers only decide the order of the downloads, and only the recovery key decides
//! what is used. A host that lies with many addresses costs half a minute at most.

use hyper::Method;
use muster_identity::http::Connection;
use muster_protocol::backup::{Backup, BackupError, MAX_BYTES, OpenedBackup};
use muster_protocol::ids::Number;
use muster_protocol::keys::SecretKey;
use muster_protocol::lan::{BACKUP_PADDING, MAX_PACKET, PORT, Packet};
use muster_protocol::wire::{self, Undecodable};
use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, Ipv4Addr, UdpSocket};
use std::time::{Duration, Instant};
use tokio::task::JoinSet;
use tokio::time::timeout;

/// The question is repeated, because packets get lost.
const ROUNDS: u32 = 3;
const ROUND: Duration = Duration::from_millis(500);
/// The nodes' port for metrics and the backup.
const HTTP_PORT: u16 = 7482;
/// For one request: a whole backup, which has at most 4 MiB, or a chunk of a snapshot.
const DOWNLOAD: Duration = Duration::from_secs(4);
/// How many copies are downloaded at the same time.
const AT_ONCE: usize = 128;
/// More answers are ignored. They only come from somebody who forges addresses.
pub const MAX_ANSWERS: usize = 1024;

#[derive(Debug, thiserror::Error)]
pub enum UnusableCopy {
    #[error("it cannot be downloaded")]
    Download(#[from] io::Error),
    #[error("it is not a muster backup")]
    Undecodable(#[from] Undecodable),
    #[error(transparent)]
    Refused(#[from] BackupError),
}

/// What a node says about its copy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Claim {
    pub backup: Number,
    /// The highest number that the node has accepted.
    pub seen: Number,
}

pub struct Downloads {
    /// The newest backup, and which node had it.
    pub newest: Option<(IpAddr, OpenedBackup)>,
    /// Why the others could not be used.
    pub unusable: Vec<(IpAddr, UnusableCopy)>,
}

/// Asks all these addresses, which may include broadcast addresses. An answer from an address
/// in the list always counts.
pub fn ask(addresses: &[Ipv4Addr]) -> io::Result<BTreeMap<IpAddr, Claim>> {
    ask_with(addresses, &Packet::AskBackup { padding: vec![0; BACKUP_PADDING] }, |packet| match packet {
        Packet::HasBackup { backup, seen } => Some(Claim { backup, seen }),
        _ => None,
    })
}

/// The same for any question. `read` takes from an answer what is wanted.
pub fn ask_with<T>(
    addresses: &[Ipv4Addr],
    question: &Packet,
    read: impl Fn(Packet) -> Option<T>,
) -> io::Result<BTreeMap<IpAddr, T>> {
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0))?;
    socket.set_broadcast(true)?;
    let question = wire::encode(question);
    let mut claims = BTreeMap::new();
    let mut buffer = [0; MAX_PACKET];
    for round in 1..=ROUNDS {
        for address in addresses {
            if let Err(error) = socket.send_to(&question, (*address, PORT)) {
                tracing::debug!(%error, %address, "not asked");
            }
        }
        let end = Instant::now() + ROUND * round;
        while let Some(left) = end.checked_duration_since(Instant::now()).filter(|left| !left.is_zero()) {
            socket.set_read_timeout(Some(left))?;
            // The error may come from a closed port of one host. The others may still answer.
            let Ok((length, from)) = socket.recv_from(&mut buffer) else { continue };
            let from = from.ip();
            let is_named = addresses.iter().any(|address| from == *address);
            if let Some(claim) = wire::decode(&buffer[..length]).ok().and_then(&read)
                && (claims.len() < MAX_ANSWERS || is_named)
            {
                claims.insert(from, claim);
            }
        }
    }
    Ok(claims)
}

/// Downloads the copies, those with the highest claimed numbers first. Ends when no other node claims a newer
/// one than the best so far.
pub async fn newest(claims: &BTreeMap<IpAddr, Claim>, recovery: &SecretKey) -> Downloads {
    let mut order: Vec<(Number, IpAddr)> = claims.iter().map(|(from, claim)| (claim.backup, *from)).collect();
    order.sort_unstable();
    let mut found = Downloads { newest: None, unusable: Vec::new() };
    let mut running: BTreeMap<IpAddr, Number> = BTreeMap::new();
    let mut downloads = JoinSet::new();
    loop {
        let best = found.newest.as_ref().map(|(_, backup)| backup.number);
        let is_newer = |claimed: &Number| best.is_none_or(|best| *claimed > best);
        order.retain(|(claimed, _)| is_newer(claimed));
        while running.len() < AT_ONCE
            && let Some((claimed, from)) = order.pop()
        {
            running.insert(from, claimed);
            downloads.spawn(async move { (from, get(from, "/backup", None, MAX_BYTES).await) });
        }
        if !running.values().any(is_newer) {
            return found;
        }
        let (from, copy) = match downloads.join_next().await {
            Some(Ok(done)) => done,
            Some(Err(_panicked)) => continue,
            None => return found,
        };
        running.remove(&from);
        match copy.map_err(UnusableCopy::from).and_then(|bytes| open(&bytes, recovery)) {
            Ok(backup) if best.is_none_or(|best| best < backup.number) => found.newest = Some((from, backup)),
            Ok(_) => {}
            Err(why) => found.unusable.push((from, why)),
        }
    }
}

/// The name of this node's cluster, as its copy of the backup claims it.
pub async fn fetch_cluster_name(from: IpAddr) -> Option<String> {
    let bytes = get(from, "/backup", None, MAX_BYTES).await.ok()?;
    wire::decode::<Backup>(&bytes).ok()?.claimed_cluster_name()
}

pub fn open(bytes: &[u8], recovery: &SecretKey) -> Result<OpenedBackup, UnusableCopy> {
    Ok(wire::decode::<Backup>(bytes)?.open(recovery)?)
}

/// Downloads at most `most` bytes from a node. `range` is the value of a Range header.
pub async fn get(from: IpAddr, path: &str, range: Option<&str>, most: usize) -> io::Result<Vec<u8>> {
    let mut headers = vec![("host", "muster")];
    headers.extend(range.map(|range| ("range", range)));
    let download = async {
        let mut connection = Connection::plain((from, HTTP_PORT).into()).await?;
        let response = connection.send(Method::GET, path, &headers, Vec::new()).await?;
        if !matches!(response.head.status.as_u16(), 200 | 206) {
            return Err(io::Error::other("the node did not send it"));
        }
        Ok(response.collect(most).await?.body)
    };
    timeout(DOWNLOAD, download).await.unwrap_or_else(|_| Err(io::Error::other("the node is too slow")))
}
