//! Tests the HTTP server with requests as firmware and agents send them, and with invalid ones.

use crate::support::boot_servers::{self, Room};
use crate::support::lan::HostExt;
use crate::support::read_head;
use muster::boot::event::BootEventKind;
use muster_protocol::ids::Digest;
use netns::{Netns, must};
use rig::images::noise;
use rig::lan::PROVISIONER;
use std::{
    io::{Read, Write},
    net::{Shutdown, TcpStream},
    time::Duration,
};

/// Also returns the boot file, which is served by its name and by its digest.
fn room(tools: &[&str]) -> (Room, Vec<u8>) {
    let room = boot_servers::room(tools);
    let bytes = room.folder.publish(&room.published, "boot-x86_64.efi", 3_000_001);
    let digest = Digest::of(&bytes);
    room.published.publish(&digest.to_string(), &room.folder.path("boot-x86_64.efi"), 3_000_001, digest);
    room.folder.publish(&room.published, "empty.efi", 0);
    (room, bytes)
}

/// Sends `request` on a new connection, and returns everything until the server closes it.
fn say(client: &Netns, request: impl Into<Vec<u8>>) -> String {
    let request = request.into();
    let answer = client.call(move || {
        let mut stream = TcpStream::connect((PROVISIONER, 80)).unwrap();
        stream.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
        // The server may close the connection before it has read a request that is too long.
        let _ = stream.write_all(&request);
        let _ = stream.shutdown(Shutdown::Write);
        let mut answer = Vec::new();
        let _ = stream.read_to_end(&mut answer);
        answer
    });
    String::from_utf8_lossy(&answer).into_owned()
}

#[test]
#[ignore = "needs namespaces, ethtool, nft"]
fn firmware_asks_the_size_and_then_for_the_file_on_one_connection() {
    let (mut room, bytes) = room(&[]);
    let got = room.client.call(|| {
        let mut stream = TcpStream::connect((PROVISIONER, 80)).unwrap();
        let ask = |method: &str| {
            format!("{method} /boot/boot-x86_64.efi HTTP/1.1\r\nHost: 10.77.0.1\r\nUser-Agent: UefiHttpBoot/1.0\r\n\r\n")
        };
        stream.write_all(ask("HEAD").as_bytes()).unwrap();
        let first = read_head(&mut stream).unwrap();
        assert!(first.contains("Content-Type: application/efi\r\nContent-Length: 3000001\r\n"), "{first}");
        stream.write_all(ask("GET").as_bytes()).unwrap();
        assert_eq!(read_head(&mut stream).unwrap(), first);
        let mut file = vec![0; 3_000_001];
        stream.read_exact(&mut file).unwrap();
        file
    });
    assert!(got == bytes);
    room.servers.wait_for(|event| event.what == BootEventKind::HttpStart { name: "boot-x86_64.efi".into() });
    room.servers.wait_for(|event| matches!(event.what, BootEventKind::HttpDone { bytes: 3_000_001, .. }));
}

#[test]
#[ignore = "needs namespaces, ethtool, nft, curl"]
fn ranges_give_their_bytes_at_any_offset() {
    let (room, bytes) = room(&["curl"]);
    let url = format!("http://10.77.0.1/artifact/{}", Digest::of(&bytes));
    let luck = noise(200 * 4, 0);
    // 200 ranges in one run of curl, each into a file of its own.
    let mut curl = room.client.command("curl");
    curl.args(["-sS", "--fail"]);
    let mut expected = Vec::new();
    for (n, luck) in luck.chunks(4).enumerate() {
        let first = u32::from_le_bytes([luck[0], luck[1], luck[2], 0]) as usize % bytes.len();
        let last = first + usize::from(luck[3]) * 300;
        let to = room.folder.path(&format!("range-{n}"));
        if n > 0 {
            curl.arg("--next").args(["-sS", "--fail"]);
        }
        curl.args(["-r", &format!("{first}-{last}"), "-o"]).arg(&to).arg(&url);
        expected.push((to, first..(last + 1).min(bytes.len())));
    }
    must(&mut curl);
    for (to, range) in expected {
        assert!(std::fs::read(to).unwrap() == bytes[range.clone()], "{range:?}");
    }
    let resumed = room.folder.path("resumed");
    std::fs::write(&resumed, &bytes[..1_234_567]).unwrap();
    must(room.client.command("curl").args(["-sS", "--fail", "-C", "-", "-o"]).arg(&resumed).arg(&url));
    assert!(std::fs::read(resumed).unwrap() == bytes);
}

#[test]
#[ignore = "needs namespaces, ethtool, nft"]
fn each_request_gets_the_right_status() {
    let (room, bytes) = room(&[]);
    let digest = Digest::of(&bytes);
    let get = |path: &str, headers: &str| {
        format!("GET {path} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n{headers}\r\n")
    };
    let cases: Vec<(String, &str)> = vec![
        (get("/boot/boot-x86_64.efi", "Range: bytes=3000001-\r\n"), "416"),
        (get("/boot/boot-x86_64.efi", &format!("If-None-Match: \"{digest}\"\r\n")), "304"),
        (get("/boot/empty.efi", ""), "200"),
        (get("/boot/other.efi", ""), "404"),
        (get("/", ""), "404"),
        (get("//boot/boot-x86_64.efi", ""), "404"),
        (get("/boot/../boot/boot-x86_64.efi", ""), "404"),
        (get("/boot/%2e%2e/etc/passwd.efi", ""), "404"),
        (get("/boot/../../../../etc/passwd", ""), "404"),
        (get("/artifact/../../etc/passwd", ""), "404"),
        (get(&format!("/artifact/{}", "0".repeat(64)), ""), "404"),
        (get(&format!("/boot/{digest}"), ""), "404"),
        (get("/boot/boot-x86_64.efi", &format!("X: {}\r\n", "a".repeat(17_000))), "431"),
        (get("/boot/boot-x86_64.efi", &"a: b\r\n".repeat(100)), "431"),
        ("POST /boot/boot-x86_64.efi HTTP/1.1\r\nContent-Length: 3\r\n\r\nabc".into(), "405"),
        ("PUT /boot/new.efi HTTP/1.1\r\nContent-Length: 0\r\nConnection: close\r\n\r\n".into(), "405"),
        ("GET / HTTP/2.0\r\n\r\n".into(), "400"),
        ("hello\r\n\r\n".into(), "400"),
        ("\0\0\0\0".into(), "400"),
    ];
    for (request, status) in cases {
        let answer = say(&room.client, request.as_str());
        let line = request.lines().next().unwrap_or_default();
        assert!(answer.starts_with(&format!("HTTP/1.1 {status} ")), "{line:.80}: {answer:.200}");
    }
    // An empty request gets no answer.
    assert_eq!(say(&room.client, ""), "");
}

#[test]
#[ignore = "needs namespaces, ethtool, nft"]
fn ten_thousand_requests_in_a_row_are_answered_in_order() {
    let (room, _) = room(&[]);
    let one = "HEAD /boot/boot-x86_64.efi HTTP/1.1\r\nHost: x\r\n\r\n";
    let answers = room.client.call(move || {
        let mut stream = TcpStream::connect((PROVISIONER, 80)).unwrap();
        let mut writer = stream.try_clone().unwrap();
        let writing = std::thread::spawn(move || {
            writer.write_all(one.repeat(10_000).as_bytes()).unwrap();
            writer.shutdown(Shutdown::Write).unwrap();
        });
        let mut answers = String::new();
        stream.read_to_string(&mut answers).unwrap();
        writing.join().unwrap();
        answers.matches("HTTP/1.1 200 OK\r\n").count()
    });
    assert_eq!(answers, 10_000);
}

#[test]
#[ignore = "needs namespaces, ethtool, nft, curl"]
fn five_hundred_slow_clients_do_not_keep_fifty_from_their_file() {
    let (room, bytes) = room(&["curl"]);
    let _slow_clients = room.client.call(|| {
        [(); 500].map(|()| {
            let mut stream = TcpStream::connect((PROVISIONER, 80)).unwrap();
            stream.write_all(b"GET /boot/boot-x86_64.efi HT").unwrap();
            stream
        })
    });
    let running: Vec<_> = (0..50)
        .map(|n| {
            let to = room.folder.path(&format!("fifty-{n}"));
            let mut curl = room.client.command("curl");
            curl.args(["-sS", "--fail", "-o"]).arg(&to).arg("http://10.77.0.1/boot/boot-x86_64.efi");
            (curl.spawn().unwrap(), to)
        })
        .collect();
    for (mut child, to) in running {
        assert!(child.wait().unwrap().success());
        assert!(std::fs::read(to).unwrap() == bytes);
    }
}
