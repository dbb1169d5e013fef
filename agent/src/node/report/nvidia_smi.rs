//! The GPUs for the node's status: what files tell, and what `nvidia-smi` adds now and then.

use crate::detect;
use crate::state::Root;
use crate::tasks::Task;
use muster_protocol::gpu::GpuSeen;
use muster_protocol::health::GpuReadings;
use muster_protocol::inventory::PciDevice;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::io::AsyncReadExt;
use tokio::process::Command;

const NVIDIA_SMI: &str = "/usr/bin/nvidia-smi";
/// Without NVIDIA's persistence service, the driver starts the GPU for each question, which takes seconds.
const LIMIT: Duration = Duration::from_secs(30);
const AGAIN_MS: u64 = 60_000;
const BASIC: &str = "pci.bus_id,memory.total";
const READINGS: &str = ",temperature.gpu,clocks.sm,clocks.max.sm,power.draw,power.limit,utilization.gpu";
/// The field has a new name since driver 535.
const REASONS: [&str; 2] = ["clocks_event_reasons.active", "clocks_throttle_reasons.active"];

/// The answer of `nvidia-smi`.
#[derive(Debug, Default, PartialEq, Eq)]
struct SmiOutput {
    /// By slot. A GPU that shares the machine's memory has none of its own.
    memory_bytes: BTreeMap<String, u64>,
    readings: BTreeMap<String, GpuReadings>,
    fault: Option<String>,
}

/// The GPUs of this machine.
#[derive(Debug, Default)]
pub(crate) struct Gpus {
    devices: Vec<PciDevice>,
    answer: Arc<Mutex<SmiOutput>>,
    asking: Task<()>,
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
        self.asking
            .repeat(now_ms, AGAIN_MS, || Task::start(ask(root.path(NVIDIA_SMI), LIMIT, self.answer.clone())));
        let answer = self.answer.lock().unwrap_or_else(PoisonError::into_inner);
        seen.driver_fault.clone_from(&answer.fault);
        for gpu in &mut seen.gpus {
            gpu.memory_bytes = answer.memory_bytes.get(&gpu.slot).copied();
            gpu.readings = answer.readings.get(&gpu.slot).copied();
        }
        Some(seen)
    }
}

/// Asks for less if the driver does not know a field: that is no fault of the driver.
async fn ask(program: PathBuf, limit: Duration, answer: Arc<Mutex<SmiOutput>>) {
    let set = |new| *answer.lock().unwrap_or_else(PoisonError::into_inner) = new;
    for reasons in REASONS {
        match query(&program, &format!("{BASIC}{READINGS},{reasons}"), limit, &set).await {
            Some(text) if text.contains("not a valid field") => {}
            Some(text) => return set(understand(&text)),
            None => return,
        }
    }
    if let Some(text) = query(&program, BASIC, limit, &set).await {
        set(understand(&text));
    }
}

/// What the program prints. If there is nothing, `set` gets the reason at once. Ends when the program has ended, which can be
/// long after its time is over.
async fn query(program: &Path, fields: &str, limit: Duration, set: impl Fn(SmiOutput)) -> Option<String> {
    let mut command = Command::new(program);
    command.args([&format!("--query-gpu={fields}"), "--format=csv,noheader,nounits"]);
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::null()).kill_on_drop(true);
    // Some systems have only the driver.
    let Ok(mut child) = command.spawn() else {
        set(SmiOutput::default());
        return None;
    };
    let mut text = Vec::new();
    let output = child.stdout.take();
    let read = async {
        if let Some(output) = output {
            // After an error, the text that was read before it counts.
            let _read = output.take(1 << 16).read_to_end(&mut text).await;
        }
    };
    let is_late = tokio::time::timeout(limit, read).await.is_err();
    if is_late {
        let fault = format!("nvidia-smi did not answer within {} s", limit.as_secs());
        set(SmiOutput { fault: Some(fault), ..SmiOutput::default() });
        let _asked_to_end = child.start_kill();
    }
    let _ended = child.wait().await;
    (!is_late).then(|| String::from_utf8_lossy(&text).into_owned())
}

/// One line for each GPU, such as `0000000F:01:00.0, [N/A], 41, ...`. Anything else is a complaint.
fn understand(text: &str) -> SmiOutput {
    let gpu = |line: &str| {
        let (slot, values) = line.split_once(',')?;
        let (domain, rest) = slot.trim().split_once(':')?;
        let slot = format!("{:04x}:{}", u32::from_str_radix(domain, 16).ok()?, rest.to_ascii_lowercase());
        let (memory, readings) = values.split_once(',').unwrap_or((values, ""));
        Some((slot, memory.trim().parse::<u64>().ok(), read_values(readings)))
    };
    let gpus: Vec<_> = text.lines().filter_map(gpu).collect();
    let complaint = text.lines().map(str::trim).find(|line| !line.is_empty()).unwrap_or("nothing");
    SmiOutput {
        fault: gpus.is_empty().then(|| format!("nvidia-smi says: {complaint}")),
        readings: gpus.iter().filter_map(|(slot, _, readings)| Some((slot.clone(), (*readings)?))).collect(),
        memory_bytes: gpus.into_iter().filter_map(|(slot, mib, _)| Some((slot, mib? << 20))).collect(),
    }
}

/// The values of [`READINGS`] and [`REASONS`]. Those that a GPU does not have are `[N/A]` or `[Not Supported]`.
fn read_values(text: &str) -> Option<GpuReadings> {
    let values: Vec<&str> = text.split(',').map(str::trim).collect();
    let [celsius, clock, max_clock, watts, limit, busy, reasons] = values[..] else { return None };
    let whole = |text: &str| text.split('.').next()?.parse().ok();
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{Cluster, a_ready_worker, scratch};
    use muster_protocol::class::Class;
    use muster_protocol::gpu::Gpu;
    use muster_protocol::manifest::Manifest;
    use muster_protocol::ready::judge;
    use muster_protocol::status::{Evidence, State};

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
            if gpus.asking.is_busy() {
                gpus.asking.join().await.unwrap();
            }
            let gpu = gpus.look(&root, 1).unwrap();
            let manifest = Manifest { class, kata: None, ..Cluster::new().manifest(4) };
            let evidence = Evidence { gpu: Some(gpu.clone()), ..a_ready_worker() };
            let (state, reasons) = judge(&manifest, &evidence, false);
            let said = format!(
                "{state}\n{}gpu: {gpu}\n",
                reasons.iter().chain(&evidence.warnings()).map(|why| format!("{why}\n")).collect::<String>()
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

    #[test]
    fn each_output_gives_its_sentence() {
        const SPARK: &str = "0000000F:01:00.0, [N/A]";
        const RTX: &str = "00000000:01:00.0, 24576";
        for (gpu, values, reasons, sentence) in [
            (SPARK, "38, 208, 3003, 4.21, [N/A], 0", 0x00, ""),
            (SPARK, "62, 2431, 3003, 35.10, [N/A], 96", 0x00, ""),
            (SPARK, "65, 2100, 3003, 48.00, [N/A], 96", 0x04, ""),
            (
                SPARK,
                "44, 611, 3003, 30.02, [N/A], 96",
                0x00,
                "GPU held at 30 W: busy, but at 611 of 3003 MHz",
            ),
            (
                SPARK,
                "44, 513, 3003, 14.90, [N/A], 96",
                0x04,
                "GPU held at 14 W: busy, but at 513 of 3003 MHz",
            ),
            (SPARK, "91, 1890, 3003, 88.37, [N/A], 96", 0x20, "GPU slowed by heat: 91 °C, 1890 of 3003 MHz"),
            (RTX, "35, 210, 2100, 21.50, 350.00, 0", 0x21, ""),
            (RTX, "74, 1695, 2100, 349.12, 350.00, 100", 0x04, ""),
            (RTX, "50, 600, 2100, 120.00, 350.00, 100", 0x02, ""),
            (
                RTX,
                "52, 405, 2100, 99.60, 100.00, 100",
                0x04,
                "GPU held at 100 W by its power limit: 405 of 2100 MHz",
            ),
            (RTX, "95, 900, 2100, 210.00, 350.00, 100", 0x48, "GPU slowed by heat: 95 °C, 900 of 2100 MHz"),
            (
                RTX,
                "55, 420, 2100, 131.00, 350.00, 99",
                0x88,
                "GPU slowed by its hardware: 131 W, 420 of 2100 MHz",
            ),
            (RTX, "50, [Not Supported], [N/A], [N/A], [N/A], 100", 0x00, ""),
        ] {
            let line = format!("{gpu}, {values}, {reasons:#018X}\n");
            let (slot, readings) = understand(&line).readings.pop_first().unwrap();
            let gpu = Gpu { slot, model: String::new(), memory_bytes: None, readings: Some(readings) };
            let seen = GpuSeen { gpus: vec![gpu], ..GpuSeen::default() };
            let said = Evidence { gpu: Some(seen), ..Evidence::default() }.warnings().concat();
            assert_eq!(said.split(" (hint: ").next(), Some(sentence), "{line}");
        }
    }

    #[tokio::test]
    async fn a_field_that_the_driver_does_not_know_is_no_fault() {
        for (unknown, readings) in
            [("clocks_event_reasons", ", 35, 210, 2100, 21.50, 350.00, 0, 0x1"), ("clocks", "")]
        {
            let root = scratch();
            let script = format!(
                "#!/bin/sh\ncase $1 in *{unknown}*) echo 'Field \"{unknown}\" is not a valid field to query.'; exit 2;; esac\n\
                 echo '00000000:01:00.0, 24576{readings}'\n"
            );
            root.write(NVIDIA_SMI, script.as_bytes(), 0o755).unwrap();
            let answer = Arc::new(Mutex::new(SmiOutput::default()));
            ask(root.path(NVIDIA_SMI), LIMIT, answer.clone()).await;
            let answer = answer.lock().unwrap();
            assert_eq!((&answer.fault, answer.memory_bytes.len()), (&None, 1));
            assert_eq!(answer.readings.is_empty(), readings.is_empty());
        }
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
