//! UDP datagrams between DHCP's ports, with their IPv4 header, for clients that have no address yet and use a packet
//! socket.
//!
//! Headers: RFC 791 (IPv4) and RFC 768 (UDP).

use alloc::{vec, vec::Vec};
use core::net::Ipv4Addr;

/// RFC 2131 §4.1.
pub const SERVER_PORT: u16 = 67;
/// RFC 2131 §4.1.
pub const CLIENT_PORT: u16 = 68;
/// The protocol number in an IPv4 header.
pub const UDP: u8 = 17;
const HEADERS: usize = 28;

/// Builds a datagram from the client's to the server's port.
pub fn datagram(from: Ipv4Addr, to: Ipv4Addr, payload: &[u8]) -> Vec<u8> {
    let length = |extra: usize| u16::try_from(payload.len() + extra).unwrap_or(u16::MAX).to_be_bytes();
    let mut bytes = vec![0x45, 0x10, 0, 0, 0, 0, 0, 0, 64, UDP, 0, 0];
    bytes[2..4].copy_from_slice(&length(HEADERS));
    bytes.extend_from_slice(&from.octets());
    bytes.extend_from_slice(&to.octets());
    let sum = checksum(&[&bytes]).to_be_bytes();
    bytes[10..12].copy_from_slice(&sum);

    let mut udp = Vec::with_capacity(8 + payload.len());
    udp.extend_from_slice(&CLIENT_PORT.to_be_bytes());
    udp.extend_from_slice(&SERVER_PORT.to_be_bytes());
    udp.extend_from_slice(&length(8));
    udp.extend_from_slice(&[0, 0]);
    udp.extend_from_slice(payload);
    let pseudo = [&from.octets()[..], &to.octets(), &[0, UDP], &length(8)].concat();
    // Zero means "no checksum" (RFC 768), so a checksum of zero is sent as all ones.
    let sum = match checksum(&[&pseudo, &udp]) {
        0 => 0xffff,
        sum => sum,
    };
    udp[6..8].copy_from_slice(&sum.to_be_bytes());
    bytes.extend_from_slice(&udp);
    bytes
}

/// The payload of a datagram to `port`. The UDP checksum is ignored, because it is often missing on virtual
/// links. DHCP checks the transaction ID anyway.
pub fn payload(bytes: &[u8], port: u16) -> Option<&[u8]> {
    let first = *bytes.first()?;
    let header = usize::from(first & 0x0f) * 4;
    if first >> 4 != 4 || header < 20 || *bytes.get(9)? != UDP {
        return None;
    }
    let udp = bytes.get(header..)?;
    let half = |at: usize| Some(u16::from_be_bytes([*udp.get(at)?, *udp.get(at + 1)?]));
    let length = usize::from(half(4)?);
    // The frame may be longer than the datagram, because Ethernet pads short frames.
    (half(2)? == port).then(|| udp.get(8..length)).flatten()
}

/// The checksum of RFC 1071. All parts except the last must have an even length.
fn checksum(parts: &[&[u8]]) -> u16 {
    let mut sum = 0_u32;
    for pair in parts.iter().flat_map(|part| part.chunks(2)) {
        sum += u32::from(u16::from_be_bytes([pair[0], pair.get(1).copied().unwrap_or(0)]));
    }
    while sum > 0xffff {
        sum = (sum & 0xffff) + (sum >> 16);
    }
    !u16::try_from(sum).unwrap_or(u16::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn checksums_are_right() {
        let bytes = datagram(Ipv4Addr::UNSPECIFIED, Ipv4Addr::BROADCAST, b"odd");
        assert_eq!(checksum(&[&bytes[..20]]), 0, "the sum over a right header is zero");
        let pseudo = [0, 0, 0, 0, 255, 255, 255, 255, 0, UDP, 0, 11];
        assert_eq!(checksum(&[&pseudo, &bytes[20..]]), 0);
    }

    #[test]
    fn only_udp_to_our_port_is_taken_and_padding_is_left() {
        let mut bytes = datagram(Ipv4Addr::LOCALHOST, Ipv4Addr::BROADCAST, b"hello");
        bytes.extend_from_slice(&[0; 12]);
        assert_eq!(payload(&bytes, SERVER_PORT), Some(&b"hello"[..]));
        assert_eq!(payload(&bytes, CLIENT_PORT), None);
        bytes[9] = 6;
        assert_eq!(payload(&bytes, SERVER_PORT), None);
    }

    #[test]
    fn a_cut_datagram_is_refused_and_no_changed_byte_makes_it_panic() {
        let whole = datagram(Ipv4Addr::LOCALHOST, Ipv4Addr::BROADCAST, b"hello");
        for at in 0..whole.len() {
            assert_eq!(payload(&whole[..at], SERVER_PORT), None, "cut at {at}");
            let mut changed = whole.clone();
            for byte in 0..=u8::MAX {
                changed[at] = byte;
                let _any = payload(&changed, SERVER_PORT);
            }
        }
    }
}
