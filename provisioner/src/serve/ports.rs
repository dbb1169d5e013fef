//! Finds out which program holds a port, for the error message when one of ours is taken.

use super::link::{tcp, udp};
use crate::config::checked::{Dhcp, ProvisionerConfig};
use muster_protocol::words;
use nix::errno::Errno;
use std::fs;
use std::io;
use std::path::Path;

words!(PortKind { Tcp = "tcp", Udp = "udp" });

#[derive(Debug, thiserror::Error)]
pub enum PortError {
    #[error(
        "port {port}/{kind} is in use by {}\nhint: stop that program, or configure it not to use this interface",
        holder.as_ref().map_or("another program".into(), |(name, pid)| format!("`{name}` (process {pid})"))
    )]
    Taken { kind: PortKind, port: u16, holder: Option<(String, u32)> },
    #[error(
        "this user may not open port {port}/{kind}\nhint: run as root; muster drops its privileges once the ports are open"
    )]
    NotAllowed { kind: PortKind, port: u16 },
    #[error(
        "this host has no network interface with the name in cluster.toml\nhint: correct `interface` there; `ip link` shows the names"
    )]
    NoInterface,
    #[error("cannot open port {port}/{kind}")]
    Failed { kind: PortKind, port: u16, source: io::Error },
}

pub fn explain(kind: PortKind, port: u16, source: io::Error) -> PortError {
    match source.kind() {
        io::ErrorKind::AddrInUse => {
            PortError::Taken { kind, port, holder: holder(Path::new("/proc"), kind, port) }
        }
        io::ErrorKind::PermissionDenied => PortError::NotAllowed { kind, port },
        _ if source.raw_os_error().map(Errno::from_raw) == Some(Errno::ENODEV) => PortError::NoInterface,
        _ => PortError::Failed { kind, port, source },
    }
}

/// Opens and closes each port that `muster serve` needs. Returns the errors.
pub fn test(config: &ProvisionerConfig) -> Vec<PortError> {
    use PortKind::{Tcp, Udp};
    let interface = config.interface.as_str();
    let dhcp: &[u16] = if config.dhcp == Dhcp::Off { &[] } else { &[67, 4011] };
    let on_udp = dhcp.iter().chain(&[69, muster_protocol::beacon::PORT]);
    let on_udp = on_udp.map(|port| (Udp, *port, udp(interface, *port).map(drop)));
    let on_tcp = [(80, Some(interface)), (config.api_port, None)];
    let on_tcp = on_tcp.map(|(port, interface)| (Tcp, port, tcp(interface, port, 1).map(drop)));
    let failed =
        |(kind, port, result): (PortKind, u16, io::Result<()>)| Some(explain(kind, port, result.err()?));
    on_udp.chain(on_tcp).filter_map(failed).collect()
}

/// The name and process ID of the program that holds a port, from the tables below `proc`.
fn holder(proc: &Path, kind: PortKind, port: u16) -> Option<(String, u32)> {
    let tables = [kind.word().to_string(), format!("{}6", kind.word())];
    let inodes: Vec<String> = tables
        .iter()
        .filter_map(|table| fs::read_to_string(proc.join("net").join(table)).ok())
        .flat_map(|text| inodes(&text, kind, port))
        .collect();
    fs::read_dir(proc).ok()?.flatten().find_map(|entry| {
        let pid: u32 = entry.file_name().to_str()?.parse().ok()?;
        let sockets = fs::read_dir(entry.path().join("fd")).ok()?.flatten();
        let mut links = sockets.filter_map(|fd| fs::read_link(fd.path()).ok());
        links.find(|link| inodes.iter().any(|inode| link.to_str() == Some(&format!("socket:[{inode}]"))))?;
        let name = fs::read_to_string(entry.path().join("comm")).unwrap_or_default();
        Some((name.trim().into(), pid))
    })
}

/// Inodes of sockets on this local port: for TCP the listening ones (state 0A).
fn inodes(table: &str, kind: PortKind, port: u16) -> Vec<String> {
    let wanted = format!(":{port:04X}");
    let lines = table.lines().skip(1).map(|line| line.split_ascii_whitespace().collect::<Vec<_>>());
    lines
        .filter(|fields| fields.get(1).is_some_and(|local| local.ends_with(&wanted)))
        .filter(|fields| kind == PortKind::Udp || fields.get(3) == Some(&"0A"))
        .filter_map(|fields| fields.get(9).map(ToString::to_string))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn our_own_listener_is_found_by_name() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let port = listener.local_addr().unwrap().port();
        let found = holder(Path::new("/proc"), PortKind::Tcp, port).unwrap();
        assert_eq!(found.1, std::process::id());
        let again = std::net::TcpListener::bind(("127.0.0.1", port)).unwrap_err();
        let text = explain(PortKind::Tcp, port, again).to_string();
        assert!(text.contains("is in use by"), "{text}");
    }
}
