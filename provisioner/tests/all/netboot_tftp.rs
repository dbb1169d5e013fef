//! Tests the TFTP server with other programs' clients and with our own, on good and bad networks.

/// What the server refuses, and what it does with strangers.
mod refusals;

use crate::support::boot_servers::{Room, room};
use crate::support::lan::HostExt;
use crate::support::tftp::{Client, Said, ack, read_request};
use muster::boot::event::BootEventKind;
use netns::{Netns, must};
use rig::lan::PROVISIONER;
use std::{
    path::Path,
    process::Command,
    time::{Duration, Instant},
};

/// The name of another client, and a command that fetches the file `$1` to the path `$2`.
type Fetcher = (&'static str, &'static str);

const HPA: Fetcher = ("tftp-hpa", r#"tftp -m binary 10.77.0.1 -c get "$1" "$2""#);
const ATFTP: Fetcher = ("atftp", r#"atftp -g -r "$1" -l "$2" --option "blksize 512" 10.77.0.1"#);
const ATFTP_WINDOWS: Fetcher = (
    "atftp, window 16",
    r#"atftp -g -r "$1" -l "$2" --option "blksize 1468" --option "windowsize 16" 10.77.0.1"#,
);
const CURL: Fetcher = ("curl", r#"curl -sS --fail --tftp-blksize 512 -o "$2" "tftp://10.77.0.1/$1""#);
const CURL_PLAIN: Fetcher =
    ("curl plain", r#"curl -sS --fail --tftp-no-options -o "$2" "tftp://10.77.0.1/$1""#);

fn command(host: &Netns, fetcher: Fetcher, name: &str, to: &Path) -> Command {
    let mut command = host.command("sh");
    command.args(["-c", fetcher.1, "sh", name]).arg(to);
    command
}

/// Fetches with one client, compares the file, and returns the time.
fn fetch(room: &Room, name: &str, bytes: &[u8], client: Fetcher) -> Duration {
    let to = room.folder.path(&format!("got-{}", client.0.replace([' ', ','], "-")));
    let began = Instant::now();
    must(&mut command(&room.client, client, name, &to));
    let took = began.elapsed();
    // curl writes no file if it is empty.
    let got = std::fs::read(&to).unwrap_or_default();
    assert!(got == bytes, "{}: {} of {} bytes, or others", client.0, got.len(), bytes.len());
    let _ = std::fs::remove_file(&to);
    took
}

#[test]
#[ignore = "needs namespaces, ethtool, nft, tftp, atftp, curl"]
fn files_of_every_odd_size_arrive_with_every_client() {
    let mut room = room(&["tftp", "atftp", "curl"]);
    for size in [0, 1, 511, 512, 513, 100_000] {
        let name = format!("size-{size}");
        let bytes = room.folder.publish(&room.published, &name, size);
        for client in [HPA, ATFTP, ATFTP_WINDOWS, CURL, CURL_PLAIN] {
            fetch(&room, &name, &bytes, client);
            room.servers.wait_for(
                |event| matches!(&event.what, BootEventKind::TftpDone { name: done, bytes, .. } if *done == name && *bytes == size as u64),
            );
        }
    }
}

#[test]
#[ignore = "slow; needs namespaces, ethtool, nft, tftp, atftp, curl"]
fn a_file_of_more_than_65535_blocks_arrives() {
    let room = room(&["tftp", "atftp", "curl"]);
    let bytes = room.folder.publish(&room.published, "big", 66_000 * 512);
    for client in [HPA, ATFTP, CURL] {
        fetch(&room, "big", &bytes, client);
    }
}

#[test]
#[ignore = "slow; needs namespaces, ethtool, nft, tftp"]
fn a_megabyte_in_lockstep_takes_no_three_seconds() {
    // shim asks like this: 512 bytes, no options.
    let room = room(&["tftp"]);
    let bytes = room.folder.publish(&room.published, "shim", 1 << 20);
    // A busy host is slow at times. A server that waits for a timer before each block always is.
    let is_fast = (0..10).any(|_| fetch(&room, "shim", &bytes, HPA) < Duration::from_secs(3));
    assert!(is_fast);
}

#[test]
#[ignore = "slow; needs namespaces, ethtool, nft, tftp, curl"]
fn files_arrive_where_packets_are_lost_both_ways() {
    let room = room(&["tftp", "curl"]);
    for (name, percent, mebibytes, clients, windows) in
        [("lossy", 5, 4, &[HPA, CURL][..], &["4", "16", "64"][..]), ("lossier", 20, 1, &[HPA], &["16"])]
    {
        let bytes = room.folder.publish(&room.published, name, mebibytes << 20);
        room.lan.lose(percent);
        room.lan.let_handshakes_succeed();
        // Not with atftp: if its acknowledgement of our options is lost, it treats
        // their repetition as an error.
        for window in windows {
            let options = [("blksize", "1468"), ("windowsize", *window)];
            let got = room.client.call(move || Client::new(PROVISIONER, 0).get(name, &options));
            assert!(got == bytes, "window {window}");
        }
        // Side by side, because they mostly wait.
        std::thread::scope(|scope| {
            for client in clients {
                scope.spawn(|| fetch(&room, name, &bytes, *client));
            }
        });
    }
}

#[test]
#[ignore = "slow; needs namespaces, ethtool, nft, tftp"]
fn fifty_clients_at_once_all_get_their_file() {
    let room = room(&["tftp"]);
    let bytes = room.folder.publish(&room.published, "fifty", 1 << 20);
    let running: Vec<_> = (0..50)
        .map(|n| {
            let to = room.folder.path(&format!("fifty-{n}"));
            (command(&room.client, HPA, "fifty", &to).spawn().unwrap(), to)
        })
        .collect();
    for (mut child, to) in running {
        assert!(child.wait().unwrap().success());
        assert!(std::fs::read(to).unwrap() == bytes);
    }
}

#[test]
#[ignore = "needs namespaces, ethtool, nft"]
fn edk2_asks_the_size_hangs_up_and_asks_again_from_the_same_port() {
    let mut room = room(&[]);
    let bytes = room.folder.publish(&room.published, "boot.efi", 1_000_000);
    let got = room.client.run(|| {
        let client = Client::new(PROVISIONER, 1798);
        let options = [("tsize", "0"), ("blksize", "1468"), ("windowsize", "4")];
        // Port 69 answers in order. So after this refusal, no repeated packet of an earlier transfer comes.
        let ask = || {
            client.ask(&read_request(b"boot.efi", &options));
            client.ask(b"nonsense");
            std::iter::from_fn(|| client.hear()).find(|(_, from)| from.port() == 69).expect("a refusal");
        };
        for _ in 0..20 {
            ask();
            let (said, from) = client.hear().expect("an option acknowledgement");
            let Said::Oack(granted) = said else { panic!("{said:?}") };
            assert_eq!(granted[0], ("tsize".to_string(), "1000000".to_string()));
            client.say(b"\0\x05\0\x08User aborted the transfer\0", from);
        }
        ask();
        client.get("boot.efi", &options)
    });
    assert!(got.join().unwrap() == bytes);
    room.servers.wait_for(|event| matches!(event.what, BootEventKind::TftpDone { .. }));
    let told = room.servers.told();
    assert!(!told.iter().any(|what| matches!(what, BootEventKind::TftpFailed { .. })), "{told:?}");
}

#[test]
#[ignore = "needs namespaces, ethtool, nft"]
fn a_late_copy_of_a_request_is_ignored_and_a_request_right_after_the_end_is_served() {
    let room = room(&[]);
    room.folder.publish(&room.published, "two-blocks", 600);
    room.client.call(|| {
        let (client, request) = (Client::new(PROVISIONER, 0), read_request(b"two-blocks", &[]));
        let next = |wanted: fn(&Said) -> bool| {
            std::iter::from_fn(|| client.hear()).find(|(said, _)| wanted(said)).unwrap().1
        };
        for _ in 0..20 {
            client.ask(&request);
            let server = next(|said| matches!(said, Said::Data { block: 1, .. }));
            client.say(&ack(1), server);
            client.ask(&request);
            // Port 69 answers in order. So after this refusal, it has seen the copy.
            client.ask(b"nonsense");
            next(|said| matches!(said, Said::Error { .. }));
            assert_eq!(next(|said| matches!(said, Said::Data { block: 2, .. })), server);
            client.say(&ack(2), server);
        }
    });
}

/// A busy server finds both copies in its queue. The client accepts only the port of the first answer.
#[test]
#[ignore = "needs namespaces, ethtool, nft"]
fn a_request_that_is_repeated_before_its_answer_keeps_its_transfer() {
    let room = room(&[]);
    room.folder.publish(&room.published, "one", 600);
    room.folder.publish(&room.published, "other", 3);
    room.client.call(|| {
        for (second, bytes) in [(&b"one"[..], 512), (b"other", 3)] {
            let client = Client::new(PROVISIONER, 0);
            client.ask(&read_request(b"one", &[("tsize", "0")]));
            let first = client.hear().unwrap().1;
            client.ask(&read_request(second, &[("tsize", "0")]));
            // Port 69 answers in order. So after this refusal, it has seen the second request.
            client.ask(b"nonsense");
            let (mut heard, mut ports) = (std::iter::from_fn(|| client.hear()), vec![first]);
            ports.extend(heard.by_ref().take_while(|(_, from)| from.port() != 69).map(|(_, from)| from));
            let server = match second {
                b"one" => first,
                _ => ports
                    .into_iter()
                    .chain(heard.by_ref().map(|(_, from)| from))
                    .find(|from| *from != first)
                    .unwrap(),
            };
            client.say(&ack(0), server);
            let data = heard.find_map(|(said, from)| match said {
                Said::Data { bytes, .. } => Some((bytes.len(), from)),
                _ => None,
            });
            assert_eq!(data, Some((bytes, server)));
        }
    });
}

#[test]
#[ignore = "needs namespaces, ethtool, nft"]
fn blocks_fit_the_wire_whatever_is_asked() {
    let room = room(&[]);
    let bytes = room.folder.publish(&room.published, "matrix", 300_000);
    // 37,501 blocks, one at a time, would show no more than 1,000.
    let few_bytes = room.folder.publish(&room.published, "matrix8", 8_000);
    let mut cases = 0;
    for blksize in ["8", "512", "1024", "1428", "1468", "8192", "65464"] {
        for windowsize in [None, Some("1"), Some("4"), Some("16"), Some("64"), Some("65535")] {
            for tsize in [None, Some("0")] {
                for timeout in ["1", "255"] {
                    let (name, expected) =
                        if blksize == "8" { ("matrix8", &few_bytes) } else { ("matrix", &bytes) };
                    let mut wanted = vec![("blksize", blksize)];
                    wanted.extend(windowsize.map(|value| ("windowsize", value)));
                    wanted.extend(tsize.map(|value| ("tsize", value)));
                    wanted.push(("timeout", timeout));
                    let got = room.client.run(move || Client::new(PROVISIONER, 0).get(name, &wanted));
                    assert!(got.join().unwrap() == *expected, "{blksize} {windowsize:?} {tsize:?} {timeout}");
                    cases += 1;
                }
            }
        }
    }
    assert_eq!(cases, 168);
    // An interface with jumbo frames still sends no block that is too large for a ROM with 1500 bytes.
    must(room.lan.provisioner().command("ip").args(["link", "set", "eth0", "mtu", "9000"]));
    let largest = room.client.run(|| {
        let client = Client::new(PROVISIONER, 0);
        client.ask(&read_request(b"matrix", &[("blksize", "65464")]));
        client.hear().expect("an answer").0
    });
    assert_eq!(largest.join().unwrap(), Said::Oack(vec![("blksize".into(), "1468".into())]));
}

#[test]
#[ignore = "needs namespaces, ethtool, nft"]
fn a_rom_that_adds_bytes_of_the_dhcp_packet_to_the_name_gets_its_file() {
    let mut room = room(&[]);
    room.folder.publish(&room.published, "boot.efi", 100);
    let answers = room.client.call(|| {
        [&b"boot.efia\x11"[..], b"boot.efi\xff", b"other.efi\xff"].map(|name| {
            let client = Client::new(PROVISIONER, 0);
            client.ask(&read_request(name, &[]));
            client.hear().expect("an answer").0
        })
    });
    assert!(
        matches!(answers, [Said::Data { .. }, Said::Data { .. }, Said::Error { code: 1, .. }]),
        "{answers:?}"
    );
    room.servers.wait_for(
        |event| matches!(&event.what, BootEventKind::FileRefused { name, .. } if name == r"other.efi\xff"),
    );
}
