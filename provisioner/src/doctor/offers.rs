//! Finds other DHCP and boot servers. It sends the same question as a new PC that boots over the network.
//!
//! Only DHCPDISCOVER is sent, so no server gives an address away. `muster serve` does not answer, because the
//! MAC address in it is random and in no cluster.toml.

use super::packet::{ETHERNET, EtherType, PacketSocket};
use super::{Finding, FixedAddress};
use crate::boot::dhcp_setting::{DhcpSetting, current_boot_file};
use crate::host_network::lan::Lan;
use crate::serve::ports::find_local_dhcp_server;
use crate::store::founding::random;
use muster_protocol::dhcp::datagram::{CLIENT_PORT, datagram, payload};
use muster_protocol::dhcp::{MessageType, Op, Packet, code};
use muster_protocol::ids::{Arch, Mac};
use socket2::{Domain, Socket, Type};
use std::io;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::time::{Duration, Instant};

/// How long to wait for answers. Some servers first check for three seconds whether an address is free.
const WAIT: Duration = Duration::from_millis(3500);

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Offer {
    pub(super) server: Ipv4Addr,
    pub(super) address: Option<Ipv4Addr>,
    /// The boot file that it names. Empty if it only says that it is a boot server.
    pub(super) boot: Option<String>,
    /// Where firmware would fetch that file.
    next_server: Ipv4Addr,
}

/// What is known of the LAN's DHCP servers.
pub(super) struct DhcpSurvey {
    pub(super) offers: Vec<Offer>,
    /// Present if another program on this host has port 67.
    local_server: Option<DhcpSetting>,
}

/// Asks for an address: first for the lowest of `wanted`, then for the highest. A server offers an
/// address if it is in its range.
pub(super) fn ask(lan: &Lan, wanted: &[Ipv4Addr]) -> io::Result<DhcpSurvey> {
    let local_server = find_local_dhcp_server(lan);
    // The answers of a server on this host are outgoing frames.
    let frames = if local_server.is_some() { EtherType::All } else { EtherType::Ipv4 };
    let socket = PacketSocket::open(&lan.interface, frames, &[CLIENT_PORT])?;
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
        if local_server.is_some() {
            broadcast_with_loopback(&lan.interface, &packet)?;
        }
        let end = Instant::now() + WAIT;
        while let Some(frame) = socket.receive(end)? {
            let offer = frame.get(ETHERNET..).and_then(|bytes| read(xid, bytes));
            offers.extend(offer.filter(|offer| !offers.contains(offer)));
        }
    }
    Ok(DhcpSurvey { offers, local_server })
}

/// Unlike a raw frame, a broadcast from a UDP socket also reaches the programs on this host.
fn broadcast_with_loopback(interface: &str, packet: &[u8]) -> io::Result<()> {
    let socket = Socket::new(Domain::IPV4, Type::DGRAM, None)?;
    socket.bind_device(Some(interface.as_bytes()))?;
    socket.set_broadcast(true)?;
    socket.send_to(packet, &SocketAddrV4::new(Ipv4Addr::BROADCAST, 67).into()).map(drop)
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
    let server = packet.options.address(code::SERVER_ID).or_else(source)?;
    Some(Offer {
        server,
        next_server: if packet.siaddr.is_unspecified() { server } else { packet.siaddr },
        address: (!packet.yiaddr.is_unspecified()).then_some(packet.yiaddr),
        boot: file.or_else(|| class.starts_with(b"PXEClient").then(String::new)),
    })
}

/// `proxy`: Muster itself answers network boots, so no other server should.
pub(super) fn judge(lan: &Lan, survey: &DhcpSurvey, fixed: &[FixedAddress], proxy: bool) -> Vec<Finding> {
    match &survey.local_server {
        // It may answer only the clients that it knows.
        Some(setting) if survey.offers.is_empty() => vec![Finding::warning(
            "dhcp",
            "not checked: the DHCP server on this host does not answer an unknown client",
            format!("unless you have done so, {}", setting.hint()),
        )],
        Some(_) | None => vec![judge_dhcp(lan, &survey.offers, fixed), judge_boot(lan, survey, proxy)],
    }
}

fn judge_dhcp(lan: &Lan, offers: &[Offer], fixed: &[FixedAddress]) -> Finding {
    const CHECK: &str = "dhcp";
    let interface = &lan.interface;
    let mut servers: Vec<Ipv4Addr> =
        offers.iter().filter(|offer| offer.address.is_some()).map(|offer| offer.server).collect();
    // A server on this host answers once on each port.
    let own_addresses = lan.own_addresses();
    let first_own = servers.iter().copied().find(|server| own_addresses.contains(server));
    servers.retain(|server| !own_addresses.contains(server) || Some(*server) == first_own);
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
        ([server], None) => match lan.address().zip(offers.iter().find_map(|offer| offer.address)) {
            Some((own, leased)) if !lan.contains(leased) => Finding::problem(
                CHECK,
                format!("{server} hands out {leased}, but {interface} has {own} in another network"),
                format!(
                    "if the router is new, give it the old subnet; otherwise give {interface} an address in the network of {leased}, or correct `interface` in cluster.toml"
                ),
            ),
            Some((own, leased)) if !own.contains(leased) => Finding::warning(
                CHECK,
                format!(
                    "{server} hands out {leased}, so machines reach {own} only if their router forwards to it"
                ),
                format!("in cluster.toml, use a `gateway` and addresses in the network of {leased}"),
            ),
            Some(_) | None => Finding::ok(CHECK, format!("{server} hands out addresses")),
        },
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

fn judge_boot(lan: &Lan, survey: &DhcpSurvey, proxy: bool) -> Finding {
    const CHECK: &str = "boot-servers";
    let hint = match &survey.local_server {
        Some(setting) => setting.hint(),
        None => format!(
            "write dhcp = \"proxy\", or {}",
            DhcpSetting::new(None, lan.address().map(|own| own.address)).hint()
        ),
    };
    let is_our_file = |file: &str| Arch::ALL.iter().any(|arch| file == current_boot_file(*arch));
    let is_here = |offer: &Offer| lan.own_addresses().contains(&offer.next_server);
    let boot_offers = survey.offers.iter().filter_map(|offer| Some((offer, offer.boot.as_deref()?)));
    let Some((offer, file)) = boot_offers.min_by_key(|(offer, file)| is_here(offer) && is_our_file(file))
    else {
        return match proxy {
            true => Finding::ok(CHECK, "no other server answers network boot requests"),
            false => Finding::problem(
                CHECK,
                "no server offers a boot file to an unknown machine, and cluster.toml says dhcp = \"off\"",
                format!(
                    "ignore this if your DHCP server names the file only for your machines; otherwise {hint}"
                ),
            ),
        };
    };
    let with_file = if file.is_empty() { String::new() } else { format!(" with `{file}`") };
    let what = format!("{} answers network boot requests{with_file}", offer.server);
    match (is_our_file(file), is_here(offer), proxy) {
        (true, true, _) => Finding::ok(CHECK, what),
        (_, _, true) => Finding::problem(
            CHECK,
            format!("{what}, and machines may boot from it"),
            "disable network boot there: look for PXE, TFTP, or DHCP options 66 and 67",
        ),
        (false, true, false) if !file.is_empty() => {
            Finding::problem(CHECK, format!("{what}, which Muster does not serve"), hint)
        }
        // The owner's boot menu may load Muster's image.
        (_, _, false) => Finding::warning(
            CHECK,
            format!("{what}, and sends machines to {} instead of Muster", offer.next_server),
            hint,
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::doctor::Level;
    use crate::doctor::tests::{MAC, declared};
    use crate::host_network::testing::lan;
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
        assert_eq!(plain, Offer { server: SERVER, address: Some(address), boot: None, next_server: SERVER });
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
            next_server: Ipv4Addr::new(10, 0, 0, host),
            boot: boot.map(Into::into),
        };
        let lan = lan("eth0 10.0.0.5/24", "");
        let results = |offers: &[Offer], proxy| {
            let findings =
                judge(&lan, &DhcpSurvey { offers: offers.into(), local_server: None }, &fixed, proxy);
            assert!(findings.iter().all(|finding| (finding.result == Ok) == finding.next.is_none()));
            (findings[0].result, findings[1].result)
        };
        use Level::{Ok, Problem, Warning};
        assert_eq!(results(&[], true), (Problem, Ok));
        assert_eq!(results(&[offer(2, Some(100), None)], true), (Ok, Ok));
        assert_eq!(results(&[offer(2, Some(11), None)], true), (Problem, Ok), "in the range");
        assert_eq!(results(&[offer(2, Some(100), None), offer(3, Some(50), None)], true), (Warning, Ok));
        assert_eq!(results(&[offer(2, Some(100), None), offer(3, None, Some(""))], true), (Ok, Problem));
        assert_eq!(results(&[offer(2, Some(100), Some("x"))], false), (Ok, Warning));
        assert_eq!(results(&[offer(5, Some(100), Some("x"))], false), (Ok, Problem));
        for proxy in [false, true] {
            assert_eq!(results(&[offer(5, Some(100), Some("boot-x86_64.efi"))], proxy), (Ok, Ok));
        }
        let elsewhere = Offer { address: Some([10, 9, 0, 100].into()), ..offer(2, None, None) };
        assert_eq!(results(&[elsewhere], true), (Problem, Ok));
        assert_eq!(results(&[offer(2, Some(100), None)], false), (Ok, Problem));
    }
}
