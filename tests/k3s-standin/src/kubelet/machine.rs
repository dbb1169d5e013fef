//! Reads the facts about this machine that Muster reads from a Node. What cannot be read stays empty.

use crate::base::settings::Settings;
use anyhow::{Context, ensure};
use std::net::{IpAddr, UdpSocket};

#[derive(Clone, Debug, Default)]
pub struct Machine {
    pub hostname: String,
    pub arch: &'static str,
    pub kernel: String,
    pub boot_id: String,
}

pub fn hostname() -> String {
    nix::unistd::gethostname().ok().and_then(|n| n.into_string().ok()).unwrap_or_default().to_lowercase()
}

/// The node's name and address. Without a default route k3s does not start, whatever addresses it is given (k3s:
/// docs/installation/airgap.md).
pub fn name_and_address(settings: &Settings) -> anyhow::Result<(String, String)> {
    const TABLE: &str = "/proc/net/route";
    let table = std::fs::read_to_string(TABLE).unwrap_or_default();
    ensure!(has_default_route(&table), "no default routes found in \"{TABLE}\"");
    let ip = settings.node_ip.clone().or_else(|| default_ip().map(|ip| ip.to_string()));
    Ok((settings.node_name.clone().unwrap_or_else(hostname), ip.context("this machine has no address")?))
}

/// The second column is the destination.
fn has_default_route(table: &str) -> bool {
    table.lines().any(|line| line.split_whitespace().nth(1) == Some("00000000"))
}

/// The address from which packets to the internet would be sent.
fn default_ip() -> Option<IpAddr> {
    let socket = UdpSocket::bind("0.0.0.0:0").ok()?;
    // TEST-NET-1: connecting a datagram socket sends nothing
    socket.connect("192.0.2.1:9").ok()?;
    socket.local_addr().ok().map(|a| a.ip())
}

impl Machine {
    pub fn read() -> Self {
        let line =
            |path: &str| std::fs::read_to_string(path).map(|t| t.trim().to_owned()).unwrap_or_default();
        Self {
            hostname: hostname(),
            arch: match std::env::consts::ARCH {
                "x86_64" => "amd64",
                "aarch64" => "arm64",
                other => other,
            },
            kernel: line("/proc/sys/kernel/osrelease"),
            boot_id: line("/proc/sys/kernel/random/boot_id"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::has_default_route;

    #[test]
    fn only_a_route_to_everywhere_is_a_default_route() {
        let head = "Iface\tDestination\tGateway \tFlags\tRefCnt\tUse\tMetric\tMask\n";
        let lan = format!("{head}eth0\t00004D0A\t00000000\t0001\t0\t0\t0\t00FFFFFF\n");
        assert!(!has_default_route(head) && !has_default_route(&lan));
        assert!(has_default_route(&(lan + "eth0\t00000000\t00000000\t0001\t0\t0\t0\t00000000\n")));
    }
}
