//! Resets a NIC that hangs while the rest of the machine runs. It never reboots, and leaves adopted machines alone.

/// Decides whether a port hangs.
mod decide;
/// Reads and resets one port.
mod device;

use crate::detect::nics;
use crate::node::run::node_state::NodeState;
use crate::node::run::port_watch::note_new_interface;
use crate::tasks::Task;
use decide::{PortHistory, PortReading, ResetMethod};
use device::PortDevice;
use muster_protocol::condition::{Condition, ConditionCode};
use muster_protocol::ids::{Mac, NodeName};
use std::collections::BTreeMap;

/// Rounds can follow each other much faster.
const READ_INTERVAL_MS: u64 = 4_000;

struct WatchedPort {
    device: PortDevice,
    history: PortHistory,
    /// It carries the node's address, and has not returned from a reset that replaces its interface.
    is_awaited: bool,
}

#[derive(Default)]
pub(super) struct NicWatch {
    /// The ports that have had a link.
    ports: BTreeMap<Mac, WatchedPort>,
    resetting: Task<anyhow::Result<()>>,
}

impl NicWatch {
    /// Call this in every round.
    pub(super) async fn follow(&mut self, node: &mut NodeState, now_ms: u64) {
        if let Some(Ok(Err(error))) = self.resetting.try_join().await {
            tracing::error!("cannot reset the NIC: {error:#}");
        }
        if node.machine.boot.adopted || !self.resetting.is_due(now_ms) {
            return;
        }
        self.resetting.delay_until(now_ms + READ_INTERVAL_MS);
        let present = self.find_ports(node);
        for (mac, port) in &mut self.ports {
            let reading =
                if present.contains(mac) { port.device.read(&node.root) } else { PortReading::Gone };
            let Some(method) = port.history.handle(reading, now_ms) else { continue };
            tracing::warn!(port = port.device.name, ?reading, ?method, "resetting a NIC that hangs");
            port.is_awaited |= method != ResetMethod::RestartLink && node.machine.boot.mac == Some(*mac);
            let (root, device) = (node.root.clone(), port.device.clone());
            self.resetting = Task::start(async move { device.reset(&root, method).await });
            return;
        }
    }

    /// Follows new and renamed interfaces. Returns the ports that have one.
    fn find_ports(&mut self, node: &mut NodeState) -> Vec<Mac> {
        let nics = nics::read(node.root.as_path());
        for nic in &nics {
            let Some(device) = PortDevice::find(&node.root, nic) else { continue };
            if let Some(port) = self.ports.get_mut(&nic.mac) {
                port.device = device;
                if std::mem::take(&mut port.is_awaited) && node.machine.boot.mac == Some(nic.mac) {
                    port.is_awaited = note_new_interface(&node.root, &mut node.machine.boot, nic).is_err();
                }
            } else if nic.carrier {
                self.ports.insert(
                    nic.mac,
                    WatchedPort { device, history: PortHistory::default(), is_awaited: false },
                );
            }
        }
        nics.iter().map(|nic| nic.mac).collect()
    }

    pub(super) fn describe_resets(&self, node: &NodeName) -> impl Iterator<Item = Condition> {
        self.ports.values().filter_map(move |port| {
            let last = port.history.reset?;
            let times = if last.count == 1 { "once".into() } else { format!("{} times", last.count) };
            let message = format!("its NIC {} was reset {times}, because {}", port.device.name, last.why);
            Some(
                ConditionCode::NicReset
                    .because(message)
                    .with_hint(format!("muster node logs {node} --unit kernel")),
            )
        })
    }
}
