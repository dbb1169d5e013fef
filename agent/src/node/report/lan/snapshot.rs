//! Gives this node's copy of etcd's snapshot to everybody on the LAN, because only the recovery key opens it: what it is
//! on 7481/udp, and its body in ranges on 7482.

use crate::node::k3s::gate::restore;
use crate::node::k3s::snapshot_file::{KeptSnapshot, SNAPSHOT};
use crate::node::report::lan::SharedStatus;
use crate::node::report::lan::response::{body, text};
use http_body_util::Full;
use hyper::body::Bytes;
use hyper::header::{CONTENT_RANGE, HeaderValue};
use hyper::{Response, StatusCode};
use muster_protocol::lan::Packet;
use muster_protocol::snapshot::parse_range;
use muster_protocol::status::SnapshotCopy;
use muster_protocol::wire;
use std::os::unix::fs::FileExt;

impl SharedStatus {
    pub(crate) fn snapshot(&self) -> Option<KeptSnapshot> {
        self.with(|inner| inner.snapshot.clone())
    }

    pub(crate) fn set_snapshot(&self, snapshot: Option<KeptSnapshot>) {
        self.with(|inner| inner.snapshot = snapshot);
    }

    /// Why the last attempt to renew the copy failed.
    pub(crate) fn set_snapshot_failure(&self, failure: Option<String>) {
        self.with(|inner| inner.snapshot_failure = failure);
    }

    /// What the status says about the copy.
    pub(crate) fn snapshot_copy(&self) -> SnapshotCopy {
        self.with(|inner| SnapshotCopy {
            taken_at: inner.snapshot.as_ref().map(|kept| kept.snapshot.taken_at),
            failure: inner.snapshot_failure.clone(),
        })
    }

    /// Passes on what the disk says about the last restore.
    pub(crate) fn read_restored(&self) {
        let restored = restore::known(&self.root, &self.trust).map(|(signed, _)| signed);
        self.with(|inner| inner.restored = restored);
    }
}

/// `None` if the packet is something else, or shorter than the answer.
pub(super) fn answer(shared: &SharedStatus, bytes: &[u8]) -> Option<Vec<u8>> {
    let Ok(Packet::AskSnapshot { .. }) = wire::decode(bytes) else { return None };
    let (snapshot, restored) = (shared.snapshot(), shared.with(|inner| inner.restored.clone()));
    let answer = wire::encode(&Packet::HasSnapshot { snapshot: snapshot.map(|kept| kept.signed), restored });
    (answer.len() <= bytes.len()).then_some(answer)
}

/// Answers `GET /artifact/DIGEST`, as the provisioner does. A request gets one chunk at most, to limit memory.
pub(super) fn part(
    shared: &SharedStatus,
    digest: &str,
    range: Option<&HeaderValue>,
) -> Response<Full<Bytes>> {
    let Some(kept) = shared.snapshot().filter(|kept| digest.parse() == Ok(kept.snapshot.digest)) else {
        return text(StatusCode::NOT_FOUND, "this node has no such snapshot\n");
    };
    let bytes = kept.snapshot.bytes;
    let Some((first, length)) = range.and_then(|range| parse_range(range.to_str().ok()?, bytes)) else {
        return text(StatusCode::RANGE_NOT_SATISFIABLE, "request a range of at most 256 KiB\n");
    };
    let mut part = vec![0; length];
    let read =
        std::fs::File::open(shared.root.path(SNAPSHOT)).and_then(|file| file.read_exact_at(&mut part, first));
    let range = HeaderValue::try_from(format!("bytes {first}-{}/{bytes}", first + length as u64 - 1));
    let (Ok(()), Ok(range)) = (read, range) else {
        return text(StatusCode::INTERNAL_SERVER_ERROR, "cannot read the snapshot\n");
    };
    let mut response = body(part, "application/octet-stream");
    *response.status_mut() = StatusCode::PARTIAL_CONTENT;
    response.headers_mut().insert(CONTENT_RANGE, range);
    response
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::k3s::snapshot_file::tests::sealed;
    use crate::testing::{Cluster, shared_status};
    use muster_protocol::ids::Number;
    use muster_protocol::snapshot::CHUNK;
    use muster_protocol::snapshot::{Restored, SignedSnapshot, Snapshot};

    #[test]
    fn the_longest_answer_fits_the_question_and_a_shorter_question_gets_none() {
        let cluster = Cluster::new();
        let (root, mut kept) = sealed(&cluster, b"etcd");
        let most = Number { delegation: cluster.online.number, generation: u32::MAX, n: u64::MAX };
        let (server, k3s) = ("s".repeat(40).parse().unwrap(), "v".repeat(100));
        let longest = Snapshot { server, k3s, restored: most, bytes: u64::MAX, ..kept.snapshot.clone() };
        kept.signed = SignedSnapshot::new(cluster.trust.cluster, &cluster.node(1), &longest);
        assert!(restore::receive(&root, &cluster.trust, &cluster.sign(&Restored { fence: most })).unwrap());
        let shared = shared_status(&root, 1);
        shared.set_snapshot(Some(kept));
        shared.read_restored();
        let got = wire::decode(&answer(&shared, &wire::encode(&Packet::ask_snapshot())).unwrap());
        assert!(matches!(got, Ok(Packet::HasSnapshot { snapshot: Some(_), restored: Some(_) })), "{got:?}");
        assert_eq!(answer(&shared, &wire::encode(&Packet::AskSnapshot { padding: vec![0; 100] })), None);
    }

    #[test]
    fn only_ranges_of_one_chunk_within_the_body_are_served() {
        assert_eq!(parse_range("bytes=2-9", 10), Some((2, 8)));
        for range in
            ["bytes=2-10", "bytes=3-2", "bytes=2-", "bytes=-2", "2-9", "bytes=0-18446744073709551615"]
        {
            assert_eq!(parse_range(range, 10), None, "{range}");
        }
        assert_eq!(parse_range(&format!("bytes=0-{CHUNK}"), u64::MAX), None);
    }
}
