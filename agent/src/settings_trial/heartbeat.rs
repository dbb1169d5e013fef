//! Tells from the kubelet's Lease when it last sent a heartbeat. Pure.
//!
//! A Node stays Ready long after its last heartbeat. The Lease's own time is not used, because the clock may be stepped.

use muster_protocol::ids::Digest;
use muster_protocol::staged::{STEADY_MS, STEADY_WITH_HEARTBEAT_MS};

#[derive(Debug, Clone, Copy, Default)]
pub struct KubeletHeartbeat {
    /// The Lease as it was last read, and when that request began.
    last_read: Option<(Digest, u64)>,
    renewed_after_ms: u64,
}

impl KubeletHeartbeat {
    pub fn note_lease(&mut self, lease: &[u8], asked_ms: u64) {
        let digest = Digest::of(lease);
        if let Some((_, before_ms)) =
            self.last_read.replace((digest, asked_ms)).filter(|(old, _)| *old != digest)
        {
            self.renewed_after_ms = before_ms;
        }
    }

    /// Whether a node that has looked healthy since `since_ms` is known to work.
    pub(super) fn proves_steady(&self, since_ms: u64, now_ms: u64) -> bool {
        let steady_ms = now_ms.saturating_sub(since_ms);
        let is_readable =
            self.last_read.is_some_and(|(_, read_ms)| now_ms.saturating_sub(read_ms) < STEADY_MS);
        match is_readable {
            true => self.renewed_after_ms > since_ms && steady_ms >= STEADY_WITH_HEARTBEAT_MS,
            false => steady_ms >= STEADY_MS,
        }
    }
}
