//! Tests that commands name a lost or damaged file, and the way back.

use crate::support::api::{ONE, cluster_toml};
use crate::support::home::Home;
use crate::support::lan::QuietLan;
use netns::Netns;
use serde_json::Value;
use std::fs;
use std::path::Path;

/// Its interface does not exist. So `doctor` waits for no DHCP server, and `up` starts no service.
fn home_with_images() -> Home {
    let home = Home::new(&(cluster_toml("lab", "absent0") + ONE));
    home.register_images(b"boot");
    home
}

/// Calls `check` while the file is truncated, empty and missing. Then puts it back.
fn with_each_loss(path: &Path, check: impl Fn()) {
    let bytes = fs::read(path).unwrap();
    let permissions = fs::metadata(path).unwrap().permissions();
    for length in [(bytes.len() / 2).min(4096), 0] {
        fs::write(path, &bytes[..length]).unwrap();
        check();
    }
    fs::remove_file(path).unwrap();
    check();
    fs::write(path, bytes).unwrap();
    fs::set_permissions(path, permissions).unwrap();
}

/// The problems that `muster doctor` finds, with their hints.
fn problems(home: &Home, host: &Netns) -> String {
    let report: Value = serde_json::from_str(&home.on(host, &["doctor", "-o", "json"]).stdout).unwrap();
    let checks = report["checks"].as_array().unwrap();
    checks.iter().filter(|check| check["result"] == "problem").map(Value::to_string).collect()
}

#[test]
#[ignore = "needs namespaces, ethtool, nft"]
fn each_lost_file_leads_to_the_restore() {
    let lan = QuietLan::with(&[]);
    let home = home_with_images();
    for file in [
        "state/store.redb",
        "state/trust",
        "state/keys/online.key",
        "state/keys/delegation",
        "xdg/muster/lab/operator.key",
    ] {
        let name = file.rsplit('/').next().unwrap();
        let check =
            |said: String| assert!(said.contains(name) && said.contains("muster restore"), "{file}: {said}");
        with_each_loss(&home.path(file), || {
            check(problems(&home, lan.provisioner()));
            check(home.on(lan.provisioner(), &["up"]).stderr);
        });
    }
    with_each_loss(&home.path("xdg/muster/lab/trust"), || {
        let said = problems(&home, lan.provisioner());
        assert!(said.contains("copy `trust`") && !said.contains("muster init"), "{said}");
    });
}

#[test]
#[ignore = "needs namespaces, ethtool, nft"]
fn each_lost_artifact_leads_to_its_rebuild() {
    let lan = QuietLan::with(&[]);
    let home = home_with_images();
    assert!(!problems(&home, lan.provisioner()).contains("needed by one"));
    let files: Vec<_> =
        fs::read_dir(home.state().artifacts()).unwrap().map(|file| file.unwrap().path()).collect();
    assert_eq!(files.len(), 4);
    for file in files {
        with_each_loss(&file, || {
            let said = problems(&home, lan.provisioner());
            assert!(said.contains("needed by one"), "{}: {said}", file.display());
        });
    }
    // Machines get the newest boot image, so an older one is no substitute.
    home.register_images(b"newer");
    let mut files = fs::read_dir(home.state().artifacts()).unwrap().map(|file| file.unwrap().path());
    fs::write(files.find(|file| fs::read(file).unwrap() == b"newer").unwrap(), [0; 5]).unwrap();
    assert!(problems(&home, lan.provisioner()).contains("muster image build"));
}
