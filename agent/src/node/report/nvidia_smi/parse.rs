//! Reads what `nvidia-smi --query-gpu` prints. Its exit code says little: it can be 0 with a GPU that needs a reset.

use crate::detect::text::clean;
use muster_protocol::health::GpuReadings;

/// What stands in place of a value that a GPU does not have. Any other text is an error.
const ABSENT: [&str; 3] = ["N/A", "Not Supported", "Requested functionality has been deprecated"];
/// The places of power draw and limit among the values. GPUs that work can have errors there.
const POWER: [usize; 2] = [4, 5];

/// One run of `nvidia-smi`.
#[derive(Debug, Default)]
pub(super) struct Output {
    pub(super) has_run: bool,
    /// A row for each GPU, such as `0000000F:01:00.0, [N/A], 41, ...`. All other lines are complaints.
    pub(super) text: String,
    /// Why it did not end with exit code 0.
    pub(super) failure: Option<String>,
}

#[derive(Debug, Clone, Default)]
pub(super) struct Verdict {
    /// A GPU that shares the machine's memory has none of its own.
    pub(super) memory_bytes: Option<u64>,
    pub(super) readings: Option<GpuReadings>,
    pub(super) fault: Option<String>,
    /// The fault is so bad that pods cannot use the GPU.
    pub(super) is_broken: bool,
}

impl Output {
    /// What this says about the GPU at `slot`, which is one of `all`.
    pub(super) fn judge(&self, slot: &str, all: &[String]) -> Verdict {
        if !self.has_run {
            return Verdict { fault: self.failure.clone(), ..Verdict::default() };
        }
        let says = |line: &str| format!("nvidia-smi reports: {}", clean(line.as_bytes()));
        let own = self.complaint_about(slot).map(says);
        let general = self.complaints().find(|line| !all.iter().any(|slot| names(line, slot))).map(says);
        let Some(values) = self.row(slot) else {
            let fault = own.or(general).or_else(|| self.failure.clone());
            let fault = fault.unwrap_or_else(|| "nvidia-smi does not list it".into());
            return Verdict { fault: Some(fault), is_broken: true, ..Verdict::default() };
        };
        let is_explained =
            all.iter().any(|slot| self.row(slot).is_none() || self.complaint_about(slot).is_some());
        let failure =
            self.failure.clone().filter(|_| !is_explained).map(|failure| general.unwrap_or(failure));
        let verdict = judge_row(&values);
        Verdict { fault: verdict.fault.or(own).or(failure), ..verdict }
    }

    /// The GPU at `slot` is missing, perhaps only because of an error of another one.
    pub(super) fn hides(&self, slot: &str, all: &[String]) -> bool {
        self.row(slot).is_none()
            && self.complaint_about(slot).is_none()
            && all.iter().any(|other| self.complaint_about(other).is_some())
    }

    fn row(&self, slot: &str) -> Option<Vec<&str>> {
        self.text.lines().filter_map(split_row).find(|(own, _)| own == slot).map(|(_, values)| values)
    }

    fn complaints(&self) -> impl Iterator<Item = &str> {
        self.text.lines().filter(|line| !line.trim().is_empty() && split_row(line).is_none())
    }

    fn complaint_about(&self, slot: &str) -> Option<&str> {
        self.complaints().find(|line| names(line, slot))
    }
}

fn names(line: &str, slot: &str) -> bool {
    line.to_ascii_lowercase().contains(slot)
}

/// The slot as sysfs writes it, and the values without their brackets.
fn split_row(line: &str) -> Option<(String, Vec<&str>)> {
    // A comma without a blank may be a decimal comma.
    let mut values = line.split(", ").map(|value| value.trim().trim_matches(['[', ']']));
    let (domain, rest) = values.next()?.split_once(':').filter(|(_, rest)| !rest.contains(' '))?;
    let slot = format!("{:04x}:{}", u32::from_str_radix(domain, 16).ok()?, rest.to_ascii_lowercase());
    Some((slot, values.collect()))
}

/// The memory alone, or with all readings.
fn judge_row(values: &[&str]) -> Verdict {
    let is_number = |value: &str| value.trim_start_matches('-').starts_with(|c: char| c.is_ascii_digit());
    let is_error = |value: &str| !is_number(value) && !value.is_empty() && !ABSENT.contains(&value);
    let errors = values.iter().enumerate().filter(|(_, value)| is_error(value));
    let worst = errors
        .map(|(at, error)| {
            let is_harmless = error.contains("Permission") || (POWER.contains(&at) && !error.contains("GPU"));
            (!is_harmless, format!("nvidia-smi reports: {}", clean(error.as_bytes())))
        })
        .max();
    let is_whole = matches!(values.len(), 1 | 8) && !values.contains(&"");
    let worst =
        worst.or_else(|| (!is_whole).then(|| (true, "the output of nvidia-smi is incomplete".into())));
    Verdict {
        memory_bytes: values.first().and_then(|mib| whole(mib)).map(|mib| u64::from(mib) << 20),
        readings: readings(values),
        is_broken: worst.as_ref().is_some_and(|(is_broken, _)| *is_broken),
        fault: worst.map(|(_, fault)| fault),
    }
}

fn readings(values: &[&str]) -> Option<GpuReadings> {
    let [_memory, celsius, clock, max_clock, watts, limit, busy, reasons] = values else { return None };
    Some(GpuReadings {
        celsius: whole(celsius),
        clock_mhz: whole(clock),
        max_clock_mhz: whole(max_clock),
        watts: whole(watts),
        limit_watts: whole(limit),
        busy_percent: whole(busy),
        clock_reasons: reasons.strip_prefix("0x").and_then(|bits| u32::from_str_radix(bits, 16).ok()),
    })
}

fn whole(number: &str) -> Option<u32> {
    number.split(['.', ',']).next()?.parse().ok()
}
