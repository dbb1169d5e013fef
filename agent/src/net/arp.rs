//! Asks by ARP whether another machine already uses an address, before this one does (RFC 5227 §2.1).
//!
//! This answer alone keeps no node from its address: somebody on the LAN could forge it, and a node without its address is
//! of no use. Only a machine with another machine's disk gives way to it.

use super::packet::PacketSocket;
use muster_protocol::hint::Hinted;
use muster_protocol::ids::Mac;
use std::io;
use std::net::Ipv4Addr;
use std::time::Duration;

/// RFC 5227 sends three probes, too, but waits seconds for each answer. Every boot would be that much slower.
const PROBES: usize = 3;
const WAIT: Duration = Duration::from_millis(200);

/// The MAC address of another machine that uses `address`. `own` are all MAC addresses of this machine; the first is
/// the one of `interface`. Needs CAP_NET_RAW and a running tokio.
pub async fn other_holder(interface: u32, own: &[Mac], address: Ipv4Addr) -> io::Result<Option<Mac>> {
    let socket = PacketSocket::for_arp(interface)?;
    let probe = probe(own.first().copied().unwrap_or(Mac([0; 6])), address);
    for _ in 0..PROBES {
        socket.send_bytes(&probe).await?;
        let answer = async {
            loop {
                if let Some(mac) = holder(&socket.receive_bytes().await?, own, address) {
                    return io::Result::Ok(mac);
                }
            }
        };
        if let Ok(found) = tokio::time::timeout(WAIT, answer).await {
            return found.map(Some);
        }
    }
    Ok(None)
}

/// What the console and the status say.
pub fn clash(address: Ipv4Addr, other: Mac) -> String {
    format!(
        "its address {address} was already used by {other} at boot; exclude it from your DHCP server's range"
    )
}

/// The same for a conflict on a running node.
pub fn describe_rival(address: Ipv4Addr, other: Mac) -> Hinted {
    Hinted::new(
        format!("its address {address} is also used by {other}"),
        "turn that host off or give it another address; exclude the nodes' addresses from your DHCP server's range",
    )
}

/// The same for a machine that has not taken the address.
pub fn left_to(address: Ipv4Addr, other: Mac) -> Hinted {
    Hinted::new(
        format!(
            "it uses DHCP because its disk came from another machine and {other} has its address {address}"
        ),
        "if this machine replaces that one, power that one off and restart this one",
    )
}

/// The same for a node that has probably been replaced.
pub fn left_to_successor(address: Ipv4Addr, other: Mac) -> Hinted {
    Hinted::new(
        format!("it uses DHCP because a newer node, {other}, has its address {address}"),
        "if this machine was replaced, turn it off; otherwise restart it while the provisioner runs",
    )
}

/// Ethernet and IPv4, with their address lengths (RFC 826).
const KIND: [u8; 6] = [0, 1, 8, 0, 6, 4];
const REQUEST: [u8; 2] = [0, 1];

/// A question without a sender's address, so that nobody remembers this machine for it.
fn probe(own: Mac, address: Ipv4Addr) -> Vec<u8> {
    [&KIND[..], &REQUEST, &own.0, &[0; 4], &[0; 6], &address.octets()].concat()
}

/// Who else uses the address, or is about to, by one ARP packet.
fn holder(packet: &[u8], own: &[Mac], address: Ipv4Addr) -> Option<Mac> {
    let part = |from: usize, length: usize| packet.get(from..from + length);
    let sender = Mac(part(8, 6)?.try_into().ok()?);
    let (uses, asks) = (part(14, 4)?, part(24, 4)?);
    let wanted = address.octets();
    let is_probe = uses == [0; 4] && asks == wanted && part(6, 2)? == REQUEST;
    let is_holder = packet.starts_with(&KIND) && (uses == wanted || is_probe);
    (is_holder && !own.contains(&sender)).then_some(sender)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const ME: Mac = Mac([2, 0, 0, 0, 0, 1]);
    const MY_SECOND: Mac = Mac([2, 0, 0, 0, 0, 2]);
    const OTHER: Mac = Mac([2, 0, 0, 0, 0, 9]);
    const ADDRESS: Ipv4Addr = Ipv4Addr::new(10, 77, 0, 11);

    fn reply(from: Mac, address: Ipv4Addr) -> Vec<u8> {
        [&KIND[..], &[0, 2], &from.0, &address.octets(), &ME.0, &[0; 4]].concat()
    }

    #[test]
    fn whoever_answers_for_the_address_or_also_asks_for_it_is_another_holder() {
        let holder = |packet: &[u8]| holder(packet, &[ME, MY_SECOND], ADDRESS);
        assert_eq!(holder(&reply(OTHER, ADDRESS)), Some(OTHER));
        assert_eq!(holder(&[reply(OTHER, ADDRESS), vec![0; 18]].concat()), Some(OTHER), "padded by Ethernet");
        assert_eq!(holder(&probe(OTHER, ADDRESS)), Some(OTHER));
        assert_eq!(holder(&probe(ME, ADDRESS)), None, "our own question");
        assert_eq!(holder(&reply(MY_SECOND, ADDRESS)), None, "the port that had the address until now");
        assert_eq!(holder(&reply(OTHER, Ipv4Addr::new(10, 77, 0, 12))), None);
        assert_eq!(holder(&probe(OTHER, Ipv4Addr::new(10, 77, 0, 12))), None);
    }

    proptest! {
        #[test]
        fn no_bytes_make_it_panic(bytes in prop::collection::vec(any::<u8>(), 0..40)) {
            let _any = holder(&bytes, &[ME], ADDRESS);
        }
    }
}
