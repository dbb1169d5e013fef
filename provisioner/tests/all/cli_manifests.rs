//! Tests the commands that read the files of `[[manifests]]`, with the real service and without a cluster.

use crate::support::home::{Home, config};
use crate::support::lan::QuietLan;
use std::fs;

const MAP: &str = "apiVersion: v1\nkind: ConfigMap\nmetadata: {name: a}\n";

#[test]
fn check_names_the_fault_of_an_entry() {
    for (keys, fault) in [
        ("path = 'absent'", "absent` does not exist"),
        ("path = 'https://example.test/a.yaml'", "does not download"),
        ("path = '*.yaml'", "not a plain path"),
        ("path = 'a'\n[[manifests]]\npath = './a/'", "listed twice"),
        ("path = 'a'\napply = 'always'", "`always` is not a valid"),
        ("path = 'a'\nnamespace = '--all'", "DNS label"),
    ] {
        let (code, _, said) =
            Home::before_init(&format!("{}[[manifests]]\n{keys}", config("lab"))).run(&["check"]);
        assert!(code == 1 && said.contains(fault), "{keys}: {said}");
    }
}

#[test]
#[ignore = "needs namespaces, ethtool, nft"]
fn files_are_checked_stored_kept_for_a_host_without_them_and_pulled() {
    let lan = QuietLan::with(&[]);
    let entry = "[[manifests]]\npath = './apps/'\n";
    let home = Home::new(&format!("{}{entry}", config("lab")));
    let muster = home.serve(lan.provisioner());
    let status = || home.status(lan.provisioner()).to_string();
    let file = home.path("apps/a.yaml");
    assert!(muster.refused(&["apply", "--yes"]).contains("apps` does not exist"));
    fs::create_dir(home.path("apps")).unwrap();
    fs::write(&file, format!("{MAP}a: b: c\n")).unwrap();
    for command in [&["check"][..], &["apply", "--yes"]] {
        assert!(muster.refused(command).contains("apps/a.yaml:4: invalid YAML"));
    }
    assert!(status().contains("manifests-blocked"));

    // It is larger than a request may be.
    let text = format!("{MAP}{}", "# A long comment.\n".repeat(70_000));
    fs::write(&file, &text).unwrap();
    assert!(status().contains("1 change that is not applied"));
    assert!(muster.must(&["apply", "--yes"]).contains("apps/a.yaml"));
    assert!(status().contains("manifests-pending") && !status().contains("not applied"));

    fs::rename(home.path("apps"), home.path("elsewhere")).unwrap();
    fs::write(muster.config_file(), format!("{}labels = {{ a = 'b' }}\n{entry}", config("lab"))).unwrap();
    muster.must(&["check"]);
    assert!(!muster.must(&["apply", "--yes"]).contains("apps"));
    muster.must(&["config", "pull"]);
    assert!(fs::read_to_string(&file).unwrap() == text);
    fs::write(&file, MAP).unwrap();
    muster.must(&["config", "pull"]);
    assert_eq!(fs::read_to_string(&file).unwrap(), MAP);
}
