//! The GPUs for the node's status: what files tell, and what `nvidia-smi` adds now and then.

use crate::detect;
use crate::state::Root;
use muster_protocol::gpu::GpuSeen;
use muster_protocol::inventory::PciDevice;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::Stdio;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::io::AsyncReadExt;
use tokio::process::Command;
use tokio::task::JoinHandle;

const NVIDIA_SMI: &str = "/usr/bin/nvidia-smi";
/// Without NVIDIA's persistence service, the driver starts the GPU for each question, which takes seconds.
const LIMIT: Duration = Duration::from_secs(30);
const AGAIN_MS: u64 = 600_000;

/// The answer of `nvidia-smi`.
#[derive(Debug, Default, PartialEq, Eq)]
struct SmiOutput {
    /// By slot. A GPU that shares the machine's memory has none of its own.
    memory_bytes: BTreeMap<String, u64>,
    fault: Option<String>,
}

/// The GPUs of this machine.
#[derive(Debug, Default)]
pub(crate) struct Gpus {
    devices: Vec<PciDevice>,
    answer: Arc<Mutex<SmiOutput>>,
    asking: Option<JoinHandle<()>>,
    due_ms: u64,
}

impl Gpus {
    pub(crate) fn new(devices: &[PciDevice]) -> Self {
        let devices = devices.iter().filter(|device| device.is_nvidia_gpu()).cloned().collect();
        Self { devices, ..Self::default() }
    }

    /// Reads a few files, and asks `nvidia-smi` in the background when it is time.
    pub(crate) fn look(&mut self, root: &Root, now_ms: u64) -> Option<GpuSeen> {
        let mut seen = detect::gpu::read(root.as_path(), &self.devices)?;
        if seen.driver.is_none() || seen.driver_fault.is_some() {
            return Some(seen);
        }
        // With a GPU that hangs, the last one may still be running.
        if now_ms >= self.due_ms && self.asking.as_ref().is_none_or(JoinHandle::is_finished) {
            self.due_ms = now_ms + AGAIN_MS;
            self.asking = Some(tokio::spawn(ask(root.path(NVIDIA_SMI), LIMIT, self.answer.clone())));
        }
        let answer = self.answer.lock().unwrap_or_else(PoisonError::into_inner);
        seen.driver_fault.clone_from(&answer.fault);
        for gpu in &mut seen.gpus {
            gpu.memory_bytes = answer.memory_bytes.get(&gpu.slot).copied();
        }
        Some(seen)
    }
}

/// Ends when the program has ended, which can be long after its time is over.
async fn ask(program: PathBuf, limit: Duration, answer: Arc<Mutex<SmiOutput>>) {
    let mut command = Command::new(program);
    command.args(["--query-gpu=pci.bus_id,memory.total", "--format=csv,noheader,nounits"]);
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::null()).kill_on_drop(true);
    let set = |new| *answer.lock().unwrap_or_else(PoisonError::into_inner) = new;
    // Some systems have only the driver.
    let Ok(mut child) = command.spawn() else { return set(SmiOutput::default()) };
    let mut text = Vec::new();
    let output = child.stdout.take();
    let read = async {
        if let Some(output) = output {
            // After an error, the text that was read before it counts.
            let _read = output.take(1 << 16).read_to_end(&mut text).await;
        }
    };
    if tokio::time::timeout(limit, read).await.is_err() {
        let fault = format!("nvidia-smi did not answer within {} s", limit.as_secs());
        set(SmiOutput { fault: Some(fault), ..SmiOutput::default() });
        let _asked_to_end = child.start_kill();
    } else {
        set(understand(&String::from_utf8_lossy(&text)));
    }
    let _ended = child.wait().await;
}

/// One line for each GPU, such as `0000000F:01:00.0, [N/A]`. Anything else is a complaint.
fn understand(text: &str) -> SmiOutput {
    let gpu = |line: &str| {
        let (slot, memory) = line.split_once(',')?;
        let (domain, rest) = slot.trim().split_once(':')?;
        let slot = format!("{:04x}:{}", u32::from_str_radix(domain, 16).ok()?, rest.to_ascii_lowercase());
        Some((slot, memory.trim().parse::<u64>().ok()))
    };
    let gpus: Vec<_> = text.lines().filter_map(gpu).collect();
    let complaint = text.lines().map(str::trim).find(|line| !line.is_empty()).unwrap_or("nothing");
    SmiOutput {
        fault: gpus.is_empty().then(|| format!("nvidia-smi says: {complaint}")),
        memory_bytes: gpus.into_iter().filter_map(|(slot, mib)| Some((slot, mib? << 20))).collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{Cluster, a_ready_worker, scratch};
    use muster_protocol::class::Class;
    use muster_protocol::manifest::Manifest;
    use muster_protocol::ready::judge;
    use muster_protocol::status::{Evidence, State};
    use std::path::Path;

    /// `tests/fixtures/gpu` has a folder for each case, and beside it what `muster status` shows. `MUSTER_BLESS=1`
    /// writes that anew.
    #[tokio::test]
    async fn each_state_of_a_gpu_host_has_its_own_words() {
        let fixtures = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures/gpu");
        let mut cases: Vec<PathBuf> =
            std::fs::read_dir(&fixtures).unwrap().map(|entry| entry.unwrap().path()).collect();
        cases.retain(|path| path.is_dir());
        cases.sort();
        assert!(cases.len() >= 10, "fixtures are missing");
        for case in cases {
            let name = case.file_name().unwrap().to_str().unwrap();
            let class = if name.starts_with("dgx-spark") { Class::DgxSpark } else { Class::RtxHost };
            let root = Root::new(&case);
            let mut gpus = Gpus::new(&detect::inventory(&case).pci);
            gpus.look(&root, 0).unwrap();
            if let Some(asked) = gpus.asking.take() {
                asked.await.unwrap();
            }
            let gpu = gpus.look(&root, 1).unwrap();
            let manifest = Manifest { class, kata: None, ..Cluster::new().manifest(4) };
            let evidence = Evidence { gpu: Some(gpu.clone()), ..a_ready_worker() };
            let (state, reasons) = judge(&manifest, &evidence, false);
            let said = format!(
                "{state}\n{}gpu: {gpu}\n",
                reasons.iter().map(|why| format!("{why}\n")).collect::<String>()
            );
            let expected = case.with_extension("txt");
            if std::env::var_os("MUSTER_BLESS").is_some() {
                std::fs::write(&expected, &said).unwrap();
            }
            assert_eq!(std::fs::read_to_string(&expected).unwrap_or_default(), said, "{name}");
            // On any other machine a GPU is an extra.
            let other = Manifest { class: Class::Generic, ..manifest };
            assert_eq!(judge(&other, &evidence, false).0, State::Ready);
        }
    }

    #[test]
    fn memory_and_complaints_of_nvidia_smi_are_told_apart() {
        let answer = understand("00000000:01:00.0, 24564\n0000000F:01:00.0, [N/A]\n");
        assert_eq!(answer.memory_bytes, BTreeMap::from([("0000:01:00.0".to_owned(), 24_564 << 20)]));
        assert_eq!(answer.fault, None, "a DGX Spark has no memory of its own for the GPU");
        let mismatch =
            "Failed to initialize NVML: Driver/library version mismatch\nNVML library version: 580.95\n";
        let fault = understand(mismatch).fault.unwrap();
        assert_eq!(fault, "nvidia-smi says: Failed to initialize NVML: Driver/library version mismatch");
        assert!(understand("").fault.is_some());
    }

    #[tokio::test]
    async fn a_program_that_hangs_is_a_fault_and_is_ended() {
        let root = scratch();
        root.write(NVIDIA_SMI, b"#!/bin/sh\nexec sleep 600\n", 0o755).unwrap();
        let answer = Arc::new(Mutex::new(SmiOutput::default()));
        ask(root.path(NVIDIA_SMI), Duration::from_millis(50), answer.clone()).await;
        assert!(answer.lock().unwrap().fault.as_ref().unwrap().contains("did not answer"));
        ask(root.path("/no/such/program"), Duration::from_secs(9), answer.clone()).await;
        assert_eq!(*answer.lock().unwrap(), SmiOutput::default());
    }
}
