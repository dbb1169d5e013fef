//! CPU load, memory and disk space of a machine.

use muster_protocol::status::Status;
use serde::{Deserialize, Serialize};

/// `None`: unknown, because the machine is silent, cannot read it, or has an older agent.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct UsagePart {
    /// The load average of the last minute.
    pub load: Option<f64>,
    pub cpus: Option<u32>,
    pub memory_bytes: Option<u64>,
    pub memory_available_bytes: Option<u64>,
    /// The file system of `/var`.
    pub disk_bytes: Option<u64>,
    pub disk_free_bytes: Option<u64>,
}

impl UsagePart {
    pub fn of(status: &Status) -> Self {
        let memory_bytes = Some(status.memory_total).filter(|bytes| *bytes > 0);
        Self {
            load: status.cpu_load.map(|load| f64::from(load.hundredths) / 100.0),
            cpus: status.cpu_load.map(|load| load.cpus),
            memory_bytes,
            memory_available_bytes: memory_bytes.map(|_| status.memory_available),
            disk_bytes: status.data_total,
            disk_free_bytes: status.data_free,
        }
    }
}
