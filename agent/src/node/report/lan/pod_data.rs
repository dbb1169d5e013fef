//! Measures the data of pods when an operator asks for it.

use crate::node::report::lan::SharedStatus;
use crate::node::report::lan::response::{WIRE, body, text};
use crate::node::report::volumes::{Storage, measure_on_thread};
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::{Bytes, Incoming};
use hyper::{Response, StatusCode};
use muster_protocol::pod_data::{MEASURE_S, PodDataQuery};
use muster_protocol::wire;
use std::time::Duration;

const MAX_QUERY: usize = 512 << 10;
const LIMIT: Duration = Duration::from_secs(MEASURE_S);
/// After the time limit, only a system call that hangs delays the result.
const HUNG: Duration = Duration::from_secs(MEASURE_S + 5);

impl SharedStatus {
    pub(crate) fn set_storage(&self, storage: Storage) {
        self.with(|inner| inner.storage = Some(storage));
    }
}

pub(super) async fn answer(shared: &SharedStatus, request: Incoming) -> Response<Full<Bytes>> {
    let bytes = Limited::new(request, MAX_QUERY).collect().await.map(|all| all.to_bytes());
    let Some(PodDataQuery { paths }) = bytes.ok().and_then(|bytes| wire::decode(&bytes).ok()) else {
        return text(StatusCode::BAD_REQUEST, "invalid query\n");
    };
    let Some(storage) = shared.with(|inner| inner.storage.clone()) else {
        return text(StatusCode::SERVICE_UNAVAILABLE, "the agent is starting; try again in a few seconds\n");
    };
    match tokio::time::timeout(HUNG, measure_on_thread(shared.root.clone(), storage, paths, LIMIT)).await {
        Ok(Some(data)) => body(wire::encode(&data), WIRE),
        Ok(None) | Err(_) => text(StatusCode::SERVICE_UNAVAILABLE, "timed out reading the node's disks\n"),
    }
}
