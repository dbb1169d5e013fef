//! Runs the files of `fixtures/check` through `muster check`, or `muster doctor` if they are about another device.
//!
//! Their comments say what the output must name (`# names:`), and which addresses are in use on the LAN.

use crate::support::home::{EXAMPLE, Home, config};
use crate::support::lan::QuietLan;
use muster::store::Store;
use muster::store::rows::{APPLIED, AppliedRow};
use std::path::Path;

/// Each file with the exit code, and a word in the line that names its subject.
const FILES: &[(&str, i32, &str)] = &[
    ("advertise-vip", REFUSED, "cannot work"),
    ("docker", REFUSED, "cannot work"),
    ("external-ip", REFUSED, "cannot work"),
    ("flannel-iface", REFUSED, "cannot work"),
    ("kubelet-resolv-conf", REFUSED, "cannot work"),
    ("ok-address-used-by-nas", 1, "problem"),
    ("ok-plain", 0, ""),
    ("own-cni", 0, "note: "),
    ("protect-kernel-defaults", 0, "note: "),
    ("resolv-conf", REFUSED, "cannot work"),
    ("storage-on-mnt", 0, "note: "),
    ("storage-on-srv", 0, "note: "),
    ("vip-is-provisioner", 0, "warning: "),
    ("vip-used-by-nas", 1, "problem"),
];
const REFUSED: i32 = 1;

#[test]
#[ignore = "needs namespaces, ethtool, nft"]
fn each_file_is_refused_or_accepted_with_the_right_words() {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures/check");
    assert_eq!(directory.read_dir().unwrap().count(), FILES.len());
    for (name, code, level) in FILES {
        // The test's LAN is another network.
        let text = std::fs::read_to_string(directory.join(format!("{name}.toml"))).unwrap();
        let text = text.replace("192.168.1.", "10.77.0.");
        let comment = |key: &str| text.lines().find_map(|line| line.strip_prefix(key));
        let (own, other) = (comment("# this computer: "), comment("# other device: "));
        let home = Home::before_init(&text);
        let (exit, said) = if let Some(address) = own.or(other) {
            let lan = QuietLan::with(&["ss"]);
            let (ours, device) = (lan.provisioner(), lan.add_host(99));
            let holder = if own.is_some() { ours } else { &device };
            holder.ip(&["address", "flush", "dev", "eth0"]).unwrap();
            holder.ip(&["address", "add", address, "dev", "eth0"]).unwrap();
            let output = home.on(ours, &[if own.is_some() { "check" } else { "doctor" }]);
            (output.code.unwrap(), output.stdout + &output.stderr)
        } else {
            let (exit, out, err) = home.run(&["check"]);
            (exit, out + &err)
        };
        assert_eq!(exit, *code, "{name}: {said}");
        let is_named = |words: &str| said.lines().any(|line| line.contains(level) && line.contains(words));
        assert!(comment("# names: ").map_or(!said.contains("warning"), is_named), "{name}: {said}");
    }
}

#[test]
fn the_json_has_the_counts_and_every_finding() {
    let (code, out, err) = Home::before_init(EXAMPLE).run(&["check", "-o", "json"]);
    assert_eq!((code, err.as_str()), (0, ""));
    let json: serde_json::Value = serde_json::from_str(&out).unwrap();
    assert!(json["machines"] == 7 && json["servers"] == 3, "{out}");
    let first = &json["findings"][0];
    assert!(
        first["level"] == "warning" && first["hint"].as_str().unwrap().contains("authorized_keys"),
        "{out}"
    );
}

#[test]
#[ignore = "needs namespaces, ethtool, nft"]
fn a_small_pod_network_that_was_applied_is_only_a_warning() {
    let with_pods =
        |prefix: u8| format!("{}\n[k3s.extra]\ncluster-cidr = '10.52.0.0/{prefix}'\n", config("lab"));
    let lan = QuietLan::with(&[]);
    let home = Home::new(&config("lab"));
    // An earlier release has accepted it.
    let row = AppliedRow { text: with_pods(25), at_unix_ms: 1, by: None };
    Store::open(&home.state().store()).unwrap().write(|tx| tx.put(APPLIED, "config", &row)).unwrap();
    let _service = home.serve(lan.provisioner());
    for (prefix, code) in [(25, 0), (26, REFUSED)] {
        std::fs::write(home.path("cluster.toml"), with_pods(prefix)).unwrap();
        let output = home.on(lan.provisioner(), &["check"]);
        assert!(output.code == Some(code) && output.stderr.contains("has room for 0"), "{}", output.stderr);
    }
}
