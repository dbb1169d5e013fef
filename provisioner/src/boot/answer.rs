//! Answers one DHCP packet: with a boot file for a declared machine that boots over the
//! network, or for any machine in a discovery window, otherwise with nothing.
//!
//! We are a proxy (PXE 2.1 §2.2.3): another server gives the addresses, and we add where the boot file is.
//! `docs/boot.md` shows the exchange step by step.

use super::{
    firmware::{BootMethod, Firmware, FirmwareArch},
    table::{BootFile, BootTable, PxeMode, System},
};
use muster_protocol::{
    beacon::DEFAULT_HTTP_PORT,
    dhcp::{Field, MessageType, Op, Options, Packet, code},
    ids::{Arch, Mac},
};
use std::net::{Ipv4Addr, SocketAddrV4};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Port {
    /// 67: DHCP.
    Dhcp,
    /// 4011: the boot server that a PXE client asks once it has its address.
    Boot,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Reply {
    pub packet: Packet,
    pub to: Destination,
    /// What the client will fetch.
    pub file: BootFile,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Destination {
    /// Everybody, port 68: the client has no address yet.
    Everybody,
    /// The address and port the request came from.
    Sender,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, thiserror::Error)]
pub enum IgnoreReason {
    #[error("not a request")]
    NotRequest,
    #[error("not netbooting")]
    NotNetbooting,
    #[error("`{0}` is not a unicast MAC address")]
    BadMac(Mac),
    #[error("relayed by {0}: only this LAN is served")]
    Relayed(Ipv4Addr),
    #[error("no message type: BOOTP")]
    NoMessage,
    #[error("{0:?} is left to the DHCP server")]
    NotOurs(MessageType),
    #[error("meant for the server {0}")]
    OtherServer(Ipv4Addr),
    #[error("architecture {0} is not served")]
    Architecture(u16),
    #[error("it requests a BIOS boot (hint: set its firmware to UEFI)")]
    NoUefi,
    #[error("not in cluster.toml")]
    Undeclared,
    #[error("it has booted once in this discovery window (hint: muster discovery close, then open)")]
    Discovered,
    #[error("the boot image for {0} is too old for discovery (hint: muster image build --arch {0})")]
    OldAgent(Arch),
    #[error("boots from its own disk")]
    Keeps,
    #[error("`no-http`: it must boot by PXE")]
    NoHttp,
    #[error("there is no boot image for {0} (hint: muster image build)")]
    NoImage(Arch),
}

/// `firmware` is what [`super::firmware::recognise`] found in the packet. `server` is our address, with the port for HTTP.
pub fn answer(
    packet: &Packet,
    firmware: Option<Firmware>,
    port: Port,
    table: &BootTable,
    server: SocketAddrV4,
) -> Result<Reply, IgnoreReason> {
    if packet.op != Op::Request {
        return Err(IgnoreReason::NotRequest);
    }
    let firmware = firmware.ok_or(IgnoreReason::NotNetbooting)?;
    if packet.mac.0[0] & 1 != 0 || packet.mac.0 == [0; 6] {
        return Err(IgnoreReason::BadMac(packet.mac));
    }
    // Otherwise anybody could name a relay in a packet, and make us send answers there.
    if !packet.giaddr.is_unspecified() {
        return Err(IgnoreReason::Relayed(packet.giaddr));
    }
    let file = file(packet.mac, firmware, table)?;
    let message = packet.options.message().ok_or(IgnoreReason::NoMessage)?;
    let machine = table.machines.get(&packet.mac);
    if firmware.method == BootMethod::Http && machine.is_some_and(|machine| !machine.http) {
        return Err(IgnoreReason::NoHttp);
    }
    let pxe_mode = machine.map(|machine| machine.pxe_mode).unwrap_or_default();
    match (port, firmware.method, message) {
        (Port::Dhcp, BootMethod::Pxe | BootMethod::Http, MessageType::Discover) => {
            let mut offer = reply(packet, MessageType::Offer, firmware.method, server, &file);
            if firmware.method == BootMethod::Pxe && pxe_mode == PxeMode::Bypass {
                offer.options.set(code::VENDOR, BYPASS);
            }
            Ok(Reply { packet: offer, to: Destination::Everybody, file })
        }
        // PXE 2.1 sends a request here. Some ROMs send an inform message, which WDS also accepts.
        (Port::Boot, BootMethod::Pxe, MessageType::Request | MessageType::Inform) => {
            match packet.options.address(code::SERVER_ID) {
                Some(other) if other != *server.ip() => return Err(IgnoreReason::OtherServer(other)),
                Some(_) | None => {}
            }
            let to =
                if packet.ciaddr.is_unspecified() { Destination::Everybody } else { Destination::Sender };
            let mut ack = reply(packet, MessageType::Ack, firmware.method, server, &file);
            ack.ciaddr = packet.ciaddr;
            Ok(Reply { packet: ack, to, file })
        }
        (Port::Dhcp | Port::Boot, BootMethod::Pxe | BootMethod::Http, message) => {
            Err(IgnoreReason::NotOurs(message))
        }
    }
}

fn file(mac: Mac, firmware: Firmware, table: &BootTable) -> Result<BootFile, IgnoreReason> {
    let own = match table.machines.get(&mac).map(|machine| &machine.system) {
        None => match &table.discovery {
            None => return Err(IgnoreReason::Undeclared),
            Some(discovery) if discovery.except.contains(&mac) => return Err(IgnoreReason::Discovered),
            Some(_) => None,
        },
        Some(System::Keep) => return Err(IgnoreReason::Keeps),
        Some(System::Muster { image }) => image.clone(),
    };
    let arch = match firmware.arch {
        FirmwareArch::Uefi(arch) => arch,
        FirmwareArch::Bios => return Err(IgnoreReason::NoUefi),
        FirmwareArch::Other(number) => return Err(IgnoreReason::Architecture(number)),
    };
    let file = own.or_else(|| table.images.get(&arch).cloned()).ok_or(IgnoreReason::NoImage(arch))?;
    let is_safe = table.discovery.as_ref().is_some_and(|discovery| discovery.archs.contains(&arch));
    if is_safe || table.machines.contains_key(&mac) { Ok(file) } else { Err(IgnoreReason::OldAgent(arch)) }
}

fn reply(
    asked: &Packet,
    message: MessageType,
    method: BootMethod,
    server: SocketAddrV4,
    file: &BootFile,
) -> Packet {
    let mut packet = Packet::new(Op::Reply, asked.xid, asked.mac);
    packet.broadcast = asked.broadcast;
    // EDK2 uses `siaddr` as the address of the TFTP server and of port 4011. It uses the server
    // identifier only without it.
    packet.siaddr = *server.ip();
    let address = server.ip().to_string();
    let name = match method {
        BootMethod::Pxe => file.to_string(),
        // No redirect and no double slash: some firmware fails with them.
        BootMethod::Http if server.port() == DEFAULT_HTTP_PORT => format!("http://{address}/boot/{file}"),
        BootMethod::Http => format!("http://{server}/boot/{file}"),
    };
    // In both places: U-Boot reads the header's field, and EDK2 reads option 67. `BootFile`
    // limits the length for both.
    packet.file = Field::new(name.as_bytes()).unwrap_or_default();
    packet
        .options
        .set_message(message)
        .set_address(code::SERVER_ID, *server.ip())
        .set(code::VENDOR_CLASS, method.class());
    match method {
        BootMethod::Pxe => {
            packet.sname = Field::new(address.as_bytes()).unwrap_or_default();
            packet.options.set(code::TFTP_SERVER, address.as_bytes());
        }
        BootMethod::Http => {}
    }
    packet.options.set(code::BOOT_FILE, name.as_bytes());
    echo(&asked.options, &mut packet.options);
    packet
}

/// The standard wants the machine's GUID in the answer. Some ROMs send none and boot all the same.
/// A GUID longer than the standard's 17 bytes is not repeated, because a request must not be able
/// to make the answer longer.
fn echo(asked: &Options, reply: &mut Options) {
    if let Some(guid) = asked.bytes(code::MACHINE_ID).filter(|guid| guid.len() <= 17) {
        reply.set(code::MACHINE_ID, guid);
    }
}

/// Sub-option 6 (discovery control), bit 3: take the boot file from this packet, without a search for
/// servers. Then the end mark.
const BYPASS: &[u8] = &[6, 1, 8, 255];

#[cfg(test)]
mod tests;
