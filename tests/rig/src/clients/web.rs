//! A small web application with six replicas, and a client that calls it ten times a second without retries.

use crate::wait::{Repeating, wait};
use netns::Netns;
use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

pub const MANIFEST: &str = include_str!("web.yaml");
pub const NODE_PORT: u16 = 30080;
const REPLICAS: usize = 6;
const PERIOD: Duration = Duration::from_millis(100);
const TIMEOUT: Duration = Duration::from_secs(1);
/// A burst of failures ends after this long without one. A dead replica would have got 16 requests meanwhile.
const BURST_GAP: Duration = Duration::from_secs(10);

/// Asks through this node, from the caller's network. Returns which pod answered.
fn ask(node: Ipv4Addr) -> Option<String> {
    let mut stream = TcpStream::connect_timeout(&SocketAddr::from((node, NODE_PORT)), TIMEOUT).ok()?;
    stream.set_read_timeout(Some(TIMEOUT)).ok()?;
    stream.write_all(b"GET / HTTP/1.0\r\n\r\n").ok()?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer).ok()?;
    Some(answer.split_once("hello from ")?.1.trim().to_owned())
}

/// Waits until each replica has answered through this node, with no failure in between. Returns their names. The status of
/// a pod would not tell: it still says "running" when its node has just lost it.
pub fn wait_for_replicas(host: &Netns, node: Ipv4Addr) -> BTreeSet<String> {
    let asking = host.run(move || {
        let mut answered = BTreeSet::new();
        wait("all replicas of the application answer", || {
            // Enough requests for most replicas to get one.
            for _ in 0..3 * REPLICAS {
                let Some(replica) = ask(node) else {
                    answered.clear();
                    return false;
                };
                answered.insert(replica);
            }
            answered.len() >= REPLICAS
        });
        answered
    });
    asking.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

/// When a request was sent, and whether it was answered.
type Request = (Duration, bool);

pub struct Client(Repeating<Vec<JoinHandle<Request>>>);

impl Client {
    /// It calls through the first of `nodes`. After a failure it changes to the next, as a load balancer does.
    pub fn start(host: &Netns, nodes: &[Ipv4Addr]) -> Self {
        let (began, nodes, changes) = (Instant::now(), nodes.to_vec(), Arc::new(AtomicUsize::new(0)));
        // Each request has its own thread. Else, one that waits would hide the next ten.
        let send = move || {
            let (changes, seen) = (changes.clone(), changes.load(Relaxed));
            let node = nodes[seen % nodes.len()];
            thread::spawn(move || {
                let request = (began.elapsed(), ask(node).is_some());
                changes.fetch_max(seen + usize::from(!request.1), Relaxed);
                request
            })
        };
        Self(Repeating::start(host, PERIOD, Vec::new(), move |requests| requests.push(send())))
    }

    pub fn end(self) -> Calls {
        Calls::of(self.0.end().into_iter().map(|request| request.join().unwrap()).collect())
    }
}

/// What the client saw.
#[derive(Debug, PartialEq, Eq)]
pub struct Calls {
    pub sent: usize,
    pub failed: usize,
    /// From the first request that failed to the last.
    pub failing: Duration,
    /// The number of failures in their largest burst, and its duration.
    pub largest_burst: (usize, Duration),
    /// The longest time in which no request was answered.
    pub longest_gap: Duration,
}

impl Calls {
    fn of(mut requests: Vec<Request>) -> Self {
        requests.sort();
        let times = |answered: bool| -> Vec<Duration> {
            requests.iter().filter(|request| request.1 == answered).map(|request| request.0).collect()
        };
        let failed = times(false);
        let end = requests.last().map(|request| request.0);
        let answers: Vec<Duration> = [Duration::ZERO].into_iter().chain(times(true)).chain(end).collect();
        let bursts = failed.chunk_by(|earlier, later| *later - *earlier < BURST_GAP);
        Self {
            sent: requests.len(),
            failed: failed.len(),
            failing: failed.last().zip(failed.first()).map_or(Duration::ZERO, |(last, first)| *last - *first),
            largest_burst: bursts.map(|it| (it.len(), it[it.len() - 1] - it[0])).max().unwrap_or_default(),
            longest_gap: answers.windows(2).map(|pair| pair[1] - pair[0]).max().unwrap_or_default(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failures_at_the_end_count_as_a_gap_too() {
        let seconds = Duration::from_secs;
        let requests = [(9, false), (1, true), (2, false), (3, true), (4, false)];
        let calls = Calls::of(requests.map(|(at, answered)| (seconds(at), answered)).to_vec());
        assert_eq!(
            (calls.sent, calls.failed, calls.failing, calls.longest_gap),
            (5, 3, seconds(7), seconds(6))
        );
    }

    #[test]
    fn stray_failures_do_not_prolong_a_burst() {
        let calls = Calls::of([1, 20, 25, 31, 90].map(|at| (Duration::from_secs(at), false)).to_vec());
        assert_eq!(calls.largest_burst, (3, Duration::from_secs(11)));
    }
}
