//! Tests what the TFTP server refuses, and that forged packets do no harm.

use crate::support::boot_servers::room;
use crate::support::lan::HostExt;
use crate::support::tftp::{Client, Said, ack, read_request};
use netns::must;
use rig::lan::PROVISIONER;
use std::{net::UdpSocket, time::Duration};

#[test]
#[ignore = "needs namespaces, ethtool, nft"]
fn a_packet_from_the_wrong_port_gets_an_error_and_the_transfer_goes_on() {
    let room = room(&[]);
    let bytes = room.folder.publish(&room.published, "tid", 1_500_000);
    let (got, told) = room.client.call(|| {
        let stranger = Client::new(PROVISIONER, 0);
        let (mut got, mut told) = (Vec::new(), 0);
        Client::new(PROVISIONER, 0).download("tid", &[("blksize", "1468")], None, |block, server| {
            got.extend_from_slice(block);
            // From another port, an error is ignored, and an acknowledgement is answered with error 5.
            stranger.say(b"\0\x05\0\0bye\0", server);
            stranger.say(&ack(1), server);
            let (said, from) = stranger.hear().expect("an answer to the stranger");
            assert!(matches!(said, Said::Error { code: 5, .. }) && from == server, "{said:?}");
            told += 1;
        });
        (got, told)
    });
    assert!(got == bytes);
    assert!(told >= 1000, "{told} injections");
}

#[test]
#[ignore = "needs namespaces, ethtool, nft"]
fn what_is_not_published_is_not_served() {
    let room = room(&[]);
    room.folder.publish(&room.published, "boot.efi", 1000);
    let answers = room.client.call(|| {
        let mut names: Vec<Vec<u8>> = Vec::new();
        let targets =
            ["etc/passwd", "etc/shadow", "proc/self/environ", "dev/zero", "boot.efi", "windows\\win.ini"];
        let ways = r"/ // ../ ../../../../ /../ ./ .// ..\ ..\..\ \
                C:\ C:/ \\10.77.0.1\ %2e%2e/ %252e%252e/ ..%2f ..%c0%af ..;/ ....// file:/// ~/";
        for target in targets {
            names.extend(ways.split_whitespace().map(|way| format!("{way}{target}").into_bytes()));
        }
        for odd in [
            &b""[..],
            b".",
            b"..",
            b"/",
            b"*",
            b"boot.ef?",
            b"BOOT.EFI",
            b"boot.efi ",
            b"boot.efi/",
            b"\xff\xfe",
            b"boot.efi\r\n",
            b"$(id)",
            b"`id`",
            b"|id",
            b"boot.efi%00",
        ] {
            names.push(odd.into());
        }
        for length in [255, 256, 1000] {
            names.push(vec![b'a'; length]);
        }
        assert!(names.len() >= 100);
        let client = Client::new(PROVISIONER, 0);
        names
            .into_iter()
            .map(|name| {
                client.ask(&read_request(&name, &[]));
                let answer = client.hear().expect("a refusal").0;
                (String::from_utf8_lossy(&name).into_owned(), answer)
            })
            .collect::<Vec<_>>()
    });
    for (name, answer) in answers {
        assert!(matches!(answer, Said::Error { code: 1 | 2, .. }), "{name}: {answer:?}");
    }
}

#[test]
#[ignore = "needs namespaces, ethtool, nft, curl"]
fn writes_and_unknown_operations_are_refused() {
    let room = room(&["curl"]);
    let codes = room.client.call(|| {
        let client = Client::new(PROVISIONER, 0);
        let mut codes = Vec::new();
        for bytes in [
            &b"\0\x02new\0octet\0"[..],
            b"\0\x02boot.efi\0netascii\0tsize\x005\0",
            b"\0\x07x",
            b"\xff\xffx",
            b"\0\x01boot.efi",
            b"\0\x01",
            b"\0\x03\0\x01data",
            b"\0\x04\0\x01",
            b"\0\x01a\0netascii\0",
        ] {
            client.ask(bytes);
            match client.hear().expect("an error").0 {
                Said::Error { code, .. } => codes.push(code),
                other => panic!("{other:?}"),
            }
        }
        // Packets that are too short, and errors, are never answered.
        client.socket.set_read_timeout(Some(Duration::from_millis(200))).unwrap();
        client.ask(b"\0\x05\0\x01no\0");
        assert_eq!(client.hear(), None);
        codes
    });
    assert_eq!(codes, [2, 2, 4, 4, 4, 4, 5, 5, 0]);
    let upload = room.folder.path("upload");
    std::fs::write(&upload, b"x").unwrap();
    let mut curl = room.client.command("curl");
    let curl = curl.arg("-sS").arg("-T").arg(&upload).arg("tftp://10.77.0.1/new").output().unwrap();
    assert!(!curl.status.success());
}

#[test]
#[ignore = "needs namespaces, ethtool, nft"]
fn a_client_that_never_acknowledges_gets_three_packets() {
    let room = room(&[]);
    room.folder.publish(&room.published, "forged", 1 << 20);
    let packets = room.client.call(|| {
        let client = Client::new(PROVISIONER, 0);
        client.ask(&read_request(b"forged", &[("blksize", "1468"), ("windowsize", "64")]));
        let first = std::iter::from_fn(|| client.hear()).take(3).count();
        client.socket.set_read_timeout(Some(Duration::from_secs(3))).unwrap();
        first + std::iter::from_fn(|| client.hear()).count()
    });
    assert_eq!(packets, 3);
}

#[test]
#[ignore = "needs namespaces, ethtool, nft"]
fn a_request_that_names_a_source_in_another_network_is_not_answered() {
    let room = room(&[]);
    room.folder.publish(&room.published, "forged", 1 << 20);
    must(room.client.command("ip").args(["addr", "add", "192.0.2.9/32", "dev", "eth0"]));
    must(room.lan.provisioner().command("ip").args(["route", "add", "192.0.2.0/24", "via", "10.77.0.50"]));
    let answered = room.client.run(|| {
        let from = |source: &str, patience| {
            let client = Client { socket: UdpSocket::bind((source, 0)).unwrap(), server: PROVISIONER };
            client.socket.set_read_timeout(Some(Duration::from_secs(patience))).unwrap();
            client.ask(&read_request(b"forged", &[]));
            client.hear().is_some()
        };
        (from("192.0.2.9", 1), from("10.77.0.50", 60))
    });
    assert_eq!(answered.join().unwrap(), (false, true));
}
