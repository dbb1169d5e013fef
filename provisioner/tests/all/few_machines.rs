//! Runs the commands of a first install with a `cluster.toml` that has no machine yet.

use crate::support::home::{Home, config};
use crate::support::lan::QuietLan;

#[test]
#[ignore = "slow; needs namespaces, ethtool, nft, dnsmasq"]
fn every_command_works_without_machines_and_a_generic_pc_needs_no_arm64_images() {
    let lan = QuietLan::with(&["dnsmasq", "ss"]);
    lan.start_dhcp(&[]).unwrap();
    let whole = config("lab").replace("class = \"mini-pc\"", "class = \"generic\"");
    let home = Home::new(whole.split("[[machine]]").next().unwrap());
    let said = |args: &[&str]| {
        let output = home.on(lan.provisioner(), args);
        (output.code.unwrap(), output.stdout + &output.stderr)
    };
    let must = |args: &[&str], words: &str| {
        let (code, said) = said(args);
        assert!(code == 0 && said.contains(words) && !said.contains("aarch64"), "{args:?}: {said}");
    };
    let (parts, backup) = (home.path("parts"), home.path("backup"));
    rig::images::small_parts(&parts);
    let build = ["image", "build", "--parts", parts.to_str().unwrap()];
    must(&["check"], "warning: no cluster is created yet");
    must(&["doctor"], "muster image build --arch x86_64");
    must(&build, "node-image x86_64");
    let _service = home.serve(lan.provisioner());
    must(&["doctor"], "waiting for 1 more server in cluster.toml");
    must(&["status"], "waiting for 1 more server in cluster.toml\n  hint: ");
    must(&["apply", "--yes"], "nothing changes");
    must(&["cluster", "stop"], "there is no cluster yet, so nothing was stopped");
    must(&["backup", backup.to_str().unwrap()], "");

    std::fs::write(home.path("cluster.toml"), whole).unwrap();
    must(&["check"], "1 machine (1 server, 0 adopted)");
    must(&["apply", "--yes"], "server, generic");
    must(&build, "node-image x86_64");
    must(&["status"], "generic");
    assert!(!said(&["status"]).1.contains("waiting for") && !said(&["doctor"]).1.contains("aarch64"));
}
