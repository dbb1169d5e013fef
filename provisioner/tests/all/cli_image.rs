//! Tests what `muster image build` does with `[image]` of `cluster.toml`.

use crate::support::home::{Home, config};
use muster::image::uki::section;
use serde_json::{Value, json};

#[test]
#[ignore = "slow"]
fn every_build_has_the_kernel_arguments_and_plain_parts_do_not_replace_fresh_ones() {
    let home =
        Home::new(&format!("{}\n[image]\nkernel_args = ['a=b']\npackages = ['htop']\n", config("lab")));
    let (parts, arch) = (home.path("parts"), std::env::consts::ARCH);
    let build = |extra_packages: &str| {
        rig::images::small_parts(&parts);
        let manifest = parts.join(format!("node-{arch}/manifest.json"));
        let mut facts: Value = serde_json::from_slice(&std::fs::read(&manifest).unwrap()).unwrap();
        facts["extra_packages"] = extra_packages.into();
        std::fs::write(manifest, facts.to_string()).unwrap();
        home.run(&["image", "build", "--arch", arch, "--parts", parts.to_str().unwrap()])
    };
    // As after a restore without internet access.
    let (code, _, said) = build("");
    assert!(code == 0 && said.contains("warning: ") && said.contains("no package `htop`"), "{said}");
    let (code, _, said) = build("htop");
    assert!(code == 0 && !said.contains("warning"), "{said}");
    let (code, _, said) = build("");
    assert!(code == 1 && said.contains("hint: muster image build --fresh"), "{said}");

    let rows: Vec<Value> = serde_json::from_str(&home.run(&["image", "list", "-o", "json"]).1).unwrap();
    let row = |kind: &str| rows.iter().find(|row| row["kind"] == kind).unwrap();
    assert_eq!(row("node-image")["recipe"]["packages"], json!(["htop"]));
    assert_eq!(row("uki")["recipe"]["kernel_args"], json!(["a=b"]));
    let uki = home.state().artifacts().join(row("uki")["files"][0]["digest"].as_str().unwrap());
    let uki = std::fs::read(uki).unwrap();
    assert!(section(&uki, ".cmdline").unwrap().unwrap().ends_with(b" panic=30 loglevel=4 a=b"));
}

/// As a provisioner does that is starting, or that fails because a port is taken.
#[test]
fn a_command_waits_for_a_holder_of_the_store_that_does_not_answer() {
    let home = Home::new(&config("lab"));
    let store = muster::store::Store::open(&home.state().store()).unwrap();
    std::thread::scope(|scope| {
        scope.spawn(|| {
            let _timeout = nix::poll::poll(&mut [], 2000_u16);
            drop(store);
        });
        home.must(&["image", "list"]);
    });
}
