//! Configures chronyd as the LAN's time server. It has this host's clock, and never sets it (`-x`).

use super::Subnet;
use std::fmt::Write;
use std::path::Path;

/// Machines with a wrong clock get no answer, as at a site without NTP.
pub(crate) fn configuration(subnet: &Subnet, pid: &Path) -> String {
    let mut out = format!("local stratum 8\ncmdport 0\nbindcmdaddress /\npidfile {}\nallow\n", pid.display());
    for address in subnet.without_time {
        // Writing to a String has no error path.
        let _ = writeln!(out, "deny {address}");
    }
    out
}
