//! Runs the probes that can take seconds beside the service's loop: containerd, k3s's log, and ARP.

use crate::net::arp;
use crate::net::route::{list_own_macs, port_with};
use crate::node::k3s::units::unit;
use crate::node::run::node_state::NodeState;
use crate::program::Program;
use crate::state::Root;
use crate::tasks::Task;
use muster_protocol::ids::Mac;
use muster_protocol::k3s::crash_log::{SEARCHED_LINES, name_cause};
use std::io;
use std::net::Ipv4Addr;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;

const CONTAINERD_SOCKET: &str = "/run/k3s/containerd/containerd.sock";
/// HTTP/2's preface and an empty SETTINGS frame. Every gRPC server answers it with a frame of its own (RFC 9113 §3.4).
const HTTP2_GREETING: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
const PROBE_TIMEOUT: Duration = Duration::from_secs(4);
const K3S_PROBE_INTERVAL_MS: u64 = 4_000;
/// Each probe is a broadcast.
const ARP_INTERVAL_MS: u64 = 20_000;
const ARP_RECHECK_DELAY: Duration = Duration::from_secs(2);

#[derive(Debug, Default)]
pub(super) struct SlowProbes {
    runtime: Task<bool>,
    crash_log: Task<Option<String>>,
    address: Task<io::Result<Option<Mac>>>,
}

impl SlowProbes {
    /// Puts the results that have arrived into `node.seen`, and starts the probes that are due.
    pub(super) async fn follow(&mut self, node: &mut NodeState, now_ms: u64) {
        let NodeState { root, local, seen, memory, machine, .. } = node;
        let probe = is_runtime_silent(root.clone());
        if let Some(is_silent) = self.runtime.poll_every(K3S_PROBE_INTERVAL_MS, now_ms, probe).await {
            seen.is_runtime_silent = is_silent;
        }
        if memory.sickness.exits.has_recent_exit(now_ms) {
            let probe = read_crash_cause(root.clone(), unit(local.manifest.get().role));
            // Each start logs many lines, which push the last error out of view.
            let cause = self.crash_log.poll_every(K3S_PROBE_INTERVAL_MS, now_ms, probe).await.flatten();
            seen.crash_cause = cause.or(seen.crash_cause.take());
        } else if !memory.sickness.exits.is_crash_loop(now_ms) {
            self.crash_log.stop();
            seen.crash_cause = None;
        }
        let Some(address) = seen.address.filter(|_| root.is_system()) else { return };
        if let Some(Ok(rival)) = self.address.poll_every(ARP_INTERVAL_MS, now_ms, find_rival(address)).await {
            seen.address_rival = rival;
            // This answer replaces the one of the boot.
            machine.boot.clash.take_if(|_| {
                machine.boot.address == local.manifest.get().network.address && !machine.boot.has_left_address
            });
        }
    }
}

/// A missing socket is no silence: k3s exits with its containerd, and the owner may use another runtime.
async fn is_runtime_silent(root: Root) -> bool {
    let greet = async {
        let mut socket = UnixStream::connect(root.path(CONTAINERD_SOCKET)).await?;
        socket.write_all(HTTP2_GREETING).await?;
        socket.read(&mut [0; 64]).await
    };
    match tokio::time::timeout(PROBE_TIMEOUT, greet).await {
        // Its queue of connections is full.
        Ok(answer) => answer.is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock),
        Err(_) => true,
    }
}

async fn read_crash_cause(root: Root, unit: &str) -> Option<String> {
    let mut journalctl = Program::new(root.path("/usr/bin/journalctl"), PROBE_TIMEOUT);
    journalctl.args(["--boot", "--output=cat", "--unit", unit, &format!("--lines={SEARCHED_LINES}")]);
    name_cause(&String::from_utf8_lossy(&journalctl.max_stdout(1 << 20).run().await.ok()?.stdout))
}

/// Another host that uses this node's address. It must answer twice, because switches send probes that look the same.
async fn find_rival(address: Ipv4Addr) -> io::Result<Option<Mac>> {
    let port = port_with(address).ok_or(io::ErrorKind::AddrNotAvailable)?;
    let Some(mac) = port.mac else { return Ok(None) };
    let interface = nix::net::if_::if_nametoindex(port.name.as_str())?;
    let own = [vec![mac], list_own_macs()].concat();
    let Some(first) = arp::other_holder(interface, &own, address).await? else { return Ok(None) };
    tokio::time::sleep(ARP_RECHECK_DELAY).await;
    Ok(arp::other_holder(interface, &own, address).await?.filter(|second| *second == first))
}
