//! Reads a port's counters from sysfs, and resets its device.

use super::decide::{PortReading, ResetMethod, TransmitCounters};
use crate::detect::text;
use crate::node::networkd::apply::run_tool;
use crate::program::Program;
use crate::state::Root;
use anyhow::{Context, ensure};
use muster_protocol::inventory::Nic;
use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Some drivers load firmware when they bind.
const SYSFS_TIMEOUT: Duration = Duration::from_secs(60);

/// The paths are resolved, because a reset removes the links to them.
#[derive(Debug, Clone)]
pub(super) struct PortDevice {
    pub(super) name: String,
    device: PathBuf,
    driver: PathBuf,
}

impl PortDevice {
    pub(super) fn find(root: &Root, nic: &Nic) -> Option<Self> {
        let device = root.path(&format!("/sys/class/net/{}/device", nic.name)).canonicalize().ok()?;
        Some(Self { name: nic.name.clone(), driver: device.join("driver").canonicalize().ok()?, device })
    }

    pub(super) fn read(&self, root: &Root) -> PortReading {
        if self.is_off_bus() {
            return PortReading::OffBus;
        }
        let interface = root.path("/sys/class/net").join(&self.name);
        let mut queues = text::entries(&interface.join("queues"), usize::MAX);
        queues.retain(|(name, _)| name.starts_with("tx-"));
        let sum = |file: &str| {
            queues.iter().filter_map(|(_, queue)| text::number(queue.join(file))).fold(0, u64::saturating_add)
        };
        PortReading::Counters(TransmitCounters {
            has_link: text::number(interface.join("carrier")) == Some(1),
            timeouts: sum("tx_timeout"),
            packets: text::number(interface.join("statistics/tx_packets")).unwrap_or(0),
            queued_bytes: sum("byte_queue_limits/inflight"),
        })
    }

    /// A read that nobody answers gives all ones. The second word counts too, because a virtual function's first is like that.
    fn is_off_bus(&self) -> bool {
        let mut header = [0; 8];
        let read = File::open(self.device.join("config")).and_then(|mut file| file.read_exact(&mut header));
        read.is_ok() && header == [0xff; 8]
    }

    /// The second step also follows a failed first one, so that the port is not left down.
    pub(super) async fn reset(&self, root: &Root, method: ResetMethod) -> anyhow::Result<()> {
        let id = self.device.file_name().context("the device has no name")?.to_string_lossy();
        let set_link =
            async |state| run_tool(root, "ip", &["link", "set", "dev", &self.name, state]).await.map(drop);
        let stopped = match method {
            ResetMethod::RestartLink => set_link("down").await,
            ResetMethod::RebindDriver => write_sysfs(root, &self.driver.join("unbind"), &id).await,
            ResetMethod::RescanBus => write_sysfs(root, &self.device.join("remove"), "1").await,
        };
        let started = match method {
            ResetMethod::RestartLink => set_link("up").await,
            ResetMethod::RebindDriver => write_sysfs(root, &self.driver.join("bind"), &id).await,
            ResetMethod::RescanBus => write_sysfs(root, &root.path("/sys/bus/pci/rescan"), "1").await,
        };
        started.and(stopped)
    }
}

/// Another process writes, because a hung device can block the writer for ever.
async fn write_sysfs(root: &Root, file: &Path, value: &str) -> anyhow::Result<()> {
    let output = Program::new(root.path("/usr/bin/tee"), SYSFS_TIMEOUT).arg(file).input(value).run().await?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr).trim());
    Ok(())
}
