//! Reads from Kubernetes every 200 ms. If a server does not answer, the next one is asked.

use super::writer::Credential;
use netns::Netns;
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::thread::JoinHandle;
use std::time::Duration;

const PACE: Duration = Duration::from_millis(200);
/// How long a server has for a read. etcd may have to elect a leader meanwhile.
const LIMIT: Duration = Duration::from_secs(5);

pub(super) struct Reader {
    stop: Sender<()>,
    thread: JoinHandle<Reads>,
}

#[derive(Debug, Default)]
pub(super) struct Reads {
    pub(super) answered: usize,
    /// No server answered these.
    pub(super) failed: usize,
}

impl Reader {
    pub(super) fn start(host: &Netns, credential: Credential, servers: &[u8]) -> Self {
        let ((stop, stopped), mut servers) = (channel(), servers.to_vec());
        let thread = host.run(move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
            let answers = |n: &u8| {
                let answer = runtime.block_on(credential.ask(*n, "/api/v1/nodes", None, LIMIT));
                answer.is_some_and(|answer| answer.status == 200)
            };
            let mut reads = Reads::default();
            while stopped.recv_timeout(PACE) == Err(RecvTimeoutError::Timeout) {
                match servers.iter().position(answers) {
                    Some(at) => {
                        servers.rotate_left(at);
                        reads.answered += 1;
                    }
                    None => reads.failed += 1,
                }
            }
            reads
        });
        Self { stop, thread }
    }

    pub(super) fn end(self) -> Reads {
        drop(self.stop);
        self.thread.join().unwrap()
    }
}
