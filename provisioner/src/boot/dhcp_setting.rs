//! What another DHCP server must say for machines to boot Muster, in that server's own syntax.

use muster_protocol::ids::Arch;
use std::net::Ipv4Addr;

/// The name under which the newest boot image is served.
pub fn current_boot_file(arch: Arch) -> String {
    format!("boot-{arch}.efi")
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DhcpSetting {
    /// Where the line belongs.
    pub place: &'static str,
    pub line: String,
}

impl DhcpSetting {
    /// `program` is the name of the server's process, if it is known.
    pub fn new(program: Option<&str>, provisioner: Option<Ipv4Addr>) -> Self {
        let file = current_boot_file(Arch::X86_64);
        let address = provisioner.map_or_else(|| "ADDRESS".into(), |address| address.to_string());
        let for_dnsmasq = format!("dhcp-boot={file},,{address}");
        let (place, line) = match program {
            Some("dnsmasq") => ("/etc/dnsmasq.conf", for_dnsmasq),
            Some("pihole-FTL") => {
                ("Pi-hole's setting misc.dnsmasq_lines (before v6: a file in /etc/dnsmasq.d)", for_dnsmasq)
            }
            Some("dhcpd") => (
                "the LAN's subnet in /etc/dhcp/dhcpd.conf",
                format!(r#"next-server {address}; filename "{file}";"#),
            ),
            Some("kea-dhcp4") => (
                "the LAN's subnet in /etc/kea/kea-dhcp4.conf",
                format!(r#""next-server": "{address}", "boot-file-name": "{file}","#),
            ),
            _ => ("your DHCP server (this is dnsmasq's syntax for boot file and next server)", for_dnsmasq),
        };
        Self { place, line }
    }

    pub fn hint(&self) -> String {
        format!("add `{}` to {}, and restart that server", self.line, self.place)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_server_gets_its_own_syntax() {
        for (program, line) in [
            ("pihole-FTL", "dhcp-boot=boot-x86_64.efi,,10.0.0.2"),
            ("dhcpd", r#"next-server 10.0.0.2; filename "boot-x86_64.efi";"#),
            ("kea-dhcp4", r#""next-server": "10.0.0.2", "boot-file-name": "boot-x86_64.efi","#),
        ] {
            assert_eq!(DhcpSetting::new(Some(program), Some([10, 0, 0, 2].into())).line, line);
        }
    }
}
