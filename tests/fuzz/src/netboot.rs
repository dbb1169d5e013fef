//! Targets for DHCP, TFTP and HTTP.

use crate::{join, records};
use muster::boot::answer::{Port, answer};
use muster::boot::table::{BootFile, BootTable, DeclaredMachine, PxeMode, System};
use muster::boot::{event::boot_events, firmware::recognise};
use muster::serve::boot_http::{request, response};
use muster::serve::tftp::transfer::{End, Transfer, TransferInput, TransferOutput};
use muster::serve::tftp::{packet as tftp, terms};
use muster_agent::net::dhcp::{DhcpClient, Output};
use muster_protocol::dhcp::{MessageType, Op, Packet, code, datagram};
use muster_protocol::ids::{Arch, Digest, Mac};
use muster_protocol::snapshot::{CHUNK, parse_range};
use std::net::{Ipv4Addr, SocketAddrV4};
use std::sync::LazyLock;
use std::time::{Duration, Instant};

const MAC: Mac = Mac([2, 0, 0, 0, 0, 1]);
const SERVER: Ipv4Addr = Ipv4Addr::new(10, 77, 0, 1);
const FILE_BYTES: u64 = 20_000;

static TABLE: LazyLock<BootTable> = LazyLock::new(|| {
    let (node, system) = ("one".parse().unwrap(), System::Muster { image: None });
    let machine = DeclaredMachine { node, system, pxe_mode: PxeMode::Bypass, http: true };
    let image = BootFile::new("boot.efi").unwrap();
    BootTable { machines: [(MAC, machine)].into(), images: [(Arch::X86_64, image)].into(), discovery: None }
});

pub(crate) fn dhcp_requests() -> Vec<Vec<u8>> {
    let request = |(message, class, architecture): (MessageType, &str, u8)| {
        let mut packet = Packet::new(Op::Request, 1, MAC);
        packet.options.set_message(message).set(code::VENDOR_CLASS, class.as_bytes());
        packet.options.set(code::ARCHITECTURE, &[0, architecture]).set(code::MACHINE_ID, &[0; 17]);
        packet.encode()
    };
    let (pxe, http) = ("PXEClient:Arch:00007:UNDI:003016", "HTTPClient:Arch:00016:UNDI:003001");
    [(MessageType::Discover, pxe, 7), (MessageType::Request, pxe, 7), (MessageType::Discover, http, 16)]
        .map(request)
        .into()
}

pub(crate) fn dhcp_server(input: &[u8]) -> Option<()> {
    let packet = Packet::decode(input).ok()?;
    assert_eq!(Packet::decode(&packet.encode()).as_ref(), Ok(&packet));
    let firmware = recognise(&packet.options);
    let replies = [Port::Dhcp, Port::Boot].map(|port| {
        let verdict = answer(&packet, firmware, port, &TABLE, SocketAddrV4::new(SERVER, u16::MAX));
        boot_events(&packet, firmware, port, &verdict);
        let reply = verdict.ok()?.packet.encode();
        assert!(packet.mac == MAC && reply.len() <= 548, "RFC 2131 §2: every client takes 548 bytes");
        Some(())
    });
    replies.into_iter().flatten().next()
}

pub(crate) fn dhcp_answers() -> Vec<Vec<u8>> {
    let frame = |message| {
        let mut packet = Packet::new(Op::Reply, 0, MAC);
        packet.yiaddr = Ipv4Addr::new(10, 77, 0, 100);
        packet
            .options
            .set_message(message)
            .set(code::SUBNET_MASK, &[255, 255, 255, 0])
            .set(code::HOST_NAME, b"one");
        for code in [code::SERVER_ID, code::ROUTER, code::DNS, code::NTP] {
            packet.options.set_address(code, SERVER);
        }
        for (code, seconds) in
            [(code::LEASE_TIME, 600_u32), (code::RENEWAL_TIME, 300), (code::REBINDING_TIME, 500)]
        {
            packet.options.set(code, &seconds.to_be_bytes());
        }
        datagram::datagram(SERVER, Ipv4Addr::BROADCAST, &packet.encode())
    };
    let [offer, ack, nak] = [MessageType::Offer, MessageType::Ack, MessageType::Nak].map(frame);
    vec![join(&[(0, &offer), (0, &ack), (1, &ack), (2, &nak)])]
}

/// A record is an IP packet. Its tag says how many of the client's timers expire before it. The transaction ID is repaired.
pub(crate) fn dhcp_client(input: &[u8]) -> Option<()> {
    let (mut client, mut now, mut xid, mut bound) = (DhcpClient::new(MAC, 1, 0), 0, 0, None);
    for (timers, frame) in records(input) {
        for _ in 0..timers % 8 {
            now = client.next_deadline().max(now);
            client.expire(now);
            assert!(client.next_deadline() > now, "the client would spin");
        }
        while let Some(output) = client.poll_output() {
            match output {
                Output::Send { packet, .. } => xid = Packet::decode(&packet.encode()).unwrap().xid,
                Output::Bound(lease) => {
                    assert!(lease.renew_secs <= lease.rebind_secs && lease.rebind_secs < lease.lease_secs);
                    bound = Some(());
                }
                Output::Lost => {}
            }
        }
        // `datagram` builds only packets to the server's port, so the seeds have that one.
        if let Some(Ok(packet)) = datagram::payload(frame, datagram::SERVER_PORT).map(Packet::decode) {
            client.handle(now, &Packet { xid, ..packet });
        }
    }
    bound
}

pub(crate) fn tftp_transfers() -> Vec<Vec<u8>> {
    let read = b"\0\x01boot.efi\0octet\0tsize\x000\0blksize\x001468\0windowsize\x004\0";
    let acks = [0, 4, 6, 6, 10, 14].map(|block| [0, 4, 0, block]);
    let acks = acks.iter().map(|ack| (3, ack.as_slice()));
    vec![join(&[(0, read.as_slice())].into_iter().chain(acks).collect::<Vec<_>>())]
}

/// A record is a packet of the client, the first one its request. The tag gives the time before it.
pub(crate) fn tftp(input: &[u8]) -> Option<()> {
    let (mut packets, mut now) = (records(input), Instant::now());
    let tftp::Packet::Read(request) = tftp::decode(packets.next()?.1).ok()? else { return None };
    let terms = terms::agree(&request, FILE_BYTES, 1468);
    let last = FILE_BYTES / u64::from(terms.block) + 1;
    let mut transfer = Transfer::new(now, FILE_BYTES, terms);
    for (wait, packet) in packets {
        now += Duration::from_micros(1 << (wait % 26));
        transfer.expire(now);
        match tftp::decode(packet) {
            Ok(tftp::Packet::Ack(block)) => transfer.handle(now, TransferInput::Ack(block)),
            Ok(tftp::Packet::Error { code, .. }) => transfer.handle(now, TransferInput::Error { code }),
            Ok(tftp::Packet::Read(_)) => transfer.handle(now, TransferInput::SameRequest),
            _ => {}
        }
        match transfer.poll_output() {
            Some(TransferOutput::Blocks { first, count }) => {
                assert!(first >= 1 && (1..=64).contains(&count) && first + u64::from(count) - 1 <= last);
            }
            Some(TransferOutput::End(end)) => return (end == End::Complete).then_some(()),
            Some(TransferOutput::Oack) | None => {}
        }
    }
    None
}

pub(crate) fn http_heads() -> Vec<Vec<u8>> {
    let digest = Digest([1; 32]);
    let heads = [
        "HEAD http://10.77.0.1/boot/boot.efi HTTP/1.0\r\nConnection: keep-alive\r\nContent-Length: 0".into(),
        format!("GET /artifact/{digest} HTTP/1.1\r\nIf-Range: \"{digest}\"\r\nRange: bytes=10-19999"),
        format!(
            "GET /boot/boot.efi HTTP/1.1\r\nIf-None-Match: \"a\", W/\"{digest}\"\r\nTransfer-Encoding: chunked"
        ),
        "GET /boot/boot.efi HTTP/1.1\r\nRange: bytes=-18446744073709551615".into(),
    ];
    heads.map(|head| (head + "\r\n\r\n").into_bytes()).into()
}

/// The provisioner's file server, and the ranges that a node serves. hyper parses all other heads.
pub(crate) fn http(input: &[u8]) -> Option<()> {
    for word in String::from_utf8_lossy(input).split_whitespace() {
        if let Some((first, length)) = parse_range(word, FILE_BYTES) {
            assert!(length <= CHUNK && first + length as u64 <= FILE_BYTES);
        }
    }
    let (request, length) = request::read(input).ok()??;
    assert!(length <= input.len());
    for size in [0, FILE_BYTES, u64::MAX] {
        let body = response::respond(&request, size, Digest([1; 32])).body;
        assert!(body.is_none_or(|(first, count)| first + count <= size));
    }
    request.target.map(drop)
}
