//! Configures chronyd as the LAN's time server. It has this host's clock, and never sets it (`-x`).

use std::fmt::Write;
use std::net::Ipv4Addr;
use std::path::Path;

/// The hosts in `denied` get no answer, as at a site without NTP.
pub(crate) fn configuration(denied: &[Ipv4Addr], pid: &Path) -> String {
    let mut out = format!("local stratum 8\ncmdport 0\nbindcmdaddress /\npidfile {}\nallow\n", pid.display());
    for address in denied {
        // Writing to a String has no error path.
        let _ = writeln!(out, "deny {address}");
    }
    out
}
