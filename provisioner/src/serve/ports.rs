//! Finds a free port for HTTP. For any other port that is taken, it names the program that holds it, and the way out.

use super::bindings::{Binding, Traffic};
use super::sockets::{open_tcp, open_udp};
use crate::boot::dhcp_setting::DhcpSetting;
use crate::config::checked::{Dhcp, ProvisionerConfig};
use crate::host_network::lan::Lan;
use muster_protocol::beacon::{self, DEFAULT_HTTP_PORT};
use muster_protocol::words;
use nix::errno::Errno;
use std::fs;
use std::io;
use std::ops::RangeInclusive;
use std::path::Path;

words!(PortKind { Tcp = "tcp", Udp = "udp" });

/// Where HTTP goes if its port is taken. These follow Muster's other ports, because other programs want 8080.
const SPARE_HTTP_PORTS: RangeInclusive<u16> = 7483..=7499;

#[derive(Debug, thiserror::Error)]
pub enum PortError {
    #[error(
        "port {port}/{kind} is in use by {}\nhint: {hint}",
        holder.as_ref().map_or("another program".into(), |(name, pid)| format!("`{name}` (process {pid})"))
    )]
    Taken { kind: PortKind, port: u16, holder: Option<(String, u32)>, hint: String },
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

/// A port of `muster serve`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Service {
    Dhcp,
    Pxe,
    Tftp,
    Beacon,
    Http(u16),
    Api(u16),
}

impl Service {
    fn describe_port(self) -> (PortKind, u16, Traffic) {
        match self {
            Self::Dhcp => (PortKind::Udp, 67, Traffic::Dhcp),
            Self::Pxe => (PortKind::Udp, 4011, Traffic::BootUdp),
            Self::Tftp => (PortKind::Udp, 69, Traffic::BootUdp),
            Self::Beacon => (PortKind::Udp, beacon::PORT, Traffic::Beacon),
            Self::Http(port) => (PortKind::Tcp, port, Traffic::Http),
            Self::Api(port) => (PortKind::Tcp, port, Traffic::Api),
        }
    }

    pub(super) fn explain(self, lan: &Lan, source: io::Error) -> PortError {
        let (kind, port, _) = self.describe_port();
        match source.kind() {
            io::ErrorKind::AddrInUse => {
                let holder = holder(Path::new("/proc"), kind, port);
                let hint = self.hint_for_holder(lan, holder.as_ref().map(|(name, _)| name.as_str()));
                PortError::Taken { kind, port, holder, hint }
            }
            io::ErrorKind::PermissionDenied => PortError::NotAllowed { kind, port },
            _ if source.raw_os_error().map(Errno::from_raw) == Some(Errno::ENODEV) => PortError::NoInterface,
            _ => PortError::Failed { kind, port, source },
        }
    }

    fn hint_for_holder(self, lan: &Lan, program: Option<&str>) -> String {
        const STOP: &str = "stop that program, or configure it not to use this interface";
        match (self, program) {
            (_, Some("muster")) => "stop the other `muster serve`".into(),
            (Self::Dhcp, _) => format!(
                "if it is the LAN's DHCP server, write dhcp = \"off\" into [provisioner] in cluster.toml, {}. Otherwise {STOP}",
                DhcpSetting::new(program, lan.address().map(|own| own.address)).hint()
            ),
            (Self::Tftp, Some("dnsmasq" | "pihole-FTL")) => "remove `enable-tftp` from its configuration, and restart it; firmware knows no other TFTP port".into(),
            (Self::Tftp, Some("systemd")) => "disable the socket unit that `systemctl list-sockets` shows for port 69".into(),
            (Self::Pxe | Self::Tftp | Self::Beacon, _) => STOP.into(),
            (Self::Http(_), _) => "write a free port as `http_port` into [provisioner] in cluster.toml".into(),
            (Self::Api(_), _) => "stop that program; or set a free `api_port` in [provisioner], and MUSTER_SERVER=127.0.0.1:PORT for commands".into(),
        }
    }

    /// Opens the port as the server would, and closes it.
    fn try_port(self, lan: &Lan) -> Result<(), PortError> {
        let (kind, port, traffic) = self.describe_port();
        let open = |binding: &Binding| match kind {
            PortKind::Tcp => open_tcp(binding, port, 1).map(drop),
            PortKind::Udp => open_udp(binding, port).map(drop),
        };
        let opened = traffic.choose_bindings(lan).iter().try_for_each(open);
        opened.or_else(|_| open(&traffic.plain_binding(lan))).map_err(|error| self.explain(lan, error))
    }
}

/// Tries each port that `muster serve` needs. Returns the errors.
pub fn test(config: &ProvisionerConfig, lan: &Lan) -> Vec<PortError> {
    let dhcp: &[Service] = if config.dhcp == Dhcp::Off { &[] } else { &[Service::Dhcp, Service::Pxe] };
    let http = config.http_port.unwrap_or_else(|| find_http_port(lan, DEFAULT_HTTP_PORT, config.api_port));
    let others = [Service::Tftp, Service::Beacon, Service::Http(http), Service::Api(config.api_port)];
    dhcp.iter().chain(&others).filter_map(|service| service.try_port(lan).err()).collect()
}

/// Returns `preferred`, or a spare port if another program has it on any address.
pub fn find_http_port(lan: &Lan, preferred: u16, api_port: u16) -> u16 {
    let is_taken = |port| match open_tcp(&Traffic::Http.plain_binding(lan), port, 1) {
        Ok(_) => false,
        Err(error) if error.kind() == io::ErrorKind::AddrInUse => true,
        // A user who may not open the port can still see its listeners.
        Err(_) => !find_sockets(Path::new("/proc"), PortKind::Tcp, port).is_empty(),
    };
    let mut candidates = [preferred].into_iter().chain(SPARE_HTTP_PORTS);
    candidates.find(|port| *port != api_port && !is_taken(*port)).unwrap_or(preferred)
}

/// If another program has port 67 on the interface, returns what it must say for machines to boot.
pub fn find_local_dhcp_server(lan: &Lan) -> Option<DhcpSetting> {
    let Err(PortError::Taken { holder, .. }) = Service::Dhcp.try_port(lan) else { return None };
    // Muster has both ports or neither. In a container, root may not see who holds them.
    if let Err(PortError::Taken { holder, .. }) = Service::Pxe.try_port(lan)
        && holder.as_ref().is_none_or(|(name, _)| name == "muster")
    {
        return None;
    }
    Some(DhcpSetting::new(
        holder.as_ref().map(|(name, _)| name.as_str()),
        lan.address().map(|own| own.address),
    ))
}

/// The name and process ID of the program that holds a port, from the tables below `proc`.
fn holder(proc: &Path, kind: PortKind, port: u16) -> Option<(String, u32)> {
    let inodes = find_sockets(proc, kind, port);
    let holders = fs::read_dir(proc).ok()?.flatten().filter_map(|entry| {
        let pid: u32 = entry.file_name().to_str()?.parse().ok()?;
        let sockets = fs::read_dir(entry.path().join("fd")).ok()?.flatten();
        let mut links = sockets.filter_map(|fd| fs::read_link(fd.path()).ok());
        links.find(|link| inodes.iter().any(|inode| link.to_str() == Some(&format!("socket:[{inode}]"))))?;
        let name = fs::read_to_string(entry.path().join("comm")).unwrap_or_default();
        Some((name.trim().to_owned(), pid))
    });
    // Beside another holder, dnsmasq usually serves only a bridge of libvirt or LXD.
    holders.min_by_key(|(name, _)| name == "dnsmasq")
}

/// The inodes of the IPv4 and IPv6 sockets on this port.
fn find_sockets(proc: &Path, kind: PortKind, port: u16) -> Vec<String> {
    let tables = [kind.word().to_string(), format!("{}6", kind.word())];
    let texts = tables.iter().filter_map(|table| fs::read_to_string(proc.join("net").join(table)).ok());
    texts.flat_map(|text| inodes(&text, kind, port)).collect()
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
    use crate::host_network::testing::lan;

    #[test]
    fn our_own_listener_is_found_by_name() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let port = listener.local_addr().unwrap().port();
        let found = holder(Path::new("/proc"), PortKind::Tcp, port).unwrap();
        assert_eq!(found.1, std::process::id());
        let again = std::net::TcpListener::bind(("127.0.0.1", port)).unwrap_err();
        let text = Service::Http(port).explain(&lan("", ""), again).to_string();
        assert!(text.contains("is in use by") && text.contains("`http_port`"), "{text}");
    }
}
