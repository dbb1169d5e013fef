//! Asks the kernel for links, addresses and routes (rtnetlink(7)). It changes nothing and needs no privileges.
//!
//! `/proc/net/route` shows only the main table, whereas VPNs route by policy rules and tables of their own.

use super::snapshot::{Link, LinkIndex, Route};
use muster_protocol::ids::Cidr;
use socket2::{Domain, Socket, Type};
use std::io::{self, Read};
use std::net::Ipv4Addr;

pub(super) struct Netlink(Socket);

impl Netlink {
    pub(super) fn open() -> io::Result<Self> {
        Socket::new(Domain::from(libc::AF_NETLINK), Type::RAW, Some(libc::NETLINK_ROUTE.into())).map(Self)
    }

    /// All links, with their addresses.
    pub(super) fn list_links(&mut self) -> io::Result<Vec<Link>> {
        let mut links = self.request(libc::RTM_GETLINK, libc::NLM_F_DUMP, &[0; LINK_HEADER], parse_link)?;
        let question = ipv4_header(ADDRESS_HEADER);
        let mut addresses = self.request(libc::RTM_GETADDR, libc::NLM_F_DUMP, &question, parse_address)?;
        addresses.sort_by_key(|address| address.is_permanent);
        for link in &mut links {
            link.addresses = addresses.iter().filter(|it| it.link == link.index).map(|it| it.cidr).collect();
        }
        Ok(links)
    }

    pub(super) fn list_routes(&mut self) -> io::Result<Vec<Route>> {
        self.request(libc::RTM_GETROUTE, libc::NLM_F_DUMP, &ipv4_header(ROUTE_HEADER), parse_route)
    }

    pub(super) fn list_rule_destinations(&mut self) -> io::Result<Vec<Cidr>> {
        // A rule names its destination in the same way as a route.
        self.request(libc::RTM_GETRULE, libc::NLM_F_DUMP, &ipv4_header(ROUTE_HEADER), |message| {
            let (header, attributes) = message.split_at_checked(ROUTE_HEADER)?;
            Some(Cidr { address: find_ipv4(attributes, libc::RTA_DST)?, prefix: header[1] })
        })
    }

    /// As `ip route get TO from FROM`. Returns `None` if `to` is unreachable or this host itself.
    pub(super) fn look_up_path(&mut self, from: Ipv4Addr, to: Ipv4Addr) -> Option<LinkIndex> {
        let mut question = ipv4_header(ROUTE_HEADER);
        // The prefix lengths of destination and source.
        question[1..3].fill(32);
        for (kind, address) in [(libc::RTA_DST, to), (libc::RTA_SRC, from)] {
            question.extend([8_u16.to_ne_bytes(), kind.to_ne_bytes()].as_flattened());
            question.extend(address.octets());
        }
        self.request(libc::RTM_GETROUTE, libc::NLM_F_ACK, &question, parse_route).ok()?.pop()?.link
    }

    /// Parses replies until the end of the dump, or the acknowledgement.
    fn request<T>(
        &mut self,
        kind: u16,
        flags: i32,
        body: &[u8],
        parse: fn(&[u8]) -> Option<T>,
    ) -> io::Result<Vec<T>> {
        let length = (MESSAGE_HEADER + body.len()) as u32;
        let flags = (libc::NLM_F_REQUEST | flags) as u16;
        self.0.send(
            &[&length.to_ne_bytes()[..], &kind.to_ne_bytes(), &flags.to_ne_bytes(), &[0; 8], body].concat(),
        )?;
        let mut parsed = Vec::new();
        let mut buffer = vec![0; LARGEST_REPLY];
        loop {
            let received = self.0.read(&mut buffer)?;
            let mut rest = &buffer[..received];
            while let Some(length) = read_u32(rest, 0).map(|length| length as usize) {
                let body = rest.get(MESSAGE_HEADER..length).ok_or(io::ErrorKind::InvalidData)?;
                if let Some(libc::NLMSG_DONE | libc::NLMSG_ERROR) = read_u16(rest, 4).map(i32::from) {
                    return match read_u32(body, 0).unwrap_or(0).cast_signed() {
                        0 => Ok(parsed),
                        negated => Err(io::Error::from_raw_os_error(-negated)),
                    };
                }
                parsed.extend(parse(body));
                rest = rest.get(length.next_multiple_of(4)..).unwrap_or_default();
            }
        }
    }
}

struct LinkAddress {
    link: LinkIndex,
    cidr: Cidr,
    is_permanent: bool,
}

fn ipv4_header(length: usize) -> Vec<u8> {
    let mut header = vec![0; length];
    header[0] = libc::AF_INET as u8;
    header
}

fn parse_link(message: &[u8]) -> Option<Link> {
    let (header, attributes) = message.split_at_checked(LINK_HEADER)?;
    let flags = read_u32(header, 8)?.cast_signed();
    let number = |kind| read_u32(find_attribute(attributes, kind)?, 0);
    let name = find_attribute(attributes, libc::IFLA_IFNAME)?.strip_suffix(b"\0")?;
    let master_kind = find_attribute(attributes, libc::IFLA_LINKINFO)
        .and_then(|info| find_attribute(info, libc::IFLA_INFO_SLAVE_KIND));
    // Other links with a master, as in a VRF, keep their packets.
    let is_port = matches!(master_kind, Some(b"bridge\0" | b"bond\0"));
    Some(Link {
        index: LinkIndex(read_u32(header, 4)?),
        name: String::from_utf8_lossy(name).into(),
        is_up: flags & libc::IFF_UP != 0,
        has_carrier: flags & libc::IFF_RUNNING != 0,
        uses_arp: read_u16(header, 2)? == libc::ARPHRD_ETHER && flags & libc::IFF_NOARP == 0,
        master: number(libc::IFLA_MASTER).filter(|_| is_port).map(LinkIndex),
        parent: number(libc::IFLA_LINK).filter(|_| number(libc::IFLA_LINK_NETNSID).is_none()).map(LinkIndex),
        mtu: number(libc::IFLA_MTU).unwrap_or(1500),
        ..Link::default()
    })
}

fn parse_address(message: &[u8]) -> Option<LinkAddress> {
    let (header, attributes) = message.split_at_checked(ADDRESS_HEADER)?;
    Some(LinkAddress {
        link: LinkIndex(read_u32(header, 4)?),
        cidr: Cidr { address: find_ipv4(attributes, libc::IFA_LOCAL)?, prefix: header[1] },
        is_permanent: u32::from(header[2]) & libc::IFA_F_PERMANENT != 0,
    })
}

fn parse_route(message: &[u8]) -> Option<Route> {
    let (header, attributes) = message.split_at_checked(ROUTE_HEADER)?;
    let address = find_ipv4(attributes, libc::RTA_DST).unwrap_or(Ipv4Addr::UNSPECIFIED);
    (header[7] == libc::RTN_UNICAST).then(|| Route {
        destination: Cidr { address, prefix: header[1] },
        gateway: find_ipv4(attributes, libc::RTA_GATEWAY),
        link: find_attribute(attributes, libc::RTA_OIF).and_then(|index| read_u32(index, 0)).map(LinkIndex),
    })
}

fn find_attribute(mut attributes: &[u8], kind: u16) -> Option<&[u8]> {
    loop {
        let length = usize::from(read_u16(attributes, 0)?);
        let value = attributes.get(4..length)?;
        if read_u16(attributes, 2)? & libc::NLA_TYPE_MASK as u16 == kind {
            return Some(value);
        }
        attributes = attributes.get(length.next_multiple_of(4)..)?;
    }
}

fn find_ipv4(attributes: &[u8], kind: u16) -> Option<Ipv4Addr> {
    <[u8; 4]>::try_from(find_attribute(attributes, kind)?).ok().map(Ipv4Addr::from)
}

fn read_u16(bytes: &[u8], at: usize) -> Option<u16> {
    Some(u16::from_ne_bytes(*bytes.get(at..)?.first_chunk()?))
}

fn read_u32(bytes: &[u8], at: usize) -> Option<u32> {
    Some(u32::from_ne_bytes(*bytes.get(at..)?.first_chunk()?))
}

/// The sizes of `nlmsghdr`, `ifinfomsg`, `ifaddrmsg` and `rtmsg`.
const MESSAGE_HEADER: usize = 16;
const LINK_HEADER: usize = 16;
const ADDRESS_HEADER: usize = 8;
const ROUTE_HEADER: usize = 12;
/// The kernel sends a dump in parts of at most this size.
const LARGEST_REPLY: usize = 32 << 10;
