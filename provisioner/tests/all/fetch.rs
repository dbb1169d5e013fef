//! Tests `muster fetch` with the file names, digests and redirects of the real releases.

use crate::support::home::{BINARY, Home};
use crate::support::releases::{GitHub, K3S, KATA, KATA_DATA};
use muster_protocol::ids::Digest;
use rig::images::noise;
use serde_json::Value;
use std::path::PathBuf;
use std::process::{Command, Output, Stdio};
use std::time::{Duration, Instant};

const CONFIG: &str = r#"
[cluster]
name = "home"
topology = "single"
[provisioner]
interface = "eth0"
[k3s]
version = "v1.36.3+k3s1"
[kata]
version = "4.1.0"
[[machine]]
name = "mini-pc-1"
class = "mini-pc"
role = "server"
mac = ["52:54:00:00:00:11"]
address = "10.0.0.11/24"
"#;
const SPARK: &str = r#"
[[machine]]
name = "dgx-spark-1"
class = "dgx-spark"
role = "worker"
mac = ["52:54:00:00:00:12"]
"#;

/// A new provisioner, and a simulated GitHub behind a proxy.
struct Site {
    home: Home,
    github: GitHub,
}

impl Site {
    fn new(config: &str) -> Self {
        let (home, github) = (Home::new(config), GitHub::start());
        std::fs::write(home.path("ca.pem"), &github.certificate).unwrap();
        Self { home, github }
    }

    fn command(&self, args: &[&str]) -> Command {
        let mut command = self.program(BINARY);
        command.args(args);
        command
    }

    fn program(&self, program: &str) -> Command {
        let mut command = self.home.local.command(program);
        command.env("HTTPS_PROXY", &self.github.proxy).env("SSL_CERT_FILE", self.home.path("ca.pem"));
        command
    }

    /// Runs the command, which must succeed, and returns its stdout.
    fn must(&self, args: &[&str]) -> String {
        netns::must(&mut self.command(args))
    }

    /// Runs the command, which must fail, and returns its stderr.
    fn refused(&self, args: &[&str]) -> String {
        let Output { status, stderr, .. } = self.command(args).output().unwrap();
        assert_eq!(status.code(), Some(1));
        String::from_utf8(stderr).unwrap()
    }

    /// Kind and architecture of everything that is registered. Checks that every file of it is complete.
    fn registered(&self) -> Vec<String> {
        let rows: Value = serde_json::from_str(&self.must(&["image", "list", "-o", "json"])).unwrap();
        let word = |row: &Value, key: &str| row[key].as_str().unwrap().to_owned();
        let mut found = Vec::new();
        for row in rows.as_array().unwrap() {
            for file in row["files"].as_array().unwrap() {
                let digest = word(file, "digest");
                let bytes = std::fs::read(self.artifacts().join(&digest)).unwrap();
                assert_eq!(Digest::of(&bytes).to_string(), digest);
            }
            found.push(format!("{} {}", word(row, "kind"), word(row, "arch")));
        }
        found
    }

    fn artifacts(&self) -> PathBuf {
        self.home.path("state/artifacts")
    }
}

#[test]
fn without_machines_and_for_a_generic_one_the_files_for_x86_64_are_enough() {
    for config in [
        CONFIG.split("[[machine]]").next().unwrap(),
        &CONFIG.replace("mini-pc\"", "generic\"\nsandbox = true"),
    ] {
        let site = Site::new(config);
        site.github.set(|state| state.files.retain(|name, _| !name.contains("arm64")));
        site.must(&["fetch"]);
        assert_eq!(site.registered(), ["k3s x86_64", "kata x86_64"]);
    }
}

#[test]
fn a_file_that_both_architectures_have_is_downloaded_once() {
    let site = Site::new(&format!("{CONFIG}{SPARK}"));
    site.github.set(|state| {
        let images = state.files[&format!("{K3S}/k3s-airgap-images-amd64.tar.zst")].clone();
        let program = Digest::of(&state.files[&format!("{K3S}/k3s-arm64")]);
        let name = "k3s-airgap-images-arm64.tar.zst";
        let sums = format!("{program}  k3s-arm64\n{}  {name}\n", Digest::of(&images));
        state.files.insert(format!("{K3S}/{name}"), images);
        state.files.insert(format!("{K3S}/sha256sum-arm64.txt"), sums.into());
        // So both would be on their way at the same time.
        state.pause = Duration::from_millis(5);
    });
    site.must(&["fetch"]);
    assert_eq!(site.registered().len(), 4);
    assert_eq!(site.github.sent().iter().filter(|sent| sent.contains("k3s-airgap-images")).count(), 1);
}

#[test]
fn everything_that_the_declared_machines_need_is_fetched_once() {
    let site = Site::new(&format!("{CONFIG}{SPARK}"));
    let out = site.must(&["fetch"]);
    assert_eq!(out.lines().count(), 4, "{out}");
    assert_eq!(site.registered(), ["k3s aarch64", "k3s x86_64", "kata aarch64", "kata x86_64"]);
    let rows: Value = serde_json::from_str(&site.must(&["image", "list", "-o", "json"])).unwrap();
    let files: Vec<(&str, u64)> = rows[1]["files"]
        .as_array()
        .unwrap()
        .iter()
        .map(|file| (file["path"].as_str().unwrap(), file["mode"].as_u64().unwrap()))
        .collect();
    assert_eq!(files, [("k3s", 0o755), ("images/k3s-airgap-images-amd64.tar.zst", 0o644)]);
    assert_eq!(site.github.sent().len(), 9, "six files, two lists of sums, one release");
    assert!(site.github.state.lock().unwrap().proxied > 0);

    // After one file was damaged and one deleted, only these two are downloaded again.
    let file = |name: &str| {
        let bytes = site.github.state.lock().unwrap().files[name].clone();
        site.artifacts().join(Digest::of(&bytes).to_string())
    };
    std::fs::write(file(&format!("{K3S}/k3s")), "damaged").unwrap();
    std::fs::remove_file(file(&format!("{KATA}/kata-static-4.1.0-arm64.tar.zst"))).unwrap();
    site.must(&["fetch"]);
    let mut again = site.github.sent();
    again.retain(|sent| !sent.contains("sha256sum") && !sent.contains("api.github.com"));
    again.sort();
    let from = "release-assets.githubusercontent.com";
    assert_eq!(again, [format!("{from} k3s 0"), format!("{from} kata-static-4.1.0-arm64.tar.zst 0")]);
    site.registered();
}

#[test]
fn a_connection_that_breaks_is_resumed_where_it_broke() {
    let site = Site::new(CONFIG);
    let images = format!("{K3S}/k3s-airgap-images-amd64.tar.zst");
    site.github.set(|state| state.cuts = vec![(images.clone(), 200_000), (images, 100_000)]);
    site.must(&["fetch"]);
    let parts = site.github.sent();
    let parts: Vec<&str> = parts
        .iter()
        .filter(|sent| sent.contains("airgap"))
        .filter_map(|sent| sent.rsplit(' ').next())
        .collect();
    assert_eq!(parts, ["0", "200000", "300000"]);
    assert_eq!(site.registered().len(), 2);
}

#[test]
#[ignore = "needs namespaces"]
fn a_full_disk_is_not_left_full() {
    assert!(nix::unistd::geteuid().is_root(), "mounting a small disk needs root");
    let site = Site::new(CONFIG);
    // Only these processes see that disk. Two of the three files are larger than it.
    let script = r#"mount -t tmpfs -o size=400k small "$0" && "$@"; ls -A "$0""#;
    let mut unshare = site.program("unshare");
    unshare.args(["--mount", "--propagation", "private", "sh", "-c", script]).arg(site.artifacts());
    let Output { stdout, stderr, .. } = unshare.args([BINARY, "fetch"]).output().unwrap();
    let (left, error) = (String::from_utf8(stdout).unwrap(), String::from_utf8(stderr).unwrap());
    assert!(error.contains("has no space left for ") && error.contains("\nhint: free 1."), "{error}");
    assert!(!left.contains(".download-"), "{left}");
}

#[test]
fn what_does_not_match_or_is_missing_is_refused_and_the_rest_is_taken() {
    let site = Site::new(CONFIG);
    let (program, archive) = (format!("{K3S}/k3s"), format!("{KATA}/kata-static-4.1.0-amd64.tar.zst"));
    let right = site.github.state.lock().unwrap().files[&program].clone();
    site.github.set(|state| drop(state.files.insert(program.clone(), noise(300_000, 99))));
    let error = site.refused(&["fetch"]);
    assert!(error.contains("v1.36.3%2Bk3s1/k3s` has the digest"), "{error}");
    assert_eq!(site.registered(), ["kata x86_64"]);

    // Nothing of the wrong file is kept.
    site.github.set(|state| {
        state.files.insert(program, right);
        state.files.remove(&archive);
    });
    std::fs::remove_dir_all(site.artifacts()).unwrap();
    let error = site.refused(&["fetch"]);
    assert!(error.contains("kata-static-4.1.0-amd64.tar.zst` does not exist"), "{error}");

    site.github.set(|state| drop(state.files.insert(KATA_DATA.into(), br#"{"assets": []}"#.to_vec())));
    let error = site.refused(&["fetch"]);
    assert!(error.contains("cannot fetch kata 4.1.0") && error.contains("does not list"), "{error}");
    let untrusted = site.command(&["fetch"]).env_remove("SSL_CERT_FILE").output().unwrap();
    assert_eq!(untrusted.status.code(), Some(1));
}

#[test]
fn a_mirror_and_a_folder_have_the_same_paths_as_github() {
    let site = Site::new(CONFIG);
    let fetch = |url: &str| site.command(&["fetch"]).env("MUSTER_RELEASES", url).output().unwrap();
    assert!(fetch("https://mirror.test/").status.success());
    assert!(site.github.sent().iter().all(|sent| sent.starts_with("mirror.test ")));
    let mirrored = |variables: &[(&str, &str)]| {
        let mut fetch = site.command(&["fetch", "--mirror", "https://mirror.test"]);
        fetch.envs(variables.iter().copied()).output().unwrap().status.success()
    };
    for past_the_proxy in [("NO_PROXY", "mirror.test"), ("no_proxy", "a.lan, test")] {
        assert!(!mirrored(&[past_the_proxy]), "there is no such host");
    }
    assert!(mirrored(&[("NO_PROXY", "mirror.test"), ("no_proxy", "a.lan")]), "lower case goes first");
    site.github.sent();
    // Nothing listens there.
    let mut plain = site.command(&["fetch", "--mirror", "http://127.0.0.1:1"]);
    let plain = plain.env("NO_PROXY", "127.0.0.0/8").output().unwrap();
    let plain = String::from_utf8(plain.stderr).unwrap();
    assert!(
        plain.starts_with("warning: this mirror has no TLS") && plain.contains("cannot download"),
        "{plain}"
    );
    assert!(String::from_utf8(fetch("mirror.test").stderr).unwrap().contains("--from DIR"));

    // In directories, as `wget --force-directories` makes them, and all in one directory.
    let (tree, flat) = (site.home.path("tree"), site.home.path("flat"));
    for url in site.must(&["fetch", "--list"]).lines() {
        let path = url.splitn(4, '/').last().unwrap();
        let bytes = site.github.state.lock().unwrap().files[path].clone();
        let path = tree.join(path.replace("%2B", "+"));
        for path in [flat.join(path.file_name().unwrap()), path] {
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, &bytes).unwrap();
        }
    }
    for folder in [&tree, &flat] {
        std::fs::remove_dir_all(site.artifacts()).unwrap();
        site.must(&["fetch", "--from", folder.to_str().unwrap()]);
        assert_eq!(site.registered(), ["k3s x86_64", "kata x86_64"]);
    }
    assert_eq!(site.github.sent(), [""; 0]);

    // Without GitHub's data of the release, cluster.toml must have the digest.
    std::fs::remove_file(flat.join("4.1.0")).unwrap();
    let from_flat = ["fetch", "--from", flat.to_str().unwrap()];
    let error = site.refused(&from_flat);
    assert!(error.contains("[kata] sha256"), "{error}");
    let archive = std::fs::read(flat.join("kata-static-4.1.0-amd64.tar.zst")).unwrap();
    let kata = format!("version = \"4.1.0\"\nsha256 = {{ x86_64 = \"{}\" }}", Digest::of(&archive));
    let config = CONFIG.replace("version = \"4.1.0\"", &kata);
    std::fs::write(site.home.path("cluster.toml"), &config).unwrap();
    site.must(&from_flat);
    let newer = config.replace("4.1.0", "4.2.0");
    std::fs::write(site.home.path("cluster.toml"), newer).unwrap();
    let error = site.refused(&from_flat);
    assert!(error.contains("the digest of Kata 4.1.0, not of 4.2.0\nhint: "), "{error}");
    std::fs::write(site.home.path("cluster.toml"), config).unwrap();
    std::fs::write(flat.join("k3s"), "another").unwrap();
    std::fs::remove_dir_all(site.artifacts()).unwrap();
    let error = site.refused(&from_flat);
    assert!(error.contains("flat/k3s` has the digest"), "{error}");
}

#[test]
#[expect(clippy::disallowed_methods, reason = "polls another process, which has no event to wait for")]
fn killed_at_any_moment_it_registers_nothing_half_and_goes_on_later() {
    let site = Site::new(CONFIG);
    let arrived = || -> u64 {
        let files = std::fs::read_dir(site.artifacts()).into_iter().flatten().flatten();
        files.map(|file| file.metadata().map_or(0, |file| file.len())).sum()
    };
    // First while the files are downloaded, then while they are checked and registered.
    let moments = (0..10).map(|round| (round * 190_000, 0)).chain((0..400).map(|round| (0, round * 10)));
    let mut kills = 0;
    for (bytes, ms) in moments {
        // The first runs must not finish while this thread waits for a processor.
        site.github.set(|state| state.pause = Duration::from_millis(if kills < 4 { 200 } else { 4 }));
        let mut run = site.command(&["fetch"]).stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap();
        let started = Instant::now();
        while run.try_wait().unwrap().is_none()
            && (arrived() < bytes || started.elapsed() < Duration::from_millis(ms))
        {
            std::thread::sleep(Duration::from_millis(1));
        }
        // It may have ended by itself.
        let _ended = run.kill();
        let complete = run.wait().unwrap().success();
        let registered = site.registered();
        assert!(registered.len() == 2 || !complete && registered.is_empty(), "{registered:?}");
        if complete {
            break;
        }
        kills += 1;
    }
    assert!(kills > 3, "{kills}");
    site.must(&["fetch"]);
    assert_eq!(site.registered(), ["k3s x86_64", "kata x86_64"]);
    let resumed = site.github.sent().iter().any(|sent| !sent.ends_with(" 0"));
    assert!(resumed, "some run went on where an earlier one was killed");
    let names = std::fs::read_dir(site.artifacts()).unwrap().map(|entry| entry.unwrap().file_name());
    assert_eq!(names.filter(|name| name.len() != 64).count(), 0, "nothing is left over");
}
