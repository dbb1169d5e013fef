//! The proxy and the private CAs with which containerd pulls images.

use crate::names::is_host_name;
use alloc::{string::String, vec::Vec};
use core::net::{Ipv4Addr, Ipv6Addr, SocketAddrV6};
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ImagePulls {
    /// A URL that [`parse_proxy`] accepts.
    pub proxy: Option<String>,
    /// The owner's exceptions. The agent adds the cluster's own addresses and names.
    pub no_proxy: Vec<String>,
    /// PEM certificates that containerd trusts in addition to the system's.
    pub ca: Option<String>,
}

impl ImagePulls {
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

/// The host and port of a proxy's URL. `None` if it has anything else, such as a password or a path.
pub fn parse_proxy(url: &str) -> Option<(&str, u16)> {
    let (scheme, authority) = url.strip_suffix('/').unwrap_or(url).split_once("://")?;
    let default_port = match scheme {
        "http" => "80",
        "https" => "443",
        "socks5" => "1080",
        _ => return None,
    };
    let (host, port) = authority.split_once(':').unwrap_or((authority, default_port));
    let port = port.parse().ok().filter(|number| *number > 0 && !port.starts_with('+'))?;
    is_host(host).then_some((host, port))
}

/// Whether Go reads this as one entry of `NO_PROXY`: a network, or a host or domain with an optional port.
pub fn is_proxy_exception(entry: &str) -> bool {
    let (host, port) = entry.split_once(':').unwrap_or((entry, "1"));
    let domain = host.strip_prefix("*.").or(host.strip_prefix('.'));
    crate::k3s::networks::parse(entry).is_some()
        || entry.parse::<Ipv6Addr>().is_ok()
        || entry.parse::<SocketAddrV6>().is_ok()
        || domain.map_or(is_host(host), is_host_name) && port.parse::<u16>().is_ok()
}

fn is_host(text: &str) -> bool {
    is_host_name(text) || text.parse::<Ipv4Addr>().is_ok()
}
