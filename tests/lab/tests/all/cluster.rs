//! Tests what `lab cluster` does when something is wrong, with a shell script in the place of `muster`. `make lab` itself
//! tests the rest, with the real programs and images.

use crate::directory;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::{Value, json};
use std::io::{BufRead, BufReader};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};

const TOOLS: &[&str] =
    &["ip", "ethtool", "dnsmasq", "tcpdump", "nft", "ss", "zstd", "nbdkit", "ssh-keygen", "socat"];

/// In the place of `muster`. Its `status` prints what the test has written to `status.json`.
const MUSTER: &str = "#!/bin/sh
here=$(dirname \"$(readlink -f \"$0\")\")
case \"$1\" in
  serve) echo READY=1 | socat -u - \"UNIX-SENDTO:$NOTIFY_SOCKET\"; exec sleep 1000 ;;
  status) cat \"$here/status.json\" ;;
  support-bundle) echo nothing | zstd -q -o \"$3\" ;;
  *) echo \"$*\" >> \"$here/asked\" ;;
esac
";

/// Makes a directory with all parts that the lab looks for before it starts anything. All but `muster` are empty.
fn set_up(test: &str, status: &str) -> PathBuf {
    let folder = directory(test);
    let cache = folder.join("cache");
    for place in [
        "bin",
        "cache/netboot/x86_64-1",
        "cache/nic-roms",
        "cache/node/x86_64-1",
        "cache/k3s/v1.36.6+k3s1/x86_64",
        "cache/kata/4.1.0/x86_64",
    ] {
        std::fs::create_dir_all(folder.join(place)).unwrap();
    }
    std::fs::write(cache.join("netboot/x86_64-1/manifest.json"), r#"{"kernel_release":"6.12"}"#).unwrap();
    std::fs::write(cache.join("node/x86_64-1/manifest.json"), r#"{"release":"6.12","version":"7"}"#).unwrap();
    std::fs::write(cache.join("kata/4.1.0/x86_64/kata.tar.zst"), "").unwrap();
    std::fs::write(folder.join("bin/muster-agent-x86_64"), "").unwrap();
    std::fs::write(folder.join("bin/status.json"), status).unwrap();
    program(&folder.join(format!("bin/muster-{}", std::env::consts::ARCH)), MUSTER);
    // Firmware that finds nothing to boot would only keep a processor busy.
    program(&folder.join("bin/qemu-system-x86_64"), "#!/bin/sh\nexec sleep 1000\n");
    folder
}

fn run(folder: &Path, args: &[&str]) -> Output {
    command(folder, args).output().unwrap()
}

fn command(folder: &Path, args: &[&str]) -> Command {
    let config = concat!(env!("CARGO_MANIFEST_DIR"), "/../../examples/cluster.toml");
    let mut command = Command::new(env!("CARGO_BIN_EXE_lab"));
    command.args(["cluster", "--bin", "bin", "--config", config]).args(args);
    command.current_dir(folder).env("MUSTER_CACHE", folder.join("cache"));
    let path = format!("{}/bin:{}", folder.display(), std::env::var("PATH").unwrap());
    command.env("PATH", path).env("MUSTER_LAB_ACCEL", "tcg");
    command
}

fn program(file: &Path, script: &str) {
    std::fs::create_dir_all(file.parent().unwrap()).unwrap();
    std::fs::write(file, script).unwrap();
    std::fs::set_permissions(file, std::fs::Permissions::from_mode(0o755)).unwrap();
}

#[test]
#[ignore = "soak: it tests only the rig"]
fn a_machine_that_is_not_ready_fails_the_run_and_is_in_the_report() {
    let test = "a_machine_that_is_not_ready_fails_the_run_and_is_in_the_report";
    netns::require(TOOLS);
    let status = r#"{"source":"provisioner","machines":[{"name":"mini-pc-1","state":"waiting","reasons":["not admitted yet"]}]}"#;
    let folder = set_up(test, status);
    let output = run(&folder, &["--only", "mini-pc-1,mini-pc-4", "--minutes", "0"]);
    let text =
        String::from_utf8_lossy(&output.stdout).into_owned() + &String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(1), "{text}");
    assert!(text.contains("mini-pc-1 is waiting: not admitted yet; mini-pc-4 never reported"), "{text}");

    let asked = std::fs::read_to_string(folder.join("bin/asked")).unwrap();
    let first: Vec<&str> = asked.lines().map(|line| line.split(" --").next().unwrap()).collect();
    assert_eq!(first, ["init", "image build", "admission open"]);
    assert!(asked.contains("--kernel-release 6.12 --image-version 7"), "{asked}");

    let report: Value =
        serde_json::from_slice(&std::fs::read(folder.join("target/lab-cluster/report.json")).unwrap())
            .unwrap();
    let states: Vec<&str> =
        report["machines"].as_array().unwrap().iter().map(|m| m["state"].as_str().unwrap()).collect();
    assert_eq!(states, ["waiting", "not heard of"]);
    assert_eq!(report["digests"]["capture"].as_str().unwrap().len(), 64);
    assert_eq!(report["digests"]["consoles"].as_object().unwrap().len(), 2);
    assert!(report["lan_status_ms"].is_array(), "scripts/bench.sh reads it");
    // After a failure, the disks are kept.
    assert!(folder.join("target/lab-cluster/mini-pc-1.disk0").exists());
}

/// The status says at once that the machine is ready, so all checks run, and most of them complain.
#[test]
#[ignore = "soak: it tests only the rig"]
fn a_given_k3s_is_verified_and_held_until_ctrl_c() {
    let test = "a_given_k3s_is_verified_and_held_until_ctrl_c";
    netns::require(TOOLS);
    let status = r#"{"source":"provisioner","machines":[{"name":"mini-pc-1","state":"ready","address":"10.77.0.11"}]}"#;
    let folder = set_up(test, status);
    program(&folder.join("given/k3s"), "#!/bin/sh\necho 'k3s version v1.40.0+k3s1 (abc)'\n");
    program(&folder.join("cache/kubectl/usr/bin/kubectl"), "#!/bin/sh\necho node/mini-pc-1\n");
    let args = ["--only", "mini-pc-1", "--k3s", "given", "--cpus", "1", "--memory", "512", "--hold"];
    let mut lab = command(&folder, &args).stdout(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(lab.stdout.take().unwrap()).lines().map_while(Result::ok);
    let mut text: Vec<String> =
        lines.by_ref().take_while(|line| !line.ends_with("lan kubectl get nodes")).collect();
    let lan = folder.join("target/lab-cluster/lan");
    let nodes = Command::new(&lan).args(["kubectl", "get", "nodes"]).output();
    kill(Pid::from_raw(lab.id() as i32), Signal::SIGINT).unwrap();
    text.extend(lines);
    let text = text.join("\n");
    assert_eq!(lab.wait().unwrap().code(), Some(1), "{text}");
    assert_eq!(nodes.unwrap().stdout, b"node/mini-pc-1\n", "{text}");
    assert!(text.contains("kubectl lists all nodes"), "{text}");
    assert!(text.contains("report: "), "the report comes after Ctrl-C: {text}");

    let asked = std::fs::read_to_string(folder.join("bin/asked")).unwrap();
    let build = asked.lines().find(|line| line.starts_with("image build")).unwrap();
    let given = folder.join("given").canonicalize().unwrap();
    assert!(
        build.contains("--any-version") && build.contains(&format!("--k3s {}", given.display())),
        "{build}"
    );
    assert!(asked.contains("verify --timeout 15m\n") && asked.contains("kubeconfig\n"), "{asked}");
    let config = std::fs::read_to_string(folder.join("target/lab-cluster/provisioner/cluster.toml")).unwrap();
    assert!(config.contains("version = \"v1.40.0+k3s1\""), "{config}");
}

/// In the place of `muster`, for a cluster with two servers. It carries out each command at once.
const TWO_SERVERS: &str = r#"#!/bin/sh
here=$(dirname "$(readlink -f "$0")")
has() { cat "$here/$1"; }
case "$*" in
  serve)
    for n in 11 12; do ip address add "10.77.0.$n/32" dev lo; done
    echo READY=1 | socat -u - "UNIX-SENDTO:$NOTIFY_SOCKET"
    exec python3 "$here/api.py" "$here/api.crt" "$here/api.key" ;;
  "kubeconfig --output "*)
    printf '%s-data: %s\n' certificate-authority "$(base64 -w0 "$here/api.crt")" \
        client-certificate "$(base64 -w0 "$here/api.crt")" client-key "$(base64 -w0 "$here/api.key")" >"$3" ;;
  status*)
    sed -e "s/STATE/$(has state)/" -e "s/ORDER-1/$(has order-1)/" -e "s/ORDER-2/$(has order-2)/" \
        -e "s/VERSION/$(has version)/g" "$here/status.json"
    exit ;;
  # Then the disk of mini-pc-2 is swapped.
  kubeconfig) [ "$(has order-2)" != 1 ] || echo waiting >"$here/state" ;;
  "node reinstall mini-pc-1 --yes") echo 2 >"$here/order-1"; echo "mini-pc-1 will be reinstalled" ;;
  "node reinstall mini-pc-2 --yes") echo 2 >"$here/order-2"; echo ready >"$here/state" ;;
  "apply --yes") sed -n 's/^version = "\(v.*\)"/\1/p' "$MUSTER_CONFIG" >"$here/version" ;;
esac
echo "$*" >>"$here/asked"
"#;

/// In the place of both API servers. It keeps all new objects, but the second server loses the first one.
const API: &str = r#"
import http.server, json, ssl, sys

written = []

class Api(http.server.BaseHTTPRequestHandler):
    def answer(self, code, value):
        body = json.dumps(value).encode()
        self.send_response(code)
        self.send_header("Content-Length", len(body))
        self.end_headers()
        self.wfile.write(body)

    def do_POST(self):
        written.append(json.loads(self.rfile.read(int(self.headers["Content-Length"]))))
        self.answer(201, {})

    def do_GET(self):
        is_second = self.connection.getsockname()[0] == "10.77.0.12"
        self.answer(200, {"items": written[1:] if is_second else written})

tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
tls.load_cert_chain(*sys.argv[1:])
server = http.server.ThreadingHTTPServer(("", 6443), Api)
server.socket = tls.wrap_socket(server.socket, server_side=True)
server.serve_forever()
"#;

/// Arguments of `openssl`. One certificate is the CA, both servers' and the client's.
const CERTIFICATE: &str = "req -x509 -config /dev/null -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=api \
                           -addext subjectAltName=IP:10.77.0.11,IP:10.77.0.12 -keyout api.key -out api.crt";

#[test]
#[ignore = "soak: it tests only the rig"]
fn two_servers_are_reinstalled_and_upgraded_while_a_client_writes() {
    let test = "two_servers_are_reinstalled_and_upgraded_while_a_client_writes";
    netns::require(&[TOOLS, &["openssl", "python3"]].concat());
    let stages = ["dhcp", "boot-file", "kernel", "agent", "claim", "ready"].map(|step| json!({"step": step}));
    let server = |n: u8, state: &str| {
        let (name, order) = (format!("mini-pc-{n}"), format!("ORDER-{n}"));
        json!({"name": name, "role": "server", "state": state, "address": format!("10.77.0.1{n}"),
            "order": {"number": order, "state": "done"}, "evidence": {
            "k3s": {"version": "VERSION", "unit": "active", "started_ms": 2},
            "kata": {"files": true, "handler": true, "in_place_ms": 1}, "node": {"ready": true},
            "etcd": {"voter": true, "leader": "1", "cluster_id": "1"}}, "stages": stages})
    };
    let members = [1, 2].map(|n| json!({"name": format!("mini-pc-{n}-12345678")}));
    let etcd = json!({"members": members, "leader": "mini-pc-1-12345678"});
    let machines = [server(1, "ready"), server(2, "STATE")];
    let status = json!({"source": "provisioner", "machines": machines, "etcd": etcd});
    let folder = set_up(test, &status.to_string());
    for (file, text) in [("state", "ready"), ("order-1", "1"), ("order-2", "1"), ("version", "v1.36.6+k3s1")]
    {
        std::fs::write(folder.join("bin").join(file), text).unwrap();
    }
    program(&folder.join(format!("bin/muster-{}", std::env::consts::ARCH)), TWO_SERVERS);
    std::fs::write(folder.join("bin/api.py"), API).unwrap();
    netns::must(Command::new("openssl").args(CERTIFICATE.split(' ')).current_dir(folder.join("bin")));
    program(&folder.join("newer/k3s"), "#!/bin/sh\n");
    std::fs::write(folder.join("newer/STAND-IN"), "a script").unwrap();
    std::fs::write(folder.join("newer/standin-version"), "v1.37.0+k3s1\n").unwrap();

    let only = ["--only", "mini-pc-1,mini-pc-2", "--memory", "512"];
    let changes = ["--reinstall", "mini-pc-1", "--swap-disk", "mini-pc-2", "--upgrade", "newer"];
    let output = run(&folder, &[&only[..], &changes[..]].concat());
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    let at = |words: &str| text.find(words).unwrap_or_else(|| panic!("not said: {words}\n{text}"));
    let expected = [
        "--- replacing the disk of mini-pc-2 ---",
        "muster node reinstall mini-pc-2 --yes\n",
        "mini-pc-2 is back after ",
        "--- reinstalling mini-pc-1 ---",
        "  mini-pc-1 will be reinstalled\n",
        "--- upgrading k3s from v1.36.6+k3s1 to v1.37.0+k3s1 ---",
        "all machines run k3s v1.37.0+k3s1\n",
        "FAILED: 10.77.0.12 has lost acknowledged writes: [\"write-",
    ];
    assert!(expected.map(at).is_sorted(), "{text}");
    assert!(!text.contains("not Ready"), "{text}");
    let asked = std::fs::read_to_string(folder.join("bin/asked")).unwrap();
    let newer = folder.join("newer").canonicalize().unwrap();
    let build = format!("image build --arch x86_64 --any-version --k3s {} --stand-in\n", newer.display());
    let steps = [build.as_str(), "apply --plan\n", "apply --yes\n"];
    assert!(steps.map(|step| asked.find(step).unwrap()).is_sorted(), "{asked}");
}

#[test]
fn a_missing_part_is_named_before_anything_is_started() {
    let folder = set_up("a_missing_part_is_named", "{}");
    std::fs::remove_dir_all(folder.join("cache/node")).unwrap();
    let output = run(&folder, &["--only", "mini-pc-1"]);
    let text = String::from_utf8_lossy(&output.stderr).into_owned();
    assert_eq!(output.status.code(), Some(1));
    assert!(text.contains("no x86_64 build in") && text.contains("hint: "), "{text}");
    assert!(!folder.join("target").exists());
}
