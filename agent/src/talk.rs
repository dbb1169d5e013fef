//! Requests to the provisioner over TLS. Each has a time limit.

use muster_identity::http::{Client, RequestError};
use muster_identity::{Expect, Identity, IdentityError, client_config};
use muster_protocol::hello::{Answer, Hello};
use muster_protocol::keys::SecretKey;
use muster_protocol::removal::{EraseReply, EraseReport};
use muster_protocol::signed::Trust;
use muster_protocol::sync::{Claim, ClaimAnswer, Report, ReportReply, SyncReply, SyncRequest};
use muster_protocol::wire::{self, Undecodable, Wire};
use std::net::SocketAddr;
use std::time::Duration;

/// The time limit of a request. Long enough for a busy provisioner and a slow, emulated machine.
pub(crate) const LIMIT: Duration = Duration::from_secs(8);
const CONTENT: &str = "application/octet-stream";

#[derive(Debug, thiserror::Error)]
pub enum TalkError {
    #[error("cannot set up TLS with this machine's key")]
    Identity(#[from] IdentityError),
    #[error("cannot connect to the provisioner")]
    Open(#[source] RequestError),
    #[error("request `{path}` failed")]
    Request { path: &'static str, source: RequestError },
    #[error("the provisioner returned HTTP {status} for `{path}`: {text}")]
    Status { path: &'static str, status: u16, text: String },
    #[error("cannot decode the response to `{path}`")]
    Answer { path: &'static str, source: Undecodable },
}

/// A client for one provisioner. It keeps its connection open between requests.
pub struct Provisioner {
    client: Client,
}

impl Provisioner {
    /// Does not connect yet. The provisioner must have an online key of this cluster,
    /// with this delegation or a newer one.
    pub fn new(at: SocketAddr, trust: &Trust, delegation: u32, key: &SecretKey) -> Result<Self, TalkError> {
        let identity = Identity::agent(trust.cluster, key)?;
        let config = client_config(&identity, trust, Expect::Provisioner(delegation))?;
        Ok(Self { client: Client::new(at, config) })
    }

    /// Connects. Fails if the peer is not the provisioner.
    pub async fn open(&mut self) -> Result<(), TalkError> {
        self.client.open(LIMIT).await.map_err(TalkError::Open)
    }

    pub fn at(&self) -> SocketAddr {
        self.client.peer()
    }

    /// Sends what this machine is and what is on its disks. The answer is what to do.
    /// The format must never change.
    pub async fn hello(&mut self, hello: &Hello) -> Result<Answer, TalkError> {
        self.ask("/agent/hello", hello).await
    }

    /// Reserves an install order.
    pub async fn claim(&mut self, claim: &Claim) -> Result<ClaimAnswer, TalkError> {
        self.ask("/agent/v1/claim", claim).await
    }

    /// Reports the status of a machine in the boot image.
    pub async fn report(&mut self, report: &Report) -> Result<ReportReply, TalkError> {
        self.ask("/agent/v1/report", report).await
    }

    /// Reports how far the erase of a removed node has come.
    pub async fn report_erase(&mut self, report: &EraseReport) -> Result<EraseReply, TalkError> {
        self.ask("/agent/v1/erase", report).await
    }

    /// Exchanges status, manifest and commands with an installed node, periodically.
    pub async fn sync(&mut self, request: &SyncRequest) -> Result<SyncReply, TalkError> {
        self.ask("/agent/v1/sync", request).await
    }

    async fn ask<Q: Wire, A: Wire>(&mut self, path: &'static str, question: &Q) -> Result<A, TalkError> {
        let answer = self.client.post(path, CONTENT, wire::encode(question), LIMIT).await;
        let answer = answer.map_err(|source| TalkError::Request { path, source })?;
        if answer.status != 200 {
            let text = String::from_utf8_lossy(&answer.body);
            let text = text.chars().filter(|c| !c.is_control()).take(200).collect();
            return Err(TalkError::Status { path, status: answer.status, text });
        }
        wire::decode(&answer.body).map_err(|source| TalkError::Answer { path, source })
    }
}
