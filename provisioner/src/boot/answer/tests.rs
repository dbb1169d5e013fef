use super::*;
use crate::boot::{
    event::{BootEventKind, boot_events},
    firmware::recognise,
    table::DeclaredMachine,
};
use proptest::prelude::*;

const SERVER: Ipv4Addr = Ipv4Addr::new(10, 77, 0, 1);
const X64: Mac = Mac([0x52, 0x54, 0, 0, 0, 0x11]);
const ARM64: Mac = Mac([0x52, 0x54, 0, 0, 0, 0x21]);
const KEEPER: Mac = Mac([0x52, 0x54, 0, 0, 0, 0x22]);
const QUIRKY: Mac = Mac([0x52, 0x54, 0, 0, 0, 0x31]);
const INSTALLED: Mac = Mac([0x52, 0x54, 0, 0, 0, 0x12]);
const STRANGER: Mac = Mac([0x52, 0x54, 0, 0, 0, 0x99]);

fn answer(packet: &Packet, port: Port, table: &BootTable, server: Ipv4Addr) -> Result<Reply, IgnoreReason> {
    super::answer(packet, recognise(&packet.options), port, table, SocketAddrV4::new(server, 80))
}

fn table() -> BootTable {
    let ours = |image: Option<&str>| System::Muster { image: image.map(|name| BootFile::new(name).unwrap()) };
    let machine = |node: &str, system, pxe_mode| DeclaredMachine {
        node: node.parse().unwrap(),
        system,
        pxe_mode,
        http: true,
    };
    BootTable {
        machines: [
            (X64, machine("mini-pc-1", ours(None), PxeMode::Binl)),
            (ARM64, machine("dgx-spark-1", ours(None), PxeMode::Binl)),
            (KEEPER, machine("dgx-spark-2", System::Keep, PxeMode::Binl)),
            (QUIRKY, machine("rtx-host", ours(None), PxeMode::Bypass)),
            (INSTALLED, machine("mini-pc-2", ours(Some("boot-old.efi")), PxeMode::Binl)),
        ]
        .into(),
        images: [
            (Arch::X86_64, BootFile::new("boot-x86_64.efi").unwrap()),
            (Arch::Aarch64, BootFile::new("boot-aarch64.efi").unwrap()),
        ]
        .into(),
        discovery: None,
    }
}

fn ask(mac: Mac, message: MessageType, class: &[u8], arch: u8) -> Packet {
    let mut packet = Packet::new(Op::Request, 0xfeed, mac);
    packet.broadcast = true;
    packet
        .options
        .set_message(message)
        .set(code::VENDOR_CLASS, class)
        .set(code::ARCHITECTURE, &[0, arch])
        .set(code::MACHINE_ID, &[7; 17]);
    packet
}

fn discover(mac: Mac, arch: u8) -> Packet {
    ask(mac, MessageType::Discover, b"PXEClient:Arch:00007:UNDI:003016", arch)
}

fn request4011(mac: Mac, arch: u8) -> Packet {
    let mut packet = ask(mac, MessageType::Request, b"PXEClient:Arch:00007:UNDI:003016", arch);
    packet.ciaddr = Ipv4Addr::new(10, 77, 0, 111);
    packet
}

fn replied(packet: &Packet, port: Port) -> Reply {
    answer(packet, port, &table(), SERVER).unwrap()
}

fn ignored(packet: &Packet, port: Port) -> IgnoreReason {
    answer(packet, port, &table(), SERVER).unwrap_err()
}

#[test]
fn a_discover_is_offered_its_file_without_option_43() {
    for (mac, arch, file) in
        [(X64, 7, "boot-x86_64.efi"), (X64, 9, "boot-x86_64.efi"), (ARM64, 11, "boot-aarch64.efi")]
    {
        let Reply { packet, to, .. } = replied(&discover(mac, arch), Port::Dhcp);
        assert_eq!(to, Destination::Everybody);
        assert_eq!((packet.op, packet.xid, packet.mac), (Op::Reply, 0xfeed, mac));
        assert_eq!(packet.options.message(), Some(MessageType::Offer));
        // A proxy gives no address. With one, EDK2 would take us for the DHCP server.
        assert!(packet.yiaddr.is_unspecified() && packet.ciaddr.is_unspecified());
        assert_eq!(packet.options.bytes(code::VENDOR), None);
        assert_eq!(packet.options.bytes(code::VENDOR_CLASS), Some(&b"PXEClient"[..]));
        assert_eq!(packet.options.text(code::BOOT_FILE), Some(file));
        assert_eq!(packet.file.as_bytes(), file.as_bytes());
        assert_eq!(packet.options.text(code::TFTP_SERVER), Some("10.77.0.1"));
        assert_eq!((packet.siaddr, packet.options.address(code::SERVER_ID)), (SERVER, Some(SERVER)));
        assert_eq!(packet.options.bytes(code::MACHINE_ID), Some(&[7; 17][..]));
        assert!(packet.broadcast);
    }
}

#[test]
fn a_request_on_4011_is_acknowledged_to_its_sender() {
    let Reply { packet, to, .. } = replied(&request4011(ARM64, 11), Port::Boot);
    assert_eq!(to, Destination::Sender);
    assert_eq!(packet.options.message(), Some(MessageType::Ack));
    assert_eq!(packet.options.text(code::BOOT_FILE), Some("boot-aarch64.efi"));
    assert_eq!(packet.ciaddr, Ipv4Addr::new(10, 77, 0, 111));
    assert_eq!(packet.options.bytes(code::VENDOR), None);
}

#[test]
fn a_request_on_4011_without_an_address_is_answered_to_everybody() {
    let mut packet = request4011(X64, 7);
    packet.ciaddr = Ipv4Addr::UNSPECIFIED;
    assert_eq!(replied(&packet, Port::Boot).to, Destination::Everybody);
}

#[test]
fn a_rom_that_reads_names_up_to_a_zero_byte_gets_the_right_ones() {
    let sent = replied(&request4011(X64, 7), Port::Boot).packet.encode();
    for (option, name) in [(code::BOOT_FILE, "boot-x86_64.efi"), (code::TFTP_SERVER, "10.77.0.1")] {
        let head = [&[option, u8::try_from(name.len()).unwrap()], name.as_bytes()].concat();
        let at = sent.windows(head.len()).position(|bytes| bytes == head).unwrap();
        let read = sent[at + 2..].split(|byte| *byte == 0).next().unwrap();
        assert_eq!(read, name.as_bytes(), "option {option}");
    }
}

#[test]
fn with_the_quirk_the_offer_is_enough() {
    let offer = replied(&discover(QUIRKY, 7), Port::Dhcp).packet;
    assert_eq!(offer.options.bytes(code::VENDOR), Some(&[6, 1, 8, 255][..]));
    assert_eq!(offer.options.text(code::BOOT_FILE), Some("boot-x86_64.efi"));
}

#[test]
fn http_boot_is_offered_a_url_and_its_own_class() {
    let packet = ask(X64, MessageType::Discover, b"HTTPClient:Arch:00016:UNDI:003000", 16);
    let offer = replied(&packet, Port::Dhcp).packet;
    assert_eq!(offer.options.text(code::BOOT_FILE), Some("http://10.77.0.1/boot/boot-x86_64.efi"));
    assert_eq!(offer.options.bytes(code::VENDOR_CLASS), Some(&b"HTTPClient"[..]));
    let packet = ask(QUIRKY, MessageType::Discover, b"HTTPClient:Arch:00019:UNDI:003000", 19);
    let offer = replied(&packet, Port::Dhcp).packet;
    assert_eq!(offer.options.text(code::BOOT_FILE), Some("http://10.77.0.1/boot/boot-aarch64.efi"));
    assert_eq!(offer.options.bytes(code::VENDOR), None, "the PXE quirk is not for HTTP");
}

#[test]
fn firmware_that_fails_with_http_boots_by_pxe() {
    let mut table = table();
    table.machines.get_mut(&X64).unwrap().http = false;
    let http = ask(X64, MessageType::Discover, b"HTTPClient:Arch:00016:UNDI:003000", 16);
    assert_eq!(answer(&http, Port::Dhcp, &table, SERVER), Err(IgnoreReason::NoHttp));
    assert!(answer(&discover(X64, 7), Port::Dhcp, &table, SERVER).is_ok());
}

#[test]
fn an_installed_machine_gets_the_image_of_its_marker() {
    assert_eq!(replied(&discover(INSTALLED, 7), Port::Dhcp).file.as_str(), "boot-old.efi");
}

#[test]
fn a_rom_without_a_guid_still_boots() {
    let mut packet = discover(X64, 7);
    packet.options.take(code::MACHINE_ID);
    assert_eq!(replied(&packet, Port::Dhcp).packet.options.bytes(code::MACHINE_ID), None);
    packet.options.set(code::MACHINE_ID, &[9; 600]);
    let offer = replied(&packet, Port::Dhcp).packet;
    assert_eq!(offer.options.bytes(code::MACHINE_ID), None, "a giant one is not echoed");
}

#[test]
fn everybody_else_is_ignored_with_a_reason() {
    let change = |change: fn(&mut Packet)| {
        let mut packet = discover(X64, 7);
        change(&mut packet);
        packet
    };
    let with_class = |class: &[u8]| ask(X64, MessageType::Discover, class, 7);
    let relay = Ipv4Addr::new(192, 0, 2, 1);
    let cases: Vec<(&str, Packet, IgnoreReason)> = vec![
        ("a server's packet", change(|p| p.op = Op::Reply), IgnoreReason::NotRequest),
        ("a laptop", change(|p| drop(p.options.take(code::VENDOR_CLASS))), IgnoreReason::NotNetbooting),
        ("dhclient with a class", with_class(b"dhcpcd-9.4"), IgnoreReason::NotNetbooting),
        ("a look-alike", with_class(b"PXEClientX"), IgnoreReason::NotNetbooting),
        (
            "no architecture",
            change(|p| {
                p.options.take(code::ARCHITECTURE);
                p.options.set(code::VENDOR_CLASS, b"PXEClient");
            }),
            IgnoreReason::NotNetbooting,
        ),
        (
            "a group address",
            change(|p| p.mac.0[0] |= 1),
            IgnoreReason::BadMac(Mac([0x53, 0x54, 0, 0, 0, 0x11])),
        ),
        ("no address", change(|p| p.mac = Mac([0; 6])), IgnoreReason::BadMac(Mac([0; 6]))),
        ("everybody's address", change(|p| p.mac = Mac([255; 6])), IgnoreReason::BadMac(Mac([255; 6]))),
        ("a relay", change(|p| p.giaddr = Ipv4Addr::new(192, 0, 2, 1)), IgnoreReason::Relayed(relay)),
        ("BOOTP", change(|p| drop(p.options.take(code::MESSAGE_TYPE))), IgnoreReason::NoMessage),
        ("a BIOS", discover(X64, 0), IgnoreReason::NoUefi),
        ("IA32 UEFI", discover(X64, 6), IgnoreReason::Architecture(6)),
        ("arm32 UEFI", discover(X64, 10), IgnoreReason::Architecture(10)),
        ("a stranger", discover(STRANGER, 7), IgnoreReason::Undeclared),
        ("a machine that keeps its system", discover(KEEPER, 11), IgnoreReason::Keeps),
    ];
    for (name, packet, why) in &cases {
        assert_eq!(ignored(packet, Port::Dhcp), *why, "{name}");
    }
    for message in [MessageType::Request, MessageType::Release, MessageType::Offer] {
        assert_eq!(ignored(&ask(X64, message, b"PXEClient", 7), Port::Dhcp), IgnoreReason::NotOurs(message));
    }
    assert_eq!(ignored(&discover(X64, 7), Port::Boot), IgnoreReason::NotOurs(MessageType::Discover));
    assert_eq!(ignored(&request4011(KEEPER, 11), Port::Boot), IgnoreReason::Keeps);
    assert_eq!(ignored(&request4011(STRANGER, 7), Port::Boot), IgnoreReason::Undeclared);
    let http = ask(X64, MessageType::Request, b"HTTPClient", 16);
    assert_eq!(ignored(&http, Port::Boot), IgnoreReason::NotOurs(MessageType::Request));
    let mut other = request4011(X64, 7);
    other.options.set_address(code::SERVER_ID, Ipv4Addr::new(10, 77, 0, 2));
    assert_eq!(ignored(&other, Port::Boot), IgnoreReason::OtherServer(Ipv4Addr::new(10, 77, 0, 2)));
}

#[test]
fn without_an_image_nothing_is_offered() {
    let table = BootTable { images: Default::default(), ..table() };
    let verdict = answer(&discover(X64, 7), Port::Dhcp, &table, SERVER);
    assert_eq!(verdict, Err(IgnoreReason::NoImage(Arch::X86_64)));
}

#[test]
fn only_netbooting_clients_appear_in_the_timeline() {
    let heard = |packet: &Packet, port| {
        boot_events(packet, recognise(&packet.options), port, &answer(packet, port, &table(), SERVER))
    };
    let firmware = Firmware { method: BootMethod::Pxe, arch: FirmwareArch::Uefi(Arch::X86_64) };
    assert_eq!(
        heard(&discover(X64, 7), Port::Dhcp),
        [
            BootEventKind::DhcpDiscover { firmware },
            BootEventKind::DhcpOffer { file: "boot-x86_64.efi".into() }
        ]
    );
    assert_eq!(
        heard(&discover(STRANGER, 7), Port::Dhcp),
        [BootEventKind::DhcpDiscover { firmware }, BootEventKind::Ignored { why: IgnoreReason::Undeclared }]
    );
    assert_eq!(
        heard(&request4011(X64, 7), Port::Boot),
        [
            BootEventKind::Request4011 { ciaddr: Ipv4Addr::new(10, 77, 0, 111) },
            BootEventKind::Ack4011 { file: "boot-x86_64.efi".into() }
        ]
    );
    let mut lease = ask(X64, MessageType::Request, b"PXEClient", 7);
    let (server, address) = (Ipv4Addr::new(10, 77, 0, 2), Ipv4Addr::new(10, 77, 0, 111));
    lease.options.set_address(code::SERVER_ID, server).set_address(code::REQUESTED_ADDRESS, address);
    assert_eq!(
        heard(&lease, Port::Dhcp),
        [BootEventKind::DhcpRequest { server: Some(server), address: Some(address) }]
    );
    let mut laptop = discover(X64, 7);
    laptop.options.take(code::VENDOR_CLASS);
    assert_eq!(heard(&laptop, Port::Dhcp), []);
}

proptest! {
    /// Whatever the packet contains: only a declared machine that boots over the network is answered. The
    /// answer gives no address, is longer than the request only by the names that we add, and can be decoded.
    #[test]
    fn an_answer_is_always_valid(
        changes in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 0..6),
        mac in prop::sample::select(vec![X64, ARM64, KEEPER, QUIRKY, STRANGER]),
        arch in 0..20u8,
        on4011 in any::<bool>(),
    ) {
        let (packet, port) =
            if on4011 { (request4011(mac, arch), Port::Boot) } else { (discover(mac, arch), Port::Dhcp) };
        let mut bytes = packet.encode();
        for (at, byte) in changes {
            let at = at.index(bytes.len());
            bytes[at] = byte;
        }
        let Ok(packet) = Packet::decode(&bytes) else { return Ok(()) };
        if let Ok(reply) = answer(&packet, port, &table(), SERVER) {
            prop_assert!(recognise(&packet.options).is_some());
            prop_assert!([X64, ARM64, QUIRKY, INSTALLED].contains(&packet.mac));
            prop_assert!(reply.packet.yiaddr.is_unspecified());
            let sent = reply.packet.encode();
            prop_assert!(sent.len() <= 548, "{} bytes", sent.len());
            prop_assert_eq!(Packet::decode(&sent), Ok(reply.packet));
        }
    }
}

#[test]
fn a_discovery_window_answers_new_strangers_and_no_machine_that_keeps_its_system() {
    let in_window = |mac, arch, except: &[Mac]| {
        let except = except.iter().copied().collect();
        let discovery = Some(crate::boot::table::DiscoveryTable { archs: vec![Arch::X86_64], except });
        let [by_pxe, by_http] = [BootMethod::Pxe, BootMethod::Http].map(|method| {
            let firmware = Firmware { method, arch: FirmwareArch::Uefi(arch) };
            file(mac, firmware, &BootTable { discovery: discovery.clone(), ..table() })
        });
        assert_eq!(by_pxe, by_http);
        by_pxe.map(|file| file.to_string())
    };
    let (new, old) = (Arch::X86_64, Arch::Aarch64);
    assert_eq!(in_window(STRANGER, new, &[]).unwrap(), "boot-x86_64.efi");
    assert_eq!(in_window(STRANGER, new, &[STRANGER]), Err(IgnoreReason::Discovered));
    assert_eq!(in_window(STRANGER, old, &[]), Err(IgnoreReason::OldAgent(old)));
    assert_eq!(in_window(KEEPER, new, &[]), Err(IgnoreReason::Keeps));
    assert!(in_window(X64, old, &[X64]).is_ok(), "a declared machine is always answered");
}
