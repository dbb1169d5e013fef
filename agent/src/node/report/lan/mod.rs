//! Answers requests from the LAN, even when the provisioner and the API server are down.
//!
//! Port 7481 answers operators in the roster: a short status over UDP; full status, inventory, metrics, log,
//! pod data and, on a server, the kubeconfig over TLS. Over TLS it also answers the provisioner, but only with the
//! first three. Port 7482 serves metrics to everybody.
//!
//! Everybody in the cluster's LAN may also ask for the provisioner's backup and for etcd's snapshot, which only the
//! recovery key opens: whether there is one on 7481/udp, and the file on 7482.

/// Decides who may use which endpoint over TLS.
mod access;
/// Decides whether and how to answer a question over UDP.
pub(crate) mod answer;
/// Ends the work on the copies of snapshot and backup.
pub(crate) mod copy_lock;
/// Calls `cuInit` on request.
mod cuda;
/// Serves metrics over plain HTTP.
pub(crate) mod http;
/// Reads the journal.
mod journalctl;
/// Writes the metrics as Prometheus text.
pub(crate) mod metrics;
/// Decides who is in the cluster's LAN.
mod peers;
/// Measures the data of pods on request.
mod pod_data;
/// Builds HTTP responses.
mod response;
/// Serves the copy of etcd's snapshot.
pub(crate) mod snapshot;
/// Serves status, inventory and kubeconfig over TLS.
pub(crate) mod tls;
/// The UDP socket.
pub(crate) mod udp;

use crate::node::k3s::snapshot_file::KeptSnapshot;
use crate::node::report::lan::copy_lock::CopyLock;
use crate::node::report::lan::metrics::Extra;
use crate::node::report::volumes::Storage;
use crate::state::Root;
use hyper::body::Bytes;
use muster_protocol::ids::{ClusterId, Number};
use muster_protocol::inventory::Inventory;
use muster_protocol::keys::SecretKey;
use muster_protocol::lan::PORT;
use muster_protocol::roster::Roster;
use muster_protocol::signed::{Signed, Trust};
use muster_protocol::snapshot::Restored;
use muster_protocol::status::Status;
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::Duration;
use tokio::net::{TcpListener, UdpSocket};
use tokio::sync::watch;

/// When to open a failed port again.
const RETRY_DELAY: Duration = Duration::from_secs(30);

/// The ports that cannot be served, and why.
pub(crate) type FailedPorts = BTreeMap<&'static str, String>;

/// Serves all ports for ever. A port that fails is reported and opened again.
pub(crate) async fn serve(shared: Arc<SharedStatus>, tell: watch::Sender<FailedPorts>) {
    tokio::join!(
        keep("7481/udp", &tell, || short_questions(&shared)),
        keep("7481/tcp", &tell, || full_answers(&shared)),
        keep("7482/tcp", &tell, || plain_metrics(&shared)),
    );
}

async fn keep<F>(port: &'static str, tell: &watch::Sender<FailedPorts>, serve: impl Fn() -> F)
where
    F: Future<Output = anyhow::Result<Infallible>>,
{
    loop {
        let Err(why) = serve().await;
        let why = format!("cannot serve port {port}: {why:#}");
        tell.send_modify(|failed| drop(failed.insert(port, why)));
        tokio::time::sleep(RETRY_DELAY).await;
        tell.send_modify(|failed| drop(failed.remove(port)));
    }
}

async fn short_questions(shared: &Arc<SharedStatus>) -> anyhow::Result<Infallible> {
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, PORT)).await?;
    Err(udp::run(socket, shared.clone()).await.into())
}

async fn full_answers(shared: &Arc<SharedStatus>) -> anyhow::Result<Infallible> {
    let listener = TcpListener::bind((Ipv4Addr::UNSPECIFIED, PORT)).await?;
    Err(tls::run(listener, tls::acceptor(shared)?, shared.clone()).await.into())
}

async fn plain_metrics(shared: &Arc<SharedStatus>) -> anyhow::Result<Infallible> {
    let listener = TcpListener::bind((Ipv4Addr::UNSPECIFIED, http::PORT)).await?;
    Err(http::run(listener, shared.clone()).await.into())
}

/// The data for the LAN. The service updates it after each round, and all listeners read it.
pub(crate) struct SharedStatus {
    pub root: Root,
    pub trust: Trust,
    pub key: SecretKey,
    pub inventory: Inventory,
    pub copies: CopyLock,
    inner: Mutex<Published>,
}

#[derive(Default)]
struct Published {
    status: Option<Status>,
    metrics: Option<Bytes>,
    roster: Option<Roster>,
    provisioner: Option<Ipv4Addr>,
    backup: Option<(Number, PathBuf)>,
    /// The backup while it is being sent. All connections share one copy in memory.
    sending: Option<Weak<[u8]>>,
    /// The highest number that this node has accepted.
    newest: Number,
    snapshot: Option<KeptSnapshot>,
    snapshot_failure: Option<String>,
    restored: Option<Signed<Restored>>,
    storage: Option<Storage>,
}

impl SharedStatus {
    pub(crate) fn new(root: Root, trust: Trust, key: SecretKey, inventory: Inventory) -> Self {
        Self { root, trust, key, inventory, copies: CopyLock::default(), inner: Mutex::default() }
    }

    pub(crate) fn cluster(&self) -> ClusterId {
        self.trust.cluster
    }

    pub(crate) fn publish(&self, status: Status, extra: &Extra) {
        let metrics = metrics::text(&status, extra).into();
        self.with(|inner| (inner.status, inner.metrics) = (Some(status), Some(metrics)));
    }

    pub(crate) fn set_roster(&self, roster: Roster) {
        self.with(|inner| inner.roster = Some(roster));
    }

    pub(crate) fn status(&self) -> Option<Status> {
        self.with(|inner| inner.status.clone())
    }

    pub(crate) fn metrics(&self) -> Option<Bytes> {
        self.with(|inner| inner.metrics.clone())
    }

    pub(crate) fn roster(&self) -> Option<Roster> {
        self.with(|inner| inner.roster.clone())
    }

    /// The number and the file of the provisioner's backup.
    pub(crate) fn set_backup(&self, backup: Option<(Number, PathBuf)>) {
        self.with(|inner| (inner.backup, inner.sending) = (backup, None));
    }

    pub(crate) fn set_newest(&self, newest: Number) {
        self.with(|inner| inner.newest = newest);
    }

    /// The provisioner's backup.
    pub(crate) fn backup(&self) -> Option<Bytes> {
        self.with(|inner| {
            let bytes: Arc<[u8]> = match inner.sending.as_ref().and_then(Weak::upgrade) {
                Some(bytes) => bytes,
                None => std::fs::read(&inner.backup.as_ref()?.1).ok()?.into(),
            };
            inner.sending = Some(Arc::downgrade(&bytes));
            Some(Bytes::from_owner(bytes))
        })
    }

    /// The numbers of the provisioner's backup, and of the newest statement that this node has accepted.
    pub(crate) fn backup_numbers(&self) -> Option<(Number, Number)> {
        self.with(|inner| Some((inner.backup.as_ref()?.0, inner.newest)))
    }

    fn with<T>(&self, work: impl FnOnce(&mut Published) -> T) -> T {
        // Values are only replaced as a whole, so they are valid even after a panic in another thread.
        work(&mut self.inner.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_port_that_cannot_be_served_is_told() {
        let (tell, mut told) = watch::channel(FailedPorts::new());
        let taken = keep("7482/tcp", &tell, || async { anyhow::bail!("address in use") });
        let told = tokio::time::timeout(Duration::from_secs(5), async {
            tokio::select! {
                () = taken => panic!("it is tried for ever"),
                _ = told.changed() => told.borrow().clone(),
            }
        });
        let why = "cannot serve port 7482/tcp: address in use";
        assert_eq!(told.await.unwrap(), BTreeMap::from([("7482/tcp", why.into())]));
    }
}
