//! Finds other DHCP and boot servers. It sends the same question as a new PC that boots over the network.
//!
//! Only DHCPDISCOVER is sent, so no server gives an address away. `muster serve` does not answer, because the
//! MAC address in it is random and in no cluster.toml.

use super::packet::{ETHERNET, EtherType, PacketSocket};
use super::{Finding, FixedAddress};
use crate::store::founding::random;
use muster_protocol::dhcp::datagram::{CLIENT_PORT, datagram, payload};
use muster_protocol::dhcp::{MessageType, Op, Packet, code};
use muster_protocol::ids::Mac;
use std::io;
use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

/// How long to wait for answers. Some servers first check for three seconds whether an address is free.
const WAIT: Duration = Duration::from_millis(3500);

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Offer {
    pub(super) server: Ipv4Addr,
    pub(super) address: Option<Ipv4Addr>,
    /// The boot file that it names. Empty if it only says that it is a boot server.
    pub(super) boot: Option<String>,
}

/// Asks for an address: first for the lowest of `wanted`, then for the highest. A server offers an
/// address if it is in its range.
pub(super) fn ask(interface: &str, wanted: &[Ipv4Addr]) -> io::Result<Vec<Offer>> {
    let socket = PacketSocket::open(interface, EtherType::Ipv4, &[CLIENT_PORT])?;
    let [a, b, c, d, e, xid @ ..] = random::<9>().map_err(io::Error::other)?;
    let xid = u32::from_be_bytes(xid);
    // Locally administered, so that no device has it.
    let stranger = Mac([0x02, a, b, c, d, e]);
    let wishes = [wanted.iter().min(), wanted.iter().max()];
    let mut offers: Vec<Offer> = Vec::new();
    for (round, wish) in wishes.into_iter().enumerate() {
        // The same wish would get the same answers.
        if round > 0 && wanted.len() == 1 && !offers.is_empty() {
            break;
        }
        // Some switches drop DHCP packets with another MAC address than the sender's.
        let mac = if round > 0 && offers.is_empty() { socket.own } else { stranger };
        let packet = discover(xid, mac, wish.copied()).encode();
        let question = datagram(Ipv4Addr::UNSPECIFIED, Ipv4Addr::BROADCAST, &packet);
        socket.broadcast(EtherType::Ipv4, &question)?;
        let end = Instant::now() + WAIT;
        while let Some(frame) = socket.receive(end)? {
            let offer = frame.get(ETHERNET..).and_then(|bytes| read(xid, bytes));
            offers.extend(offer.filter(|offer| !offers.contains(offer)));
        }
    }
    Ok(offers)
}

/// The packet that UEFI on x86-64 sends.
fn discover(xid: u32, mac: Mac, wish: Option<Ipv4Addr>) -> Packet {
    let mut packet = Packet::new(Op::Request, xid, mac);
    packet.broadcast = true;
    packet
        .options
        .set_message(MessageType::Discover)
        .set(code::MAX_SIZE, &[5, 192])
        .set(code::PARAMETERS, &[1, 2, 3, 6, 12, 15, 43, 60, 66, 67, 97])
        .set(code::NETWORK_INTERFACE, &[1, 3, 16])
        .set(code::VENDOR_CLASS, b"PXEClient:Arch:00007:UNDI:003016")
        .set(code::ARCHITECTURE, &[0, 7])
        .set(code::MACHINE_ID, &[0; 17]);
    if let Some(wish) = wish {
        packet.options.set_address(code::REQUESTED_ADDRESS, wish);
    }
    packet
}

fn read(xid: u32, bytes: &[u8]) -> Option<Offer> {
    let packet = Packet::decode(payload(bytes, CLIENT_PORT)?).ok()?;
    if packet.op != Op::Reply || packet.xid != xid || packet.options.message() != Some(MessageType::Offer) {
        return None;
    }
    let source = || Some(Ipv4Addr::from(<[u8; 4]>::try_from(bytes.get(12..16)?).ok()?));
    let class = packet.options.bytes(code::VENDOR_CLASS).unwrap_or_default();
    let field = Some(String::from_utf8_lossy(packet.file.as_bytes())).filter(|field| !field.is_empty());
    let file = packet.options.text(code::BOOT_FILE).or(field.as_deref()).map(str::to_string);
    Some(Offer {
        server: packet.options.address(code::SERVER_ID).or_else(source)?,
        address: (!packet.yiaddr.is_unspecified()).then_some(packet.yiaddr),
        boot: file.or_else(|| class.starts_with(b"PXEClient").then(String::new)),
    })
}

/// `proxy`: Muster itself answers network boots, so no other server should.
pub(super) fn judge(interface: &str, offers: &[Offer], fixed: &[FixedAddress], proxy: bool) -> Vec<Finding> {
    vec![judge_dhcp(interface, offers, fixed), judge_boot(offers, proxy)]
}

fn judge_dhcp(interface: &str, offers: &[Offer], fixed: &[FixedAddress]) -> Finding {
    const CHECK: &str = "dhcp";
    let mut servers: Vec<Ipv4Addr> =
        offers.iter().filter(|offer| offer.address.is_some()).map(|offer| offer.server).collect();
    servers.sort_unstable();
    servers.dedup();
    let taken = fixed.iter().find_map(|machine| {
        let offer = offers.iter().find(|offer| offer.address == Some(machine.address.address))?;
        Some((machine, offer.server))
    });
    match (&*servers, taken) {
        ([], _) => Finding::problem(
            CHECK,
            format!("no DHCP server answers on {interface}, so machines get no address"),
            "enable DHCP on your router, or connect this host to the same LAN",
        ),
        (_, Some((machine, server))) => Finding::problem(
            CHECK,
            format!(
                "{server} hands out {}, which is the static address of {}",
                machine.address.address, machine.name
            ),
            "shrink that DHCP server's range, or declare addresses outside it",
        ),
        ([server], None) => Finding::ok(CHECK, format!("{server} hands out addresses")),
        (several, None) => {
            let names: Vec<String> = several.iter().map(ToString::to_string).collect();
            Finding::warning(
                CHECK,
                format!("several DHCP servers answer: {}", names.join(", ")),
                "disable all but one, unless you run them as a failover pair",
            )
        }
    }
}

fn judge_boot(offers: &[Offer], proxy: bool) -> Finding {
    const CHECK: &str = "boot-servers";
    let rival = offers.iter().find_map(|offer| Some((offer.server, offer.boot.as_ref()?)));
    match (rival, proxy) {
        (None, true) => Finding::ok(CHECK, "no other server answers network boot requests"),
        (None, false) => Finding::problem(
            CHECK,
            "no server answers network boot requests, and cluster.toml says dhcp = \"off\"",
            "write dhcp = \"proxy\", or let your DHCP server provide the boot file",
        ),
        (Some((server, file)), _) => {
            let file = if file.is_empty() { String::new() } else { format!(" with `{file}`") };
            let what = format!("{server} answers network boot requests{file}");
            if !proxy {
                return Finding::ok(CHECK, what);
            }
            Finding::problem(
                CHECK,
                format!("{what}, and machines may boot from it"),
                "disable network boot there: look for PXE, TFTP, or DHCP options 66 and 67",
            )
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::doctor::Level;
    use crate::doctor::tests::{MAC, declared};
    use muster_protocol::dhcp::Field;

    const SERVER: Ipv4Addr = Ipv4Addr::new(10, 0, 0, 2);

    fn reply(change: impl FnOnce(&mut Packet)) -> Option<Offer> {
        let mut packet = Packet::new(Op::Reply, 7, MAC);
        packet.options.set_message(MessageType::Offer).set_address(code::SERVER_ID, SERVER);
        change(&mut packet);
        let mut bytes = datagram(SERVER, Ipv4Addr::BROADCAST, &packet.encode());
        // The answer goes to the client's port.
        bytes[22..24].copy_from_slice(&CLIENT_PORT.to_be_bytes());
        read(7, &bytes)
    }

    #[test]
    fn a_boot_server_is_known_by_its_file_or_its_class() {
        let address = Ipv4Addr::new(10, 0, 0, 100);
        let plain = reply(|packet| packet.yiaddr = address).unwrap();
        assert_eq!(plain, Offer { server: SERVER, address: Some(address), boot: None });
        assert_eq!(reply(|packet| packet.file = Field::new(b"a").unwrap()).unwrap().boot, Some("a".into()));
        let set = |code: u8, value: &[u8]| reply(|packet| _ = packet.options.set(code, value)).unwrap().boot;
        assert_eq!(set(code::BOOT_FILE, b"b"), Some("b".into()));
        assert_eq!(set(code::VENDOR_CLASS, b"PXEClient"), Some("".into()));
        assert_eq!(reply(|packet| packet.xid = 8), None, "an answer to somebody else");
        assert_eq!(reply(|packet| packet.op = Op::Request), None);
    }

    #[test]
    fn each_state_of_the_lan_has_its_result() {
        let fixed = declared("10.0.0.11/24");
        let offer = |host: u8, address: Option<u8>, boot: Option<&str>| Offer {
            server: Ipv4Addr::new(10, 0, 0, host),
            address: address.map(|host| Ipv4Addr::new(10, 0, 0, host)),
            boot: boot.map(Into::into),
        };
        let results = |offers: &[Offer], proxy| {
            let findings = judge("eth0", offers, &fixed, proxy);
            assert!(findings.iter().all(|finding| (finding.result == Ok) == finding.next.is_none()));
            (findings[0].result, findings[1].result)
        };
        use Level::{Ok, Problem, Warning};
        assert_eq!(results(&[], true), (Problem, Ok));
        assert_eq!(results(&[offer(2, Some(100), None)], true), (Ok, Ok));
        assert_eq!(results(&[offer(2, Some(11), None)], true), (Problem, Ok), "in the range");
        assert_eq!(results(&[offer(2, Some(100), None), offer(3, Some(50), None)], true), (Warning, Ok));
        assert_eq!(results(&[offer(2, Some(100), None), offer(3, None, Some(""))], true), (Ok, Problem));
        assert_eq!(results(&[offer(2, Some(100), Some("x"))], false), (Ok, Ok));
        assert_eq!(results(&[offer(2, Some(100), None)], false), (Ok, Problem));
    }
}
