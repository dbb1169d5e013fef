//! Runs `muster-agent node` on each machine in `tests/fixtures/nodes`, whose README describes the format. Each has its own
//! network and mount namespace. Needs root.

use crate::cluster::Cluster;
use muster_agent::state::{BOOT, KEY, MANIFEST, ROSTER, Root, STATUS, TRUST};
use muster_protocol::manifest::Manifest;
use muster_protocol::status::Status;
use serde::Deserialize;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

const CASE: &str = "MUSTER_TEST_NODE";
const MAC: &str = "02:00:00:00:00:04";
const SYSTEMCTL: &str =
    r#"[ "$1" != show ] || printf 'ActiveState=active\nSubState=running\nNRestarts=0\nMainPID=0\n'"#;

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Case {
    network: Option<Vec<String>>,
    later: Vec<String>,
    manifest: BTreeMap<String, Value>,
    boot: BTreeMap<String, Value>,
    files: BTreeMap<String, String>,
    programs: BTreeMap<String, String>,
    right: BTreeMap<String, String>,
}

#[test]
#[ignore = "slow; needs namespaces"]
fn each_machine_reports_what_is_right() {
    if let Ok(file) = std::env::var(CASE) {
        return run(&toml::from_str(&std::fs::read_to_string(file).unwrap()).unwrap());
    }
    assert!(nix::unistd::geteuid().is_root(), "only root can create namespaces");
    let files = std::fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/fixtures/nodes")).unwrap();
    let files = files.map(|entry| entry.unwrap().path()).filter(|path| !path.ends_with("README.md"));
    let start = |file| {
        let mut command = Command::new("unshare");
        command
            .args(["--net", "--mount", "--propagation", "private", "--"])
            .arg(std::env::current_exe().unwrap());
        command
            .args(["--include-ignored", "--exact", "nodes::each_machine_reports_what_is_right"])
            .env(CASE, &file);
        (file, command.stdout(Stdio::piped()).spawn().unwrap())
    };
    let running: Vec<_> = files.map(start).collect();
    assert!(running.len() >= 15, "fixtures are missing");
    let ended = running.into_iter().map(|(file, child)| (file, child.wait_with_output().unwrap().stdout));
    let said = ended.map(|(file, said)| format!("{}: {}", file.display(), String::from_utf8_lossy(&said)));
    let wrong: String = said.filter(|said| !said.contains("1 passed")).collect();
    assert!(wrong.is_empty(), "{wrong}");
}

fn run(case: &Case) {
    let folder = tempfile::tempdir().unwrap();
    let root = Root::new(folder.path());
    write_files(&root, case);
    let shell = |script: &str| {
        let status = Command::new("sh").args(["-ec", script]).current_dir(&folder).status().unwrap();
        assert!(status.success(), "{script}");
    };
    shell(&format!(
        "ip link add eth0 up address {MAC} type veth peer name switch; ip link set switch up; ip link set lo up
         mount -t sysfs sysfs /sys"
    ));
    shell(
        &case.network.as_ref().map_or("ip addr add 10.77.0.14/24 dev eth0".into(), |lines| lines.join("\n")),
    );
    let mut agent = Command::new(env!("CARGO_BIN_EXE_muster-agent"));
    agent.args(["node", "--root"]).arg(folder.path()).stdout(Stdio::null()).stderr(Stdio::null());
    agent.env_clear().env("PATH", format!("{}:/usr/sbin:/usr/bin:/sbin:/bin", root.path("/bin").display()));
    let mut agent = agent.spawn().unwrap();
    let (began, mut first, mut wrong) = (Instant::now(), None, Some("there is no status".to_owned()));
    while wrong.is_some() && began.elapsed() < Duration::from_secs(90) {
        #[allow(clippy::disallowed_methods, reason = "it polls another process")]
        std::thread::sleep(Duration::from_millis(250));
        let Some(json) = root.read(STATUS).unwrap() else { continue };
        let status: Status = serde_json::from_slice(&json).unwrap();
        let first = *first.get_or_insert_with(|| {
            shell(&case.later.join("\n"));
            status.sequence
        });
        // Programs are asked in the background, so the first status has none of their answers.
        if status.sequence > first {
            wrong = case.right.iter().find_map(|(key, right)| check(&root, &status, key, right));
        }
    }
    agent.kill().unwrap();
    agent.wait().unwrap();
    assert_eq!(wrong, None);
}

fn write_files(root: &Root, case: &Case) {
    let cluster = Cluster::new();
    let mut manifest = serde_json::to_value(Manifest { kata: None, ..cluster.manifest(4) }).unwrap();
    manifest["k3s"]["servers"] = json!([["mini-pc-1", "10.77.0.11"]]);
    merge(&mut manifest["network"], json!({ "macs": [MAC], "address": "10.77.0.14/24" }));
    merge(&mut manifest, json!(case.manifest));
    root.save(MANIFEST, &cluster.sign(&serde_json::from_value::<Manifest>(manifest).unwrap())).unwrap();
    root.save(ROSTER, &cluster.sign(&cluster.roster())).unwrap();
    root.save(TRUST, &cluster.trust).unwrap();
    root.write(KEY, cluster.node(4).seed(), 0o600).unwrap();
    let mut boot = json!({
        "boot": "0101010101010101", "stages": [], "interface": "eth0", "mac": MAC, "address": "10.77.0.14/24",
        "detected": "generic", "kernel_release": "6.12.0",
    });
    merge(&mut boot, json!(case.boot));
    root.write(BOOT, boot.to_string().as_bytes(), 0o600).unwrap();
    for (file, text) in [("type", "1"), ("address", MAC), ("carrier", "1"), ("device/vendor", "0x8086")] {
        root.write(&format!("/sys/class/net/eth0/{file}"), text.as_bytes(), 0o644).unwrap();
    }
    for (file, text) in &case.files {
        let path = root.as_path().join(file);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        match text.strip_prefix("-> ") {
            Some(target) => std::os::unix::fs::symlink(target, path).unwrap(),
            None => std::fs::write(path, text).unwrap(),
        }
    }
    let programs = case.programs.iter().map(|(file, script)| (&**file, &**script));
    for (file, script) in programs.chain([("bin/systemctl", SYSTEMCTL)]) {
        root.write(&format!("/{file}"), format!("#!/bin/sh\n{script}\n").as_bytes(), 0o755).unwrap();
    }
}

/// TOML has no null, so an empty text stands for it.
fn merge(old: &mut Value, new: Value) {
    match new {
        Value::Object(fields) => fields.into_iter().for_each(|(key, new)| merge(&mut old[key], new)),
        new => *old = if new == "" { Value::Null } else { new },
    }
}

/// What is wrong about one key of `[right]`.
fn check(root: &Root, status: &Status, key: &str, right: &str) -> Option<String> {
    let file = |path| String::from_utf8(root.read(path).unwrap().unwrap_or_default()).unwrap();
    let is_on = status.evidence.health.wake_on_lan.is_some_and(|card| card.is_on);
    let wake = is_on.then(|| "wake-on-lan: on".to_owned());
    let (found, pattern) = match key {
        "says" | "says_not" => {
            ([status.conditions().to_lines(), Vec::from_iter(wake)].concat().join("\n"), right.into())
        }
        "metric" => (metrics().unwrap_or_default(), right.into()),
        "resolv" => (file("/run/muster/resolv.conf"), format!("^nameserver {right}$")),
        // The gate takes `node-ip` from the boot record.
        "node_ip" => {
            (format!("{:?} {}", status.address, file(BOOT)), format!(r#"\({right}\)[\s\S]*"{right}/"#))
        }
        _ => return Some(format!("unknown key `{key}`")),
    };
    let mut grep = Command::new("grep");
    let mut grep = grep.args(["-Pzq", &format!("(?m){pattern}")]).stdin(Stdio::piped()).spawn().unwrap();
    grep.stdin.take().unwrap().write_all(found.as_bytes()).unwrap();
    (grep.wait().unwrap().code() != Some((key == "says_not").into()))
        .then(|| format!("{key} = {right}: {found}"))
}

fn metrics() -> std::io::Result<String> {
    let (mut stream, mut text) = (TcpStream::connect("127.0.0.1:7482")?, String::new());
    stream.write_all(b"GET /metrics HTTP/1.1\r\nHost: node\r\nConnection: close\r\n\r\n")?;
    stream.read_to_string(&mut text).map(|_| text)
}
