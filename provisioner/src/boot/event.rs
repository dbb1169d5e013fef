//! Events of the boot servers, from which `muster node explain` says how far a machine came.
//!
//! DHCP requests name the machine, TFTP and HTTP requests only its address. `Request4011` and `DhcpRequest`
//! have both, and agents report theirs.

use super::{
    answer::{IgnoreReason, Port, Reply},
    firmware::Firmware,
};
use muster_protocol::{
    dhcp::{MessageType, Op, Packet, code},
    ids::Mac,
};
use std::{
    fmt,
    net::{IpAddr, Ipv4Addr},
    time::SystemTime,
};

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BootEvent {
    pub at: SystemTime,
    pub mac: Option<Mac>,
    pub peer: IpAddr,
    pub what: BootEventKind,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum BootEventKind {
    DhcpDiscover {
        firmware: Firmware,
    },
    DhcpOffer {
        file: String,
    },
    /// The client takes an address from that server. This is the usual way, and needs no answer from us.
    DhcpRequest {
        server: Option<Ipv4Addr>,
        /// The address that it takes.
        address: Option<Ipv4Addr>,
    },
    Request4011 {
        ciaddr: Ipv4Addr,
    },
    Ack4011 {
        file: String,
    },
    /// A client that boots over the network gets no answer.
    Ignored {
        why: IgnoreReason,
    },
    /// A client asked for a file that it cannot have, over TFTP or HTTP.
    FileRefused {
        name: String,
        why: String,
    },
    /// The client only asked for the size. EDK2 does this first.
    TftpProbe {
        name: String,
    },
    TftpStart {
        name: String,
    },
    TftpDone {
        name: String,
        bytes: u64,
        ms: u64,
    },
    TftpFailed {
        name: String,
        why: String,
    },
    HttpStart {
        name: String,
    },
    HttpDone {
        name: String,
        bytes: u64,
        ms: u64,
    },
    HttpFailed {
        name: String,
        why: String,
    },
}

impl BootEventKind {
    /// `name` is as long and as odd as a client likes.
    pub fn refused(name: &[u8], why: &str) -> Self {
        let name = name.escape_ascii().take(100).map(char::from).collect();
        Self::FileRefused { name, why: why.into() }
    }

    pub fn is_boot_image_sent(&self) -> bool {
        matches!(self, Self::TftpDone { name, .. } | Self::HttpDone { name, .. } if name.ends_with(".efi"))
    }
}

impl fmt::Display for BootEventKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::DhcpDiscover { firmware } => write!(f, "DHCP: requests an address ({firmware})"),
            Self::DhcpOffer { file } => write!(f, "DHCP: was offered {file}"),
            Self::DhcpRequest { server: Some(server), .. } => {
                write!(f, "DHCP: accepts the address from {server}")
            }
            Self::DhcpRequest { server: None, .. } => f.write_str("DHCP: requests its previous address"),
            Self::Request4011 { ciaddr } => write!(f, "port 4011: requests its boot file as {ciaddr}"),
            Self::Ack4011 { file } => write!(f, "port 4011: was given {file}"),
            Self::Ignored { why } => write!(f, "not answered: {why}"),
            Self::FileRefused { name, why } => write!(f, "requests the file `{name}`: {why}"),
            Self::TftpProbe { name } => write!(f, "TFTP: requests the size of {name}"),
            Self::TftpStart { name } => write!(f, "TFTP: requests {name}"),
            Self::TftpDone { name, bytes, ms } => {
                write!(f, "TFTP: received {name}, {bytes} bytes in {ms} ms")
            }
            Self::TftpFailed { name, why } => write!(f, "TFTP: {name} failed: {why}"),
            Self::HttpStart { name } => write!(f, "HTTP: requests {name}"),
            Self::HttpDone { name, bytes, ms } => {
                write!(f, "HTTP: received {name}, {bytes} bytes in {ms} ms")
            }
            Self::HttpFailed { name, why } => write!(f, "HTTP: {name} failed: {why}"),
        }
    }
}

/// The events of a packet and its verdict. None for a client that does not boot over the network.
pub fn boot_events(
    packet: &Packet,
    firmware: Option<Firmware>,
    port: Port,
    verdict: &Result<Reply, IgnoreReason>,
) -> Vec<BootEventKind> {
    let (Op::Request, Some(firmware)) = (packet.op, firmware) else { return Vec::new() };
    let heard = match (port, packet.options.message()) {
        (Port::Dhcp, Some(MessageType::Discover)) => Some(BootEventKind::DhcpDiscover { firmware }),
        (Port::Dhcp, Some(MessageType::Request)) => {
            let address = packet.options.address(code::REQUESTED_ADDRESS);
            Some(BootEventKind::DhcpRequest { server: packet.options.address(code::SERVER_ID), address })
        }
        (Port::Boot, Some(_)) => Some(BootEventKind::Request4011 { ciaddr: packet.ciaddr }),
        (Port::Dhcp | Port::Boot, _) => None,
    };
    let done = match verdict {
        Ok(reply) => Some(match port {
            Port::Dhcp => BootEventKind::DhcpOffer { file: reply.file.to_string() },
            Port::Boot => BootEventKind::Ack4011 { file: reply.file.to_string() },
        }),
        // The client takes its address from the other server, as usual. `heard` has this event already.
        Err(IgnoreReason::NotOurs(_)) => None,
        Err(why) => Some(BootEventKind::Ignored { why: *why }),
    };
    heard.into_iter().chain(done).collect()
}
