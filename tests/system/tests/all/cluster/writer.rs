//! Writes to Kubernetes every 100 ms, as an application behind several API servers does. If a server does not accept a
//! write, the next one gets it.

use super::Lab;
use crate::lan::address;
use muster_agent::node::report::probe::client::{Ask, HttpResponse, any_certificate};
use netns::Netns;
use serde_json::{Value, json};
use std::net::SocketAddr;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

const PACE: Duration = Duration::from_millis(100);
const PATH: &str = "/api/v1/namespaces/default/configmaps";
pub(super) const TLS: &str = "var/lib/rancher/k3s/server/tls";

pub(crate) struct Writer {
    stop: Sender<()>,
    thread: JoinHandle<Written>,
}

/// The acknowledged writes.
pub(crate) struct Written {
    names: Vec<String>,
    /// The longest time between two acknowledged writes.
    pub(crate) longest: Duration,
}

/// How the client proves that it may write.
#[derive(Clone)]
pub(super) struct Credential {
    pub(super) certificate: Vec<u8>,
    pub(super) key: Vec<u8>,
}

impl Credential {
    pub(super) fn of(lab: &Lab, n: u8) -> Self {
        let read = |name: &str| std::fs::read(lab.machine(n).path(TLS).join(name)).unwrap();
        Self { certificate: read("client-admin.crt"), key: read("client-admin.key") }
    }

    pub(super) async fn ask(
        &self,
        n: u8,
        path: &str,
        json: Option<&str>,
        limit: Duration,
    ) -> Option<HttpResponse> {
        let client = any_certificate(Some((&self.certificate, &self.key))).unwrap();
        let to = SocketAddr::from((address(n), 6443));
        let ask = Ask { json, changes: json.is_some(), limit, ..Ask::get(to, path) };
        ask.tls(&client).await.ok()
    }
}

impl Writer {
    /// Writes through these servers. Returns after the first acknowledged write.
    pub(crate) fn start(lab: &Lab, title: &'static str, servers: &[u8]) -> Self {
        Self::with(lab.lan.provisioner(), title, Credential::of(lab, servers[0]), servers)
    }

    /// The same from this host.
    pub(super) fn with(host: &Netns, title: &'static str, credential: Credential, servers: &[u8]) -> Self {
        let ((stop, stopped), (first, begun), servers) = (channel(), channel(), servers.to_vec());
        let thread = host.run(move || write(title, &credential, &servers, &stopped, &first));
        begun.recv().unwrap();
        Self { stop, thread }
    }

    /// Stops, and checks that these servers have all acknowledged writes.
    pub(crate) fn end(self, lab: &Lab, servers: &[u8]) -> Written {
        self.end_with(lab.lan.provisioner(), servers, |n| Credential::of(lab, n))
    }

    pub(super) fn end_with(
        self,
        host: &Netns,
        servers: &[u8],
        credential: impl Fn(u8) -> Credential,
    ) -> Written {
        drop(self.stop);
        let written = self.thread.join().unwrap();
        assert!(written.names.len() > 50, "only {} writes", written.names.len());
        for n in servers {
            let (n, credential) = (*n, credential(*n));
            let listed = host.run(move || {
                let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
                // A busy server needs more than a second for its list.
                let answer =
                    runtime.block_on(credential.ask(n, PATH, None, Duration::from_secs(60))).unwrap();
                serde_json::from_slice::<Value>(&answer.body).unwrap()
            });
            let listed = listed.join().unwrap();
            let names: std::collections::BTreeSet<&str> = listed["items"]
                .as_array()
                .unwrap()
                .iter()
                .filter_map(|item| item["metadata"]["name"].as_str())
                .collect();
            let lost: Vec<&String> =
                written.names.iter().filter(|name| !names.contains(name.as_str())).collect();
            assert!(lost.is_empty(), "server {n} has lost acknowledged writes: {lost:?}");
        }
        written
    }
}

fn write(
    title: &str,
    credential: &Credential,
    servers: &[u8],
    stopped: &Receiver<()>,
    first: &Sender<()>,
) -> Written {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let mut written = Written { names: Vec::new(), longest: Duration::ZERO };
    let (mut server, mut last) = (0, None);
    for count in 0.. {
        let name = format!("{title}-{count}");
        let object = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name}}).to_string();
        let answer =
            runtime.block_on(credential.ask(servers[server], PATH, Some(&object), Duration::from_secs(1)));
        if answer.is_some_and(|answer| answer.status == 201) {
            let now = Instant::now();
            if last.is_none() {
                first.send(()).unwrap();
            }
            written.longest = written.longest.max(last.map_or(Duration::ZERO, |last| now - last));
            last = Some(now);
            written.names.push(name);
        } else {
            server = (server + 1) % servers.len();
        }
        match stopped.recv_timeout(PACE) {
            Err(RecvTimeoutError::Timeout) => {}
            Ok(()) | Err(RecvTimeoutError::Disconnected) => break,
        }
    }
    written
}
