//! Configures dnsmasq as the DHCP server that a site has already. It gives addresses, and knows nothing of netbooting.

use super::PROVISIONER;
use std::path::Path;

/// `no-ping`, because to test each address first takes three seconds, and nobody else is in this LAN. Without
/// `pid-file`, all LANs would share the host's.
pub(super) fn configuration(leases: &Path, lines: &[String]) -> String {
    let has_range = lines.iter().any(|line| line.starts_with("dhcp-range="));
    let range = if has_range { "" } else { "dhcp-range=10.77.0.100,10.77.0.199,255.255.255.0,1h\n" };
    format!(
        "port=0\ninterface=eth0\nbind-interfaces\ndhcp-authoritative\nno-ping\nlog-dhcp\nlog-facility=-\nuser=root\npid-file\n\
         dhcp-leasefile={}\n{range}{}\n",
        leases.display(),
        lines.join("\n")
    )
}

/// The lines that name the provisioner's host as gateway, name server and time server, as `examples/cluster.toml` does.
pub fn servers() -> Vec<String> {
    ["router", "dns-server", "ntp-server"]
        .map(|option| format!("dhcp-option=option:{option},{PROVISIONER}"))
        .into()
}

/// The lines that make it a PXE server for a file in `dir`, to try a UKI without Muster. `architectures` are numbers of
/// RFC 4578.
pub fn pxe(dir: &Path, file: &str, architectures: &[u16]) -> Vec<String> {
    let offer = |n: &u16| format!("dhcp-match=set:a{n},option:client-arch,{n}\ndhcp-boot=tag:a{n},{file}");
    [format!("enable-tftp\ntftp-root={}", dir.display())]
        .into_iter()
        .chain(architectures.iter().map(offer))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_foreign_server_says_nothing_about_netbooting() {
        let text = configuration(Path::new("/x/leases"), &servers());
        for word in ["pxe", "boot", "tftp", "60", "43", "66", "67"] {
            assert!(!text.contains(word), "{word} in {text}");
        }
        assert!(text.contains("dhcp-range=10.77.0.100,10.77.0.199"));
        assert!(text.contains("option:ntp-server,10.77.0.1"));
    }
}
