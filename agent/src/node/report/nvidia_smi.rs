//! The GPUs for the node's status: what files tell, and what `nvidia-smi` adds now and then.

/// Reads what `nvidia-smi` prints about one GPU.
mod parse;

use crate::detect;
use crate::program::{Program, RunError};
use crate::state::Root;
use crate::tasks::Task;
use muster_protocol::gpu::{Gpu, GpuSeen};
use muster_protocol::inventory::PciDevice;
use parse::{Output, Verdict};
use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

const NVIDIA_SMI: &str = "/usr/bin/nvidia-smi";
/// Without NVIDIA's persistence service, the driver starts the GPU for each question, which takes seconds.
const LIMIT: Duration = Duration::from_secs(30);
/// After this time there is a warning, but the GPUs stay usable until [`LIMIT`].
const SLOW_MS: u64 = 10_000;
const AGAIN_MS: u64 = 60_000;
const BASIC: &str = "pci.bus_id,memory.total";
const READINGS: &str = ",temperature.gpu,clocks.sm,clocks.max.sm,power.draw,power.limit,utilization.gpu";
/// The field has a new name since driver 535.
const REASONS: [&str; 2] = ["clocks_event_reasons.active", "clocks_throttle_reasons.active"];

/// By slot.
type Verdicts = BTreeMap<String, Verdict>;

/// The GPUs of this machine.
#[derive(Debug, Default)]
pub(crate) struct Gpus {
    devices: Vec<PciDevice>,
    /// What the files said last.
    known: Vec<Gpu>,
    verdicts: Arc<Mutex<Verdicts>>,
    asking: Task<()>,
    asked_ms: u64,
}

impl Gpus {
    pub(crate) fn new(devices: &[PciDevice]) -> Self {
        let devices = devices.iter().filter(|device| device.is_nvidia_gpu()).cloned().collect();
        Self { devices, ..Self::default() }
    }

    /// Reads a few files, and asks `nvidia-smi` in the background when it is time.
    pub(crate) fn look(&mut self, root: &Root, now_ms: u64) -> Option<GpuSeen> {
        let mut seen = detect::gpu::read(root.as_path(), &self.devices, &self.known)?;
        self.known.clone_from(&seen.gpus);
        if seen.driver.is_none() || seen.driver_fault.is_some() {
            return Some(seen);
        }
        let is_used = |gpu: &Gpu| !gpu.is_ignored && gpu.fault.is_none();
        // With a GPU that hangs, the last one may still be running.
        self.asking.repeat(now_ms, AGAIN_MS, || {
            self.asked_ms = now_ms;
            let slots = seen.gpus.iter().filter(|gpu| is_used(gpu)).map(|gpu| gpu.slot.clone()).collect();
            Task::start(ask(root.path(NVIDIA_SMI), slots, LIMIT, self.verdicts.clone()))
        });
        let is_slow = self.asking.is_busy() && now_ms >= self.asked_ms + SLOW_MS;
        let slow = is_slow.then(|| format!("nvidia-smi did not respond within {} s", SLOW_MS / 1000));
        let verdicts = self.verdicts.lock().unwrap_or_else(PoisonError::into_inner);
        let mut any_works = false;
        for gpu in seen.gpus.iter_mut().filter(|gpu| is_used(gpu)) {
            let verdict = verdicts.get(&gpu.slot).cloned().unwrap_or_default();
            any_works |= !verdict.is_broken;
            (gpu.memory_bytes, gpu.readings) = (verdict.memory_bytes, verdict.readings);
            gpu.fault = verdict.fault.or_else(|| slow.clone());
        }
        seen.driver_fault = (!any_works).then(|| list_faults(&seen.gpus));
        Some(seen)
    }
}

/// Each fault once, with its GPUs.
fn list_faults(gpus: &[Gpu]) -> String {
    let mut slots: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for gpu in gpus {
        gpu.fault.iter().for_each(|fault| slots.entry(fault).or_default().push(&gpu.slot));
    }
    let each = slots.iter().map(|(fault, slots)| format!("{fault} (GPU {})", slots.join(", ")));
    each.collect::<Vec<_>>().join("; ")
}

async fn ask(program: PathBuf, slots: Vec<String>, limit: Duration, verdicts: Arc<Mutex<Verdicts>>) {
    let set = |slots: &[String], output: &Output| {
        let new = slots.iter().map(|slot| (slot.clone(), output.judge(slot, slots)));
        verdicts.lock().unwrap_or_else(PoisonError::into_inner).extend(new);
    };
    let all = query(&program, None, limit, |late| set(&slots, late)).await;
    // Many drivers print nothing about the other GPUs once they meet a lost one.
    let (hidden, told): (Vec<_>, Vec<_>) = slots.iter().cloned().partition(|slot| all.hides(slot, &slots));
    set(&told, &all);
    for slot in hidden.chunks(1) {
        set(slot, &query(&program, slot.first(), limit, |late| set(slot, late)).await);
    }
}

/// Asks for less if the driver does not know a field: that is no fault of the driver.
async fn query(
    program: &Path,
    slot: Option<&String>,
    limit: Duration,
    on_timeout: impl Fn(&Output),
) -> Output {
    let mut output = Output::default();
    for fields in REASONS.map(|reasons| format!("{BASIC}{READINGS},{reasons}")).iter().chain([&BASIC.into()])
    {
        let mut command = Program::new(program, limit);
        command.args([&format!("--query-gpu={fields}"), "--format=csv,noheader,nounits"]);
        command.args(slot.map(|slot| format!("--id={slot}"))).env("LC_ALL", "C");
        output = collect_output(command.max_stdout(1 << 16), &on_timeout).await;
        if !output.text.contains("not a valid field") {
            break;
        }
    }
    output
}

/// Returns only when the process is gone, so that processes do not pile up in a driver that hangs. `on_timeout` gets the
/// result before that.
async fn collect_output(nvidia_smi: &mut Program, on_timeout: impl Fn(&Output)) -> Output {
    let printed = |stdout: &[u8], stderr: &[u8], failure| {
        let text = String::from_utf8_lossy(&[stdout, stderr].join(&b'\n')).into_owned();
        Output { has_run: true, text, failure }
    };
    let (failure, mut killed) = match nvidia_smi.run().await {
        Ok(done) => {
            let failure = (!done.status.success()).then(|| format!("nvidia-smi failed with {}", done.status));
            return printed(&done.stdout, &done.stderr, failure);
        }
        Err(RunError::Io(error)) => {
            // Some systems have only the driver.
            let failure =
                (error.kind() != ErrorKind::NotFound).then(|| format!("cannot run nvidia-smi: {error}"));
            return Output { failure, ..Output::default() };
        }
        Err(RunError::TimedOut(timeout, killed)) => {
            (format!("nvidia-smi did not respond within {} s", timeout.as_secs()), killed)
        }
        Err(RunError::TooMuchOutput(killed)) => ("nvidia-smi printed too much".into(), killed),
    };
    let output = printed(&killed.stdout, &killed.stderr, Some(failure));
    on_timeout(&output);
    killed.wait_until_gone().await;
    output
}

#[cfg(test)]
mod tests;
