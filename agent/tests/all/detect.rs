//! Detects the hardware of recorded machines: `fixtures/machines/NAME` is a machine's root directory, `NAME.json` the
//! expected result.
//!
//! `MUSTER_BLESS=1` writes the expected files again. Check the difference with `git diff`.

use muster_protocol::class::Class;
use std::fs;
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
    for machine in machines() {
        let inventory = muster_agent::detect::inventory(&machine);
        let bytes = muster_protocol::wire::encode(&inventory);
        assert!(bytes.len() < muster_protocol::sync::MAX_BODY / 8, "{}: {}", machine.display(), bytes.len());
        assert_eq!(muster_protocol::wire::decode(&bytes), Ok(inventory));
    }
}
