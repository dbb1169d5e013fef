//! What a node's hardware says about itself, and the warnings that follow from it. None of this decides whether a node is
//! ready.

use crate::hint::Hinted;
use crate::ids::words;
use crate::wire::first;
use alloc::{format, string::String, vec::Vec};
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Health {
    /// The NVMe disks that `nvme` could ask.
    #[serde(deserialize_with = "first::<64, _, _>")]
    pub disks: Vec<DiskHealth>,
    /// The disks that are dead, gone or could not be asked. None of them is in `disks`.
    #[serde(skip_serializing_if = "Vec::is_empty", deserialize_with = "first::<64, _, _>")]
    pub unread_disks: Vec<UnreadDisk>,
    /// Boots of the last seven days before which the system was not shut down. `None`: unknown.
    pub unclean_restarts: Option<u32>,
    /// `None`: the NIC could not be asked.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub wake_on_lan: Option<WakeOnLan>,
    /// Whether a watchdog would restart the machine after a hang. `None` up to release 0.4.0.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub watchdog: Option<bool>,
}

/// What the NIC says. The firmware must allow it, too.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct WakeOnLan {
    pub is_supported: bool,
    pub is_on: bool,
}

/// From the SMART log of an NVMe disk.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct DiskHealth {
    /// Such as `nvme0`.
    pub name: String,
    /// The bits of NVMe's "Critical Warning".
    pub critical_warning: u8,
    /// How much of its rated life is used. It can be more than 100.
    pub used_percent: u8,
    pub spare_percent: u8,
    pub celsius: Option<u16>,
    pub media_errors: u32,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct UnreadDisk {
    /// Such as `nvme0` or `sda`. The PCI slot of a disk that has no name.
    pub name: String,
    pub why: String,
    /// The disk is at fault. Otherwise the node lacks the means to ask it.
    pub is_failing: bool,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct CpuLoad {
    /// The load average of the last minute, times 100.
    pub hundredths: u32,
    /// Logical CPUs.
    pub cpus: u32,
}

/// One answer of `nvidia-smi`. `None`: this GPU does not say it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct GpuReadings {
    pub celsius: Option<u32>,
    pub clock_mhz: Option<u32>,
    pub max_clock_mhz: Option<u32>,
    pub watts: Option<u32>,
    pub limit_watts: Option<u32>,
    pub busy_percent: Option<u32>,
    /// The bits of NVML's "clocks event reasons".
    pub clock_reasons: Option<u32>,
}

words!(
    /// Why a busy GPU is slow.
    Slow { Heat = "heat", PowerSupply = "power-supply", PowerLimit = "power-limit", Held = "held" }
);

// nvml.h, nvmlClocksEventReason...
const OWNERS_CLOCKS: u32 = 0x02;
const POWER_CAP: u32 = 0x04;
const HARDWARE_BRAKE: u32 = 0x08 | 0x80;
const THERMAL: u32 = 0x20 | 0x40;
/// An idle GPU lowers its clock by itself.
const BUSY_PERCENT: u32 = 80;

const SPARE_LOW: u8 = 0x01;
const TEMPERATURE: u8 = 0x02;
const READ_ONLY: u8 = 0x08;
const WORN_PERCENT: u8 = 90;

impl Health {
    pub fn is_unknown(&self) -> bool {
        *self == Self::default()
    }
}

impl WakeOnLan {
    /// Why it cannot work.
    pub fn fault(self) -> Option<&'static str> {
        match (self.is_supported, self.is_on) {
            (_, true) => None,
            (false, false) => Some("the NIC does not support it"),
            (true, false) => {
                Some("it is disabled on the NIC (hint: run ethtool -s PORT wol g on the node at each boot)")
            }
        }
    }
}

impl GpuReadings {
    /// A healthy GB10 can draw as little as 35 W under load, so the clock decides: stuck ones are reported at 500 to
    /// 900 of 3003 MHz, with no reason set. Reaching the power limit at a normal clock is what every GPU does.
    pub fn slow(&self) -> Option<Slow> {
        self.busy_percent.filter(|busy| *busy >= BUSY_PERCENT)?;
        let has = |bits: u32| self.clock_reasons.is_some_and(|reasons| reasons & bits != 0);
        if has(THERMAL) {
            return Some(Slow::Heat);
        }
        if has(HARDWARE_BRAKE) {
            return Some(Slow::PowerSupply);
        }
        let crawls = u64::from(self.clock_mhz?) * 3 < u64::from(self.max_clock_mhz?);
        let is_limited = has(POWER_CAP) && self.limit_watts.is_some();
        (crawls && !has(OWNERS_CLOCKS)).then_some(if is_limited { Slow::PowerLimit } else { Slow::Held })
    }

    pub(crate) fn warning(&self, gpu: &str) -> Option<Hinted> {
        let known = |value: Option<u32>| value.map_or_else(|| "?".into(), |value| format!("{value}"));
        let clock = format!("{} of {} MHz", known(self.clock_mhz), known(self.max_clock_mhz));
        let (celsius, watts) = (known(self.celsius), known(self.watts));
        Some(match self.slow()? {
            Slow::Heat => Hinted::new(
                format!("{gpu} thermal throttling: {celsius} °C, {clock}"),
                "check its fans and airflow",
            ),
            Slow::PowerSupply => Hinted::new(
                format!("{gpu} hardware throttling: {watts} W, {clock}"),
                "check its power supply and cables",
            ),
            Slow::PowerLimit => Hinted::new(
                format!("{gpu} capped at {} W by its power limit: {clock}", known(self.limit_watts)),
                "nvidia-smi -q -d POWER on the node shows the default",
            ),
            Slow::Held => Hinted::new(
                format!("{gpu} stuck at {watts} W: busy, but at {clock}"),
                "shut the machine down and unplug it for a minute; a reboot does not help",
            ),
        })
    }
}

impl UnreadDisk {
    pub(crate) fn warning(&self) -> Hinted {
        let Self { name, why, is_failing } = self;
        match is_failing {
            true => Hinted::new(
                format!("disk {name} is failing: {why}"),
                "see dmesg on the node; check its connection, or replace it",
            ),
            false => Hinted::new(
                format!("the health of disk {name} is unknown: {why}"),
                "install the nvme-cli package",
            ),
        }
    }
}

impl DiskHealth {
    /// The disk itself says that its data is at risk.
    pub fn is_failing(&self) -> bool {
        self.critical_warning & !TEMPERATURE != 0
    }

    /// Only the worst.
    pub(crate) fn warning(&self) -> Option<Hinted> {
        const NOW: &str = "back up its data and replace it now";
        let has = |bit: u8| self.critical_warning & bit != 0;
        let (what, hint) = if has(READ_ONLY) {
            ("has become read-only".into(), NOW)
        } else if has(SPARE_LOW) {
            (format!("is failing: only {} % of its spare blocks are left", self.spare_percent), NOW)
        } else if self.is_failing() {
            (format!("reports degraded reliability, at {} % of its rated life", self.used_percent), NOW)
        } else if has(TEMPERATURE) {
            let celsius = self.celsius.map(|celsius| format!(": {celsius} °C")).unwrap_or_default();
            (format!("is outside its temperature range{celsius}"), "check the machine's fans and airflow")
        } else if self.used_percent >= WORN_PERCENT {
            (format!("is worn: {} % of its rated life is used", self.used_percent), "replace it soon")
        } else if self.media_errors > 0 {
            let s = if self.media_errors == 1 { "" } else { "s" };
            (format!("has had {} media error{s}", self.media_errors), "replace it if the count rises")
        } else {
            return None;
        };
        Some(Hinted::new(format!("disk {} {what}", self.name), hint))
    }
}
