//! Asks etcd on every server all the time, independently of agent and provisioner, and records what must never happen.

use crate::machine::Machine;
use muster_agent::clock::uptime_ms;
use muster_agent::node::report::probe::Prober;
use muster_protocol::etcd::{ClusterIdentity, EtcdMember, OwnMember};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::thread::JoinHandle;
use std::time::Duration;

/// The time between two checks of one server. Each costs a few TLS handshakes.
const PACE: Duration = Duration::from_millis(700);

#[derive(Default)]
pub(crate) struct Seen {
    /// The last answer of each server's etcd. An entry is removed while etcd does not answer.
    pub(crate) own: BTreeMap<u8, OwnMember>,
    /// All clusters to which any server has ever belonged.
    pub(crate) identities: BTreeSet<String>,
    /// Member lists with more than one change at the same time.
    pub(crate) doubled: BTreeSet<String>,
}

pub(crate) struct Watch {
    seen: Arc<(Mutex<Seen>, Condvar)>,
    stop: Vec<Sender<()>>,
    threads: Vec<JoinHandle<()>>,
}

impl Watch {
    pub(crate) fn start<'a>(servers: impl Iterator<Item = (u8, &'a Machine)>) -> Self {
        let mut watch = Self { seen: Arc::default(), stop: Vec::new(), threads: Vec::new() };
        for (n, server) in servers {
            let (stop, stopped) = channel();
            let (seen, root) = (watch.seen.clone(), server.root());
            watch.stop.push(stop);
            watch.threads.push(server.netns.run(move || {
                let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
                let prober = Prober::new(root).unwrap();
                look_on(n, prober, &runtime, &seen, &stopped);
            }));
        }
        watch
    }

    pub(crate) fn with<T>(&self, look: impl FnOnce(&Seen) -> T) -> T {
        look(&self.seen.0.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Waits until a server was checked again, or for a short time.
    pub(crate) fn next_look(&self) {
        let (seen, looked) = &*self.seen;
        let seen = seen.lock().unwrap_or_else(PoisonError::into_inner);
        let _looked = looked.wait_timeout(seen, PACE).unwrap_or_else(PoisonError::into_inner);
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        self.stop.clear();
        for thread in self.threads.drain(..) {
            let _panicked = thread.join();
        }
    }
}

fn look_on(
    n: u8,
    mut prober: Prober,
    runtime: &tokio::runtime::Runtime,
    seen: &(Mutex<Seen>, Condvar),
    stopped: &Receiver<()>,
) {
    loop {
        let own = runtime.block_on(prober.own(uptime_ms())).member;
        note(&mut seen.0.lock().unwrap_or_else(PoisonError::into_inner), n, own);
        seen.1.notify_all();
        match stopped.recv_timeout(PACE) {
            Err(RecvTimeoutError::Timeout) => {}
            Ok(()) | Err(RecvTimeoutError::Disconnected) => return,
        }
    }
}

fn note(seen: &mut Seen, n: u8, own: Option<OwnMember>) {
    let Some(own) = own else {
        seen.own.remove(&n);
        return;
    };
    if let Some(ClusterIdentity { ca, cluster_id }) = own.identity {
        seen.identities.insert(format!("{ca} {cluster_id}"));
    }
    if let Ok(members) = &own.members
        && members.iter().filter(|member| is_changing(member)).count() > 1
    {
        seen.doubled.insert(format!("{members:?}"));
    }
    seen.own.insert(n, own);
}

/// Whether it was added and is not a started voter yet.
pub(crate) fn is_changing(member: &EtcdMember) -> bool {
    member.learner || member.name.is_none()
}
