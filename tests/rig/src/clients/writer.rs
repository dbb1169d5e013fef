//! Writes to Kubernetes all the time, as an application behind several API servers does. If a server does not accept a
//! write, the next one gets it. In the end, the servers must have every write that was acknowledged.

use super::api::Api;
use crate::cluster::Cluster;
use crate::wait::{Repeating, clock_ms, poll, wait_until};
use anyhow::{Context, Result, ensure};
use netns::Netns;
use serde_json::json;
use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::sync::mpsc::channel;
use std::time::{Duration, Instant};

const PATH: &str = "/api/v1/namespaces/default/configmaps";
/// How long the servers may take for the first write, and each for its list in the end.
const SETTLE: Duration = Duration::from_secs(120);

pub struct Writer {
    api: Api,
    host: Netns,
    writing: Repeating<Written>,
}

/// A writer that writes no more.
pub struct StoppedWriter {
    api: Api,
    host: Netns,
    written: Written,
}

/// The acknowledged writes.
#[derive(Debug, Default)]
pub struct Written {
    pub names: Vec<String>,
    /// The longest time between two of them.
    pub longest_gap: Duration,
}

impl Writer {
    /// Writes through these servers. Returns after the first acknowledged write.
    pub fn start(cluster: &Cluster, servers: &[Ipv4Addr]) -> Result<Self> {
        // Emulated servers are slow.
        let (pause_ms, limit_s) = if cluster.guests.is_empty() { (100, 1) } else { (2000, 5) };
        Self::start_paced(cluster, servers, Duration::from_millis(pause_ms), Duration::from_secs(limit_s))
    }

    /// The same with this pause between two writes, and this time limit for each.
    pub fn start_paced(
        cluster: &Cluster,
        servers: &[Ipv4Addr],
        pause: Duration,
        limit: Duration,
    ) -> Result<Self> {
        let (api, host) = (Api::new(&cluster.provisioner)?, cluster.lan.provisioner().clone());
        let (client, mut servers, mut last) = (api.clone(), servers.to_vec(), None::<Instant>);
        let (acknowledge, acknowledged) = channel();
        let writing = Repeating::start(&host, pause, Written::default(), move |written| {
            let name = format!("write-{}", clock_ms());
            let object = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name}});
            if !client.create(servers[0], PATH, &object, limit) {
                return servers.rotate_left(1);
            }
            match last.replace(Instant::now()) {
                Some(last) => written.longest_gap = written.longest_gap.max(last.elapsed()),
                None => drop(acknowledge.send(())),
            }
            written.names.push(name);
        });
        wait_until("a server accepts a write", SETTLE, || Ok(acknowledged.try_recv().is_ok()))?;
        Ok(Self { api, host, writing })
    }

    /// Stops, and verifies the writes at once.
    pub fn end(self, servers: &[Ipv4Addr]) -> Result<Written> {
        self.stop().verify(servers)
    }

    pub fn stop(self) -> StoppedWriter {
        StoppedWriter { api: self.api, host: self.host, written: self.writing.end() }
    }
}

impl StoppedWriter {
    /// It is an error if one of these servers lacks an acknowledged write.
    pub fn verify(self, servers: &[Ipv4Addr]) -> Result<Written> {
        let written = self.written;
        for server in servers.iter().copied() {
            let api = self.api.clone();
            let list =
                self.host.run(move || poll(SETTLE, || Ok(api.get(server, PATH, SETTLE)), Option::is_some));
            let list =
                list.join().unwrap()?.with_context(|| format!("{server} does not list what was written"))?;
            let items = list["items"].as_array().into_iter().flatten();
            let found: BTreeSet<&str> = items.filter_map(|item| item["metadata"]["name"].as_str()).collect();
            let lost: Vec<&String> =
                written.names.iter().filter(|name| !found.contains(name.as_str())).collect();
            ensure!(lost.is_empty(), "{server} has lost acknowledged writes: {lost:?}");
        }
        Ok(written)
    }
}
