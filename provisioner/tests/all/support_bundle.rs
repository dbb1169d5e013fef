//! Tests that `muster support-bundle` writes no secrets into the archive, in no usual encoding.

use crate::support::home::{Home, config};
use crate::support::lan::{Folder, HostExt, QuietLan};
use crate::support::text;
use base64::prelude::{BASE64_STANDARD, Engine};
use muster::store::{Store, StoreError, events, keys::read_key};
use netns::must;
use rig::images::noise;
use std::collections::BTreeMap;
use std::io::Read;
use std::path::Path;

/// Has passwords where users write them: in an option of k3s, and in a comment.
const SECRETIVE: &str = r#"
[k3s.extra]
kube-apiserver-arg = ["etcd-password=extra-option-Hunter2-Hunter2"]
[ssh]
authorized_keys = ["ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIGxhYmxhYmxhYmxhYmxhYmxhYmxhYmxhYmxhYmxhYmxh me@laptop"]
# the password of the switch is in-a-comment-Hunter2
"#;

fn files(archive: &Path) -> BTreeMap<String, Vec<u8>> {
    let unpacked = zstd::decode_all(std::fs::File::open(archive).unwrap()).unwrap();
    let mut archive = tar::Archive::new(&*unpacked);
    let read = |entry: std::io::Result<tar::Entry<'_, &[u8]>>| {
        let mut entry = entry.unwrap();
        let path = entry.path().unwrap().into_owned();
        let mut bytes = Vec::new();
        entry.read_to_end(&mut bytes).unwrap();
        (path.components().skip(1).collect::<std::path::PathBuf>().display().to_string(), bytes)
    };
    archive.entries().unwrap().map(read).collect()
}

/// The secret as it is, in hexadecimal, and in base64 at each of its three alignments.
fn writings(secret: &[u8]) -> Vec<Vec<u8>> {
    let hex: String = secret.iter().map(|byte| format!("{byte:02x}")).collect();
    let base64 = (0..3).map(|before: usize| {
        // Six bits make a letter. The first and last letters also depend on the neighbours, so they are left out.
        let letters = BASE64_STANDARD.encode([&[0; 2][..before], secret].concat()).into_bytes();
        letters[(before * 8).div_ceil(6)..(before + secret.len()) * 8 / 6].to_vec()
    });
    base64.chain([secret.to_vec(), hex.to_uppercase().into_bytes(), hex.into_bytes()]).collect()
}

fn contains(bytes: &[u8], part: &[u8]) -> bool {
    bytes.windows(part.len()).any(|window| window == part)
}

#[test]
fn the_search_finds_each_encoding() {
    for (text, secret) in [("Zm9vYmFy", "foobar"), ("eHl6Zm9vYmFyeHl6", "foobar"), ("eGZvb2Jhcg==", "foobar")]
    {
        assert!(
            writings(secret.as_bytes()).iter().any(|written| contains(text.as_bytes(), written)),
            "{text}"
        );
    }
}

/// Adds secrets that are not there by themselves, and returns all of them by name.
fn secrets(home: &Home) -> BTreeMap<String, Vec<u8>> {
    let state = home.state();
    let mut secrets = BTreeMap::new();
    let operator = home.path("xdg/muster/lab/operator.key");
    let keys = ["root", "recovery", "online"].map(|name| state.key(name));
    for file in keys.into_iter().chain([operator]) {
        secrets.insert(file.display().to_string(), read_key(&file).unwrap().seed().to_vec());
    }
    let sealed = noise(200, 0);
    let forgotten = "forgotten-file-Hunter2-Hunter2";
    let token = format!("K10{}::server:{}", "5e".repeat(32), "0123456789abcdef".repeat(2));
    std::fs::write(state.path().join("notes.txt"), forgotten).unwrap();
    let store = Store::open(&state.store()).unwrap();
    let planted: Result<(), StoreError> = store.write(|tx| {
        tx.put_signed("box/one", &sealed)?;
        // An agent may report this from the log of a failed boot.
        events::note(tx, 1, "one", format!("log: k3s says: bad token {token} at boot"), None)?;
        events::note(tx, 2, "one", "log: proxy http://me:in-a-url-Hunter2@10.0.0.9:3128 refused", None)
    });
    planted.unwrap();
    for (name, bytes) in [
        ("sealed box", &sealed[..]),
        ("file", forgotten.as_bytes()),
        ("token", &token.as_bytes()[token.len() - 32..]),
        ("url", b"in-a-url-Hunter2"),
        ("option", b"extra-option-Hunter2-Hunter2"),
        ("comment", b"in-a-comment-Hunter2"),
    ] {
        secrets.insert(name.into(), bytes.into());
    }
    secrets
}

#[test]
#[ignore = "needs namespaces, ethtool, nft"]
fn no_secret_is_in_a_bundle_with_and_without_the_service() {
    let lan = QuietLan::with(&[]);
    let host = lan.provisioner();
    let home = Home::new(&(config("lab") + SECRETIVE));
    let secrets = secrets(&home);
    let make = |name: &str| {
        let archive = lan.folder.path(name);
        let made = home.at(host).must(&["support-bundle", "--output", archive.to_str().unwrap()]);
        assert_eq!(made.trim(), archive.to_str().unwrap());
        files(&archive)
    };
    let without = make("without.tar.zst");
    let service = home.serve(host);
    let with = make("with.tar.zst");
    drop(service);
    for files in [without, with] {
        let missing = files.get("missing.txt").map(|bytes| text(bytes)).unwrap_or_default();
        for wanted in
            ["README.txt", "cluster.toml", "doctor.txt", "status.json", "nodes/one.json", "boots.txt"]
        {
            assert!(files.contains_key(wanted), "{wanted}: {missing}");
        }
        let events = text(&files["nodes/one.json"]);
        assert!(
            events.contains("k3s says: bad token") && events.contains("10.0.0.9:3128 refused"),
            "{events}"
        );
        for (name, bytes) in &files {
            for (secret, value) in &secrets {
                for written in writings(value) {
                    assert!(!contains(bytes, &written), "{secret} is in {name}: {}", text(bytes));
                }
            }
        }
    }
}

#[test]
#[ignore = "needs namespaces, ethtool, nft, tcpdump, udhcpc"]
fn packets_of_a_boot_are_recorded() {
    let lan = QuietLan::with(&["tcpdump", "udhcpc"]);
    let (host, machine) = (lan.provisioner(), lan.add_host_without_address(2));
    let _asks = machine.start("udhcpc", &["-f", "-i", "eth0", "-s", "/bin/true", "-T", "1", "-A", "1"]);
    let record = || muster::bundle::capture::record("eth0", std::time::Duration::from_secs(2)).unwrap();
    // A busy host may start the client late. Without a packet, there is only the file's header.
    let packets = (0..30).map(|_| host.call(record)).find(|packets| packets.len() > 24).unwrap();
    let file = lan.folder.path("boots.pcap");
    std::fs::write(&file, packets).unwrap();
    let read = must(std::process::Command::new("tcpdump").args(["-n", "-e", "-r"]).arg(&file));
    assert!(read.contains(&machine.mac().to_string()) && read.contains("BOOTP/DHCP, Request"), "{read}");
}

#[test]
fn a_place_that_cannot_be_written_is_refused_before_anything_is_collected() {
    let folder = Folder::new();
    let home = Home::new(&config("lab"));
    for place in [folder.path("missing/bundle.tar.zst"), home.path("state")] {
        let output = home
            .local
            .muster(&["support-bundle", "--capture", "5m", "--output"])
            .arg(&place)
            .output()
            .unwrap();
        let said = text(&output.stderr);
        assert!(output.status.code() == Some(1) && said.contains("hint: "), "{said}");
        assert!(!said.contains("recording"), "{said}");
    }
}
