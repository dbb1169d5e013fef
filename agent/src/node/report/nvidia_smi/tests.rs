use super::*;
use crate::testing::{Cluster, Scratch, a_ready_worker, a_status, scratch, write_program};
use muster_protocol::class::Class;
use muster_protocol::manifest::Manifest;
use muster_protocol::ready::{check_readiness, decide_state};
use muster_protocol::status::{Evidence, Status};

/// `tests/fixtures/gpu` has a directory for each case, and beside it what `muster status` shows. `MUSTER_BLESS=1`
/// rewrites that.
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
        let gpu = settled(&root, &mut Gpus::new(&detect::inventory(&case).pci)).await;
        let manifest = Manifest { class, kata: None, ..Cluster::new().manifest(4) };
        let evidence = Evidence { gpu: Some(gpu.clone()), ..a_ready_worker() };
        let reasons = check_readiness(&manifest, &evidence);
        let state = decide_state(&reasons, false);
        let said = format!(
            "{state}\n{}gpu: {gpu}\n",
            reasons
                .iter()
                .chain(evidence.warnings().iter())
                .map(|why| format!("{why}\n"))
                .collect::<String>()
        );
        let expected = case.with_extension("txt");
        if std::env::var_os("MUSTER_BLESS").is_some() {
            std::fs::write(&expected, &said).unwrap();
        }
        assert_eq!(std::fs::read_to_string(&expected).unwrap_or_default(), said, "{name}");
        // On any other machine a GPU is an extra.
        let other = Manifest { class: Class::Generic, ..manifest };
        assert!(check_readiness(&other, &evidence).is_empty());
    }
}

#[test]
fn each_output_gives_its_sentence() {
    const SPARK: &str = "0000000F:01:00.0, [N/A]";
    const RTX: &str = "00000000:01:00.0, 24576";
    for (gpu, values, reasons, sentence) in [
        (SPARK, "38, 208, 3003, 4.21, [N/A], 0", 0x00, ""),
        (SPARK, "62, 2431, 3003, 35.10, [N/A], 96", 0x00, ""),
        (SPARK, "65, 2100, 3003, 48.00, [N/A], 96", 0x04, ""),
        (SPARK, "44, 611, 3003, 30.02, [N/A], 96", 0x00, "GPU stuck at 30 W: busy, but at 611 of 3003 MHz"),
        (SPARK, "44, 513, 3003, 14.90, [N/A], 96", 0x04, "GPU stuck at 14 W: busy, but at 513 of 3003 MHz"),
        (SPARK, "91, 1890, 3003, 88.37, [N/A], 96", 0x20, "GPU thermal throttling: 91 °C, 1890 of 3003 MHz"),
        (RTX, "35, 210, 2100, 21.50, 350.00, 0", 0x21, ""),
        (RTX, "74, 1695, 2100, 349.12, 350.00, 100", 0x04, ""),
        (RTX, "50, 600, 2100, 120.00, 350.00, 100", 0x02, ""),
        (
            RTX,
            "52, 405, 2100, 99.60, 100.00, 100",
            0x04,
            "GPU capped at 100 W by its power limit: 405 of 2100 MHz",
        ),
        (RTX, "95, 900, 2100, 210.00, 350.00, 100", 0x48, "GPU thermal throttling: 95 °C, 900 of 2100 MHz"),
        (RTX, "55, 420, 2100, 131.00, 350.00, 99", 0x88, "GPU hardware throttling: 131 W, 420 of 2100 MHz"),
        (RTX, "50, [Not Supported], [N/A], [N/A], [N/A], 100", 0x00, ""),
    ] {
        let line = format!("{gpu}, {values}, {reasons:#018X}\n");
        let slot = if gpu == SPARK { "000f:01:00.0" } else { "0000:01:00.0" };
        let Verdict { readings, fault, .. } =
            Output { has_run: true, text: line.clone(), failure: None }.judge(slot, &[]);
        let gpu = Gpu { readings, fault, ..Gpu::default() };
        let seen = GpuSeen { gpus: vec![gpu], ..GpuSeen::default() };
        let said = Evidence { gpu: Some(seen), ..Evidence::default() }.warnings().to_lines().concat();
        assert_eq!(said.split(" (hint: ").next(), Some(sentence), "{line}");
    }
}

const SLOTS: [&str; 2] = ["0000:01:00.0", "0000:0a:00.0"];

/// A machine with two GPUs of these PCI IDs. The driver uses those that are `true`.
fn machine(gpus: [(u16, bool); 2], script: &str) -> (Scratch, Gpus) {
    let root = scratch();
    root.write("/sys/module/nvidia/version", b"580.95.05", 0o644).unwrap();
    let row = "row() { echo \"00000000:$1:00.0, 24576, ${2:-38}, 180, 3090, ${3:-19.42}, 575.00, 0, 0x1\"; }";
    write_program(&root, NVIDIA_SMI, format!("#!/bin/sh\n{row}\n{script}\n").as_bytes());
    let mut devices = Vec::new();
    for (slot, (device, is_used)) in SLOTS.into_iter().zip(gpus) {
        if is_used {
            root.write(&format!("/proc/driver/nvidia/gpus/{slot}/information"), b"Model: RTX", 0o644)
                .unwrap();
        }
        devices.push(PciDevice { slot: slot.into(), vendor: 0x10de, device, class: 0x03_0000 });
    }
    (root, Gpus::new(&devices))
}

async fn settled(root: &Root, gpus: &mut Gpus) -> GpuSeen {
    gpus.look(root, 0).unwrap();
    if gpus.asking.is_busy() {
        gpus.asking.join().await.unwrap();
    }
    gpus.look(root, 1).unwrap()
}

#[tokio::test]
async fn each_gpu_is_judged_by_itself() {
    const LOST: &str = "echo 'Unable to determine the device handle for GPU0000:0A:00.0: GPU is lost.'";
    let old_driver = "case $1 in *clocks*) echo 'Field is not a valid field to query.'; exit 2;; esac";
    // The script, a part of each GPU's fault, and whether any GPU works.
    for (script, faults, works) in [
        ("row 0A; row 01", ["", ""], true),
        ("row 01 [N/A] '[Not Supported]'; row 0A N/A; echo a note", ["", ""], true),
        ("[ $LC_ALL = C ] && row 01 38 19,42 && row 0A", ["", ""], true),
        ("case $1 in *event*) echo 'not a valid field'; exit 2;; esac; row 01; row 0A", ["", ""], true),
        (&format!("{old_driver}; echo 00000000:01:00.0, 1; echo 00000000:0A:00.0, [N/A]"), ["", ""], true),
        ("row 01 '[GPU requires reset]'; row 0A", ["GPU requires reset", ""], true),
        ("row 01 ERR!; row 0A '[Unknown Error]'", ["ERR!", "Unknown Error"], false),
        ("row 01 38 '[GPU is lost]'; row 0A 38 '[GPU requires reset]'", ["is lost", "reset"], false),
        ("row 01 38 '[Unknown Error]'; row 0A ERR!", ["Unknown Error", "ERR!"], true),
        ("row 01 '[Insufficient Permissions]'", ["Permissions", "does not list it"], true),
        (&format!("row 01; {LOST} >&2; exit 15"), ["", "is lost"], true),
        (
            &format!("[ \"$3\" = --id=0000:01:00.0 ] && row 01 && exit; {LOST}; exit 15"),
            ["", "is lost"],
            true,
        ),
        (&format!("{LOST}; exit 15"), ["nvidia-smi", "is lost"], false),
        (
            "row 0A; echo 'Unable to determine the device handle for GPU0: Unknown Error'",
            ["Unknown", ""],
            true,
        ),
        ("row 01; printf '00000000:0A:00.0, 24576, 38'", ["", "incomplete"], true),
        (
            "row 01; row 0A; echo 'WARNING: infoROM is corrupted at gpu 0000:01:00.0'; exit 14",
            ["infoROM", ""],
            true,
        ),
        ("row 01; row 0A; exit 8", ["exit status: 8"; 2], true),
        (
            "echo 'Failed to initialize NVML: Driver/library version mismatch' >&2; exit 18",
            ["mismatch"; 2],
            false,
        ),
        ("echo No devices were found; exit 6", ["No devices"; 2], false),
        ("kill -SEGV $$", ["SIGSEGV"; 2], false),
        ("", ["does not list it"; 2], false),
    ] {
        let (root, mut gpus) = machine([(0x2b85, true); 2], script);
        let seen = settled(&root, &mut gpus).await;
        assert_eq!(seen.driver_fault.is_none(), works, "{script}: {seen:?}");
        let evidence = Evidence { gpu: Some(seen.clone()), ..Evidence::default() };
        let said = Status { evidence, ..a_status(4) }.derive_warnings().to_lines().concat();
        for (gpu, part) in seen.gpus.iter().zip(faults) {
            let fault = gpu.fault.as_deref().unwrap_or_default();
            assert!(fault.contains(part) && fault.is_empty() == part.is_empty(), "{script}: {gpu:?}");
            assert!(part.is_empty() || (said.contains(&gpu.slot) && said.contains(part)), "{script}: {said}");
        }
    }
}

#[tokio::test]
async fn a_gpu_that_the_driver_does_not_use_is_an_error_unless_it_is_old_or_has_another_driver() {
    for (unused, used, driver, is_error) in [
        (0x128b, 0x2b85, None, false),
        (0x2b85, 0x2b85, Some("vfio-pci"), false),
        (0x2204, 0x2b85, None, true),
        (0x1b38, 0x1b38, None, true),
    ] {
        let (root, mut gpus) = machine([(unused, false), (used, true)], "row 0A");
        if let Some(driver) = driver {
            let device = root.path("/sys/bus/pci/devices").join(SLOTS[0]);
            std::fs::create_dir_all(&device).unwrap();
            std::os::unix::fs::symlink(driver, device.join("driver")).unwrap();
        }
        let seen = settled(&root, &mut gpus).await;
        assert!(seen.driver_fault.is_none() && seen.gpus[1].readings.is_some(), "{seen:?}");
        assert_eq!(
            (seen.gpus[0].fault.is_some(), seen.gpus[0].is_ignored),
            (is_error, !is_error),
            "{seen:?}"
        );
    }
}

#[tokio::test]
async fn a_program_that_hangs_is_a_warning_then_a_fault_and_is_ended() {
    let (root, mut gpus) = machine([(0x2b85, true); 2], "exec sleep 600");
    assert_eq!(gpus.look(&root, 0).unwrap().gpus[0].fault, None);
    let slow = gpus.look(&root, SLOW_MS).unwrap();
    assert!(slow.gpus[0].fault.is_some() && slow.driver_fault.is_none());
    let (slots, limit) = (Vec::from(SLOTS.map(String::from)), Duration::from_millis(50));
    ask(root.path(NVIDIA_SMI), slots.clone(), limit, gpus.verdicts.clone()).await;
    assert!(gpus.look(&root, 1).unwrap().driver_fault.unwrap().contains("did not respond"));
    ask(root.path("/no/such/program"), slots, limit, gpus.verdicts.clone()).await;
    assert_eq!(gpus.look(&root, 1).unwrap().driver_fault, None);
}
