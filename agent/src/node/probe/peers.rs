//! Which etcd members have been connected to ours for a while.
//!
//! Only etcd's metrics say that, and for etcd that page is more work than all other answers of a round. A busy machine
//! needs seconds for it. So a slow answer is awaited over several rounds, and then etcd has a pause.

use super::client::{Ask, LIMIT};
use super::{METRICS, loopback, ok, parse};
use crate::clock::uptime_ms;
use crate::tasks::Task;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::{Instant, timeout_at};

/// A peer counts as connected after it was connected for this long without a gap.
const CONNECTED_MS: u64 = 5000;
/// The limit of one answer.
const PATIENCE: Duration = Duration::from_secs(20);
/// The pause is this many times as long as the answer took, so on most machines there is none.
const PAUSE: u64 = 10;
const LONGEST_PAUSE_MS: u64 = 10_000;

#[derive(Debug, Default)]
pub(super) struct Peers {
    asked: Task<ActivePeers>,
    /// Since when each peer has been connected.
    since_ms: BTreeMap<u64, u64>,
    connected: Vec<u64>,
}

#[derive(Debug, Default)]
struct ActivePeers {
    asked_ms: u64,
    answered_ms: u64,
    active: Vec<u64>,
}

impl Peers {
    pub(super) fn ask(&mut self, now_ms: u64) {
        if self.asked.is_due(now_ms) {
            self.asked = Task::start(async {
                let asked_ms = uptime_ms();
                let page = Ask { limit: PATIENCE, ..Ask::get(loopback(METRICS), "/metrics") }.plain().await;
                let active = ok(page).map(|page| parse::active_peers(&String::from_utf8_lossy(&page)));
                ActivePeers { asked_ms, answered_ms: uptime_ms(), active: active.unwrap_or_default() }
            });
        }
    }

    /// Waits at most until [`LIMIT`] after `began`.
    pub(super) async fn connected(&mut self, began: Instant) -> Vec<u64> {
        if self.asked.is_busy()
            && let Ok(answer) = timeout_at(began + LIMIT, self.asked.join()).await
        {
            self.note(&answer.unwrap_or_default());
        }
        self.connected.clone()
    }

    fn note(&mut self, answer: &ActivePeers) {
        let ActivePeers { asked_ms, answered_ms, active } = answer;
        let took_ms = answered_ms.saturating_sub(*asked_ms);
        self.asked.delay_until(answered_ms + (took_ms * PAUSE).min(LONGEST_PAUSE_MS));
        self.since_ms.retain(|peer, _| active.contains(peer));
        for peer in active {
            self.since_ms.entry(*peer).or_insert(*answered_ms);
        }
        let long = |(_, since): &(&u64, &u64)| asked_ms.saturating_sub(**since) >= CONNECTED_MS;
        self.connected = self.since_ms.iter().filter(long).map(|(peer, _)| *peer).collect();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn note(peers: &mut Peers, asked_ms: u64, answered_ms: u64, active: &[u64]) -> Vec<u64> {
        peers.note(&ActivePeers { asked_ms, answered_ms, active: active.to_vec() });
        peers.connected.clone()
    }

    fn is_due_from(peers: &Peers, ms: u64) -> bool {
        peers.asked.is_due(ms) && !peers.asked.is_due(ms - 1)
    }

    #[test]
    fn a_peer_is_connected_after_two_answers_five_seconds_apart() {
        let mut peers = Peers::default();
        assert!(note(&mut peers, 1000, 1000, &[7, 8]).is_empty());
        assert!(note(&mut peers, 5999, 5999, &[7, 8]).is_empty());
        assert_eq!(note(&mut peers, 6000, 6000, &[7]), [7]);
        assert!(note(&mut peers, 6001, 6001, &[]).is_empty());
        assert!(note(&mut peers, 7000, 7000, &[7, 8]).is_empty(), "a gap starts it anew");
    }

    #[test]
    fn slow_answers_count_only_for_the_time_between_them_and_get_a_pause() {
        let mut peers = Peers::default();
        assert!(note(&mut peers, 1000, 1020, &[7]).is_empty());
        assert!(is_due_from(&peers, 1220), "before the next round of a fast machine");
        assert!(note(&mut peers, 5000, 9000, &[7]).is_empty());
        assert!(is_due_from(&peers, 19_000));
        assert_eq!(note(&mut peers, 19_000, 23_000, &[7]), [7]);
    }

    #[tokio::test]
    async fn an_etcd_that_does_not_answer_has_no_peers() {
        let mut peers = Peers { connected: vec![7], ..Peers::default() };
        peers.ask(0);
        assert!(peers.connected(Instant::now()).await.is_empty());
    }
}
