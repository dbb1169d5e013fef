//! Tests the real program: exit codes, messages, and what goes to stdout and stderr.

use crate::support::home::{EXAMPLE, Home};
use crate::support::text;
use std::io::{BufRead, BufReader};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::{Command, Stdio};
use tempfile::tempdir;

const KEY: &str =
    "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIGxhYmxhYmxhYmxhYmxhYmxhYmxhYmxhYmxhYmxhYmxh ann@laptop";

#[test]
fn check_accepts_the_example_and_shows_every_fault_of_another() {
    let home = Home::before_init(EXAMPLE);
    let (code, out, err) = home.run(&["check"]);
    assert!(code == 0 && err.contains("\nnote: ") && err.contains("wireguard-native"), "{err}");
    assert!(err.starts_with("warning: nobody can log in with SSH to the machines"), "{err}");
    assert!(out.contains("7 machines (3 servers, "), "{out}");
    let text = std::fs::read_to_string(home.path("cluster.toml")).unwrap();
    let chosen = text.replace("disable = [\"traefik\"]", "flannel-backend = \"vxlan\"");
    let chosen = chosen.replace("authorized_keys = []", &format!("authorized_keys = [\"{KEY}\"]"));
    std::fs::write(home.path("cluster.toml"), chosen).unwrap();
    let (code, _, err) = home.run(&["check"]);
    assert_eq!((code, err.lines().count()), (0, 2), "there is nothing left to choose: {err}");
    assert!(err.starts_with("note: some choices are final"), "{err}");
    std::fs::write(home.path("cluster.toml"), text.replace("role = \"worker\"", "rolle = \"worker\""))
        .unwrap();
    let (code, out, err) = home.run(&["check"]);
    assert_eq!((code, out.as_str()), (1, ""));
    assert!(
        err.contains("unknown key `rolle`")
            && err.contains("did you mean `role`?")
            && err.contains("cluster.toml:"),
        "{err}"
    );
}

#[test]
fn check_warns_of_an_address_that_may_be_given_away_or_leads_nowhere() {
    let home = Home::before_init(EXAMPLE);
    let file = home.path("cluster.toml");
    let text = std::fs::read_to_string(&file).unwrap();
    std::fs::write(&file, text.replace("10.77.0.100-10.77.0.199", "10.77.0.12 - 10.77.0.99")).unwrap();
    let (code, _, err) = home.run(&["check"]);
    assert_eq!(code, 0, "it may be reserved there: {err}");
    assert!(err.contains("may give 10.77.0.12, the address of `mini-pc-2`,"), "{err}");
    assert!(!err.contains("10.77.0.11,"), "outside the range: {err}");

    let unknown: String =
        text.lines().filter(|line| !line.starts_with("dhcp_pool")).map(|l| format!("{l}\n")).collect();
    std::fs::write(&file, unknown).unwrap();
    let (code, _, err) = home.run(&["check"]);
    assert!(code == 0 && err.contains("[network] dhcp_pool = \"FIRST-LAST\""), "{err}");
    assert!(!err.contains("cannot download"), "{err}");

    std::fs::write(&file, text.replace("\ngateway = ", "\n# gateway = ")).unwrap();
    let (code, _, err) = home.run(&["check"]);
    assert!(code == 0 && err.contains("machines with a fixed address cannot download"), "{err}");
    assert!(err.contains("[network] has no `gateway`\n"), "{err}");
}

#[test]
fn the_configuration_is_found_in_the_current_directory() {
    let home = Home::before_init(EXAMPLE);
    netns::must(home.local.muster(&["check"]).env_remove("MUSTER_CONFIG"));
}

#[test]
#[ignore = "needs namespaces"]
fn a_missing_configuration_says_where_it_was_looked_for() {
    let home = Home::before_init(EXAMPLE);
    std::fs::remove_file(home.path("cluster.toml")).unwrap();
    // This host may have a configuration of its own.
    let script = "[ ! -d /etc/muster ] || mount -t tmpfs empty /etc/muster; exec muster check";
    let mut unshare = home.local.command("unshare");
    unshare.args(["--mount", "--propagation", "private", "sh", "-ec", script]);
    let output = unshare.env_remove("MUSTER_CONFIG").output().unwrap();
    let err = text(&output.stderr);
    assert_eq!(output.status.code(), Some(1));
    assert!(err.contains("/etc/muster") && err.contains("hint: "), "{err}");
}

#[test]
fn init_makes_private_keys_once() {
    let home = Home::before_init(EXAMPLE);
    let (code, out, err) = home.run(&["init"]);
    assert_eq!(code, 0, "{err}");
    assert_eq!(out.trim().len(), 32, "the cluster's id is the data: {out}");
    assert!(err.contains("generated the keys and the ID") && err.contains("muster doctor"), "{err}");
    assert!(err.contains("offline") && err.contains("muster serve"), "{err}");
    // In the example, the clock is right only if it is synchronised by NTP.
    let synchronised = muster_identity::clock::is_synchronised();
    assert_eq!(err.contains("WARNING: the clock"), !synchronised, "{err}");
    for file in [
        "state/keys/root.key",
        "state/keys/online.key",
        "state/keys/recovery.key",
        "xdg/muster/sharpi/operator.key",
    ] {
        let mode = std::fs::metadata(home.path(file)).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o600, "{file}");
        let key = std::fs::read_to_string(home.path(file)).unwrap();
        assert!(!err.contains(key.trim()) && !out.contains(key.trim()), "{file} is shown");
    }
    let before = std::fs::read(home.path("state/trust")).unwrap();
    let (code, _, err) = home.run(&["init"]);
    assert_eq!(code, 1);
    assert!(err.contains("already"), "{err}");
    std::fs::remove_dir_all(home.path("xdg")).unwrap();
    let (code, _, err) = home.run(&["init"]);
    assert_eq!(code, 1);
    assert!(err.contains("nothing was changed"), "{err}");
    assert_eq!(std::fs::read(home.path("state/trust")).unwrap(), before);
}

#[test]
fn an_init_that_was_killed_near_its_end_is_finished_by_the_next_one() {
    let home = Home::before_init(EXAMPLE);
    let (_, cluster, _) = home.run(&["init"]);
    let credential = home.path("xdg/muster/sharpi");
    let trust = std::fs::read(credential.join("trust")).unwrap();
    for file in ["trust", "server"] {
        std::fs::remove_file(credential.join(file)).unwrap();
    }
    let (code, out, err) = home.run(&["init"]);
    assert_eq!((code, out), (0, cluster), "{err}");
    assert_eq!(std::fs::read(credential.join("trust")).unwrap(), trust);

    // This key is not an operator's.
    std::fs::remove_file(credential.join("trust")).unwrap();
    std::fs::write(credential.join("operator.key"), "11".repeat(32)).unwrap();
    let (code, _, err) = home.run(&["init"]);
    assert!(code == 1 && err.contains("nothing was changed"), "{err}");
}

#[test]
fn exit_codes_tell_what_kind_of_failure_it_was() {
    let home = Home::before_init(EXAMPLE);
    assert_eq!(home.run(&["no-such-command"]).0, 2);
    assert_eq!(home.run(&["node", "show", "NOT_A_NAME"]).0, 2);
    assert_eq!(home.run(&["admission", "open", "--for", "soon"]).0, 2);
    let (code, _, err) = home.run(&["node", "list"]);
    assert!(code == 4 && err.contains("sudo") && !err.contains("muster restore"), "{code}: {err}");
    assert_eq!(home.run(&["serve"]).0, 1, "no state");
    assert_eq!(home.run(&["init"]).0, 0);
    assert_eq!(home.run(&["image", "build", "--any-version"]).0, 2, "of nothing");
    let (code, out, err) = home.run(&["node", "list"]);
    assert_eq!((code, out.as_str()), (1, ""));
    assert!(
        err.starts_with("muster: the provisioner at 127.0.0.1:1 does not answer") && err.contains("\nhint: "),
        "{err}"
    );
    let (code, out, err) = home.run(&["node", "metrics", "mini-pc-1"]);
    assert_eq!((code, out.as_str()), (1, ""), "nobody could be believed");
    assert!(err.contains("this host does not know the nodes yet\nhint: "), "{err}");
    assert_eq!(home.run(&["cluster", "unlock"]).0, 2, "not confirmed");
}

#[test]
fn the_inventory_shows_the_last_known_state_if_nobody_answers() {
    let home = Home::new(EXAMPLE);
    let (code, out, err) = home.run(&["inventory"]);
    assert_eq!((code, out.as_str()), (1, ""), "nothing was ever seen");
    assert!(err.contains("does not answer") && err.contains("\nhint: "), "{err}");
    // An older release may have saved less, a newer one more.
    let last = r#"{"new": 1, "machines": [{"name": "one", "role": "worker", "last_seen_unix_ms": 1000}]}"#;
    std::fs::write(home.path("xdg/muster/sharpi/status.json"), last).unwrap();
    let (code, out, err) = home.run(&["inventory", "--list"]);
    assert_eq!(code, 0, "{err}");
    assert!(err.contains("this is the last known state"), "{err}");
    let inventory: serde_json::Value = serde_json::from_str(&out).unwrap();
    assert_eq!(inventory["agent"]["hosts"], serde_json::json!(["one"]));
    assert!(inventory["_meta"]["hostvars"]["one"]["muster_seen_seconds_ago"].as_u64() > Some(1_000_000_000));
    let (code, out, _) = home.run(&["inventory", "--host", "one"]);
    assert_eq!(code, 0);
    assert!(out.contains(r#""__ansible_unsafe": "worker""#), "{out}");
    assert_eq!(home.run(&["inventory", "--host", "two"]).0, 3);

    // A name that cannot be resolved is like no answer. Without a roster, the LAN cannot be asked instead.
    let unknown = ["--server", "no-such-host.invalid"];
    let (code, _, err) = home.run(&[&unknown[..], &["inventory"]].concat());
    assert!(code == 0 && err.contains("this is the last known state"), "{err}");
    let (code, _, err) = home.run(&[&unknown[..], &["status"]].concat());
    assert!(code == 1 && err.contains("`no-such-host.invalid`, cannot be resolved"), "{err}");
    assert_eq!(home.run(&["status", "--server", "10.0.0.1:port"]).0, 2);
}

#[test]
fn watching_goes_on_when_nobody_answers() {
    let home = Home::new(EXAMPLE);
    let mut watch = home.local.muster(&["status", "--watch"]);
    let mut watch = watch.stdout(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap();
    let said = BufReader::new(watch.stderr.take().unwrap()).lines().map_while(Result::ok);
    let said = said.filter(|line| line.contains("does not answer")).take(2).count();
    watch.kill().unwrap();
    watch.wait().unwrap();
    assert_eq!(said, 2);
}

#[test]
fn a_closed_pipe_is_success() {
    let home = Home::before_init(EXAMPLE);
    let mut child =
        home.local.muster(&["check"]).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    drop(child.stdout.take());
    let output = child.wait_with_output().unwrap();
    assert_eq!(output.status.code(), Some(0), "{}", String::from_utf8_lossy(&output.stderr));
    assert_eq!(output.stderr, home.local.muster(&["check"]).output().unwrap().stderr);
}

#[test]
fn kata_and_k3s_are_registered_with_a_note_about_stand_ins() {
    let home = Home::new(EXAMPLE);
    let k3s = home.path("k3s");
    std::fs::create_dir_all(&k3s).unwrap();
    std::fs::write(k3s.join("k3s"), "#!/bin/sh\n").unwrap();
    std::fs::write(k3s.join("etcd"), "x").unwrap();
    std::fs::write(k3s.join("STAND-IN"), "k3s is a stand-in\n").unwrap();
    let (code, _, err) = home.run(&["image", "build", "--k3s", k3s.to_str().unwrap()]);
    assert_eq!(code, 1);
    assert!(err.contains("k3s is a stand-in") && err.contains("--stand-in"), "{err}");
    let (code, _, err) = home.run(&["image", "build", "--k3s", k3s.to_str().unwrap(), "--stand-in"]);
    assert_eq!((code, err.as_str()), (0, ""));
    let archive = home.path("kata-static-arm64.tar.zst");
    std::fs::write(&archive, "not really").unwrap();
    assert_eq!(home.run(&["image", "build", "--kata", archive.to_str().unwrap()]).0, 0);
    let rows = home.local.json(&["image", "list", "-o", "json"]);
    let rows = rows.as_array().unwrap();
    assert_eq!(rows.len(), 3, "k3s for both architectures, Kata for the one in its name: {rows:?}");
    let k3s: Vec<_> = rows.iter().filter(|row| row["kind"] == "k3s").collect();
    assert!(
        k3s.iter()
            .all(|row| row["stand_in"] == "k3s is a stand-in" && row["files"].as_array().unwrap().len() == 2)
    );
    assert!(
        rows.iter().any(|row| row["kind"] == "kata" && row["arch"] == "aarch64" && row["version"] == "4.1.0")
    );
    let agent = home.path("agent");
    std::fs::write(&agent, "#!/bin/sh\n").unwrap();
    let (code, _, err) =
        home.run(&["image", "build", "--netboot", "nowhere", "--agent", agent.to_str().unwrap()]);
    assert_eq!(code, 1);
    assert!(err.contains("manifest.json"), "{err}");
}

#[test]
fn a_downloaded_k3s_is_sorted_into_place_and_made_executable() {
    let home = Home::new(EXAMPLE);
    let folder = home.path("downloads");
    std::fs::create_dir_all(&folder).unwrap();
    let elf = |machine: u8| {
        let mut head = vec![0; 64];
        head[..4].copy_from_slice(b"\x7fELF");
        head[18] = machine;
        head
    };
    let put = |name: &str, bytes: &[u8]| {
        std::fs::write(folder.join(name), bytes).unwrap();
        std::fs::set_permissions(folder.join(name), PermissionsExt::from_mode(0o644)).unwrap();
    };
    put("k3s", &elf(62));
    put("k3s-arm64", &elf(183));
    put("sha256sum-amd64.txt", b"sums");
    put("k3s-airgap-images-arm64.tar.zst", b"images");
    let build = |more: &[&str]| {
        home.run(&[&["image", "build", "--k3s", folder.to_str().unwrap()][..], more].concat())
    };
    assert_eq!(build(&[]).0, 0);
    let files = |arch: &str| -> Vec<(String, u64)> {
        let rows = home.local.json(&["image", "list", "-o", "json"]);
        let rows = rows.as_array().unwrap().iter().filter(|row| row["arch"] == arch);
        let newest = rows.max_by_key(|row| row["registered_unix_ms"].as_u64()).unwrap();
        let file = |file: &serde_json::Value| {
            (file["path"].as_str().unwrap().into(), file["mode"].as_u64().unwrap())
        };
        newest["files"].as_array().unwrap().iter().map(file).collect()
    };
    let program = ("k3s".to_string(), 0o755);
    assert_eq!(files("x86_64"), std::slice::from_ref(&program));
    assert_eq!(files("aarch64"), [("images/k3s-airgap-images-arm64.tar.zst".into(), 0o644), program.clone()]);

    put("pause.tar", b"images");
    let (code, _, err) = build(&[]);
    assert_eq!(code, 1);
    assert!(err.contains("does not use the file") && err.contains("downloads/images"), "{err}");
    assert_eq!(build(&["--any-version", "--arch", "x86_64"]).0, 0);
    assert_eq!(files("x86_64"), [program, ("pause.tar".into(), 0o644)]);
    let (_, _, err) = home.run(&["image", "build", "--parts", "nowhere"]);
    assert!(err.contains("make dist"), "{err}");
}

#[test]
#[ignore = "needs cmp, find"]
fn an_update_keeps_the_version_before_whose_installer_brings_it_back() {
    let folder = tempdir().unwrap();
    let prefix = folder.path().join("prefix");
    // Like the result of `make dist`, but the programs are scripts.
    let release = |name: &str| {
        let dist = folder.path().join(name);
        std::fs::create_dir(&dist).unwrap();
        let installer = concat!(env!("CARGO_MANIFEST_DIR"), "/../scripts/install.sh");
        std::fs::copy(installer, dist.join("install.sh")).unwrap();
        let script = r#"for arch in x86_64 aarch64; do printf '#!/bin/sh\necho %s\n' "$0" >muster-$arch; done
            chmod 755 muster-*; cp -R "$1" recipes
            find . -type f -exec sha256sum {} + >../sums; mv ../sums SHA256SUMS"#;
        // These have dangling links, and a name that sha256sum escapes.
        let recipes = concat!(env!("CARGO_MANIFEST_DIR"), "/../images/node/root");
        let made =
            Command::new("sh").args(["-ec", script, name, recipes]).current_dir(&dist).status().unwrap();
        assert!(made.success());
        dist.join("install.sh")
    };
    let install = |installer: &Path| {
        let done = Command::new("sh").arg(installer).env("PREFIX", &prefix).output().unwrap();
        assert!(done.status.success(), "{}", String::from_utf8_lossy(&done.stderr));
        String::from_utf8(done.stdout).unwrap()
    };
    let (one, two) = (release("one"), release("two"));
    let before = prefix.join("lib/muster.old/install.sh");
    assert_eq!(install(&one), "one\n");
    assert_eq!(install(&two), "two\n");
    assert_eq!(install(&two), "two\n", "once more, which changes nothing");
    // `make install` adds the arm64 agent while `muster up` may be running.
    let program = || std::os::unix::fs::MetadataExt::ino(&prefix.join("bin/muster").metadata().unwrap());
    let running = program();
    let add = "echo >muster-agent-aarch64; sha256sum muster-agent-aarch64 >>SHA256SUMS";
    netns::must(Command::new("sh").args(["-ec", add]).current_dir(two.parent().unwrap()));
    assert_eq!(install(&two), "two\n");
    assert!(prefix.join("lib/muster/muster-agent-aarch64").exists());
    assert_eq!(program(), running);
    assert_eq!(install(&before), "one\n");
    assert_eq!(install(&before), "two\n");
    for arch in ["x86_64", "aarch64"] {
        std::fs::write(prefix.join(format!("lib/muster/muster-{arch}")), "").unwrap();
    }
    assert_eq!(install(&two), "two\n", "a damaged one is installed again");

    std::fs::write(prefix.join("bin/other"), "").unwrap();
    for _ in 0..2 {
        install(Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../scripts/uninstall.sh")));
    }
    assert_eq!(["bin", "lib"].map(|name| prefix.join(name).read_dir().unwrap().count()), [1, 0]);
}
