//! Measures the data of pods when an operator asks for it.

use crate::node::report::lan::SharedStatus;
use crate::node::report::lan::tls::{WIRE, body, text};
use crate::node::report::volumes::{Storage, measure};
use crate::state::Root;
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::{Bytes, Incoming};
use hyper::{Response, StatusCode};
use muster_protocol::pod_data::{MEASURE_S, PodData, PodDataQuery};
use muster_protocol::wire;
use std::time::Duration;
use tokio::sync::{Semaphore, oneshot};

const MAX_QUERY: usize = 512 << 10;
const LIMIT: Duration = Duration::from_secs(MEASURE_S);
/// After the time limit, only a system call that hangs delays the result.
const HUNG: Duration = Duration::from_secs(MEASURE_S + 5);
/// A dead disk or file server blocks its thread for ever, so their number is limited.
static THREADS: Semaphore = Semaphore::const_new(2);

impl SharedStatus {
    pub(crate) fn set_storage(&self, storage: Storage) {
        self.with(|inner| inner.storage = Some(storage));
    }
}

pub(super) async fn answer(shared: &SharedStatus, request: Incoming) -> Response<Full<Bytes>> {
    let bytes = Limited::new(request, MAX_QUERY).collect().await.map(|all| all.to_bytes());
    let Some(query) = bytes.ok().and_then(|bytes| wire::decode(&bytes).ok()) else {
        return text(StatusCode::BAD_REQUEST, "invalid query\n");
    };
    let Some(storage) = shared.with(|inner| inner.storage.clone()) else {
        return text(StatusCode::SERVICE_UNAVAILABLE, "the agent is starting; try again in a few seconds\n");
    };
    match tokio::time::timeout(HUNG, measure_on_thread(shared.root.clone(), storage, query)).await {
        Ok(Some(data)) => body(wire::encode(&data), WIRE),
        Ok(None) | Err(_) => text(StatusCode::SERVICE_UNAVAILABLE, "timed out reading the node's disks\n"),
    }
}

/// Does not use the runtime's few threads, which the service needs and waits for when it ends.
async fn measure_on_thread(root: Root, storage: Storage, query: PodDataQuery) -> Option<PodData> {
    let (permit, (send, result)) = (THREADS.acquire().await.ok()?, oneshot::channel());
    let work = move || {
        let _gone = send.send(measure(&root, &storage, &query.paths, LIMIT));
        drop(permit);
    };
    std::thread::Builder::new().spawn(work).ok()?;
    result.await.ok()
}
