//! Tests the DHCP proxy on a LAN with another DHCP server: who is answered, and that others get no answer.

use crate::support::boot_servers::Servers;
use crate::support::lan::{HostExt, QuietLan, kept};
use crate::support::pxe;
use muster::boot::{
    answer::IgnoreReason,
    event::BootEventKind,
    firmware::{BootMethod, Firmware, FirmwareArch},
    published::Published,
    table::{BootFile, BootTable, DeclaredMachine, PxeMode, System},
};
use muster_protocol::{
    dhcp::{MessageType, code},
    ids::{Arch, Mac},
};
use netns::must;
use rig::images::noise;
use rig::lan::PROVISIONER;
use std::{
    net::Ipv4Addr,
    process::{Command, Stdio},
    time::Duration,
};

fn table(machines: &[(Mac, PxeMode)]) -> BootTable {
    let declared = |(n, (mac, path)): (usize, &(Mac, PxeMode))| {
        let node = format!("mini-pc-{n}").parse().unwrap();
        (*mac, DeclaredMachine { node, system: System::Muster { image: None }, pxe_mode: *path, http: true })
    };
    BootTable {
        machines: machines.iter().enumerate().map(declared).collect(),
        images: [
            (Arch::X86_64, BootFile::new("boot-x86_64.efi").unwrap()),
            (Arch::Aarch64, BootFile::new("boot-aarch64.efi").unwrap()),
        ]
        .into(),
        discovery: None,
    }
}

#[test]
#[ignore = "needs namespaces, ethtool, nft, dnsmasq"]
fn a_declared_machine_is_answered_by_broadcast_and_on_4011() {
    let lan = QuietLan::with(&["dnsmasq", "ss"]);
    let ours = lan.provisioner();
    let client = lan.add_host(150);
    lan.start_dhcp(&[]).unwrap();
    let mut servers = Servers::start(ours, table(&[(client.mac(), PxeMode::Binl)]), &Published::default());

    let offer =
        pxe::offer(&client, &pxe::edk2(client.mac(), MessageType::Discover), PROVISIONER).expect("an offer");
    assert_eq!(offer.options.message(), Some(MessageType::Offer));
    assert_eq!((offer.yiaddr, offer.options.bytes(code::VENDOR)), (Ipv4Addr::UNSPECIFIED, None));
    servers.wait_for(|event| {
        let firmware = Firmware { method: BootMethod::Pxe, arch: FirmwareArch::Uefi(Arch::X86_64) };
        event.mac == Some(client.mac()) && event.what == BootEventKind::DhcpDiscover { firmware }
    });

    let mut request = pxe::edk2(client.mac(), MessageType::Request);
    request.ciaddr = Ipv4Addr::new(10, 77, 0, 150);
    // EDK2 asks from port 4011, other ROMs from 68.
    for port in [4011, 68] {
        let ack = pxe::ask_4011(&client, &request, offer.options.address(code::SERVER_ID).unwrap(), port)
            .expect("an acknowledgement");
        assert_eq!(ack.options.message(), Some(MessageType::Ack));
        assert_eq!(ack.options.text(code::BOOT_FILE), Some("boot-x86_64.efi"));
    }
    servers.wait_for(|event| event.what == BootEventKind::Request4011 { ciaddr: request.ciaddr });
    servers.wait_for(|event| event.what == BootEventKind::Ack4011 { file: "boot-x86_64.efi".into() });

    // A ROM without an address asks by broadcast, and is answered by broadcast.
    let mut homeless = pxe::edk2(client.mac(), MessageType::Request);
    homeless.options.set_address(code::SERVER_ID, PROVISIONER);
    assert!(pxe::ask_4011(&client, &homeless, PROVISIONER, 68).is_some());
}

#[test]
#[ignore = "needs namespaces, ethtool, nft"]
fn bad_packets_do_not_end_the_server() {
    let lan = QuietLan::with(&[]);
    let (ours, client) = (lan.provisioner(), lan.add_host(150));
    let _servers = Servers::start(ours, table(&[(client.mac(), PxeMode::Bypass)]), &Published::default());
    let discover = pxe::edk2(client.mac(), MessageType::Discover);
    let before = pxe::offer(&client, &discover, PROVISIONER).expect("an offer");
    assert_eq!(before.options.bytes(code::VENDOR), Some(&[6, 1, 8, 255][..]));

    // 10,000 changed packets (fixed seed), some of them longer than this link allows.
    let luck = noise(10_000 * 16, 0);
    let mutants = luck.chunks(16).map(|luck| {
        let mut bytes = discover.encode();
        for change in luck[..12].chunks(3) {
            let at = usize::from(u16::from_be_bytes([change[0], change[1]])) % bytes.len();
            bytes[at] = change[2];
        }
        match luck[12] {
            0..64 => bytes.truncate(usize::from(luck[13]) * 2),
            64..72 => bytes.resize(1400 + usize::from(luck[13]) * 32, luck[14]),
            _ => {}
        }
        bytes
    });
    let replies = pxe::broadcast(&client, mutants.collect(), Duration::from_millis(500));
    for (_, reply) in &replies {
        assert_eq!((reply.mac, reply.yiaddr), (client.mac(), Ipv4Addr::UNSPECIFIED));
    }
    assert_eq!(pxe::offer(&client, &discover, PROVISIONER), Some(before), "the same answer as before");
}

#[test]
#[ignore = "slow; needs namespaces, ethtool, nft, dnsmasq, dhclient, udhcpc, tcpdump"]
fn other_clients_get_no_answer_for_thirty_seconds() {
    let lan = QuietLan::with(&["dnsmasq", "ss", "dhclient", "udhcpc", "tcpdump", "timeout"]);
    let ours = lan.provisioner();
    let [laptop, gadget, stranger, keeper, declared] =
        [3, 4, 5, 6, 7].map(|n| lan.add_host_without_address(n));
    lan.start_dhcp(&[]).unwrap();
    let mut table = table(&[
        (declared.mac(), PxeMode::Binl),
        (laptop.mac(), PxeMode::Binl),
        (keeper.mac(), PxeMode::Binl),
    ]);
    // A declared machine whose running system asks for an address does not boot over the network, either.
    table.machines.get_mut(&keeper.mac()).unwrap().system = System::Keep;
    let mut servers = Servers::start(ours, table, &Published::default());

    let capture = kept("silence.pcap");
    let mut tcpdump = lan.hub().command("timeout");
    let mut tcpdump = tcpdump
        .args(["30", "tcpdump", "-i", "br0", "-U", "-n", "-w"])
        .arg(&capture)
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let mut ready = String::new();
    std::io::BufRead::read_line(&mut std::io::BufReader::new(tcpdump.stderr.as_mut().unwrap()), &mut ready)
        .unwrap();
    assert!(ready.contains("listening"), "{ready}");

    let lease = lan.folder.path("dhclient.lease");
    let pid = lan.folder.path("dhclient.pid");
    let (lease, pid) = (lease.display().to_string(), pid.display().to_string());
    let _laptop = laptop.start("dhclient", &["-d", "-sf", "/bin/true", "-lf", &lease, "-pf", &pid, "eth0"]);
    let _gadget = gadget.start("udhcpc", &["-f", "-i", "eth0", "-s", "/bin/true"]);
    let class = ["-V", "PXEClient:Arch:00007:UNDI:003016", "-x", "0x5d:0007"];
    // One after the other, because `wait_for` discards the events that come before the wanted one.
    let _clients =
        [(&stranger, IgnoreReason::Undeclared), (&keeper, IgnoreReason::Keeps)].map(|(host, why)| {
            let client =
                host.start("udhcpc", &[&["-f", "-i", "eth0", "-s", "/bin/true"][..], &class].concat());
            let ignored = BootEventKind::Ignored { why };
            servers.wait_for(|event| event.mac == Some(host.mac()) && event.what == ignored);
            client
        });
    assert!(tcpdump.wait().is_ok());

    let read = |filter: &str| {
        let mut tcpdump = Command::new("tcpdump");
        must(tcpdump.args(["-n", "-e", "-r"]).arg(&capture).arg(filter))
    };
    assert_eq!(read(&format!("udp and ether src {}", ours.mac())), "", "silence; see {}", capture.display());
    let heard = read("udp dst port 67");
    for host in [&laptop, &gadget, &stranger, &keeper] {
        assert!(heard.contains(&host.mac().to_string()), "{} asked", host.mac());
    }
    let leases = lan.leases();
    for host in [&laptop, &gadget, &stranger] {
        assert!(
            leases.contains(&host.mac().to_string()),
            "{} has a lease from the other server: {leases}",
            host.mac()
        );
    }
    // The server was running all the time.
    assert!(pxe::offer(&declared, &pxe::edk2(declared.mac(), MessageType::Discover), PROVISIONER).is_some());
}

#[test]
#[ignore = "needs namespaces, ethtool, nft"]
fn sockets_follow_an_interface_that_comes_back() {
    let lan = QuietLan::with(&[]);
    let (ours, client) = (lan.provisioner(), lan.add_host(150));
    let _servers = Servers::start(ours, table(&[(client.mac(), PxeMode::Binl)]), &Published::default());
    let discover = pxe::edk2(client.mac(), MessageType::Discover);
    assert!(pxe::offer(&client, &discover, PROVISIONER).is_some());
    lan.replug_provisioner();
    assert!(pxe::offer(&client, &discover, PROVISIONER).is_some());
}
