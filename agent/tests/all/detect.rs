//! Detects the hardware of recorded machines: `fixtures/machines/NAME` is a machine's root directory, `NAME.json` the
//! expected result.
//!
//! `MUSTER_BLESS=1` writes the expected files again. Check the difference with `git diff`.

use muster_protocol::class::Class;
use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

fn machines() -> Vec<PathBuf> {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures/machines");
    let mut machines: Vec<PathBuf> = fs::read_dir(folder)
        .unwrap()
        .map(|entry| entry.unwrap().path())
        .filter(|path| path.is_dir())
        .collect();
    machines.sort();
    machines
}

#[test]
fn every_machine_is_detected_as_expected() {
    let machines = machines();
    assert!(machines.len() >= 12, "fixtures are missing");
    let mut wrong = Vec::new();
    for machine in machines {
        let expected = machine.with_extension("json");
        // Detection opens `dev/kvm` for writing, and the checkout may belong to another user.
        let copy = tempfile::tempdir().unwrap();
        let copied =
            std::process::Command::new("cp").arg("-RP").arg(machine.join(".")).arg(copy.path()).status();
        assert!(copied.unwrap().success());
        let found = muster_agent::cli::detected(copy.path()).unwrap();
        if std::env::var_os("MUSTER_BLESS").is_some() {
            fs::write(&expected, &found).unwrap();
        }
        if fs::read_to_string(&expected).unwrap_or_default() != found {
            wrong.push(format!("{}:\n{found}", expected.display()));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

/// The name of a fixture begins with its class. All others are `generic`.
#[test]
fn every_machine_is_of_the_class_its_name_says() {
    for machine in machines() {
        let name = machine.file_name().unwrap().to_string_lossy().into_owned();
        let class = Class::ALL.iter().find(|class| name.starts_with(class.word())).unwrap_or(&Class::Generic);
        let found = muster_agent::cli::detected(&machine).unwrap();
        let expected = format!("\"class\": \"{class}\"");
        assert!(found.contains(&expected), "{name} is not {expected}:\n{found}");
    }
}

#[test]
fn a_hello_of_the_largest_machine_is_far_below_the_limit() {
    let largest = generate_machine_with_64_nics();
    for machine in machines().into_iter().chain([largest.path().into()]) {
        let inventory = muster_agent::detect::inventory(&machine);
        let bytes = muster_protocol::wire::encode(&inventory);
        assert!(bytes.len() < muster_protocol::sync::MAX_BODY / 8, "{}: {}", machine.display(), bytes.len());
        assert_eq!(muster_protocol::wire::decode(&bytes), Ok(inventory));
    }
}

#[test]
fn sixty_four_nics_are_listed_in_numeric_order_without_a_virtual_function() {
    let nics = muster_agent::detect::inventory(generate_machine_with_64_nics().path()).nics;
    assert_eq!(nics.len(), 64);
    for (number, nic) in (0..).zip(nics) {
        assert_eq!(nic.name, format!("eth{number}"));
        assert_eq!(nic.mac.0, [0x0c, 0xc4, 0x7a, 0, 0, number]);
        assert_eq!(nic.driver.as_deref(), Some("igb"));
    }
}

/// The root directory of a server with 16 four-port NICs. `eth64` is a virtual function of the first port.
fn generate_machine_with_64_nics() -> tempfile::TempDir {
    let root = tempfile::tempdir().unwrap();
    let sys = root.path().join("sys");
    for directory in ["class/net", "bus/pci/devices", "bus/pci/drivers/igb"] {
        fs::create_dir_all(sys.join(directory)).unwrap();
    }
    for number in 0..=64 {
        let slot = format!("0000:{:02x}:00.{}", 0x20 + number / 4, number % 4);
        let device = sys.join("devices/pci0000:00").join(&slot);
        let port = device.join(format!("net/eth{number}"));
        fs::create_dir_all(&port).unwrap();
        for (file, text) in [("class", "0x020000"), ("vendor", "0x8086"), ("device", "0x1521")] {
            fs::write(device.join(file), text).unwrap();
        }
        let mac = format!("0c:c4:7a:00:00:{number:02x}");
        for (file, text) in [("type", "1"), ("carrier", "1"), ("speed", "1000"), ("address", &mac)] {
            fs::write(port.join(file), text).unwrap();
        }
        symlink(sys.join("bus/pci/drivers/igb"), device.join("driver")).unwrap();
        symlink(&device, port.join("device")).unwrap();
        symlink(&device, sys.join("bus/pci/devices").join(slot)).unwrap();
        symlink(&port, sys.join(format!("class/net/eth{number}"))).unwrap();
    }
    symlink("../0000:20:00.0", sys.join("class/net/eth64/device/physfn")).unwrap();
    root
}
